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
use crate::disk::{Disk, DiskFile, OpenMode, read_all};
use crate::frame::{self, BatchBuilder, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::types::{LogId, StoredMembership, Vote, log_id};

/// Segments are preallocated in steps of this size.
const PREALLOCATE_BYTES: u64 = 2 << 20;

/// The location of an entry on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryPosition {
    pub(crate) segment: u64,
    pub(crate) term: u64,
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

/// Why the log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The file system failed.
    #[error("cannot {operation} {path}")]
    Io {
        /// The operation that failed.
        operation: &'static str,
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
    MissingSegment {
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
    max_index: Option<u64>,
}

/// What a reader needs of a segment.
#[derive(Clone, Debug)]
pub(crate) struct SegmentFile {
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) path: PathBuf,
    pub(crate) salt: u32,
}

/// The contents of the log, as read when it was opened.
#[derive(Debug, Default)]
pub(crate) struct LogContents {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    /// The id of the entry before the first one of the log.
    pub(crate) before_first: Option<LogId>,
    pub(crate) positions: VecDeque<EntryPosition>,
    /// The last two memberships of the log.
    pub(crate) memberships: Vec<StoredMembership>,
    /// Bytes of a torn write that were truncated.
    pub(crate) torn_bytes: u64,
}

impl LogContents {
    pub(crate) fn first_index(&self) -> u64 {
        self.before_first.map_or(0, |id| id.index.saturating_add(1))
    }
    fn next_index(&self) -> u64 {
        self.first_index().saturating_add(self.positions.len() as u64)
    }
    pub(crate) fn last(&self) -> Option<LogId> {
        match self.positions.back() {
            Some(position) => Some(log_id(position.term, self.next_index() - 1)),
            None => self.before_first,
        }
    }
}

/// The open log.
#[derive(Debug)]
pub(crate) struct Segments {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The size at which a segment is closed.
    max_segment_bytes: u64,
    segments: VecDeque<Segment>,
    salt: u32,
    /// The offset in the newest segment at which the next batch is written.
    end_offset: u64,
    reserved_bytes: u64,
    next_batch: u64,
    vote: Option<Vote>,
    committed: Option<LogId>,
    last: Option<LogId>,
    batch: BatchBuilder,
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LogError {
    move |source| LogError::Io { operation, path: path.to_owned(), source }
}

impl Segments {
    /// Opens or creates the log in a directory. The last segment is copied into a new file, because after a crash or a
    /// failed sync its cached pages may never have reached the disk. `salt` seeds the checksums; it is any number that
    /// differs between runs.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        salt: u32,
        max_segment_bytes: u64,
    ) -> Result<(Self, LogContents), LogError> {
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
            max_segment_bytes: max_segment_bytes.min(1 << 30),
            segments: VecDeque::new(),
            salt,
            end_offset: 0,
            reserved_bytes: 0,
            next_batch: 1,
            vote: None,
            committed: None,
            last: None,
            batch: BatchBuilder::default(),
        };
        let mut contents = LogContents::default();
        for (index, number) in numbers.iter().enumerate() {
            if let Some(previous) = log.segments.back()
                && previous.number + 1 != *number
            {
                return Err(LogError::MissingSegment { directory: directory.to_owned(), number: previous.number + 1 });
            }
            log.load(*number, index + 1 == numbers.len(), &mut contents)?;
        }
        log.vote = contents.vote;
        log.committed = contents.committed;
        log.last = contents.last();
        if log.segments.is_empty() {
            log.start_segment(1, None).map_err(io_error("create the first segment of", directory))?;
        }
        Ok((log, contents))
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{number:010}.log"))
    }

    /// Reads one segment into `contents`.
    fn load(&mut self, number: u64, is_newest: bool, contents: &mut LogContents) -> Result<(), LogError> {
        let path = self.path(number);
        let file = self.disk.open(&path, OpenMode::Read).map_err(io_error("open", &path))?;
        let bytes = read_all(&*file).map_err(io_error("read", &path))?;
        let damaged = |offset: usize, reason: &str| LogError::Damaged {
            path: path.clone(),
            offset: offset as u64,
            reason: reason.to_owned(),
        };
        let segment_order =
            SegmentOrder { number, is_oldest: self.segments.is_empty(), is_newest, next_batch: self.next_batch };
        let ParsedSegment { header, end, next_batch, max_index } =
            parse_segment(&bytes, &segment_order, contents).map_err(|(offset, reason)| damaged(offset, &reason))?;
        self.next_batch = next_batch;
        let mut segment = Segment { number, path: path.clone(), file, salt: header.salt, max_index };
        if is_newest {
            self.salt = header.salt;
            self.end_offset = end as u64;
            let replaced = match self.replace_file(&segment.path, &bytes[..end]) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    self.rewrite_in_place(&segment.path, &bytes, end)
                }
                replaced => replaced,
            };
            segment.file = replaced.map_err(io_error("write a fresh copy of", &segment.path))?;
        }
        self.segments.push_back(segment);
        Ok(())
    }

    /// Atomically replaces a segment with a new file that has these bytes.
    fn replace_file(&mut self, path: &Path, intact: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
        let temporary = path.with_extension("tmp");
        let file = self.disk.open(&temporary, OpenMode::Create)?;
        file.write_at(intact, 0)?;
        file.sync()?;
        self.disk.rename(&temporary, path)?;
        self.disk.sync_directory(&self.directory)?;
        self.reserved_bytes = intact.len() as u64;
        Ok(file)
    }

    /// The fallback for a full disk: rewrites the valid prefix in place and zeroes the rest.
    fn rewrite_in_place(&mut self, path: &Path, bytes: &[u8], intact_len: usize) -> io::Result<Arc<dyn DiskFile>> {
        match self.disk.remove(&path.with_extension("tmp")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = self.disk.open(path, OpenMode::Write)?;
        file.write_at(&bytes[..intact_len], 0)?;
        file.write_at(&vec![0; bytes.len() - intact_len], intact_len as u64)?;
        file.sync()?;
        self.reserved_bytes = bytes.len() as u64;
        Ok(file)
    }

    /// Starts a segment; entries after `previous` follow.
    fn start_segment(&mut self, number: u64, previous: Option<LogId>) -> io::Result<()> {
        // Use a new salt, so that leftover blocks of an old file cannot pass as this segment's.
        self.salt = self.salt.wrapping_mul(0x9e37_79b1).wrapping_add(number as u32 | 1);
        let header = SegmentHeader {
            number,
            first_batch: self.next_batch,
            previous: previous.map(|id| (id.index, id.leader_id.term)),
            salt: self.salt,
        };
        let path = self.path(number);
        let file = self.replace_file(&path, &header.encode())?;
        self.end_offset = SEGMENT_HEADER_BYTES as u64;
        self.segments.push_back(Segment { number, path, file, salt: self.salt, max_index: None });
        Ok(())
    }

    fn start_batch(&mut self) {
        self.batch.clear();
        if self.end_offset == SEGMENT_HEADER_BYTES as u64 {
            if let Some(vote) = &self.vote {
                self.batch.push(self.salt, record::VOTE_RECORD, &[&record::encode_vote(vote)]);
            }
            if let Some(committed) = self.committed {
                self.batch.push(self.salt, record::COMMITTED_RECORD, &[&record::encode_log_id(committed)]);
            }
        }
    }

    /// Writes and syncs changes in order, and returns the positions of the entries.
    pub(crate) fn write(&mut self, changes: &[LogChange]) -> io::Result<Vec<EntryPosition>> {
        if self.end_offset > self.max_segment_bytes {
            let number = self.newest_number() + 1;
            self.start_segment(number, self.last)?;
        }
        let mut positions = Vec::with_capacity(changes.len());
        self.start_batch();
        let mut has_flushed = false;
        for change in changes {
            if self.batch.is_full() || self.batch.bytes.len() as u64 > self.max_segment_bytes {
                self.flush()?;
                has_flushed = true;
                self.start_batch();
            }
            match change {
                LogChange::Entry(stored) => {
                    let range = self.batch.push(self.salt, record::ENTRY_RECORD, &[&stored.header, &stored.payload]);
                    positions.push(EntryPosition {
                        segment: self.newest_number(),
                        term: stored.log_id.leader_id.term,
                        offset: (self.end_offset + range.start as u64) as u32,
                        length: range.len() as u32,
                    });
                    self.last = Some(stored.log_id);
                    if let Some(segment) = self.segments.back_mut() {
                        segment.max_index = segment.max_index.max(Some(stored.log_id.index));
                    }
                }
                LogChange::Vote(vote) => {
                    self.batch.push(self.salt, record::VOTE_RECORD, &[&record::encode_vote(vote)]);
                    self.vote = Some(*vote);
                }
                LogChange::Committed(committed) => {
                    self.batch.push(self.salt, record::COMMITTED_RECORD, &[&record::encode_log_id(*committed)]);
                    self.committed = Some(*committed);
                }
                LogChange::Truncate { retained_count, last } => {
                    self.batch.push(
                        self.salt,
                        record::TRUNCATE_RECORD,
                        &[&record::encode_truncate(*retained_count, *last)],
                    );
                    self.last = *last;
                }
            }
        }
        if !self.batch.is_empty() || !has_flushed {
            self.flush()?;
        }
        Ok(positions)
    }

    fn flush(&mut self) -> io::Result<()> {
        let Some(segment) = self.segments.back() else { return Err(io::ErrorKind::NotFound.into()) };
        let bytes = self.batch.seal(self.salt, self.next_batch);
        let end = self.end_offset + bytes.len() as u64;
        if end > self.reserved_bytes {
            segment.file.reserve(end.next_multiple_of(PREALLOCATE_BYTES))?;
            self.reserved_bytes = end.next_multiple_of(PREALLOCATE_BYTES);
        }
        segment.file.write_at(bytes, self.end_offset)?;
        segment.file.sync()?;
        metrics::counter!("nomad.raft.log.sync").increment(1);
        metrics::counter!("nomad.raft.log.write").increment(bytes.len() as u64);
        self.end_offset = end;
        self.next_batch += 1;
        Ok(())
    }

    /// Removes segments whose entries are all at or below `up_to`; returns the number of the first that is left.
    pub(crate) fn remove_through(&mut self, up_to: u64) -> io::Result<u64> {
        while self.segments.len() > 1
            && let Some(oldest) = self.segments.front()
            && oldest.max_index.is_none_or(|last| last <= up_to)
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
        let number = self.newest_number() + 1;
        self.last = Some(previous);
        self.start_segment(number, Some(previous))?;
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
    pub(crate) fn files(&self) -> BTreeMap<u64, SegmentFile> {
        let to_file = |segment: &Segment| SegmentFile {
            file: Arc::clone(&segment.file),
            path: segment.path.clone(),
            salt: segment.salt,
        };
        self.segments.iter().map(|segment| (segment.number, to_file(segment))).collect()
    }
    /// The last entry written.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.last
    }
    /// The number of the newest segment.
    pub(crate) fn newest_number(&self) -> u64 {
        self.segments.back().map_or(0, |segment| segment.number)
    }
}

