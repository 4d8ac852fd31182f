//! The memory of a node for a new allocation. Servers give away all that an ending one has as soon as something takes
//! its place, however little that needs, and what one had whose node was out of contact. Its tasks use it to their end.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use nomadd_model::{AllocatedResources, AllocationId, Node};

use crate::allocation::shared::Shared;

/// Those that were on a node before a new allocation, where it has too little memory for all of them and that.
#[derive(Debug)]
pub struct Crowd {
    /// Each with its memory in MB.
    others: Vec<(Arc<Shared>, i64)>,
    /// How much they may have together when the new one begins, in MB.
    most: i64,
}

impl Crowd {
    /// `None` where there is memory for all.
    pub fn around<'a>(
        node: &Node,
        new: &AllocatedResources,
        others: impl Iterator<Item = &'a Arc<Shared>>,
    ) -> Option<Self> {
        let (has, keeps) = (node.node_resources.memory.memory_mb, node.reserved_resources.memory.memory_mb);
        let most = has.saturating_sub(i64::try_from(keeps).unwrap_or(i64::MAX)).saturating_sub(memory(new));
        let here = others.filter(|one| !one.runner.is_closed());
        let others = here.map(|one| (Arc::clone(one), memory(&one.lock().assigned.allocation.allocated_resources)));
        let crowd = Self { others: others.collect(), most };
        (!crowd.leaves_enough()).then_some(crowd)
    }

    /// Those that end, one of which has to be over first. None where there is enough, and none where all go on: the
    /// node has less than servers count on then, and to wait is of no use.
    pub fn ending(&self) -> Vec<&Shared> {
        if self.leaves_enough() {
            return Vec::new();
        }
        self.here().map(|(one, _)| &**one).filter(|one| ends(one)).collect()
    }

    fn leaves_enough(&self) -> bool {
        let here: BTreeMap<AllocationId, i64> = self.here().map(|(one, held)| (one.id, *held)).collect();
        self.here().fold(0i64, |sum, (one, held)| sum.saturating_add(needs(one, *held, &here))) <= self.most
    }

    /// Those that are not over.
    fn here(&self) -> impl Iterator<Item = &(Arc<Shared>, i64)> {
        self.others.iter().filter(|(one, _)| !one.runner.is_closed())
    }
}

/// What an allocation needs beside those that are `here`. One that has not begun waits for those whose place it takes, and
/// has their memory then; one that nobody wants any more never begins.
fn needs(one: &Shared, held: i64, here: &BTreeMap<AllocationId, i64>) -> i64 {
    let view = one.lock();
    let own = &view.assigned.allocation;
    if view.built {
        return held;
    }
    if own.desired_status.is_terminal() {
        return 0;
    }
    let places = own.preempted_allocations.iter().chain([&own.previous_allocation]);
    let given = places.filter_map(|id| here.get(id)).fold(0i64, |sum, held| sum.saturating_add(*held));
    held.saturating_sub(given).max(0)
}

/// Whether an allocation ends and may still use memory: servers do not want it, or know that it has failed while other
/// tasks of it still run.
fn ends(one: &Shared) -> bool {
    let view = one.lock();
    view.built && (view.assigned.allocation.desired_status.is_terminal() || view.said.client_status.is_terminal())
}

/// The memory of an allocation in MB, as servers count it: tasks that do not run at the same time share.
fn memory(resources: &AllocatedResources) -> i64 {
    let [mut sidecars, mut before, mut main, mut after] = [0i64; 4];
    for (name, task) in &resources.tasks {
        let phase = match resources.task_lifecycles.get(name).and_then(Option::as_ref) {
            Some(hook) if hook.hook == "prestart" && hook.sidecar => &mut sidecars,
            Some(hook) if hook.hook == "prestart" => &mut before,
            Some(hook) if hook.hook == "poststop" => &mut after,
            _ => &mut main,
        };
        *phase = phase.saturating_add(task.memory.memory_mb.max(0));
    }
    before.max(main).max(after).saturating_add(sidecars)
}

