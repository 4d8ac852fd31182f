//! The log's files: preallocated append-only segments, with one write and one sync per batch.
//!
//! A key-value store is slower. On ext4 with one writer, writing and syncing a 300-byte entry takes 23 µs in a
//! preallocated segment and 35 µs in a growing file (40,000 and 27,000 entries/s; 350,000/s in batches of 16 entries of
//! 1 KiB). fjall 3 reached 4,000 to 6,000/s at batch size 1 and 44,000 to 58,000/s at 16. A log is only appended to,
//! read in order and trimmed at the front, so tables and compaction are wasted work. A failed sync also poisons a whole
//! store, but here only the last segment, whose valid prefix `open` copies into a new file.
//!
//! Segments are numbered. Each starts with the current vote, so older ones can be deleted. Only the writer thread
//! (`log.rs`) calls this module.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::record;
use crate::data_dir::recovery_advice;
use crate::disk::{Disk, DiskFile, Open, read_all};
use crate::frame::{self, Batch, HEADER, Header};
use crate::types::{LogId, StoredMembership, Vote, log_id};

/// Segments are preallocated in steps of this size.
const RESERVE: u64 = 2 << 20;

/// The location of an entry on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) segment: u64,
    pub(crate) term: u64,
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

/// Why the log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The file system failed.
    #[error("cannot {what} {path}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// A segment is corrupt in a part that had been synced.
    #[error(
        "the log is damaged in {path} at byte {offset}: {reason}; entries from there on cannot be trusted; {}",
        recovery_advice(path)
    )]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// The byte offset.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// A segment in the middle of the log is missing.
    #[error("the log lacks segment {number} in {directory}: put the file back; or, {}", recovery_advice(directory))]
    Missing {
        /// The log directory.
        directory: PathBuf,
        /// The number of the segment.
        number: u64,
    },
}

/// An open segment file.
#[derive(Debug)]
struct Segment {
    number: u64,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    salt: u32,
    /// The greatest index in it.
    last: Option<u64>,
}

/// What a reader needs of a segment.
#[derive(Clone, Debug)]
pub(crate) struct Readable {
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) path: PathBuf,
    pub(crate) salt: u32,
}

/// The contents of the log, as read when it was opened.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    /// The entry before the first.
    pub(crate) previous: Option<LogId>,
    pub(crate) positions: VecDeque<Position>,
    /// The last two memberships of the log.
    pub(crate) memberships: Vec<StoredMembership>,
    /// Bytes of a torn write that were truncated.
    pub(crate) torn: u64,
}

impl Found {
    pub(crate) fn first_index(&self) -> u64 {
        self.previous.map_or(0, |id| id.index.saturating_add(1))
    }
    fn next_index(&self) -> u64 {
        self.first_index().saturating_add(self.positions.len() as u64)
    }
    pub(crate) fn last(&self) -> Option<LogId> {
        match self.positions.back() {
            Some(position) => Some(log_id(position.term, self.next_index() - 1)),
            None => self.previous,
        }
    }
}

/// The open log.
#[derive(Debug)]
pub(crate) struct Segments {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The size at which a segment is closed.
    max: u64,
    segments: VecDeque<Segment>,
    salt: u32,
    /// Where the next batch goes.
    end: u64,
    reserved: u64,
    next_batch: u64,
    vote: Option<Vote>,
    committed: Option<LogId>,
    last: Option<LogId>,
    batch: Batch,
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LogError {
    move |source| LogError::Io { what, path: path.to_owned(), source }
}

impl Segments {
    /// Opens or creates the log in a directory. The last segment is copied into a new file, because after a crash or a
    /// failed sync its cached pages may never have reached the disk. `salt` is any number that differs between runs.
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: &Path, salt: u32, max: u64) -> Result<(Self, Found), LogError> {
        disk.create_directory(directory).map_err(io_error("create", directory))?;
        let mut numbers = Vec::new();
        for name in disk.list(directory).map_err(io_error("read", directory))? {
            let path = directory.join(&name);
            if name.ends_with(".tmp") {
                disk.remove(&path).map_err(io_error("remove", &path))?;
            } else if let Some(number) = name.strip_suffix(".log").and_then(|name| name.parse::<u64>().ok()) {
                numbers.push(number);
            }
        }
        numbers.sort_unstable();
        let mut log = Self {
            disk,
            directory: directory.to_owned(),
            max: max.min(1 << 30),
            segments: VecDeque::new(),
            salt,
            end: 0,
            reserved: 0,
            next_batch: 1,
            vote: None,
            committed: None,
            last: None,
            batch: Batch::default(),
        };
        let mut found = Found::default();
        for (index, number) in numbers.iter().enumerate() {
            if let Some(before) = log.segments.back()
                && before.number + 1 != *number
            {
                return Err(LogError::Missing { directory: directory.to_owned(), number: before.number + 1 });
            }
            log.load(*number, index + 1 == numbers.len(), &mut found)?;
        }
        log.vote = found.vote;
        log.committed = found.committed;
        log.last = found.last();
        if log.segments.is_empty() {
            log.begin(1, None).map_err(io_error("create the first segment of", directory))?;
        }
        Ok((log, found))
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{number:010}.log"))
    }

