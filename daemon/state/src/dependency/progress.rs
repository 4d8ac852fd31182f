//! Counts how many of a group's allocations are placed, running, healthy or complete, and evaluates `depends_on`
//! conditions against these counts.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{
    Allocation, ClientStatus, DependencyCondition, DependencyState, DesiredStatus, Job, JobType,
    MAX_RUN_DURATION_EXCEEDED, NodeId, SharedStr,
};

use crate::outcome::{has_completed, has_successor, is_terminal};
use crate::state::State;
use crate::{allocation_name_index, reschedule};

/// Whether a condition holds, and why.
pub(super) struct Verdict {
    pub(super) state: DependencyState,
    pub(super) description: String,
}

impl Verdict {
    pub(super) fn waiting(description: &str) -> Self {
        Self { state: DependencyState::Waiting, description: description.to_owned() }
    }
    pub(super) fn transitively_failed() -> Self {
        let description = "it will not run because one of its own dependencies failed".to_owned();
        Self { state: DependencyState::Failed, description }
    }
}

/// Counts of the instances of a group or a job. Batch work that is complete also counts as running and healthy, so a
/// short task cannot be missed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    desired: usize,
    placed: usize,
    running: usize,
    healthy: usize,
    complete: usize,
    /// Batch work that failed and will not be rescheduled.
    failed: usize,
}

/// The instances in each condition. An instance is an allocation index, or a node for system jobs, so a canary and the
/// allocation of the same name are one instance.
#[derive(Default)]
struct Instances {
    placed: BTreeSet<Instance>,
    running: BTreeSet<Instance>,
    healthy: BTreeSet<Instance>,
    complete: BTreeSet<Instance>,
    failed: BTreeSet<Instance>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Instance {
    Index(u64),
    Node(NodeId),
}

impl Progress {
    /// The progress of every group of a job.
    pub(super) fn by_group(state: &State, job: &Job) -> BTreeMap<SharedStr, Self> {
        let mut groups: BTreeMap<&SharedStr, Instances> = BTreeMap::new();
        let allocations = state.allocations_by_job(&job.namespace, &job.id);
        for allocation in allocations.filter(|found| found.job_create_index == job.create_index) {
            groups.entry(&allocation.task_group).or_default().add(state, job, allocation);
        }
        let summary = state.job_summary(&job.namespace, &job.id);
        let progress = job.task_groups.iter().map(|group| {
            let Instances { placed, running, healthy, complete, failed } =
                groups.remove(&group.name).unwrap_or_default();
            let count = usize::try_from(group.count).unwrap_or(0);
            let queued = summary.and_then(|summary| summary.summary.get(&group.name)).map_or(0, |counts| counts.queued);
            let desired = match job.kind.is_system() && count > 0 {
                true => (placed.len() + usize::try_from(queued).unwrap_or(0)).max(1),
                false => count,
            };
            let progress = Self {
                desired,
                placed: placed.len().min(desired),
                running: running.len().min(desired),
                healthy: healthy.len().min(desired),
                complete: complete.len().min(desired),
                failed: failed.difference(&running).count().min(desired),
            };
            (group.name.clone(), progress)
        });
        progress.collect()
    }

    /// Whether no instance is left to place.
    pub(super) const fn is_placed(&self) -> bool {
        self.placed >= self.desired
    }

    pub(super) fn verdict(&self, condition: DependencyCondition) -> Verdict {
        let desired = self.desired;
        let reached = match condition {
            DependencyCondition::Running => self.running,
            DependencyCondition::Healthy => self.healthy,
            DependencyCondition::Complete => self.complete,
        };
        if desired == 0 && condition != DependencyCondition::Complete {
            return Verdict::waiting("its count is 0");
        }
        if reached < desired && self.failed > 0 {
            let description = format!("{} of {desired} allocations failed and will not be rescheduled", self.failed);
            return Verdict { state: DependencyState::Failed, description };
        }
        let state = if reached < desired { DependencyState::Waiting } else { DependencyState::Met };
        Verdict { state, description: format!("{reached} of {desired} allocations are {condition}") }
    }
}

impl std::iter::Sum for Progress {
    fn sum<I: Iterator<Item = Self>>(groups: I) -> Self {
        groups.fold(Self::default(), |sum, group| Self {
            desired: sum.desired.saturating_add(group.desired),
            placed: sum.placed + group.placed,
            running: sum.running + group.running,
            healthy: sum.healthy + group.healthy,
            complete: sum.complete + group.complete,
            failed: sum.failed + group.failed,
        })
    }
}

impl Instances {
    fn add(&mut self, state: &State, job: &Job, allocation: &Allocation) {
        let instance = match job.kind.is_system() {
            true => Instance::Node(allocation.node_id),
            false => Instance::Index(allocation_name_index(allocation)),
        };
        if !is_terminal(allocation) {
            self.placed.insert(instance);
            if allocation.client_status == ClientStatus::Running {
                self.running.insert(instance);
                self.healthy.extend(is_healthy(job, allocation).then_some(instance));
            }
            return;
        }
        // The scheduler reruns batch work that finished under an older job version.
        if !job.kind.is_batch() || !allocation.belongs_to_job_version(job) {
            return;
        }
        let exceeded_max_run_duration = allocation.client_description == *MAX_RUN_DURATION_EXCEEDED;
        if has_completed(allocation) && !exceeded_max_run_duration {
            for set in [&mut self.placed, &mut self.running, &mut self.healthy, &mut self.complete] {
                set.insert(instance);
            }
        } else if (exceeded_max_run_duration && has_completed(allocation)) || has_failed_permanently(state, allocation)
        {
            self.placed.insert(instance);
            self.failed.insert(instance);
        }
    }
}

/// Clients determine health only for deployments and migrations. Any other allocation is healthy once it runs.
fn is_healthy(job: &Job, allocation: &Allocation) -> bool {
    let has_migrate_block = || job.group(&allocation.task_group).is_some_and(|group| group.migrate.is_some());
    let is_health_tracked =
        || allocation.deployment_id.is_some() || (job.kind == JobType::Service && has_migrate_block());
    allocation.deployment_status.as_ref().and_then(|status| status.healthy).unwrap_or_else(|| !is_health_tracked())
}

fn has_failed_permanently(state: &State, allocation: &Allocation) -> bool {
    let policy = reschedule::policy(state.job_for_allocation(allocation).map(AsRef::as_ref), allocation);
    allocation.client_status == ClientStatus::Failed
        && allocation.desired_status == DesiredStatus::Run
        && !has_successor(allocation)
        && allocation.desired_transition.force_reschedule != Some(true)
        && reschedule::next_reschedule_time(policy, allocation, reschedule::failed_at(allocation)).is_none()
}
