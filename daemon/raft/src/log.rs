//! The Raft log: an in-memory tail of entries that are not yet durable or applied, and the thread that writes them.
//!
//! Appends only enqueue. The writer thread takes everything queued, writes it and syncs once (group commit without a
//! timer: a batch is whatever arrived during the previous sync). After the first failure nothing more is written, and
//! `node.rs` reopens the log from disk. `log/store.rs` implements openraft's traits and `log/segments.rs` the files.

mod check;
pub(crate) mod record;
pub(crate) mod segments;
mod store;
#[cfg(test)]
mod suite;
mod synced;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};

use openraft::storage::IOFlushed;
use tokio::sync::{Notify, oneshot, watch};

use crate::disk::Disk;
use crate::frame;
use crate::fsm::Published;
use crate::recovery::Override;
use crate::types::{Entry, LogId, StoredMembership, Types, Vote};
pub use check::{Checked, check_segment};
use record::StoredEntry;
pub use segments::LogError;
use segments::{Change, Found, Position, Readable, Segments};
pub(crate) use synced::Synced;

/// Entries less than this many bytes apart are fetched in one read.
const MAX_READ_GAP: u32 = 64 << 10;

/// A handle to the log. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Log(Arc<LogShared>);

#[derive(Debug)]
struct LogShared {
    view: Mutex<View>,
    queue: Mutex<Queue>,
    wake: Condvar,
    /// The applied state. Applied entries can be dropped from memory.
    published: Arc<Published>,
    /// Notified each time this many more bytes of entries have been appended.
    growth_notify: (Arc<Notify>, u64),
    /// Only entries at or below this index may be removed from disk.
    removable: AtomicU64,
    /// Bytes of entries appended since the log was opened, plus those that no snapshot covered then.
    appended: AtomicU64,
    failed: watch::Sender<Option<Arc<str>>>,
    /// A recovered membership that overrides those in the entries.
    members: OnceLock<Override>,
    /// The segments, if writes run inline (simulation). Otherwise the writer thread owns them.
    inline_segments: Mutex<Option<Segments>>,
    inline: bool,
    synced: Synced,
}

/// What readers see: everything appended, durable or not.
#[derive(Debug)]
struct View {
    /// The entries from index `cached_from` on: those that are not yet durable or not yet applied.
    cached: VecDeque<Entry>,
    cached_from: u64,
    /// The file positions of the durable entries, starting at `first_index`.
    positions: VecDeque<Position>,
    first: u64,
    previous: Option<LogId>,
    /// The last entry that openraft has purged. Entries leave the disk later, a segment at a time.
    purged: Option<LogId>,
    last: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    files: BTreeMap<u64, Readable>,
}

#[derive(Debug, Default)]
struct Queue {
    requests: Vec<Request>,
    committed: Option<LogId>,
    closed: bool,
}

enum Request {
    Append { entries: Vec<StoredEntry>, done: IOFlushed<Types> },
    Vote { vote: Vote, done: oneshot::Sender<io::Result<()>> },
    Truncate { retained_count: u64, last: Option<LogId>, done: oneshot::Sender<io::Result<()>> },
    Purge { upto: u64 },
    Reset { previous: LogId, done: oneshot::Sender<io::Result<()>> },
}

impl std::fmt::Debug for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Append { .. } => "Append",
            Self::Vote { .. } => "Vote",
            Self::Truncate { .. } => "Truncate",
            Self::Purge { .. } => "Purge",
            Self::Reset { .. } => "Reset",
        })
    }
}

