//! Derives a job's status from the incrementally maintained counts in its record (everything stored under its ID).

use std::sync::Arc;

use nomadd_model::{Job, JobStatus, JobSummary, JobType};

use super::Applier;
use crate::key::NamespacedKey;
use crate::table::children::child_counter_mut;
use crate::table::jobs::JobRecord;

/// The status that follows from a job's counts.
fn compute_status(job: &Job, record: &JobRecord) -> JobStatus {
    if job.kind == JobType::System || (crate::is_parent_job(job) && !(job.dispatched && job.stop)) {
        return if job.stop { JobStatus::Dead } else { JobStatus::Running };
    }
    if record.active_deployments > 0 && !job.stop || record.live_allocations > 0 {
        JobStatus::Running
    } else if record.live_evaluations > 0 {
        JobStatus::Pending
    } else if job.stop || record.was_ever_scheduled {
        JobStatus::Dead
    } else {
        JobStatus::Pending
    }
}

/// Whether a job is finished: it was stopped or has completed its work. A service job that is scaled to zero or has
/// failed is also dead, but is not finished, because it may be needed again.
pub fn job_is_finished(job: &Job) -> bool {
    job.status == JobStatus::Dead && (job.stop || job.kind.is_batch())
}

impl Applier<'_> {
    /// Recomputes the status, and returns whether it changed.
    pub(crate) fn update_status(&mut self, key: &NamespacedKey) -> bool {
        let Some(record) = self.state.jobs.get(key) else { return false };
        let Some(job) = &record.job else { return false };
        let status = compute_status(job, record);
        if status == job.status {
            return false;
        }
        let (old, parent) = (job.status, job.parent_id.clone());
        let index = self.index;
        // Only an unfinished job is in the index of jobs that depend on others (`depends_on`).
        let job_with_dependencies = crate::has_dependencies(job).then(|| Arc::clone(job));
        self.update_current_version(key, |job| {
            job.status = status;
            job.modify_index = index;
        });
        if let Some((before, after)) = job_with_dependencies.zip(self.state.job(&key.namespace, &key.id).cloned()) {
            self.unindex_job(&before);
            self.state.index_job(&after);
        }
        if !parent.is_empty() {
            let parent = NamespacedKey { namespace: key.namespace.clone(), id: parent };
            self.update_child_counts(&parent, Some(old), Some(status));
        }
        true
    }

    /// Changes the current version of a job in place.
    pub(crate) fn update_current_version(&mut self, key: &NamespacedKey, change: impl FnOnce(&mut Job)) {
        let Some(record) = self.existing_job_record_mut(key) else { return };
        let Some(current) = record.job.take() else { return };
        // The version list holds the same `Arc`. Release it first to avoid a copy.
        let is_in_versions = record.versions.first().is_some_and(|first| Arc::ptr_eq(first, &current));
        if is_in_versions {
            record.versions.remove(0);
        }
        let mut job = current;
        change(Arc::make_mut(&mut job));
        if is_in_versions {
            record.versions.insert(0, job.clone());
        }
        record.job = Some(job);
    }

    /// Updates a parent's summary when a child is added, is removed or changes status.
    pub(crate) fn update_child_counts(
        &mut self,
        parent: &NamespacedKey,
        old: Option<JobStatus>,
        new: Option<JobStatus>,
    ) {
        let index = self.index;
        let Some(record) = self.existing_job_record_mut(parent) else { return };
        let Some(summary) = &mut record.summary else { return };
        let summary: &mut JobSummary = Arc::make_mut(summary);
        let children = summary.children.get_or_insert_default();
        if let Some(status) = old {
            let count = child_counter_mut(children, status);
            *count = (*count - 1).max(0);
        }
        if let Some(status) = new {
            *child_counter_mut(children, status) += 1;
        }
        summary.modify_index = index;
        self.mark_job_changed(parent).summary = true;
    }
}
