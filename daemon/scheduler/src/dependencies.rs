//! `depends_on` in the scheduler: a group whose conditions are not met gets no new allocation, and keeps its existing
//! ones.

use nomadd_model::{DependencyState, DependencyStatus, Job, SharedStr};
use nomadd_state::{DependencyGates, State};

use crate::evaluation::EvaluationReport;

/// The state of every `depends_on` block of a job.
pub fn dependencies(state: &State, job: &Job) -> Vec<DependencyStatus> {
    state.dependency_gates(job).statuses
}

/// Decides which groups of one job may be placed. `DependencyGates` holds the state of each `depends_on` block.
pub(crate) struct DependencyCheck {
    dependency_states: DependencyGates,
    /// A periodic or parameterized job is evaluated too, for example when a node joins, and must never be placed
    /// itself.
    is_parent: bool,
}

impl DependencyCheck {
    pub(crate) fn new(state: &State, job: Option<&Job>) -> Self {
        let job = job.filter(|job| !job.stop);
        Self {
            dependency_states: job.map(|job| state.dependency_gates(job)).unwrap_or_default(),
            is_parent: job.is_some_and(nomadd_state::is_parent_job),
        }
    }

    pub(crate) fn allows_placement(&self, group: &str) -> bool {
        !self.is_parent && self.dependency_states.state_for_group(group) == DependencyState::Met
    }

    /// Records that unmet dependencies have blocked some placements of a group.
    pub(crate) fn record_blocked(&self, report: &mut EvaluationReport<'_>, group: &SharedStr, placements: usize) {
        if self.is_parent || placements == 0 {
            return;
        }
        if self.dependency_states.state_for_group(group) == DependencyState::Failed {
            report.failed_groups.push(group.clone());
        } else {
            report.waiting_groups.push(group.clone());
            report.queued.insert(group.clone(), i64::try_from(placements).unwrap_or(i64::MAX));
        }
    }
}