    /// Reads one segment into `contents`.
    fn load(&mut self, number: u64, newest: bool, found: &mut Found) -> Result<(), LogError> {
        let path = self.path(number);
        let file = self.disk.open(&path, Open::Read).map_err(io_error("open", &path))?;
        let bytes = read_all(&*file).map_err(io_error("read", &path))?;
        let damaged = |offset: usize, reason: &str| LogError::Damaged {
            path: path.clone(),
            offset: offset as u64,
            reason: reason.to_owned(),
        };
        let location = SegmentPosition { number, first: self.segments.is_empty(), newest, next_batch: self.next_batch };
        let LoadedSegment { header, end: at, next_batch, last } =
            parse_segment(&bytes, &location, found).map_err(|(offset, reason)| damaged(offset, &reason))?;
        self.next_batch = next_batch;
        let mut segment = Segment { number, path: path.clone(), file, salt: header.salt, last };
        if newest {
            self.salt = header.salt;
            self.end = at as u64;
            let renewed = match self.renew(&segment.path, &bytes[..at]) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => self.rewrite(&segment.path, &bytes, at),
                renewed => renewed,
            };
            segment.file = renewed.map_err(io_error("write a fresh copy of", &segment.path))?;
        }
        self.segments.push_back(segment);
        Ok(())
    }

    /// Atomically replaces a segment with a new file that has these bytes.
    fn renew(&mut self, path: &Path, intact: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
        let temporary = path.with_extension("tmp");
        let file = self.disk.open(&temporary, Open::Create)?;
        file.write_at(intact, 0)?;
        file.sync()?;
        self.disk.rename(&temporary, path)?;
        self.disk.sync_directory(&self.directory)?;
        self.reserved = intact.len() as u64;
        Ok(file)
    }

    /// The fallback for a full disk: rewrites the valid prefix in place and zeroes the rest.
    fn rewrite(&mut self, path: &Path, bytes: &[u8], intact: usize) -> io::Result<Arc<dyn DiskFile>> {
        match self.disk.remove(&path.with_extension("tmp")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = self.disk.open(path, Open::Write)?;
        file.write_at(&bytes[..intact], 0)?;
        file.write_at(&vec![0; bytes.len() - intact], intact as u64)?;
        file.sync()?;
        self.reserved = bytes.len() as u64;
        Ok(file)
    }

    /// Starts a segment; entries after `previous` follow.
    fn begin(&mut self, number: u64, previous: Option<LogId>) -> io::Result<()> {
        // Use a new salt, so that leftover blocks of an old file cannot pass as this segment's.
        self.salt = self.salt.wrapping_mul(0x9e37_79b1).wrapping_add(number as u32 | 1);
        let header = Header {
            number,
            first_batch: self.next_batch,
            previous: previous.map(|id| (id.index, id.leader_id.term)),
            salt: self.salt,
        };
        let path = self.path(number);
        let file = self.renew(&path, &header.encode())?;
        self.end = HEADER as u64;
        self.segments.push_back(Segment { number, path, file, salt: self.salt, last: None });
        Ok(())
    }

    fn start_batch(&mut self) {
        self.batch.clear();
        if self.end == HEADER as u64 {
            if let Some(vote) = &self.vote {
                self.batch.push(self.salt, record::VOTE, &[&record::vote(vote)]);
            }
            if let Some(committed) = self.committed {
                self.batch.push(self.salt, record::COMMITTED, &[&record::id(committed)]);
            }
        }
    }

    /// Writes and syncs changes in order, and returns the positions of the entries.
    pub(crate) fn write(&mut self, changes: &[Change]) -> io::Result<Vec<Position>> {
        if self.end > self.max {
            let number = self.newest() + 1;
            self.begin(number, self.last)?;
        }
        let mut positions = Vec::with_capacity(changes.len());
        self.start_batch();
        let mut wrote = false;
        for change in changes {
            if self.batch.is_full() || self.batch.bytes.len() as u64 > self.max {
                self.flush()?;
                wrote = true;
                self.start_batch();
            }
            match change {
                Change::Entry(stored) => {
                    let at = self.batch.push(self.salt, record::ENTRY, &[&stored.head, &stored.payload]);
                    positions.push(Position {
                        segment: self.newest(),
                        term: stored.id.leader_id.term,
                        offset: (self.end + at.start as u64) as u32,
                        length: at.len() as u32,
                    });
                    self.last = Some(stored.id);
                    if let Some(segment) = self.segments.back_mut() {
                        segment.last = segment.last.max(Some(stored.id.index));
                    }
                }
                Change::Vote(vote) => {
                    self.batch.push(self.salt, record::VOTE, &[&record::vote(vote)]);
                    self.vote = Some(*vote);
                }
                Change::Committed(committed) => {
                    self.batch.push(self.salt, record::COMMITTED, &[&record::id(*committed)]);
                    self.committed = Some(*committed);
                }
                Change::Truncate { retained_count, last } => {
                    self.batch.push(self.salt, record::TRUNCATE, &[&record::truncate(*retained_count, *last)]);
                    self.last = *last;
                }
            }
        }
        if !self.batch.is_empty() || !wrote {
            self.flush()?;
        }
        Ok(positions)
    }

    fn flush(&mut self) -> io::Result<()> {
        let Some(segment) = self.segments.back() else { return Err(io::ErrorKind::NotFound.into()) };
        let bytes = self.batch.seal(self.salt, self.next_batch);
        let end = self.end + bytes.len() as u64;
        if end > self.reserved {
            segment.file.reserve(end.next_multiple_of(RESERVE))?;
            self.reserved = end.next_multiple_of(RESERVE);
        }
        segment.file.write_at(bytes, self.end)?;
        segment.file.sync()?;
        metrics::counter!("nomad.raft.log.sync").increment(1);
        metrics::counter!("nomad.raft.log.write").increment(bytes.len() as u64);
        self.end = end;
        self.next_batch += 1;
        Ok(())
    }

    /// Removes segments whose entries are all at or below `up_to`; returns the number of the first that is left.
    pub(crate) fn drop_through(&mut self, upto: u64) -> io::Result<u64> {
        while self.segments.len() > 1
            && let Some(oldest) = self.segments.front()
            && oldest.last.is_none_or(|last| last <= upto)
        {
            // If a removal fails, keep the later segments too: a log with a gap cannot be opened.
            if let Err(error) = self.disk.remove(&oldest.path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
            self.segments.pop_front();
        }
        Ok(self.segments.front().map_or(0, |segment| segment.number))
    }

    /// Restarts the log after `previous`, which a snapshot covers, and deletes all older segments.
    pub(crate) fn reset(&mut self, previous: LogId) -> io::Result<()> {
        let number = self.newest() + 1;
        self.last = Some(previous);
        self.begin(number, Some(previous))?;
        // The vote must be durable in the new segment before the old ones are removed.
        self.write(&[])?;
        while self.segments.len() > 1 {
            if let Some(removed) = self.segments.pop_front() {
                self.disk.remove(&removed.path)?;
            }
        }
        Ok(())
    }

    /// The segments as readers need them, by number.
    pub(crate) fn readable(&self) -> BTreeMap<u64, Readable> {
        let to_readable = |segment: &Segment| Readable {
            file: Arc::clone(&segment.file),
            path: segment.path.clone(),
            salt: segment.salt,
        };
        self.segments.iter().map(|segment| (segment.number, to_readable(segment))).collect()
    }
    /// The last entry written.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.last
    }
    /// The number of the newest segment.
    pub(crate) fn newest(&self) -> u64 {
        self.segments.back().map_or(0, |segment| segment.number)
    }
}

