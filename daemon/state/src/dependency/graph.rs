//! The graph of dependencies between jobs: the index of dependents, and cycles.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use nomadd_model::{Evaluation, EvaluationStatus, Job, SharedStr};

use super::has_dependencies;
use crate::apply::job_is_finished;
use crate::key::NamespacedKey;
use crate::response::Refused;
use crate::state::State;

/// The names of the other jobs that a job depends on.
fn dependency_names(job: &Job) -> BTreeSet<&SharedStr> {
    if !has_dependencies(job) {
        return BTreeSet::new();
    }
    let groups: BTreeSet<&SharedStr> = job.task_groups.iter().map(|group| &group.name).collect();
    let group_dependencies =
        job.task_groups.iter().flat_map(|group| &group.depends_on).map(|dependency| &dependency.name);
    let job_dependencies = job.depends_on.iter().map(|dependency| &dependency.name);
    group_dependencies.filter(|name| !groups.contains(name)).chain(job_dependencies).collect()
}

/// The entries of a job in the index of dependents: each job that it depends on, paired with the job itself. A finished
/// job has none, so thousands of finished periodic or dispatched jobs cost nothing when their dependency changes.
pub(crate) fn dependency_edges(job: &Job) -> Vec<(NamespacedKey, NamespacedKey)> {
    if job_is_finished(job) {
        return Vec::new();
    }
    let edge = |target| (NamespacedKey::new(&job.namespace, target), NamespacedKey::new(&job.namespace, &job.id));
    dependency_names(job).into_iter().map(edge).collect()
}

impl State {
    /// The unfinished jobs that depend on a job.
    pub(crate) fn dependents<'a>(&'a self, key: &'a NamespacedKey) -> impl Iterator<Item = &'a NamespacedKey> {
        let from = (key.clone(), NamespacedKey::default());
        let edges = self.dependents.range::<_, (NamespacedKey, NamespacedKey)>(from..);
        edges.take_while(move |(target, _)| target == key).map(|(_, dependent)| dependent)
    }

    /// Whether an unfinished job depends on the outcome of this one, so that garbage collection must keep it.
    pub fn is_depended_on(&self, job: &Job) -> bool {
        !job.stop && self.dependents(&NamespacedKey::new(&job.namespace, &job.id)).next().is_some()
    }

    /// The groups of a job's current version that never ran because a dependency failed.
    pub fn failed_groups(&self, namespace: &str, id: &str) -> &[SharedStr] {
        self.job_record(namespace, id).map_or(&[], |record| &record.dependency_failed_groups)
    }

    /// The blocked evaluations of a job that wait for its dependencies.
    pub fn waiting_evaluations(&self, namespace: &str, id: &str) -> impl Iterator<Item = &Arc<Evaluation>> {
        let is_waiting =
            |found: &&Arc<Evaluation>| found.status == EvaluationStatus::Blocked && !found.waiting_groups.is_empty();
        let record = self.job_record(namespace, id).filter(|record| record.blocked_evaluations > 0);
        let candidates = record.is_some().then(|| self.evaluations_by_job(namespace, id));
        candidates.into_iter().flatten().filter(is_waiting)
    }

    /// Rejects a job that would create a dependency cycle between jobs. Stopped jobs are ignored; they are checked when
    /// they are started again.
    pub fn dependency_cycle(&self, job: &Job) -> Option<Refused> {
        if job.stop {
            return None;
        }
        // A breadth-first search finds the shortest cycle. Each name maps to the job through which it was reached.
        let mut reached_from: BTreeMap<&SharedStr, &SharedStr> = BTreeMap::new();
        let mut queue = VecDeque::from([job]);
        while let Some(from) = queue.pop_front() {
            for target in dependency_names(from) {
                if *target == job.id {
                    let ancestors = std::iter::successors(Some(&from.id), |name| reached_from.get(name).copied());
                    let mut path: Vec<String> = ancestors.map(|name| format!("{name:?}")).collect();
                    path.reverse();
                    let (path, id) = (path.join(" -> "), &job.id);
                    let text = format!(
                        "dependency cycle between jobs: {path} -> {id:?}; remove one of these depends_on blocks"
                    );
                    return Some(Refused::InvalidState(text.into()));
                }
                if !reached_from.contains_key(target) {
                    reached_from.insert(target, &from.id);
                    queue.extend(self.job(&job.namespace, target).filter(|found| !found.stop).map(AsRef::as_ref));
                }
            }
        }
        None
    }
}