/// What the log held when it was opened.
#[derive(Clone, Debug, Default)]
pub(crate) struct Opened {
    pub(crate) previous: Option<LogId>,
    pub(crate) last: Option<LogId>,
    pub(crate) memberships: Vec<StoredMembership>,
    pub(crate) torn: u64,
    pub(crate) fresh: bool,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The handle of the writer thread. Closing it joins the thread.
#[derive(Debug)]
pub(crate) struct Writer {
    log: Log,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Writer {
    /// Stops the thread after it has written everything queued.
    pub(crate) fn close(&mut self) {
        locked(&self.log.0.queue).closed = true;
        self.log.0.wake.notify_all();
        locked(&self.log.0.inline_segments).take();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the log's writer thread panicked");
        }
    }
}
impl Drop for Writer {
    fn drop(&mut self) {
        self.close();
    }
}

impl Log {
    /// Opens the log in a directory and starts its writer. Entries that `published` shows as applied are dropped from
    /// memory, `growth_notify` is notified after each given number of bytes, and `synced` tracks the durable end of
    /// the log.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        (salt, segment): (u32, u64),
        published: Arc<Published>,
        growth_notify: (Arc<Notify>, u64),
        inline: bool,
        synced: Synced,
    ) -> Result<(Self, Writer, Opened), LogError> {
        let (segments, found) = Segments::open(disk, directory, salt, segment)?;
        let last = found.last();
        let first = found.first_index();
        let Found { vote, committed, previous, positions, memberships, torn } = found;
        let opened = Opened { previous, last, memberships, torn, fresh: last.is_none() && vote.is_none() };
        let view = View {
            cached: VecDeque::new(),
            cached_from: first + positions.len() as u64,
            positions,
            first,
            previous,
            purged: None,
            last,
            vote,
            committed,
            files: segments.readable(),
        };
        let log = Self(Arc::new(LogShared {
            view: Mutex::new(view),
            queue: Mutex::default(),
            wake: Condvar::new(),
            published,
            growth_notify,
            removable: AtomicU64::new(0),
            appended: AtomicU64::new(0),
            failed: watch::Sender::new(None),
            members: OnceLock::new(),
            inline_segments: Mutex::default(),
            inline,
            synced,
        }));
        if inline {
            *locked(&log.0.inline_segments) = Some(segments);
            return Ok((log.clone(), Writer { log, thread: None }, opened));
        }
        let shared = Arc::clone(&log.0);
        let run = move || shared.run(segments);
        let thread = std::thread::Builder::new().name("raft-log".into()).spawn(run).map_err(|source| LogError::Io {
            what: "start the writer of",
            path: directory.to_owned(),
            source,
        })?;
        Ok((log.clone(), Writer { log, thread: Some(thread) }, opened))
    }

    /// A watch that receives the reason once the log can no longer be written.
    pub(crate) fn failed(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.0.failed.subscribe()
    }
    /// Bytes of entries appended since the log was opened, plus those that no snapshot covered then.
    pub(crate) fn appended(&self) -> u64 {
        self.0.appended.load(Ordering::Relaxed)
    }
    /// Counts the durable entries from index `start` on as appended, because no snapshot covers them.
    pub(crate) fn count_from(&self, start: u64) {
        let view = locked(&self.0.view);
        let before = usize::try_from(start.saturating_sub(view.first)).unwrap_or(usize::MAX);
        let bytes = view.positions.iter().skip(before).map(|position| u64::from(position.length)).sum();
        self.0.appended.store(bytes, Ordering::Relaxed);
    }
    /// The last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        locked(&self.0.view).last
    }
    /// Whether nothing was ever written to it: no entry, no vote.
    pub(crate) fn is_empty(&self) -> bool {
        let view = locked(&self.0.view);
        view.last.is_none() && view.vote.is_none()
    }
    /// The number of entries known to be committed, counted from index 0.
    pub(crate) fn committed(&self) -> u64 {
        let view = locked(&self.0.view);
        view.committed.min(view.last).map_or(0, |id| id.index + 1)
    }
    /// Reads a range of durable entries, for replay before openraft starts.
    pub(crate) fn entries(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        self.read(range)
    }
    /// Keeps the entries above this index on disk even if openraft purges them, because an older snapshot needs them.
    pub(crate) fn keep_after(&self, index: u64) {
        self.0.removable.store(index, Ordering::Relaxed);
    }
    /// Overrides the membership in the entries that are read from now on.
    pub(crate) fn override_members(&self, members: Override) {
        let _once = self.0.members.set(members);
    }
    /// Marks all durable entries as committed, which is correct for a single voter.
    pub(crate) fn commit_all(&self) {
        let mut view = locked(&self.0.view);
        view.committed = view.last;
    }

    fn enqueue(&self, request: Request) {
        locked(&self.0.queue).requests.push(request);
        if self.0.inline {
            self.0.write_inline();
        } else {
            self.0.wake.notify_one();
        }
    }
    async fn enqueue_and_wait(
        &self,
        request: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Request,
    ) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.enqueue(request(done));
        result.await.unwrap_or_else(|_| Err(io::Error::other("the log writer has exited")))
    }

    /// Reads the entries of a range that exist.
    fn read(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut wanted = Vec::new();
        let files = {
            let view = locked(&self.0.view);
            let end = range.end.min(view.last.map_or(0, |id| id.index + 1));
            let start = range.start.max(view.first);
            for index in start..end.min(view.cached_from) {
                let offset = usize::try_from(index - view.first).unwrap_or(usize::MAX);
                let position = view
                    .positions
                    .get(offset)
                    .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("log entry {index} is missing")))?;
                wanted.push((index, *position));
            }
            for index in start.max(view.cached_from)..end {
                let offset = usize::try_from(index - view.cached_from).unwrap_or(usize::MAX);
                entries.extend(view.cached.get(offset).cloned());
            }
            if wanted.is_empty() { BTreeMap::new() } else { view.files.clone() }
        };
        if wanted.is_empty() {
            return Ok(entries);
        }
        let mut read = Vec::with_capacity(wanted.len() + entries.len());
        // Read neighboring entries together.
        let is_adjacent = |a: &(u64, Position), b: &(u64, Position)| {
            a.1.segment == b.1.segment && b.1.offset - a.1.offset < MAX_READ_GAP && b.1.length < MAX_READ_GAP
        };
        for run in wanted.chunk_by(is_adjacent).flat_map(|run| run.chunks(256)) {
            let (Some((_, first)), Some((_, last))) = (run.first(), run.last()) else { continue };
            let file = files.get(&first.segment).ok_or(io::ErrorKind::NotFound)?;
            let mut bytes = vec![0; (last.offset + last.length - first.offset) as usize];
            let bytes_read = file.file.read_at(&mut bytes, first.offset.into())?;
            bytes.truncate(bytes_read);
            for (index, position) in run {
                let start = (position.offset - first.offset) as usize;
                let record = bytes.get(start..).unwrap_or_default();
                let entry = read_one(file, *index, *position, record)?;
                read.push(match self.0.members.get() {
                    Some(members) => members.entry(entry),
                    None => entry,
                });
            }
        }
        read.append(&mut entries);
        Ok(read)
    }
}