/// A change to write to the log.
#[derive(Debug)]
pub(crate) enum Change {
    Entry(record::StoredEntry),
    Vote(Vote),
    Committed(LogId),
    /// Removes the entries from index `retained_count` on. `last` becomes the last entry.
    Truncate {
        retained_count: u64,
        last: Option<LogId>,
    },
}

/// A segment's position in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentPosition {
    /// The number in its file name.
    pub(crate) number: u64,
    /// Whether it is the oldest segment.
    pub(crate) first: bool,
    /// Whether it is the newest segment, the only one whose end may be torn.
    pub(crate) newest: bool,
    /// The batch that comes next, unless it is the first segment.
    pub(crate) next_batch: u64,
}

/// The result of parsing a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadedSegment {
    pub(crate) header: Header,
    /// Where the last whole batch ends.
    pub(crate) end: usize,
    pub(crate) next_batch: u64,
    /// The highest index in it, including entries that were later truncated.
    pub(crate) last: Option<u64>,
}

/// Parses one segment into `contents` without I/O. The error is the offset and description of the corruption.
pub(crate) fn parse_segment(
    bytes: &[u8],
    location: &SegmentPosition,
    found: &mut Found,
) -> Result<LoadedSegment, (usize, String)> {
    let damaged = |offset: usize, reason: &str| Err((offset, reason.to_owned()));
    let Some(header) = Header::decode(bytes) else {
        return damaged(0, "its header is not that of a log segment");
    };
    if header.number != location.number {
        return damaged(0, "it is the file of another segment");
    }
    let previous = header.previous.map(|(index, term)| log_id(term, index));
    let mut next_batch = location.next_batch;
    if location.first {
        next_batch = header.first_batch;
        found.previous = previous;
    } else if header.first_batch != next_batch {
        return damaged(0, "the previous segment is truncated");
    } else if previous != found.last() {
        if previous <= found.last() {
            return damaged(0, "it does not follow the segment before it");
        }
        // A snapshot replaced all earlier entries.
        found.previous = previous;
        found.positions.clear();
        found.memberships.clear();
    }
    let mut greatest = None;
    let mut at = HEADER;
    while let Some(batch) = frame::batch(bytes, at, header.salt) {
        if batch.number != next_batch {
            return damaged(at, "a write before this one is missing");
        }
        for record in &batch.records {
            let body = record.body(bytes);
            let position = (location.number, record.at.start);
            replay(record.kind, body, position, record.at.len(), found).map_err(|reason| (record.at.start, reason))?;
        }
        greatest = greatest.max(found.last().map(|last| last.index));
        next_batch = next_batch.saturating_add(1);
        at = batch.end;
    }
    let rest = bytes.get(at..).unwrap_or_default();
    let torn = rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    if torn > 0 {
        if !location.newest {
            return damaged(at, "a write in the middle of the log is incomplete");
        }
        if let Some(later) = frame::batch_after(&bytes[..at + torn], at + 1, header.salt) {
            return damaged(at, &format!("a write is incomplete, but a later one at byte {later} is complete"));
        }
        found.torn = torn as u64;
    }
    Ok(LoadedSegment { header, end: at, next_batch, last: greatest })
}

