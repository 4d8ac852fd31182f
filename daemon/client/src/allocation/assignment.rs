//! Pure lookups in an `AssignedAllocation`: an allocation with its job, as the servers sent it to this node.

use nomadd_model::{ClientStatus, Job, Task, TaskGroup, Time};
use nomadd_rpc::AssignedAllocation;

/// Whether the allocation is an unpromoted canary.
pub fn is_canary(assigned: &AssignedAllocation) -> bool {
    assigned.allocation.deployment_status.as_ref().is_some_and(|status| status.canary)
}

/// When the servers last marked the allocation `unknown` because its node was disconnected.
pub fn last_disconnect_time(assigned: &AssignedAllocation) -> Option<Time> {
    let mut history = assigned.allocation.alloc_states.iter();
    history.rfind(|state| state.value == ClientStatus::Unknown.as_str()).map(|state| state.time)
}

/// A task of an allocation's group.
pub fn find_task<'a>(assigned: &'a AssignedAllocation, name: &str) -> Option<&'a Task> {
    job_and_group(assigned)?.1.tasks.iter().find(|task| &*task.name == name)
}

/// The job and group of an allocation.
pub fn job_and_group(assigned: &AssignedAllocation) -> Option<(&Job, &TaskGroup)> {
    let job = assigned.job.as_deref()?;
    let group = job.task_groups.iter().find(|group| group.name == assigned.allocation.task_group)?;
    Some((job, group))
}
