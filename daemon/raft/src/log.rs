//! The Raft log: an in-memory tail of entries that are not yet durable or applied, and the thread that writes them.
//!
//! Appends only enqueue. The writer thread takes everything queued, writes it and syncs once (group commit without a
//! timer: a batch is whatever arrived during the previous sync). After the first failure nothing more is written, and
//! `node.rs` reopens the log from disk. `log/store.rs` implements openraft's traits and `log/segments.rs` the files.

mod check;
#[cfg(test)]
mod conformance_tests;
pub(crate) mod record;
pub(crate) mod segments;
mod store;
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
use crate::fsm::PublishedState;
use crate::recovery::MembershipOverride;
use crate::types::{Entry, LogId, RaftTypes, StoredMembership, Vote};
pub use check::{SegmentStats, check_segment};
use record::StoredEntry;
pub use segments::LogError;
use segments::{EntryPosition, LogChange, LogContents, SegmentFile, Segments};
pub(crate) use synced::LastSynced;

/// Entries less than this many bytes apart are fetched in one read.
const MAX_READ_GAP: u32 = 64 << 10;

/// A handle to the log. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Log(Arc<LogShared>);

#[derive(Debug)]
struct LogShared {
    view: Mutex<LogView>,
    queue: Mutex<Queue>,
    queue_changed: Condvar,
    /// The applied state. Applied entries can be dropped from memory.
    published_state: Arc<PublishedState>,
    /// Notified each time this many more bytes of entries have been appended.
    growth_notify: (Arc<Notify>, u64),
    /// Only entries at or below this index may be removed from disk.
    max_removable_index: AtomicU64,
    /// Bytes of entries appended since the log was opened, plus those that no snapshot covered then.
    appended_bytes: AtomicU64,
    failure: watch::Sender<Option<Arc<str>>>,
    /// The membership from an operator's quorum recovery (`peers.json`), which overrides those in the entries.
    membership_override: OnceLock<MembershipOverride>,
    /// The segments, if writes run on the calling thread (`inline`, for deterministic tests). Otherwise the writer
    /// thread owns them.
    inline_segments: Mutex<Option<Segments>>,
    inline: bool,
    last_synced: LastSynced,
}

/// What readers see: everything appended, durable or not. `previous` is the entry before `first_index`.
#[derive(Debug)]
struct LogView {
    /// The entries from index `cached_from` on: those that are not yet durable or not yet applied.
    cached: VecDeque<Entry>,
    cached_from: u64,
    /// The file positions of the durable entries, starting at `first_index`.
    positions: VecDeque<EntryPosition>,
    first_index: u64,
    previous: Option<LogId>,
    /// The last entry that openraft has purged. Entries leave the disk later, a segment at a time.
    purged: Option<LogId>,
    last: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    files: BTreeMap<u64, SegmentFile>,
}

#[derive(Debug, Default)]
struct Queue {
    requests: Vec<WriteRequest>,
    committed: Option<LogId>,
    closed: bool,
}

enum WriteRequest {
    Append { entries: Vec<StoredEntry>, done: IOFlushed<RaftTypes> },
    Vote { vote: Vote, done: oneshot::Sender<io::Result<()>> },
    Truncate { retained_count: u64, last: Option<LogId>, done: oneshot::Sender<io::Result<()>> },
    Purge { up_to: u64 },
    Reset { previous: LogId, done: oneshot::Sender<io::Result<()>> },
}