/// Applies one record to `contents`.
fn replay(kind: u8, body: &[u8], at: (u64, usize), length: usize, found: &mut Found) -> Result<(), String> {
    match kind {
        record::ENTRY => {
            let (index, term, payload) = record::entry_head(body).ok_or("an entry is too short")?;
            if index != found.next_index() {
                return Err(format!("found entry {index} instead of entry {}", found.next_index()));
            }
            if payload == record::MEMBERSHIP {
                let entry = record::read_entry(body)?;
                if let openraft::EntryPayload::Membership(membership) = entry.payload {
                    found.memberships.push(StoredMembership::new(Some(entry.log_id), membership));
                    let excess = found.memberships.len().saturating_sub(2);
                    found.memberships.drain(..excess);
                }
            }
            let (segment, offset) = at;
            found.positions.push_back(Position { segment, term, offset: offset as u32, length: length as u32 });
        }
        record::VOTE => found.vote = Some(record::read_vote(body).ok_or("a vote is too short")?),
        record::COMMITTED => found.committed = Some(record::read_id(body).ok_or("a commit mark is too short")?),
        record::TRUNCATE => {
            let (retained_count, last) = record::read_truncate(body).ok_or("a truncation is too short")?;
            match retained_count.checked_sub(found.first_index()) {
                Some(keep) => found.positions.truncate(usize::try_from(keep).unwrap_or(usize::MAX)),
                // The truncated entries were in segments that have since been deleted after a snapshot.
                None if retained_count == 0 || last.is_some() => {
                    found.previous = last;
                    found.positions.clear();
                }
                None => return Err(format!("it truncates the log at entry {retained_count}, which is missing")),
            }
            found.memberships.retain(|stored| stored.log_id().is_some_and(|id| id.index < retained_count));
        }
        other => return Err(format!("its record kind {other} is not known to this release: a newer one wrote it")),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