/// A change to write to the log.
#[derive(Debug)]
pub(crate) enum LogChange {
    Entry(record::StoredEntry),
    Vote(Vote),
    Committed(LogId),
    /// Removes the entries from index `retained_count` on. `last` becomes the last entry.
    Truncate {
        retained_count: u64,
        last: Option<LogId>,
    },
}

/// A segment's place in the sequence of segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentOrder {
    /// The number in its file name.
    pub(crate) number: u64,
    /// Whether it is the oldest segment.
    pub(crate) is_oldest: bool,
    /// Whether it is the newest segment, the only one whose end may be torn.
    pub(crate) is_newest: bool,
    /// The expected number of its first batch. Ignored for the oldest segment.
    pub(crate) next_batch: u64,
}

/// The result of parsing a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParsedSegment {
    pub(crate) header: SegmentHeader,
    /// Where the last whole batch ends.
    pub(crate) end: usize,
    pub(crate) next_batch: u64,
    /// The highest index in it, including entries that were later truncated.
    pub(crate) max_index: Option<u64>,
}

/// Parses one segment into `contents` without I/O. The error is the offset and description of the corruption.
pub(crate) fn parse_segment(
    bytes: &[u8],
    segment_order: &SegmentOrder,
    contents: &mut LogContents,
) -> Result<ParsedSegment, (usize, String)> {
    let damaged = |offset: usize, reason: &str| Err((offset, reason.to_owned()));
    let Some(header) = SegmentHeader::decode(bytes) else {
        return damaged(0, "its header is not that of a log segment");
    };
    if header.number != segment_order.number {
        return damaged(0, "it is the file of another segment");
    }
    let previous = header.previous.map(|(index, term)| log_id(term, index));
    let mut next_batch = segment_order.next_batch;
    if segment_order.is_oldest {
        next_batch = header.first_batch;
        contents.before_first = previous;
    } else if header.first_batch != next_batch {
        return damaged(0, "the previous segment is truncated");
    } else if previous != contents.last() {
        if previous <= contents.last() {
            return damaged(0, "it does not follow the segment before it");
        }
        // A snapshot replaced all earlier entries.
        contents.before_first = previous;
        contents.positions.clear();
        contents.memberships.clear();
    }
    let mut max_index = None;
    let mut batch_offset = SEGMENT_HEADER_BYTES;
    while let Some(batch) = frame::decode_batch(bytes, batch_offset, header.salt) {
        if batch.number != next_batch {
            return damaged(batch_offset, "a write before this one is missing");
        }
        for record in &batch.records {
            let body = record.body(bytes);
            let record_location = (segment_order.number, record.range.start);
            replay_record(record.kind, body, record_location, record.range.len(), contents)
                .map_err(|reason| (record.range.start, reason))?;
        }
        max_index = max_index.max(contents.last().map(|last| last.index));
        next_batch = next_batch.saturating_add(1);
        batch_offset = batch.end;
    }
    let rest = bytes.get(batch_offset..).unwrap_or_default();
    let torn_bytes = rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    if torn_bytes > 0 {
        if !segment_order.is_newest {
            return damaged(batch_offset, "a write in the middle of the log is incomplete");
        }
        if let Some(later_offset) =
            frame::find_batch_after(&bytes[..batch_offset + torn_bytes], batch_offset + 1, header.salt)
        {
            return damaged(
                batch_offset,
                &format!("a write is incomplete, but a later one at byte {later_offset} is complete"),
            );
        }
        contents.torn_bytes = torn_bytes as u64;
    }
    Ok(ParsedSegment { header, end: batch_offset, next_batch, max_index })
}

