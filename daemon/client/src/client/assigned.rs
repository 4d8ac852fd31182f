//! Applies the servers' assignments: starts, updates and removes allocations. An *assignment* is an allocation with its
//! job, as the servers send it to the node. A *runner* is the event loop of one allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nomadd_model::{AllocDeploymentStatus, Allocation, AllocationId, ClientStatus, Time};
use nomadd_rpc::{AllocationUpdate, AssignedAllocation, KnownAllocation, NodeAllocations};
use nomadd_runtime::TaskKind;

use super::ClientInner;
use super::job_table::attach_jobs;
use crate::allocation::disk_migration::MAX_PREDECESSORS;
use crate::allocation::runner::{self, AllocRunner, MemoryGate, Predecessor, RunnerOrigin, StartBarrier};
use crate::allocation::shared::{
    AssignmentReason, FileAccessGuard, RunnerMessage, SharedAllocState, is_canary, job_and_group,
};
use crate::updates::Urgency;

/// How many allocations the node's subscription to its assignments lists as known. A request could hold twice as many;
/// the servers resend the rest.
const MAX_KNOWN_ALLOCATIONS: usize = 4096;

impl ClientInner {
    /// The local allocations, which a server need not send if it has the same versions.
    pub fn known_allocations(&self) -> Vec<KnownAllocation> {
        let allocations: Vec<Arc<SharedAllocState>> =
            self.lock_allocations().values().take(MAX_KNOWN_ALLOCATIONS).cloned().collect();
        let known = allocations.iter().map(|shared_state| {
            let view = shared_state.lock();
            KnownAllocation::new(&view.assignment.allocation, view.client_state.client_status)
        });
        known.collect()
    }

    /// Reconstructs the assignment that a server omitted because it is unchanged.
    fn cached_assignment(&self, id: AllocationId) -> Option<AssignedAllocation> {
        let shared_state = self.shared_alloc(id).ok()?;
        let view = shared_state.lock();
        let mut assignment = AssignedAllocation::clone(&view.assignment);
        assignment.allocation.client_status = view.client_state.client_status;
        if let Some(health) = &view.client_state.deployment_status {
            let canary = is_canary(&assignment);
            assignment.allocation.deployment_status = Some(AllocDeploymentStatus { canary, ..health.clone() });
        }
        Some(assignment)
    }

    /// Applies an assignment message from a server.
    pub fn apply_assignments(self: &Arc<Self>, message: NodeAllocations) {
        let NodeAllocations { index, full, mut changed, removed, jobs, unchanged, cluster_created_at } = message;
        attach_jobs(&jobs, &mut changed);
        changed.extend(unchanged.into_iter().filter_map(|id| self.cached_assignment(id)));
        let mut to_remove = removed;
        if full {
            to_remove.extend(self.unlisted_allocations(&changed, index, cluster_created_at));
        }
        let update_kind = if full { AssignmentReason::Resync } else { AssignmentReason::Change };
        // Existing allocations come first, because new ones wait for those that stop.
        let (existing, mut new): (Vec<_>, Vec<_>) = {
            let local = self.lock_allocations();
            changed.into_iter().partition(|assignment| local.contains_key(&assignment.allocation.id))
        };
        // A successor comes after the allocation whose files it takes over.
        new.sort_by_key(|assignment| assignment.allocation.create_index);
        // New allocations also wait for the removed ones, whose files are deleted last because a new one may take them
        // over.
        to_remove
            .iter()
            .filter_map(|id| self.shared_alloc(*id).ok())
            .for_each(|shared_state| shared_state.mark_deleted());
        for assignment in existing.into_iter().chain(new) {
            self.assign(assignment, update_kind);
        }
        for id in to_remove {
            self.remove(id);
        }
    }

