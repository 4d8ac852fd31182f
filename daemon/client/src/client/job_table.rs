//! Gives each assigned allocation a copy of its job that has only the allocation's own task group.
//!
//! The copy is persisted and compared once per allocation, so the whole job would cost quadratically in the number of
//! groups. "The message" is one update of the node's allocations from a server.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{Allocation, Bytes, Job, SharedStr};
use nomadd_rpc::AssignedAllocation;

/// Attaches the jobs of a message to its allocations. An allocation whose job is not in the message keeps the one it
/// has.
pub(super) fn attach_jobs(encoded: &[Bytes], changed: &mut [AssignedAllocation]) {
    let mut table = JobTable::default();
    for job in encoded {
        match nomadd_rpc::decode::<Job>(&job.0) {
            Ok(job) => table.insert(job),
            Err(error) => tracing::error!(%error, "cannot decode a job received from a server"),
        }
    }
    for assignment in changed.iter_mut().filter(|assignment| assignment.job.is_none()) {
        assignment.job = table.job_for(&assignment.allocation);
    }
}

/// Namespace, ID, create index and version of a job.
type VersionKey = (SharedStr, SharedStr, u64, u64);

/// The job versions of one message.
#[derive(Default)]
struct JobTable(BTreeMap<VersionKey, JobVersion>);

struct JobVersion {
    /// The job without task groups.
    without_groups: Arc<Job>,
    jobs_by_group: BTreeMap<SharedStr, Arc<Job>>,
}

impl JobTable {
    fn insert(&mut self, mut job: Job) {
        let groups = std::mem::take(&mut job.task_groups);
        let key = (job.namespace.clone(), job.id.clone(), job.create_index, job.version);
        let version = self
            .0
            .entry(key)
            .or_insert_with(|| JobVersion { without_groups: Arc::new(job), jobs_by_group: BTreeMap::new() });
        for group in groups {
            let name = group.name.clone();
            version
                .jobs_by_group
                .insert(name, Arc::new(Job { task_groups: vec![group], ..Job::clone(&version.without_groups) }));
        }
    }

    /// For an unknown group this returns the job without groups, so that the allocation fails with an error that names
    /// the group.
    fn job_for(&self, allocation: &Allocation) -> Option<Arc<Job>> {
        let Allocation { namespace, job_id, job_create_index, job_version, task_group, .. } = allocation;
        let version = self.0.get(&(namespace.clone(), job_id.clone(), *job_create_index, *job_version))?;
        Some(Arc::clone(version.jobs_by_group.get(task_group).unwrap_or(&version.without_groups)))
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::TaskGroup;

    use super::*;

    fn assignments_with_jobs(groups: usize, group_versions: &[(&str, u64)]) -> Vec<AssignedAllocation> {
        let group = |number| TaskGroup { name: format!("g{number}").into(), ..TaskGroup::default() };
        let job = Job { version: 3, task_groups: (0..groups).map(group).collect(), ..Job::default() };
        let assignment = group_versions.iter().map(|&(group, job_version)| AssignedAllocation {
            allocation: Allocation {
                namespace: job.namespace.clone(),
                task_group: group.into(),
                job_version,
                ..Allocation::default()
            },
            job: None,
        });
        let mut assignment: Vec<_> = assignment.collect();
        attach_jobs(&[Bytes(nomadd_rpc::encode(&job).unwrap())], &mut assignment);
        assignment
    }

    #[test]
    fn assignment_size_is_independent_of_group_count() {
        let size = |groups| nomadd_rpc::encode(&assignments_with_jobs(groups, &[("g7", 3)])[0]).unwrap().len();
        assert_eq!(size(50), size(500));
    }

    #[test]
    fn allocations_of_a_group_share_one_single_group_job() {
        let assignments = assignments_with_jobs(3, &[("g1", 3), ("g1", 3), ("unknown", 3), ("g1", 4)]);
        let job = |index: usize| assignments[index].job.as_ref().unwrap();
        assert_eq!(job(0).task_groups.iter().map(|group| group.name.as_str()).collect::<Vec<_>>(), ["g1"]);
        assert!(Arc::ptr_eq(job(0), job(1)));
        assert!(job(2).task_groups.is_empty());
        assert!(assignments[3].job.is_none(), "that version is not in the message");
    }
}