impl std::fmt::Debug for WriteRequest {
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
pub(crate) struct LogSummary {
    pub(crate) log_id_before_first: Option<LogId>,
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) memberships: Vec<StoredMembership>,
    pub(crate) torn_bytes: u64,
    pub(crate) is_new: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The handle of the writer thread. Closing it joins the thread.
#[derive(Debug)]
pub(crate) struct WriterHandle {
    log: Log,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl WriterHandle {
    /// Stops the thread after it has written everything queued.
    pub(crate) fn close(&mut self) {
        lock(&self.log.0.queue).closed = true;
        self.log.0.queue_changed.notify_all();
        lock(&self.log.0.inline_segments).take();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the log's writer thread panicked");
        }
    }
}
impl Drop for WriterHandle {
    fn drop(&mut self) {
        self.close();
    }
}

impl Log {
    /// Opens the log in a directory and starts its writer. Entries that `published_state` shows as applied are dropped
    /// from memory, `growth_notify` is notified after each given number of bytes, and `last_synced` tracks the durable
    /// end of the log.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        (checksum_salt, segment_bytes): (u32, u64),
        published_state: Arc<PublishedState>,
        growth_notify: (Arc<Notify>, u64),
        inline: bool,
        last_synced: LastSynced,
    ) -> Result<(Self, WriterHandle, LogSummary), LogError> {
        let (segments, contents) = Segments::open(disk, directory, checksum_salt, segment_bytes)?;
        let last_log_id = contents.last();
        let first_index = contents.first_index();
        let LogContents { vote, committed, before_first: log_id_before_first, positions, memberships, torn_bytes } =
            contents;
        let summary = LogSummary {
            log_id_before_first,
            last_log_id,
            memberships,
            torn_bytes,
            is_new: last_log_id.is_none() && vote.is_none(),
        };
        let view = LogView {
            cached: VecDeque::new(),
            cached_from: first_index + positions.len() as u64,
            positions,
            first_index,
            previous: log_id_before_first,
            purged: None,
            last: last_log_id,
            vote,
            committed,
            files: segments.files(),
        };
        let log = Self(Arc::new(LogShared {
            view: Mutex::new(view),
            queue: Mutex::default(),
            queue_changed: Condvar::new(),
            published_state,
            growth_notify,
            max_removable_index: AtomicU64::new(0),
            appended_bytes: AtomicU64::new(0),
            failure: watch::Sender::new(None),
            membership_override: OnceLock::new(),
            inline_segments: Mutex::default(),
            inline,
            last_synced,
        }));
        if inline {
            *lock(&log.0.inline_segments) = Some(segments);
            return Ok((log.clone(), WriterHandle { log, thread: None }, summary));
        }
        let shared = Arc::clone(&log.0);
        let run = move || shared.run(segments);
        let thread = std::thread::Builder::new().name("raft-log".into()).spawn(run).map_err(|source| LogError::Io {
            operation: "start the writer of",
            path: directory.to_owned(),
            source,
        })?;
        Ok((log.clone(), WriterHandle { log, thread: Some(thread) }, summary))
    }

    /// A watch that receives the reason once the log can no longer be written.
    pub(crate) fn watch_failure(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.0.failure.subscribe()
    }
    /// Bytes of entries appended since the log was opened, plus those that no snapshot covered then.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.0.appended_bytes.load(Ordering::Relaxed)
    }
    /// Counts the durable entries from index `start` on as appended, because no snapshot covers them.
    pub(crate) fn count_appended_from(&self, start: u64) {
        let view = lock(&self.0.view);
        let skipped = usize::try_from(start.saturating_sub(view.first_index)).unwrap_or(usize::MAX);
        let bytes = view.positions.iter().skip(skipped).map(|position| u64::from(position.length)).sum();
        self.0.appended_bytes.store(bytes, Ordering::Relaxed);
    }
    /// The last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        lock(&self.0.view).last
    }
    /// Whether nothing was ever written to it: no entry, no vote.
    pub(crate) fn is_empty(&self) -> bool {
        let view = lock(&self.0.view);
        view.last.is_none() && view.vote.is_none()
    }
    /// The number of entries known to be committed, counted from index 0.
    pub(crate) fn committed_count(&self) -> u64 {
        let view = lock(&self.0.view);
        view.committed.min(view.last).map_or(0, |id| id.index + 1)
    }
    /// Reads a range of durable entries, for replay before openraft starts.
    pub(crate) fn entries(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        self.read(range)
    }
    /// Keeps the entries above this index on disk even if openraft purges them, because an older snapshot needs them.
    pub(crate) fn retain_after(&self, index: u64) {
        self.0.max_removable_index.store(index, Ordering::Relaxed);
    }
    /// Overrides the membership in the entries that are read from now on.
    pub(crate) fn override_membership(&self, membership: MembershipOverride) {
        let _ignored = self.0.membership_override.set(membership);
    }
    /// Marks all durable entries as committed, which is correct for a single voter.
    pub(crate) fn commit_all(&self) {
        let mut view = lock(&self.0.view);
        view.committed = view.last;
    }

    fn enqueue(&self, request: WriteRequest) {
        lock(&self.0.queue).requests.push(request);
        if self.0.inline {
            self.0.write_inline();
        } else {
            self.0.queue_changed.notify_one();
        }
    }
    async fn enqueue_and_wait(
        &self,
        build_request: impl FnOnce(oneshot::Sender<io::Result<()>>) -> WriteRequest,
    ) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.enqueue(build_request(done));
        result.await.unwrap_or_else(|_| Err(io::Error::other("the log writer has exited")))
    }

    /// Reads the entries of a range that exist.
    fn read(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut on_disk = Vec::new();
        let files = {
            let view = lock(&self.0.view);
            let end = range.end.min(view.last.map_or(0, |id| id.index + 1));
            let start = range.start.max(view.first_index);
            for index in start..end.min(view.cached_from) {
                let offset = usize::try_from(index - view.first_index).unwrap_or(usize::MAX);
                let position = view
                    .positions
                    .get(offset)
                    .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("log entry {index} is missing")))?;
                on_disk.push((index, *position));
            }
            for index in start.max(view.cached_from)..end {
                let offset = usize::try_from(index - view.cached_from).unwrap_or(usize::MAX);
                entries.extend(view.cached.get(offset).cloned());
            }
            if on_disk.is_empty() { BTreeMap::new() } else { view.files.clone() }
        };
        if on_disk.is_empty() {
            return Ok(entries);
        }
        let mut disk_entries = Vec::with_capacity(on_disk.len() + entries.len());
        // Read neighboring entries together.
        let is_adjacent = |a: &(u64, EntryPosition), b: &(u64, EntryPosition)| {
            a.1.segment == b.1.segment && b.1.offset - a.1.offset < MAX_READ_GAP && b.1.length < MAX_READ_GAP
        };
        for run in on_disk.chunk_by(is_adjacent).flat_map(|run| run.chunks(256)) {
            let (Some((_, first)), Some((_, last))) = (run.first(), run.last()) else { continue };
            let file = files.get(&first.segment).ok_or(io::ErrorKind::NotFound)?;
            let mut bytes = vec![0; (last.offset + last.length - first.offset) as usize];
            let bytes_read = file.file.read_at(&mut bytes, first.offset.into())?;
            bytes.truncate(bytes_read);
            for (index, position) in run {
                let start = (position.offset - first.offset) as usize;
                let record = bytes.get(start..).unwrap_or_default();
                let entry = decode_entry(file, *index, *position, record)?;
                disk_entries.push(match self.0.membership_override.get() {
                    Some(membership) => membership.apply_to_entry(entry),
                    None => entry,
                });
            }
        }
        disk_entries.append(&mut entries);
        Ok(disk_entries)
    }
}

