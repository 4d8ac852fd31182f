//! `depends_on`: evaluates conditions to decide which groups of a job may be placed.
//!
//! Each group has a gate, which is closed while one of its dependencies is not met. The scheduler reads the gates to
//! hold back placements, and `State::apply` reads them to unblock the job. Nothing here recurses, so a long chain of
//! dependencies uses no stack: a failure propagates between jobs through each job's recorded failed groups.

mod graph;
mod progress;

use std::collections::BTreeMap;

use nomadd_model::{Dependency, DependencyState, DependencyStatus, Job, SharedStr};

pub(crate) use graph::dependency_edges;
use progress::{Progress, Verdict};

use crate::state::State;

/// The state of one job's dependencies at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DependencyGates {
    /// Every `depends_on` block: those of the job, then those of its groups.
    pub statuses: Vec<DependencyStatus>,
    closed: BTreeMap<SharedStr, DependencyState>,
}

impl DependencyGates {
    /// Whether a group may be placed (`Met`), has to wait, or will never run. Only groups of batch jobs fail: a service
    /// waits until its dependency is run again.
    pub fn state_for_group(&self, group: &str) -> DependencyState {
        self.closed.get(group).copied().unwrap_or(DependencyState::Met)
    }

    fn close(&mut self, group: &SharedStr, state: DependencyState) {
        if state != DependencyState::Met && self.state_for_group(group) != DependencyState::Failed {
            self.closed.insert(group.clone(), state);
        }
    }
}

/// Whether a job or one of its groups has a `depends_on` block.
pub fn has_dependencies(job: &Job) -> bool {
    !job.depends_on.is_empty() || job.task_groups.iter().any(|group| !group.depends_on.is_empty())
}

/// Evaluates dependencies, and reads the allocations of each job only once.
pub(crate) struct DependencyEvaluator<'a> {
    state: &'a State,
    /// The counts of placed, running, healthy and complete instances, by namespace and job, then by group.
    progress: BTreeMap<(SharedStr, SharedStr), BTreeMap<SharedStr, Progress>>,
}

impl State {
    /// The state of every dependency of a job.
    pub fn dependency_gates(&self, job: &Job) -> DependencyGates {
        DependencyEvaluator::new(self).dependency_gates(job)
    }
}

impl<'a> DependencyEvaluator<'a> {
    pub(crate) const fn new(state: &'a State) -> Self {
        Self { state, progress: BTreeMap::new() }
    }

    pub(crate) fn dependency_gates(&mut self, job: &Job) -> DependencyGates {
        let mut gates = DependencyGates::default();
        if !has_dependencies(job) {
            return gates;
        }
        let group_progress = Progress::by_group(self.state, job);
        let job_dependencies = job.depends_on.iter().map(|dependency| (SharedStr::default(), dependency));
        let group_dependencies = job
            .task_groups
            .iter()
            .flat_map(|group| group.depends_on.iter().map(|dependency| (group.name.clone(), dependency)));
        for (group, dependency) in job_dependencies.chain(group_dependencies) {
            let sibling = group_progress.get(&dependency.name).filter(|_| !group.is_empty());
            let Verdict { state, description } = match sibling {
                Some(progress) => progress.verdict(dependency.condition),
                None => self.verdict_for_job(&job.namespace, dependency),
            };
            let effect =
                if state == DependencyState::Failed && !job.kind.is_batch() { DependencyState::Waiting } else { state };
            match group.is_empty() {
                true => group_progress.keys().for_each(|group| gates.close(group, effect)),
                false => gates.close(&group, effect),
            }
            let (name, condition, is_group) = (dependency.name.clone(), dependency.condition, sibling.is_some());
            gates.statuses.push(DependencyStatus { group, name, is_group, condition, state, description });
        }
        propagate_failures(&mut gates, &group_progress);
        gates
    }

    fn verdict_for_job(&mut self, namespace: &SharedStr, dependency: &Dependency) -> Verdict {
        let state = self.state;
        let Some(job) = state.job(namespace, &dependency.name) else {
            return Verdict::waiting("the job is not registered");
        };
        if job.stop {
            return Verdict::waiting("the job is stopped");
        }
        if crate::is_parent_job(job) {
            return Verdict::waiting("the job is periodic or parameterized and has no allocations of its own");
        }
        let groups = self.progress.entry((namespace.clone(), job.id.clone()));
        let total = groups.or_insert_with(|| Progress::by_group(state, job)).values().copied().sum::<Progress>();
        let verdict = total.verdict(dependency.condition);
        if verdict.state == DependencyState::Waiting && !state.failed_groups(namespace, &job.id).is_empty() {
            return Verdict::transitively_failed();
        }
        verdict
    }
}

/// A group that will never run fails the groups that wait for it, transitively.
fn propagate_failures(gates: &mut DependencyGates, group_progress: &BTreeMap<SharedStr, Progress>) {
    let mut waiters: BTreeMap<SharedStr, Vec<usize>> = BTreeMap::new();
    for (position, status) in gates.statuses.iter().enumerate() {
        if status.is_group && status.state == DependencyState::Waiting {
            waiters.entry(status.name.clone()).or_default().push(position);
        }
    }
    let mut failed: Vec<SharedStr> = group_progress
        .keys()
        .filter(|group| gates.state_for_group(group) == DependencyState::Failed)
        .cloned()
        .collect();
    while let Some(group) = failed.pop() {
        if group_progress.get(&group).is_some_and(Progress::is_placed) {
            continue;
        }
        for position in waiters.remove(&group).unwrap_or_default() {
            let Some(status) = gates.statuses.get_mut(position) else { continue };
            Verdict { state: status.state, description: status.description } = Verdict::transitively_failed();
            let waiter = status.group.clone();
            gates.close(&waiter, DependencyState::Failed);
            failed.push(waiter);
        }
    }
}