/// Waits until one of them is over.
pub async fn one_is_over(all: &[&Shared]) {
    let mut ends: Vec<_> = all.iter().map(|one| Box::pin(one.runner.closed())).collect();
    poll_fn(|context| match ends.iter_mut().any(|end| end.as_mut().poll(context).is_ready()) {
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
    use crate::allocation::shared::Message;
    use crate::directory::AllocationDirectory;

    fn resources(tasks: &[(&str, i64)]) -> AllocatedResources {
        let mut held = AllocatedResources::default();
        for (name, memory_mb) in tasks {
            let mut task = AllocatedTaskResources::default();
            task.memory.memory_mb = *memory_mb;
            held.tasks.insert((*name).into(), task);
        }
        held
    }

    /// An allocation of a node; it is over when the other half is dropped.
    fn on_node(number: u8, memory_mb: i64, desired: DesiredStatus) -> (Arc<Shared>, mpsc::Receiver<Message>) {
        let id = AllocationId([number; 16]);
        let allocated_resources = Arc::new(resources(&[("t", memory_mb)]));
        let allocation = Allocation { id, desired_status: desired, allocated_resources, ..Allocation::default() };
        let (runner, inbox) = mpsc::channel(1);
        let directory = AllocationDirectory::new(Path::new("/nowhere"), id);
        let shared = Shared::new(directory, Arc::new(AssignedAllocation { allocation, job: None }), runner);
        shared.lock().built = true;
        (Arc::new(shared), inbox)
    }

    #[test]
    fn a_new_allocation_waits_for_those_that_end_until_there_is_memory_for_it() {
        let node = |memory_mb| {
            let mut node = Node::default();
            node.node_resources.memory.memory_mb = memory_mb;
            node.reserved_resources.memory.memory_mb = 100;
            node
        };
        let (goes_on, _inbox) = on_node(1, 300, DesiredStatus::Run);
        let (evicted, evicted_inbox) = on_node(2, 400, DesiredStatus::Evict);
        let (failed, failed_inbox) = on_node(3, 300, DesiredStatus::Run);
        failed.lock().said.client_status = ClientStatus::Failed;
        let others = [goes_on, evicted, failed];
        let new = resources(&[("t", 200)]);
        assert!(Crowd::around(&node(1300), &new, others.iter()).is_none(), "there is memory for all");

        let crowd = Crowd::around(&node(1000), &new, others.iter()).unwrap();
        let small = Crowd::around(&node(500), &new, others.iter()).unwrap();
        let ending = |crowd: &Crowd| crowd.ending().iter().map(|one| one.id.0[0]).collect::<Vec<_>>();
        assert_eq!(ending(&crowd), [2, 3]);
        drop(failed_inbox);
        assert_eq!((ending(&crowd), ending(&small)), (vec![], vec![2]), "one is enough where there is memory then");
        drop(evicted_inbox);
        assert_eq!(ending(&small), [0u8; 0], "it does not wait for one that goes on");
    }

    #[test]
    fn one_that_waits_for_the_place_of_another_needs_no_memory_beside_it() {
        let mut node = Node::default();
        node.node_resources.memory.memory_mb = 1000;
        let (old, _old_inbox) = on_node(1, 400, DesiredStatus::Stop);
        let (next, _next_inbox) = on_node(2, 400, DesiredStatus::Run);
        let others = [old, Arc::clone(&next)];
        let new = resources(&[("t", 300)]);
        assert!(Crowd::around(&node, &new, others.iter()).is_some(), "both run");
        {
            let mut view = next.lock();
            view.built = false;
            Arc::make_mut(&mut view.assigned).allocation.previous_allocation = AllocationId([1; 16]);
        }
        assert!(Crowd::around(&node, &new, others.iter()).is_none());
    }

    #[test]
    fn memory_is_counted_as_servers_do() {
        let mut held = resources(&[("init", 300), ("proxy", 50), ("web", 150), ("log", 100), ("last", 200)]);
        for (name, hook, sidecar) in [
            ("init", "prestart", false),
            ("proxy", "prestart", true),
            ("log", "poststart", true),
            ("last", "poststop", false),
        ] {
            held.task_lifecycles.insert(name.into(), Some(TaskLifecycle { hook: hook.to_owned(), sidecar }));
        }
        assert_eq!(memory(&held), 350);
    }
}
