//! Delays a new allocation until the node has memory for it. The servers release all memory of a stopping allocation as
//! soon as its replacement is placed, and that of a disconnected node's allocations, but the tasks use it until they
//! exit.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use nomadd_model::{AllocatedResources, AllocationId, Node};

use crate::allocation::shared::SharedAllocState;

/// Holds back a new allocation on a node that has too little memory for it and the existing ones.
#[derive(Debug)]
pub struct MemoryGate {
    /// The existing allocations, each with its memory in MB.
    existing: Vec<(Arc<SharedAllocState>, i64)>,
    /// How much memory they may use together when the new allocation starts.
    available_mb: i64,
}

impl MemoryGate {
    /// Returns `None` if there is enough memory for all.
    pub fn if_needed<'a>(
        node: &Node,
        new: &AllocatedResources,
        existing: impl Iterator<Item = &'a Arc<SharedAllocState>>,
    ) -> Option<Self> {
        let (total_mb, reserved_mb) = (node.node_resources.memory.memory_mb, node.reserved_resources.memory.memory_mb);
        let available_mb = total_mb
            .saturating_sub(i64::try_from(reserved_mb).unwrap_or(i64::MAX))
            .saturating_sub(total_memory_mb(new));
        let active_allocs = existing.filter(|alloc| !alloc.runner_inbox.is_closed());
        let existing = active_allocs
            .map(|alloc| (Arc::clone(alloc), total_memory_mb(&alloc.lock().assignment.allocation.allocated_resources)));
        let gate = Self { existing: existing.collect(), available_mb };
        (!gate.has_enough_memory()).then_some(gate)
    }

    /// The stopping allocations, one of which must exit first. Empty if there is enough memory, or if none is stopping:
    /// then the node has less than the servers assume, and waiting would not help.
    pub fn stopping_allocs(&self) -> Vec<&SharedAllocState> {
        if self.has_enough_memory() {
            return Vec::new();
        }
        self.active_allocs().map(|(alloc, _)| &**alloc).filter(|alloc| is_stopping(alloc)).collect()
    }

    fn has_enough_memory(&self) -> bool {
        let memory_by_alloc: BTreeMap<AllocationId, i64> =
            self.active_allocs().map(|(alloc, memory_mb)| (alloc.id, *memory_mb)).collect();
        self.active_allocs().fold(0i64, |sum, (alloc, memory_mb)| {
            sum.saturating_add(additional_memory(alloc, *memory_mb, &memory_by_alloc))
        }) <= self.available_mb
    }

    /// The allocations that are not terminal. The channel to an allocation's runner closes when it becomes terminal.
    fn active_allocs(&self) -> impl Iterator<Item = &(Arc<SharedAllocState>, i64)> {
        self.existing.iter().filter(|(alloc, _)| !alloc.runner_inbox.is_closed())
    }
}

/// The memory that an allocation needs in addition to the active ones. One that has not started (it has no directories
/// yet) reuses the memory of its predecessors, and needs none if it was stopped.
fn additional_memory(alloc: &SharedAllocState, memory_mb: i64, memory_by_alloc: &BTreeMap<AllocationId, i64>) -> i64 {
    let view = alloc.lock();
    let assignment = &view.assignment.allocation;
    if view.has_directories {
        return memory_mb;
    }
    if assignment.desired_status.is_terminal() {
        return 0;
    }
    let replaced_ids = assignment.preempted_allocations.iter().chain([&assignment.previous_allocation]);
    let freed_mb = replaced_ids
        .filter_map(|id| memory_by_alloc.get(id))
        .fold(0i64, |sum, memory_mb| sum.saturating_add(*memory_mb));
    memory_mb.saturating_sub(freed_mb).max(0)
}

/// Whether an allocation is stopping and may still use memory: the servers stopped it, or know that it failed while
/// other tasks still run.
fn is_stopping(alloc: &SharedAllocState) -> bool {
    let view = alloc.lock();
    view.has_directories
        && (view.assignment.allocation.desired_status.is_terminal() || view.client_state.client_status.is_terminal())
}

/// The memory of an allocation in MB, as the servers count it: tasks that never run together share it.
fn total_memory_mb(resources: &AllocatedResources) -> i64 {
    let [mut sidecars, mut prestart, mut main, mut poststop] = [0i64; 4];
    for (name, task) in &resources.tasks {
        let phase_mb = match resources.task_lifecycles.get(name).and_then(Option::as_ref) {
            Some(lifecycle) if lifecycle.hook == "prestart" && lifecycle.sidecar => &mut sidecars,
            Some(lifecycle) if lifecycle.hook == "prestart" => &mut prestart,
            Some(lifecycle) if lifecycle.hook == "poststop" => &mut poststop,
            _ => &mut main,
        };
        *phase_mb = phase_mb.saturating_add(task.memory.memory_mb.max(0));
    }
    prestart.max(main).max(poststop).saturating_add(sidecars)
}

