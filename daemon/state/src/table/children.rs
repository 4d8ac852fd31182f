//! Periodic and parameterized jobs: their children, their last launch, and the index of idempotency tokens.

use std::sync::Arc;

use nomadd_model::{Job, JobChildrenSummary, JobStatus, SharedStr, Time};

use super::jobs::JobRecord;
use crate::key::NamespacedKey;
use crate::state::State;

/// A parent, an idempotency token, and the ID of the child that has it.
pub(crate) type DispatchTokenKey = (NamespacedKey, SharedStr, SharedStr);

/// Whether a job only creates children and has no allocations of its own.
pub fn is_parent_job(job: &Job) -> bool {
    job.periodic.is_some() || is_dispatchable(job)
}

/// Whether a job is parameterized and not itself the result of a dispatch.
pub(crate) fn is_dispatchable(job: &Job) -> bool {
    job.parameterized_job.is_some() && !job.dispatched
}

/// Whether a job has an active periodic schedule.
pub(crate) fn has_active_schedule(job: &Job) -> bool {
    job.periodic.as_ref().is_some_and(|periodic| periodic.enabled) && !job.stop && !is_dispatchable(job)
}

/// The entry of a job in the index of idempotency tokens.
pub(crate) fn dispatch_token_key(job: &Job) -> Option<DispatchTokenKey> {
    (!job.parent_id.is_empty() && !job.dispatch_idempotency_token.is_empty()).then(|| {
        (
            NamespacedKey::new(&job.namespace, &job.parent_id),
            job.dispatch_idempotency_token.as_str().into(),
            job.id.clone(),
        )
    })
}

impl State {
    /// The jobs that a periodic or parameterized job has launched, by id.
    pub fn children(&self, namespace: &str, parent: &str) -> impl Iterator<Item = &Arc<Job>> {
        let parent = NamespacedKey { namespace: namespace.into(), id: parent.into() };
        let from = (parent.clone(), NamespacedKey::default());
        self.child_jobs
            .range::<_, (NamespacedKey, NamespacedKey)>(from..)
            .take_while(move |(child_parent, _)| *child_parent == parent)
            .filter_map(|(_, child)| self.jobs.get(child)?.job.as_ref())
    }

    /// The stored child of a parameterized job that was dispatched with an idempotency token.
    pub fn dispatched_child(&self, namespace: &str, parent: &str, token: &str) -> Option<&Arc<Job>> {
        if token.is_empty() {
            return None;
        }
        let from: DispatchTokenKey =
            (NamespacedKey { namespace: namespace.into(), id: parent.into() }, token.into(), SharedStr::default());
        let (found_parent, found_token, child) = self.dispatch_tokens.range::<_, DispatchTokenKey>(from..).next()?;
        self.job(namespace, child)
            .filter(|_| found_parent.namespace == *namespace && found_parent.id == *parent && *found_token == *token)
    }

    /// The time after which a job's next launch is due: its last scheduled launch, or the start of its schedule. `None`
    /// if it has no active schedule.
    pub fn last_launch(&self, namespace: &str, id: &str) -> Option<Time> {
        active_schedule(self.job_record(namespace, id)?).map(|(_, time)| time)
    }

    /// All jobs with an active schedule, each with its [`Self::last_launch`]. This visits every job.
    pub fn periodic_jobs(&self) -> impl Iterator<Item = (&Arc<Job>, Time)> {
        self.jobs.values().filter_map(|record| active_schedule(record))
    }

    /// Whether a child of a job is pending or running.
    pub fn has_live_children(&self, namespace: &str, id: &str) -> bool {
        let counts = self.job_summary(namespace, id).and_then(|summary| summary.children.as_ref());
        counts.is_some_and(|counts| counts.pending + counts.running > 0)
    }

    /// Counts the stored children of a job.
    pub(crate) fn count_children(&self, key: &NamespacedKey) -> JobChildrenSummary {
        let mut counts = JobChildrenSummary::default();
        for child in self.children(&key.namespace, &key.id) {
            *child_counter_mut(&mut counts, child.status) += 1;
        }
        counts
    }
}

pub(crate) fn child_counter_mut(children: &mut JobChildrenSummary, status: JobStatus) -> &mut i64 {
    match status {
        JobStatus::Pending => &mut children.pending,
        JobStatus::Running => &mut children.running,
        JobStatus::Dead => &mut children.dead,
    }
}

fn active_schedule(record: &JobRecord) -> Option<(&Arc<Job>, Time)> {
    let job = record.job.as_ref().filter(|job| has_active_schedule(job))?;
    // Snapshots of release 0.1 have no launch times.
    Some((job, if record.last_launch.0 == 0 { Time(job.submit_time) } else { record.last_launch }))
}
