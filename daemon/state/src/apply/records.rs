//! Mutable access to job records. A record is everything stored under one job ID.

use std::sync::Arc;

use imbl::ordmap::Entry;

use super::Applier;
use crate::key::NamespacedKey;
use crate::table::jobs::JobRecord;

impl Applier<'_> {
    /// Returns a job's record, creating it if necessary.
    pub(crate) fn job_record_mut(&mut self, key: &NamespacedKey) -> &mut JobRecord {
        let next_record_id = &mut self.state.next_record_id;
        match self.state.jobs.entry(key.clone()) {
            Entry::Occupied(entry) => Arc::make_mut(entry.into_mut()),
            Entry::Vacant(entry) => {
                let record = JobRecord { record_id: *next_record_id, ..JobRecord::default() };
                *next_record_id += 1;
                Arc::make_mut(entry.insert(Arc::new(record)))
            }
        }
    }

    /// Returns a job's record, if it exists.
    pub(crate) fn existing_job_record_mut(&mut self, key: &NamespacedKey) -> Option<&mut JobRecord> {
        self.state.jobs.get_mut(key).map(Arc::make_mut)
    }
}
