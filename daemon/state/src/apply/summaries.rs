//! Job summaries: per-group counts, updated as allocations and evaluations change. A summary is part of the job's
//! record, which is everything stored under its ID.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{
    Allocation, ClientStatus, Evaluation, Job, JobChildrenSummary, JobSummary, SharedStr, TaskGroupSummary,
};

use super::Applier;
use crate::key::NamespacedKey;
use crate::response::Response;
use crate::table::jobs::JobRecord;

/// The summary of a job that has no allocations yet.
pub(crate) fn empty_summary(job: &Job, index: u64) -> JobSummary {
    let is_parent = job.periodic.is_some() || job.parameterized_job.is_some();
    JobSummary {
        children: is_parent.then(JobChildrenSummary::default),
        create_index: job.create_index,
        job_id: job.id.clone(),
        modify_index: index,
        namespace: job.namespace.clone(),
        summary: job.task_groups.iter().map(|group| (group.name.clone(), TaskGroupSummary::default())).collect(),
    }
}

/// Adds the groups of a new job version. Counts of removed groups are kept.
pub(crate) fn add_groups(summary: &mut JobSummary, job: &Job, index: u64) {
    for group in &job.task_groups {
        summary.summary.entry(group.name.clone()).or_default();
    }
    if summary.children.is_none() && (job.periodic.is_some() || job.parameterized_job.is_some()) {
        summary.children = Some(JobChildrenSummary::default());
    }
    summary.modify_index = index;
}

fn counter_for_status(group: &mut TaskGroupSummary, status: ClientStatus) -> &mut i64 {
    match status {
        ClientStatus::Pending => &mut group.starting,
        ClientStatus::Running => &mut group.running,
        ClientStatus::Complete => &mut group.complete,
        ClientStatus::Failed => &mut group.failed,
        ClientStatus::Lost => &mut group.lost,
        ClientStatus::Unknown => &mut group.unknown,
    }
}

/// Counts a new or changed allocation, and returns whether a count changed. Deleted allocations stay counted.
pub(crate) fn count_allocation(record: &mut JobRecord, old: Option<&Allocation>, new: &Allocation, index: u64) -> bool {
    // An allocation that is adopted by a new job of the same name is not yet in that job's summary.
    let already_counted = old.filter(|old| old.job_create_index == new.job_create_index);
    let status = already_counted.map(|old| old.client_status);
    if status == Some(new.client_status) {
        return false;
    }
    let Some(summary) = &mut record.summary else { return false };
    if summary.create_index != new.job_create_index {
        return false;
    }
    let summary = Arc::make_mut(summary);
    let Some(group) = summary.summary.get_mut(&new.task_group) else { return false };
    *counter_for_status(group, new.client_status) += 1;
    match status {
        None if old.is_none() => group.queued = (group.queued - 1).max(0),
        None | Some(ClientStatus::Failed | ClientStatus::Complete) => {}
        Some(status) => {
            let count = counter_for_status(group, status);
            *count = (*count - 1).max(0);
        }
    }
    summary.modify_index = index;
    true
}

impl Applier<'_> {
    /// Copies an evaluation's queued counts to the summary.
    pub(crate) fn update_queued_counts(&mut self, key: &NamespacedKey, evaluation: &Evaluation) {
        if evaluation.queued_allocations.is_empty() {
            return;
        }
        let index = self.index;
        let Some(record) = self.state.jobs.get(key) else { return };
        let Some(summary) = &record.summary else { return };
        // The evaluation lists every group of its job, so other groups have nothing queued.
        let queued = |group: &SharedStr| evaluation.queued_allocations.get(group).map_or(0, |queued| (*queued).max(0));
        if summary.summary.iter().all(|(group, counts)| counts.queued == queued(group)) {
            return;
        }
        let Some(summary) = self.existing_job_record_mut(key).and_then(|record| record.summary.as_mut()) else {
            return;
        };
        let summary = Arc::make_mut(summary);
        for (group, counts) in &mut summary.summary {
            counts.queued = queued(group);
        }
        summary.modify_index = index;
        self.mark_job_changed(key).summary = true;
    }

    /// Recomputes every summary from the stored allocations.
    pub(crate) fn summaries_reconcile(&mut self) -> Response {
        let keys: Vec<NamespacedKey> = self.state.jobs.keys().cloned().collect();
        for key in keys {
            self.reconcile_summary(&key);
        }
        self.ok_response()
    }

    fn reconcile_summary(&mut self, key: &NamespacedKey) {
        let Some(record) = self.state.jobs.get(key) else { return };
        let Some(job) = &record.job else { return };
        let mut summary = empty_summary(job, self.index);
        let mut counts_by_group: BTreeMap<SharedStr, TaskGroupSummary> = BTreeMap::new();
        for allocation in self.state.allocations_by_job(&key.namespace, &key.id) {
            if allocation.job_create_index == job.create_index {
                *counter_for_status(
                    counts_by_group.entry(allocation.task_group.clone()).or_default(),
                    allocation.client_status,
                ) += 1;
            }
        }
        for (name, mut group) in counts_by_group {
            group.queued = record
                .summary
                .as_ref()
                .and_then(|summary| summary.summary.get(&name))
                .map_or(0, |counts| counts.queued);
            summary.summary.insert(name, group);
        }
        for group in record.dependency_failed_groups.iter().filter_map(|name| job.group(name)) {
            summary.summary.entry(group.name.clone()).or_default().failed += group.count;
        }
        if let Some(children) = &mut summary.children {
            *children = self.state.count_children(key);
        }
        if let Some(record) = self.existing_job_record_mut(key) {
            record.summary = Some(Arc::new(summary));
        }
        self.mark_job_changed(key).summary = true;
    }
}
