//! Tracks the last synced entry of the Raft log, which is the most that this server can have acknowledged.
//!
//! It outlives a reopening of the log after a disk failure, so that the server can verify that nothing acknowledged was
//! lost.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::types::LogId;

/// The id of the last synced entry. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastSynced(Arc<Mutex<Option<LogId>>>);

impl LastSynced {
    fn lock(&self) -> MutexGuard<'_, Option<LogId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub(crate) fn get(&self) -> Option<LogId> {
        *self.lock()
    }
    /// Records that the log ends at `last` and is fully durable.
    pub(crate) fn set(&self, last: Option<LogId>) {
        *self.lock() = last;
    }
    /// Call before a truncation: the entries after `last` may or may not survive until it is synced.
    pub(crate) fn lower_to(&self, last: Option<LogId>) {
        let mut synced = self.lock();
        *synced = (*synced).min(last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn entries_being_truncated_do_not_count_as_lost() {
        let synced = LastSynced::default();
        synced.set(Some(log_id(2, 9)));
        synced.lower_to(Some(log_id(1, 5)));
        assert_eq!(synced.get(), Some(log_id(1, 5)));
        synced.lower_to(Some(log_id(2, 7)));
        assert_eq!(synced.get(), Some(log_id(1, 5)), "lowered, never raised");
        synced.set(Some(log_id(3, 6)));
        assert_eq!(synced.clone().get(), Some(log_id(3, 6)));
    }
}