    /// The allocations to remove because a full resync at `index` omits them from `assignments`. An allocation that is
    /// newer than the server's state stays, unless the server lists an older one: the servers of a new cluster have
    /// only later allocations, and may yet be restored from a snapshot. If they list nothing, every allocation older
    /// than their cluster stays. Restored servers send the maximum index.
    fn unlisted_allocations(
        &self,
        assignments: &[AssignedAllocation],
        index: u64,
        cluster_created_at: Time,
    ) -> Vec<AllocationId> {
        let listed: BTreeSet<AllocationId> = assignments.iter().map(|assignment| assignment.allocation.id).collect();
        let oldest = assignments.iter().map(|assignment| assignment.allocation.create_time).min();
        let allocations: Vec<Arc<SharedAllocState>> = self.lock_allocations().values().cloned().collect();
        let mut to_remove = Vec::new();
        for shared_state in allocations.into_iter().filter(|shared_state| !listed.contains(&shared_state.id)) {
            let assignment = Arc::clone(&shared_state.lock().assignment);
            let (create_index, create_time) = (assignment.allocation.create_index, assignment.allocation.create_time);
            let predates_cluster = assignments.is_empty() && create_time < cluster_created_at.0;
            let server_should_know = create_index <= index && !predates_cluster;
            if server_should_know || oldest.is_some_and(|oldest| oldest < create_time) {
                to_remove.push(shared_state.id);
            } else {
                tracing::warn!(id = %shared_state.id, index, create_index, "the servers of a new cluster do not list an allocation; it keeps running");
            }
        }
        to_remove
    }

    fn assign(self: &Arc<Self>, mut assignment: AssignedAllocation, update_kind: AssignmentReason) {
        let id = assignment.allocation.id;
        let previous = assignment.allocation.previous_allocation;
        if let Some(files_owner) = self.lock_never_started().get(&previous) {
            assignment.allocation.previous_allocation = *files_owner;
        }
        let existing = self.lock_allocations().get(&id).cloned();
        if let Some(shared_state) = existing {
            if update_kind == AssignmentReason::Resync && !assignment.allocation.client_status.is_terminal() {
                self.resend_terminal_state(&shared_state);
            }
            shared_state.set_assignment(assignment, update_kind);
            return;
        }
        if assignment.allocation.client_status.is_terminal() || self.host_shutdown.load(Ordering::Acquire) {
            self.record_never_started(&assignment.allocation);
            return;
        }
        // A stopped allocation still goes through its start barrier (the wait for other allocations) if it was to take
        // over files or wait for others. Its successor waits only for it, and the servers reassign its resources as
        // soon as it is terminal.
        let must_wait = || {
            let barrier = self.start_barrier(&assignment);
            let any_stopping = barrier.stopping.iter().any(|alloc| !alloc.runner_inbox.is_closed());
            any_stopping || barrier.disk_source.is_some() || barrier.remote_predecessor.is_some()
        };
        if assignment.allocation.desired_status.is_terminal() && !must_wait() {
            // It never started here, so it is complete at once.
            let update = AllocationUpdate {
                id,
                client_status: ClientStatus::Complete,
                client_description: "All tasks have completed".into(),
                time: self.context.runtime.clock.now(),
                ..AllocationUpdate::default()
            };
            self.context.updates.enqueue(update, Urgency::Immediate);
            return;
        }
        let barrier = self.start_barrier(&assignment);
        self.spawn_runner(assignment, RunnerOrigin::New(barrier));
    }

    /// Records that the files of an allocation which was lost before it started are still with its predecessor, so that
    /// its successor finds them.
    fn record_never_started(&self, lost: &Allocation) {
        if lost.client_status != ClientStatus::Lost || lost.has_run() {
            return;
        }
        let Ok(predecessor) = self.shared_alloc(lost.previous_allocation) else { return };
        // The directory is missing if a successor has moved it.
        let has_files = predecessor.directory.shared_dir().join("data").is_dir();
        let mut never_started = self.lock_never_started();
        if has_files && never_started.len() < MAX_KNOWN_ALLOCATIONS {
            never_started.insert(lost.id, predecessor.id);
        }
    }

    /// Reports a terminal allocation again to servers that have lost its state, as after a snapshot restore. A live
    /// runner does this itself.
    fn resend_terminal_state(&self, shared_state: &SharedAllocState) {
        let client_state = {
            let view = shared_state.lock();
            view.terminated_at.is_some().then(|| view.client_state.clone())
        };
        if let Some(client_state) = client_state {
            let time = self.context.runtime.clock.now();
            self.context.updates.enqueue(AllocationUpdate { time, ..client_state }, Urgency::Immediate);
        }
    }

