//! Pure lookups in an `AssignedAllocation`: an allocation with its job, as the servers sent it to this node.

use nomadd_model::{ClientStatus, Job, Task, TaskGroup, Time};
use nomadd_rpc::AssignedAllocation;

/// Whether the allocation is an unpromoted canary.
pub fn is_canary(assignment: &AssignedAllocation) -> bool {
    assignment.allocation.deployment_status.as_ref().is_some_and(|status| status.canary)
}

/// When the servers last marked the allocation `unknown` because its node was disconnected.
pub fn last_disconnect_time(assignment: &AssignedAllocation) -> Option<Time> {
    let mut history = assignment.allocation.alloc_states.iter();
    history.rfind(|state| state.value == ClientStatus::Unknown.as_str()).map(|state| state.time)
}

/// A task of an allocation's group.
pub fn find_task<'a>(assignment: &'a AssignedAllocation, name: &str) -> Option<&'a Task> {
    job_and_group(assignment)?.1.tasks.iter().find(|task| &*task.name == name)
}

/// The job and group of an allocation.
pub fn job_and_group(assignment: &AssignedAllocation) -> Option<(&Job, &TaskGroup)> {
    let job = assignment.job.as_deref()?;
    let group = job.task_groups.iter().find(|group| group.name == assignment.allocation.task_group)?;
    Some((job, group))
}
