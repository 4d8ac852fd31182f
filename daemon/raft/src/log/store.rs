//! Implements openraft's log storage traits. Reads use the log's in-memory `view`; writes are queued for its writer
//! thread.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::Ordering;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};

use super::{Log, WriteRequest, lock, record};
use crate::network;
use crate::types::{Entry, LogId, RaftTypes, Vote};
use crate::wire;

/// How many entries are read at a time for replication.
const READ_BATCH: u64 = 256;

impl RaftLogReader<RaftTypes> for Log {
    async fn try_get_log_entries<B: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: B,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let first = lock(&self.0.view).purged.map_or(0, |id| id.index + 1);
        self.read(start.max(first)..end)
    }
    /// Returns at most one message's worth of entries, but at least one entry.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut total_size = 0;
        // Entries in memory are shared, not copied. Those on disk are read in small batches.
        while start + (entries.len() as u64) < end {
            let from = start + entries.len() as u64;
            let batch = self.read(from..end.min(from + READ_BATCH))?;
            if batch.is_empty() {
                break;
            }
            for entry in batch {
                total_size += network::wire_size(&entry.payload);
                if total_size > wire::MAX_APPEND_BYTES && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(entry);
            }
        }
        Ok(entries)
    }
    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(lock(&self.0.view).vote)
    }
}

impl RaftLogStorage<RaftTypes> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<RaftTypes>, io::Error> {
        let view = lock(&self.0.view);
        Ok(LogState { last_purged_log_id: view.purged.or(view.previous), last_log_id: view.last })
    }
    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }
    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        self.enqueue_and_wait(|done| WriteRequest::Vote { vote, done }).await?;
        lock(&self.0.view).vote = Some(vote);
        Ok(())
    }
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // It is written with the next entries. Losing it only causes entries to be applied again.
        lock(&self.0.view).committed = committed;
        lock(&self.0.queue).committed = committed;
        Ok(())
    }
    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let view = lock(&self.0.view);
        Ok(view.committed.min(view.last))
    }
    async fn append<I>(&mut self, entries: I, done: IOFlushed<RaftTypes>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut stored = Vec::new();
        let mut bytes = 0;
        {
            let mut view = lock(&self.0.view);
            view.evict_cached(self.0.published_state.applied_count());
            for entry in entries {
                let encoded = record::encode_entry(&entry).map_err(io::Error::other)?;
                bytes += encoded.payload.len() as u64;
                view.last = Some(entry.log_id);
                view.cached.push_back(entry);
                stored.push(encoded);
            }
        }
        let before = self.0.appended_bytes.fetch_add(bytes, Ordering::Relaxed);
        let (growth_notify, notify_interval_bytes) = &self.0.growth_notify;
        if before / notify_interval_bytes != (before + bytes) / notify_interval_bytes {
            growth_notify.notify_one();
        }
        self.enqueue(WriteRequest::Append { entries: stored, done });
        Ok(())
    }
    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let retained_count = last.map_or(0, |id| id.index + 1);
        {
            let mut view = lock(&self.0.view);
            if retained_count > view.last.map_or(0, |id| id.index + 1) {
                return Ok(());
            }
            let retained_len = usize::try_from(retained_count.saturating_sub(view.cached_from)).unwrap_or(usize::MAX);
            view.cached.truncate(retained_len);
            view.cached_from = view.cached_from.min(retained_count);
            view.last = last;
        }
        self.enqueue_and_wait(|done| WriteRequest::Truncate { retained_count, last, done }).await
    }
    async fn purge(&mut self, up_to: LogId) -> Result<(), io::Error> {
        let last = {
            let mut view = lock(&self.0.view);
            view.purged = Some(up_to);
            view.last
        };
        if last.is_none_or(|last| last < up_to || last.index < up_to.index) {
            // A snapshot reaches beyond the log, so the log restarts after it. The index counts too: a stale last entry
            // of a higher term would otherwise leave a gap.
            return self.enqueue_and_wait(|done| WriteRequest::Reset { previous: up_to, done }).await;
        }
        self.enqueue(WriteRequest::Purge {
            up_to: up_to.index.min(self.0.max_removable_index.load(Ordering::Relaxed)),
        });
        Ok(())
    }
}