fn read_one(file: &Readable, index: u64, position: Position, bytes: &[u8]) -> io::Result<Entry> {
    let damaged = |reason: String| {
        let (path, offset) = (file.path.clone(), position.offset.into());
        io::Error::other(LogError::Damaged { path, offset, reason })
    };
    let record = frame::record(bytes, file.salt)
        .filter(|record| record.kind == record::ENTRY)
        .ok_or_else(|| damaged(format!("checksum mismatch in entry {index}")))?;
    let entry = record::read_entry(record.body(bytes)).map_err(damaged)?;
    if entry.log_id.index != index {
        return Err(damaged(format!("found entry {} instead of entry {index}", entry.log_id.index)));
    }
    Ok(entry)
}

impl View {
    /// Drops the entries that are durable and applied from memory.
    fn release(&mut self, applied: u64) {
        let durable = self.first + self.positions.len() as u64;
        while self.cached_from < applied.min(durable) && self.cached.pop_front().is_some() {
            self.cached_from += 1;
        }
    }
}

/// A caller to notify when a batch is durable.
enum Completion {
    Flushed(IOFlushed<Types>),
    Sender(oneshot::Sender<io::Result<()>>),
}
impl Completion {
    fn complete(self, result: io::Result<()>) {
        match self {
            Self::Flushed(flushed) => flushed.io_completed(result),
            // The receiver is gone if openraft has shut down.
            Self::Sender(sender) => drop(sender.send(result)),
        }
    }
}

impl LogShared {
    /// The writer thread.
    fn run(&self, mut segments: Segments) {
        let mut newest = segments.newest();
        loop {
            let (requests, committed) = {
                let mut queue = locked(&self.queue);
                while queue.requests.is_empty() && !queue.closed {
                    queue = self.wake.wait(queue).unwrap_or_else(PoisonError::into_inner);
                }
                if queue.requests.is_empty() {
                    return;
                }
                (std::mem::take(&mut queue.requests), queue.committed.take())
            };
            self.process_requests(&mut segments, requests, committed);
            if segments.newest() != newest {
                newest = segments.newest();
                locked(&self.view).files = segments.readable();
            }
        }
    }

    /// Writes the queued requests on the calling thread.
    fn write_inline(&self) {
        let mut inline_segments = locked(&self.inline_segments);
        let (requests, committed) = {
            let mut queue = locked(&self.queue);
            (std::mem::take(&mut queue.requests), queue.committed.take())
        };
        if let Some(segments) = inline_segments.as_mut() {
            let newest = segments.newest();
            self.process_requests(segments, requests, committed);
            if segments.newest() != newest {
                locked(&self.view).files = segments.readable();
            }
        }
    }