/// Waits until one of the allocations is terminal.
pub async fn wait_until_any_terminal(allocs: &[&SharedAllocState]) {
    let mut closed_futures: Vec<_> = allocs.iter().map(|alloc| Box::pin(alloc.runner_inbox.closed())).collect();
    poll_fn(|context| match closed_futures.iter_mut().any(|closed| closed.as_mut().poll(context).is_ready()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nomadd_model::spec::TaskLifecycle;
    use nomadd_model::{AllocatedTaskResources, Allocation, ClientStatus, DesiredStatus};
    use nomadd_rpc::AssignedAllocation;
    use tokio::sync::mpsc;

    use super::*;
    use crate::allocation::shared::RunnerMessage;
    use crate::directory::AllocationDirectory;

    fn resources(tasks: &[(&str, i64)]) -> AllocatedResources {
        let mut allocated = AllocatedResources::default();
        for (name, memory_mb) in tasks {
            let mut task = AllocatedTaskResources::default();
            task.memory.memory_mb = *memory_mb;
            allocated.tasks.insert((*name).into(), task);
        }
        allocated
    }

    /// An allocation that becomes terminal when the returned receiver is dropped.
    fn existing_alloc(
        number: u8,
        memory_mb: i64,
        desired: DesiredStatus,
    ) -> (Arc<SharedAllocState>, mpsc::Receiver<RunnerMessage>) {
        let id = AllocationId([number; 16]);
        let allocated_resources = Arc::new(resources(&[("t", memory_mb)]));
        let allocation = Allocation { id, desired_status: desired, allocated_resources, ..Allocation::default() };
        let (runner, inbox) = mpsc::channel(1);
        let directory = AllocationDirectory::new(Path::new("/nowhere"), id);
        let shared_state =
            SharedAllocState::new(directory, Arc::new(AssignedAllocation { allocation, job: None }), runner);
        shared_state.lock().has_directories = true;
        (Arc::new(shared_state), inbox)
    }

    #[test]
    fn a_new_allocation_waits_for_stopping_ones_until_there_is_enough_memory() {
        let node = |memory_mb| {
            let mut node = Node::default();
            node.node_resources.memory.memory_mb = memory_mb;
            node.reserved_resources.memory.memory_mb = 100;
            node
        };
        let (running, _inbox) = existing_alloc(1, 300, DesiredStatus::Run);
        let (evicted, evicted_inbox) = existing_alloc(2, 400, DesiredStatus::Evict);
        let (failed, failed_inbox) = existing_alloc(3, 300, DesiredStatus::Run);
        failed.lock().client_state.client_status = ClientStatus::Failed;
        let existing = [running, evicted, failed];
        let new = resources(&[("t", 200)]);
        assert!(
            MemoryGate::if_needed(&node(1300), &new, existing.iter()).is_none(),
            "the node should have enough memory for all allocations"
        );

        let gate = MemoryGate::if_needed(&node(1000), &new, existing.iter()).unwrap();
        let small_node_gate = MemoryGate::if_needed(&node(500), &new, existing.iter()).unwrap();
        let stopping = |gate: &MemoryGate| gate.stopping_allocs().iter().map(|alloc| alloc.id.0[0]).collect::<Vec<_>>();
        assert_eq!(stopping(&gate), [2, 3]);
        drop(failed_inbox);
        assert_eq!(
            (stopping(&gate), stopping(&small_node_gate)),
            (vec![], vec![2]),
            "one exit frees enough memory on the larger node"
        );
        drop(evicted_inbox);
        assert_eq!(stopping(&small_node_gate), [0u8; 0], "the gate should not wait for a running allocation");
    }

    #[test]
    fn a_waiting_successor_needs_no_memory_beyond_its_predecessors() {
        let mut node = Node::default();
        node.node_resources.memory.memory_mb = 1000;
        let (old, _old_inbox) = existing_alloc(1, 400, DesiredStatus::Stop);
        let (next, _next_inbox) = existing_alloc(2, 400, DesiredStatus::Run);
        let existing = [old, Arc::clone(&next)];
        let new = resources(&[("t", 300)]);
        assert!(
            MemoryGate::if_needed(&node, &new, existing.iter()).is_some(),
            "two running allocations should each count their memory"
        );
        {
            let mut view = next.lock();
            view.has_directories = false;
            Arc::make_mut(&mut view.assignment).allocation.previous_allocation = AllocationId([1; 16]);
        }
        assert!(MemoryGate::if_needed(&node, &new, existing.iter()).is_none());
    }

    #[test]
    fn memory_is_counted_as_servers_do() {
        let mut allocated = resources(&[("init", 300), ("proxy", 50), ("web", 150), ("log", 100), ("last", 200)]);
        for (name, hook, sidecar) in [
            ("init", "prestart", false),
            ("proxy", "prestart", true),
            ("log", "poststart", true),
            ("last", "poststop", false),
        ] {
            allocated.task_lifecycles.insert(name.into(), Some(TaskLifecycle { hook: hook.to_owned(), sidecar }));
        }
        assert_eq!(total_memory_mb(&allocated), 350);
    }
}