fn decode_entry(file: &SegmentFile, index: u64, position: EntryPosition, bytes: &[u8]) -> io::Result<Entry> {
    let damaged = |reason: String| {
        let (path, offset) = (file.path.clone(), position.offset.into());
        io::Error::other(LogError::Damaged { path, offset, reason })
    };
    let record = frame::decode_record(bytes, file.salt)
        .filter(|record| record.kind == record::ENTRY_RECORD)
        .ok_or_else(|| damaged(format!("checksum mismatch in entry {index}")))?;
    let entry = record::decode_entry(record.body(bytes)).map_err(damaged)?;
    if entry.log_id.index != index {
        return Err(damaged(format!("found entry {} instead of entry {index}", entry.log_id.index)));
    }
    Ok(entry)
}

impl LogView {
    /// Drops the entries that are durable and applied from memory.
    fn evict_cached(&mut self, applied_count: u64) {
        let durable_count = self.first_index + self.positions.len() as u64;
        while self.cached_from < applied_count.min(durable_count) && self.cached.pop_front().is_some() {
            self.cached_from += 1;
        }
    }
}

/// A caller to notify when a batch is durable.
enum Completion {
    Flushed(IOFlushed<RaftTypes>),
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
        let mut newest_segment = segments.newest_number();
        loop {
            let (requests, committed) = {
                let mut queue = lock(&self.queue);
                while queue.requests.is_empty() && !queue.closed {
                    queue = self.queue_changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
                }
                if queue.requests.is_empty() {
                    return;
                }
                (std::mem::take(&mut queue.requests), queue.committed.take())
            };
            self.process_requests(&mut segments, requests, committed);
            if segments.newest_number() != newest_segment {
                newest_segment = segments.newest_number();
                lock(&self.view).files = segments.files();
            }
        }
    }

    /// Writes the queued requests on the calling thread.
    fn write_inline(&self) {
        let mut inline_segments = lock(&self.inline_segments);
        let (requests, committed) = {
            let mut queue = lock(&self.queue);
            (std::mem::take(&mut queue.requests), queue.committed.take())
        };
        if let Some(segments) = inline_segments.as_mut() {
            let newest_segment = segments.newest_number();
            self.process_requests(segments, requests, committed);
            if segments.newest_number() != newest_segment {
                lock(&self.view).files = segments.files();
            }
        }
    }

    /// Writes requests in order, batching as many as possible.
    fn process_requests(&self, segments: &mut Segments, requests: Vec<WriteRequest>, committed: Option<LogId>) {
        let mut changes = Vec::new();
        let mut completions = Vec::new();
        changes.extend(committed.map(LogChange::Committed));
        for request in requests {
            match request {
                WriteRequest::Append { entries, done } => {
                    changes.extend(entries.into_iter().map(LogChange::Entry));
                    completions.push(Completion::Flushed(done));
                }
                WriteRequest::Vote { vote, done } => {
                    changes.push(LogChange::Vote(vote));
                    completions.push(Completion::Sender(done));
                }
                WriteRequest::Truncate { retained_count, last, done } => {
                    // Truncation changes positions, so flush the earlier requests first.
                    self.write(segments, &mut changes, &mut completions);
                    self.last_synced.lower_to(last);
                    changes.push(LogChange::Truncate { retained_count, last });
                    completions.push(Completion::Sender(done));
                    self.write(segments, &mut changes, &mut completions);
                    let mut view = lock(&self.view);
                    let retained_len =
                        usize::try_from(retained_count.saturating_sub(view.first_index)).unwrap_or(usize::MAX);
                    view.positions.truncate(retained_len);
                }
                WriteRequest::Purge { up_to } => {
                    self.write(segments, &mut changes, &mut completions);
                    self.purge(segments, up_to);
                }
                WriteRequest::Reset { previous, done } => {
                    self.write(segments, &mut changes, &mut completions);
                    self.reset(segments, previous, done);
                }
            }
        }
        self.write(segments, &mut changes, &mut completions);
    }

    fn record_failure(&self, error: &io::Error) -> io::Error {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            if is_first {
                *failure = Some(nomadd_text::error_chain(error).into());
            }
            is_first
        });
        io::Error::new(error.kind(), error.to_string())
    }
    /// The first write failure, if any. After it the files are not touched.
    fn write_failure(&self) -> Option<io::Error> {
        self.failure.borrow().as_ref().map(|reason| io::Error::other(reason.to_string()))
    }

    fn write(&self, segments: &mut Segments, changes: &mut Vec<LogChange>, completions: &mut Vec<Completion>) {
        if changes.is_empty() && completions.is_empty() {
            return;
        }
        let newest_segment = segments.newest_number();
        let written = match self.write_failure() {
            Some(error) => Err(error),
            None => segments.write(changes),
        };
        changes.clear();
        match written {
            Ok(positions) => {
                self.last_synced.set(segments.last());
                let mut view = lock(&self.view);
                if segments.newest_number() != newest_segment {
                    view.files = segments.files();
                }
                view.positions.extend(positions);
                view.evict_cached(self.published_state.applied_count());
                drop(view);
                completions.drain(..).for_each(|completion| completion.complete(Ok(())));
            }
            Err(error) => {
                tracing::error!(%error, "cannot write the log");
                completions.drain(..).for_each(|completion| completion.complete(Err(self.record_failure(&error))));
                self.record_failure(&error);
            }
        }
    }

    fn purge(&self, segments: &mut Segments, up_to: u64) {
        if self.write_failure().is_some() {
            return;
        }
        match segments.remove_through(up_to) {
            Ok(first_segment) => {
                let mut view = lock(&self.view);
                while let Some(position) = view.positions.front().copied()
                    && position.segment < first_segment
                {
                    view.positions.pop_front();
                    view.previous = Some(crate::types::log_id(position.term, view.first_index));
                    view.first_index += 1;
                }
                view.files = segments.files();
            }
            // The next purge retries.
            Err(error) => tracing::warn!(%error, "cannot remove an old segment of the log"),
        }
    }

    /// Discards all entries. The log continues after `previous`.
    fn reset(&self, segments: &mut Segments, previous: LogId, done: oneshot::Sender<io::Result<()>>) {
        let result = match self.write_failure() {
            Some(error) => Err(error),
            None => segments.reset(previous).map_err(|error| self.record_failure(&error)),
        };
        if result.is_ok() {
            self.last_synced.set(Some(previous));
            let mut view = lock(&self.view);
            view.positions.clear();
            view.cached.clear();
            (view.first_index, view.cached_from) = (previous.index + 1, previous.index + 1);
            (view.previous, view.last) = (Some(previous), Some(previous));
            view.files = segments.files();
        }
        Completion::Sender(done).complete(result);
    }
}