/// Applies one record to `contents`.
fn replay_record(
    kind: u8,
    body: &[u8],
    location: (u64, usize),
    length: usize,
    contents: &mut LogContents,
) -> Result<(), String> {
    match kind {
        record::ENTRY_RECORD => {
            let (index, term, payload_kind) = record::decode_entry_header(body).ok_or("an entry is too short")?;
            if index != contents.next_index() {
                return Err(format!("found entry {index} instead of entry {}", contents.next_index()));
            }
            if payload_kind == record::MEMBERSHIP_PAYLOAD {
                let entry = record::decode_entry(body)?;
                if let openraft::EntryPayload::Membership(membership) = entry.payload {
                    contents.memberships.push(StoredMembership::new(Some(entry.log_id), membership));
                    let excess = contents.memberships.len().saturating_sub(2);
                    contents.memberships.drain(..excess);
                }
            }
            let (segment, offset) = location;
            contents.positions.push_back(EntryPosition { segment, term, offset: offset as u32, length: length as u32 });
        }
        record::VOTE_RECORD => contents.vote = Some(record::decode_vote(body).ok_or("a vote is too short")?),
        record::COMMITTED_RECORD => {
            contents.committed = Some(record::decode_log_id(body).ok_or("a committed log id is too short")?)
        }
        record::TRUNCATE_RECORD => {
            let (retained_count, last) = record::decode_truncate(body).ok_or("a truncation is too short")?;
            match retained_count.checked_sub(contents.first_index()) {
                Some(retained_len) => contents.positions.truncate(usize::try_from(retained_len).unwrap_or(usize::MAX)),
                // The truncated entries were in segments that have since been deleted after a snapshot.
                None if retained_count == 0 || last.is_some() => {
                    contents.before_first = last;
                    contents.positions.clear();
                }
                None => return Err(format!("it truncates the log at entry {retained_count}, which is missing")),
            }
            contents.memberships.retain(|stored| stored.log_id().is_some_and(|id| id.index < retained_count));
        }
        other => return Err(format!("its record kind {other} is not known to this release: a newer one wrote it")),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
