//! Checks the values of `-group` and `-task` against a job.

use std::collections::BTreeSet;

use nomadd_model::{AllocationListStub, Job};

use crate::failure::Failure;
use crate::text::printable;

/// Rejects a group that the job does not have, and a task that none of the given groups has. Empty names are ignored.
///
/// Allocations of older job versions may have other groups and tasks, so those count too.
pub fn validate(job: &Job, allocations: &[AllocationListStub], groups: &[&str], tasks: &[&str]) -> Result<(), Failure> {
    let mut group_task_pairs: Vec<(&str, &str)> = Vec::new();
    for group in &job.task_groups {
        group_task_pairs.extend(group.tasks.iter().map(|task| (group.name.as_str(), task.name.as_str())));
    }
    for allocation in allocations {
        group_task_pairs
            .extend(allocation.task_states.keys().map(|task| (allocation.task_group.as_str(), task.as_str())));
    }
    require_known(job, "group", groups, &group_task_pairs.iter().map(|(group, _)| *group).collect())?;
    group_task_pairs.retain(|(group, _)| groups.iter().all(|name| name.is_empty()) || groups.contains(group));
    require_known(job, "task", tasks, &group_task_pairs.iter().map(|(_, task)| *task).collect())
}

fn require_known(job: &Job, kind: &str, names: &[&str], known_names: &BTreeSet<&str>) -> Result<(), Failure> {
    let Some(unknown) = names.iter().find(|name| !name.is_empty() && !known_names.contains(*name)) else {
        return Ok(());
    };
    let choices = printable(&Vec::from_iter(known_names.iter().copied()).join(", "));
    Err(Failure::new(format!("Job {:?} has no {kind} {unknown:?} to select; choose from: {choices}", job.id.as_str())))
}
