//! Unblocks jobs that wait for their dependencies, and records the groups that will never run.
//!
//! A waiting job has one blocked evaluation that names the waiting groups. It becomes pending in the same write that
//! decides a `depends_on` condition, so a leader change cannot lose the wake-up. A group's gate says whether it may be
//! placed, has to wait, or will never run.

use std::sync::Arc;

use nomadd_model::{DependencyState, Evaluation, EvaluationStatus, Job};

use super::{Applier, JobChanges};
use crate::dependency::{DependencyEvaluator, dependency_edges, has_dependencies};
use crate::key::NamespacedKey;
use crate::table::children::dispatch_token_key;

impl Applier<'_> {
    /// Removes a job's version from the indexes that are derived from it.
    pub(crate) fn unindex_job(&mut self, job: &Job) {
        dependency_edges(job).iter().for_each(|edge| drop(self.state.dependents.remove(edge)));
        dispatch_token_key(job).iter().for_each(|token| drop(self.state.dispatch_tokens.remove(token)));
    }

    /// Unblocks the job and its dependents if one of their groups no longer has to wait.
    pub(crate) fn wake_dependents(&mut self, key: &NamespacedKey, changes: JobChanges) {
        let state = &*self.state;
        // A new version may have dropped the `depends_on` blocks that made the job wait.
        let may_wait = changes.job || state.job(&key.namespace, &key.id).is_some_and(|job| has_dependencies(job));
        let mut evaluator = DependencyEvaluator::new(state);
        let mut woken = Vec::new();
        for waiter in state.dependents(key).chain(may_wait.then_some(key)) {
            for evaluation in state.waiting_evaluations(&waiter.namespace, &waiter.id) {
                let job = state.job(&waiter.namespace, &waiter.id).filter(|job| !job.stop);
                let gates = job.map(|job| evaluator.dependency_gates(job)).unwrap_or_default();
                if evaluation
                    .waiting_groups
                    .iter()
                    .any(|group| gates.state_for_group(group) != DependencyState::Waiting)
                {
                    woken.push(Evaluation::clone(evaluation));
                }
            }
        }
        for evaluation in woken {
            self.restart_progress_deadlines(&evaluation);
            self.put_evaluation(Evaluation { status: EvaluationStatus::Pending, ..evaluation });
        }
    }

    /// Time spent waiting for a dependency does not count against the progress deadline.
    fn restart_progress_deadlines(&mut self, waiting: &Evaluation) {
        let latest = self.state.latest_deployment(&waiting.namespace, &waiting.job_id);
        let Some(id) = latest.filter(|found| found.status.is_active()).map(|found| found.id) else { return };
        let now = self.now;
        self.modify_deployment(id, |deployment| {
            for name in &waiting.waiting_groups {
                if let Some(group) =
                    deployment.task_groups.get_mut(name).filter(|group| group.require_progress_by.0 != 0)
                {
                    group.require_progress_by = now.plus(group.progress_deadline);
                }
            }
        });
        self.emit_event(crate::EventKind::DeploymentStatusUpdate, crate::EventSubject::Deployment(id));
    }

    /// Cancels the earlier waiting evaluations of a job that has a new one.
    pub(crate) fn cancel_earlier_waiting_evaluations(&mut self, new: &Evaluation) {
        let superseded = self.state.waiting_evaluations(&new.namespace, &new.job_id).filter(|other| other.id != new.id);
        for evaluation in superseded.map(|other| Evaluation::clone(other)).collect::<Vec<_>>() {
            let status_description = "canceled after more recent eval was processed".into();
            self.put_evaluation(Evaluation { status: EvaluationStatus::Canceled, status_description, ..evaluation });
        }
    }

    /// Copies the failed groups from a processed evaluation. They have no allocations, and count as failed in the
    /// summary.
    pub(crate) fn record_failed_groups(&mut self, key: &NamespacedKey, evaluation: &Evaluation) {
        let Some(record) = self.state.jobs.get(key) else { return };
        if evaluation.status != EvaluationStatus::Complete
            || record.dependency_failed_groups == evaluation.failed_groups
        {
            return;
        }
        let Some(job) = record.job.clone().filter(|job| job.job_modify_index <= evaluation.snapshot_index) else {
            return;
        };
        let index = self.index;
        let record = self.job_record_mut(key);
        let before = std::mem::replace(&mut record.dependency_failed_groups, evaluation.failed_groups.clone());
        if let Some(summary) = record.summary.as_mut().map(Arc::make_mut) {
            for group in
                evaluation.failed_groups.iter().filter(|name| !before.contains(name)).filter_map(|name| job.group(name))
            {
                summary.summary.entry(group.name.clone()).or_default().failed += group.count;
            }
            summary.modify_index = index;
        }
        self.mark_job_changed(key).summary = true;
    }
}