    /// Spawns the runner of a new or restored allocation.
    pub(crate) fn spawn_runner(self: &Arc<Self>, assignment: AssignedAllocation, origin: RunnerOrigin) {
        let id = assignment.allocation.id;
        match AllocRunner::new(Arc::clone(&self.context), assignment, &origin) {
            Ok((runner, shared_state)) => {
                self.lock_allocations().insert(id, shared_state);
                self.context.runtime.tasks.spawn(TaskKind::AllocationRunner, runner.run(origin));
            }
            Err(error) => {
                tracing::error!(%id, %error, "cannot add an allocation");
                let now = self.context.runtime.clock.now();
                self.context.updates.enqueue(runner::failure_update(id, &error.to_string(), now), Urgency::Immediate);
            }
        }
    }

    /// Determines what a new allocation must wait for.
    fn start_barrier(&self, assignment: &AssignedAllocation) -> StartBarrier {
        let Some((_, group)) = job_and_group(assignment) else { return StartBarrier::default() };
        let (new, disk) = (&assignment.allocation, &group.ephemeral_disk);
        let previous = new.previous_allocation;
        let allocations = self.lock_allocations();
        let has_volumes = runner::writes_to_volumes(group);
        let must_wait_for = |other: &&Arc<SharedAllocState>| {
            let old = Arc::clone(&other.lock().assignment);
            let share_volumes =
                has_volumes && job_and_group(&old).is_some_and(|(_, group)| runner::writes_to_volumes(group));
            runner::must_wait_for(&old.allocation, new, share_volumes)
        };
        let stopping = allocations.values().chain(&*self.lock_deleted()).filter(must_wait_for).cloned().collect();
        let (node, resources) = (self.context.node(), &new.allocated_resources);
        let memory_gate = MemoryGate::if_needed(&node, resources, allocations.values().chain(&*self.lock_deleted()));
        let has_predecessor = previous.is_some() && previous != new.id;
        // A local predecessor is already in `stopping`.
        let has_remote_predecessor = has_predecessor && has_volumes && !allocations.contains_key(&previous);
        let inherits_disk = disk.is_sticky_or_migrated() && has_predecessor;
        let disk_source = inherits_disk.then(|| {
            let local_chain = predecessors(&allocations, previous);
            if local_chain.is_empty() { Predecessor::Remote(previous) } else { Predecessor::Local(local_chain) }
        });
        StartBarrier {
            stopping,
            memory_gate,
            remote_predecessor: has_remote_predecessor.then_some(previous),
            disk_source,
        }
    }

    /// Stops an allocation that the servers have deleted, and removes its files.
    fn remove(self: &Arc<Self>, id: AllocationId) {
        self.lock_never_started().remove(&id);
        let Some(shared_state) = self.lock_allocations().remove(&id) else { return };
        let mut deleted = self.lock_deleted();
        deleted.push(Arc::clone(&shared_state));
        deleted.retain(|alloc| !alloc.runner_inbox.is_closed());
        drop(deleted);
        self.context.updates.forget(id);
        let context = Arc::clone(&self.context);
        // A busy runner must not block the others.
        self.context.runtime.tasks.spawn(TaskKind::Background, async move {
            if shared_state.runner_inbox.send(RunnerMessage::Remove).await.is_err() {
                runner::remove_allocation(&context, &shared_state).await;
            }
        });
    }
}

/// A local allocation and its predecessors, newest first, each with a guard that prevents the removal of its files. The
/// list ends at the first that is being removed.
pub(crate) fn predecessors(
    allocations: &BTreeMap<AllocationId, Arc<SharedAllocState>>,
    newest: AllocationId,
) -> Vec<(Arc<SharedAllocState>, FileAccessGuard)> {
    let chain = std::iter::successors(allocations.get(&newest), |alloc| {
        let previous = alloc.lock().assignment.allocation.previous_allocation;
        allocations.get(&previous)
    });
    chain.take(MAX_PREDECESSORS).map_while(|alloc| Some((Arc::clone(alloc), alloc.try_hold_files()?))).collect()
}