    /// Writes requests in order, batching as many as possible.
    fn process_requests(&self, segments: &mut Segments, requests: Vec<Request>, committed: Option<LogId>) {
        let mut changes = Vec::new();
        let mut completions = Vec::new();
        changes.extend(committed.map(Change::Committed));
        for request in requests {
            match request {
                Request::Append { entries, done } => {
                    changes.extend(entries.into_iter().map(Change::Entry));
                    completions.push(Completion::Flushed(done));
                }
                Request::Vote { vote, done } => {
                    changes.push(Change::Vote(vote));
                    completions.push(Completion::Sender(done));
                }
                Request::Truncate { retained_count, last, done } => {
                    // Truncation changes positions, so flush the earlier requests first.
                    self.write(segments, &mut changes, &mut completions);
                    self.synced.lower(last);
                    changes.push(Change::Truncate { retained_count, last });
                    completions.push(Completion::Sender(done));
                    self.write(segments, &mut changes, &mut completions);
                    let mut view = locked(&self.view);
                    let keep = usize::try_from(retained_count.saturating_sub(view.first)).unwrap_or(usize::MAX);
                    view.positions.truncate(keep);
                }
                Request::Purge { upto } => {
                    self.write(segments, &mut changes, &mut completions);
                    self.purge(segments, upto);
                }
                Request::Reset { previous, done } => {
                    self.write(segments, &mut changes, &mut completions);
                    self.reset(segments, previous, done);
                }
            }
        }
        self.write(segments, &mut changes, &mut completions);
    }

    fn fail(&self, error: &io::Error) -> io::Error {
        self.failed.send_if_modified(|failed| {
            let first = failed.is_none();
            if first {
                *failed = Some(nomadd_text::error_chain(error).into());
            }
            first
        });
        io::Error::new(error.kind(), error.to_string())
    }
    /// The first write failure, if any. After it the files are not touched.
    fn write_failure(&self) -> Option<io::Error> {
        self.failed.borrow().as_ref().map(|reason| io::Error::other(reason.to_string()))
    }

    fn write(&self, segments: &mut Segments, changes: &mut Vec<Change>, completions: &mut Vec<Completion>) {
        if changes.is_empty() && completions.is_empty() {
            return;
        }
        let newest = segments.newest();
        let written = match self.write_failure() {
            Some(error) => Err(error),
            None => segments.write(changes),
        };
        changes.clear();
        match written {
            Ok(positions) => {
                self.synced.set(segments.last());
                let mut view = locked(&self.view);
                if segments.newest() != newest {
                    view.files = segments.readable();
                }
                view.positions.extend(positions);
                view.release(self.published.count());
                drop(view);
                completions.drain(..).for_each(|completion| completion.complete(Ok(())));
            }
            Err(error) => {
                tracing::error!(%error, "cannot write the log");
                completions.drain(..).for_each(|completion| completion.complete(Err(self.fail(&error))));
                self.fail(&error);
            }
        }
    }

    fn purge(&self, segments: &mut Segments, upto: u64) {
        if self.write_failure().is_some() {
            return;
        }
        match segments.drop_through(upto) {
            Ok(first) => {
                let mut view = locked(&self.view);
                while let Some(position) = view.positions.front().copied()
                    && position.segment < first
                {
                    view.positions.pop_front();
                    view.previous = Some(crate::types::log_id(position.term, view.first));
                    view.first += 1;
                }
                view.files = segments.readable();
            }
            // The next purge retries.
            Err(error) => tracing::warn!(%error, "cannot remove an old segment of the log"),
        }
    }

    fn reset(&self, segments: &mut Segments, previous: LogId, done: oneshot::Sender<io::Result<()>>) {
        let result = match self.write_failure() {
            Some(error) => Err(error),
            None => segments.reset(previous).map_err(|error| self.fail(&error)),
        };
        if result.is_ok() {
            self.synced.set(Some(previous));
            let mut view = locked(&self.view);
            view.positions.clear();
            view.cached.clear();
            (view.first, view.cached_from) = (previous.index + 1, previous.index + 1);
            (view.previous, view.last) = (Some(previous), Some(previous));
            view.files = segments.readable();
        }
        Completion::Sender(done).complete(result);
    }
}
