//! Applies the servers' assignments: starts, updates and removes allocations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nomadd_model::{AllocDeploymentStatus, Allocation, AllocationId, ClientStatus, Time};
use nomadd_rpc::{AllocationUpdate, AssignedAllocation, KnownAllocation, NodeAllocations};
use nomadd_runtime::TaskKind;

use super::Inner;
use super::job_table::attach_jobs;
use crate::allocation::disk_migration::MAX_PREDECESSORS;
use crate::allocation::runner::{self, MemoryGate, Origin, Previous, Runner, StartBarrier};
use crate::allocation::shared::{Hold, Message, SharedAlloc, UpdateKind, group_of, is_canary};
use crate::updates::Urgency;

/// How many allocations a subscription lists as known. A request could hold twice as many; the servers resend the rest.
const MAX_KNOWN: usize = 4096;

impl Inner {
    /// The local allocations, which a server need not send if it has the same versions.
    pub fn known(&self) -> Vec<KnownAllocation> {
        let all: Vec<Arc<SharedAlloc>> = self.lock().values().take(MAX_KNOWN).cloned().collect();
        let known = all.iter().map(|shared| {
            let view = shared.lock();
            KnownAllocation::of(&view.assigned.allocation, view.client_state.client_status)
        });
        known.collect()
    }

    /// Reconstructs the assignment that a server omitted because it is unchanged.
    fn cached_assignment(&self, id: AllocationId) -> Option<AssignedAllocation> {
        let shared = self.shared(id).ok()?;
        let view = shared.lock();
        let mut assigned = AssignedAllocation::clone(&view.assigned);
        assigned.allocation.client_status = view.client_state.client_status;
        if let Some(health) = &view.client_state.deployment_status {
            let canary = is_canary(&assigned);
            assigned.allocation.deployment_status = Some(AllocDeploymentStatus { canary, ..health.clone() });
        }
        Some(assigned)
    }

    /// Applies an assignment message from a server.
    pub fn apply(self: &Arc<Self>, message: NodeAllocations) {
        let NodeAllocations { index, full, mut changed, removed, jobs, same, founded } = message;
        attach_jobs(&jobs, &mut changed);
        changed.extend(same.into_iter().filter_map(|id| self.cached_assignment(id)));
        let mut gone = removed;
        if full {
            gone.extend(self.unlisted(&changed, index, founded));
        }
        let update_kind = if full { UpdateKind::Resync } else { UpdateKind::Change };
        // Existing allocations come first, because new ones wait for those that stop.
        let (existing, mut new): (Vec<_>, Vec<_>) = {
            let known = self.lock();
            changed.into_iter().partition(|assigned| known.contains_key(&assigned.allocation.id))
        };
        // A successor comes after the allocation whose files it takes over.
        new.sort_by_key(|assigned| assigned.allocation.create_index);
        // New allocations also wait for the removed ones, whose files are deleted last because a new one may take them
        // over.
        gone.iter().filter_map(|id| self.shared(*id).ok()).for_each(|shared| shared.mark_deleted());
        for assigned in existing.into_iter().chain(new) {
            self.assign(assigned, update_kind);
        }
        for id in gone {
            self.remove(id);
        }
    }

    /// The allocations to remove because a full resync at `index` omits them from `assignments`. An allocation that is
    /// newer than the server's state stays, unless the server lists an older one: the servers of a new cluster have
    /// only later allocations, and may yet be restored from a snapshot. If they list nothing, every allocation older
    /// than their cluster stays. Restored servers send the maximum index.
    fn unlisted(&self, assignments: &[AssignedAllocation], index: u64, cluster_created_at: Time) -> Vec<AllocationId> {
        let listed: BTreeSet<AllocationId> = assignments.iter().map(|assigned| assigned.allocation.id).collect();
        let oldest = assignments.iter().map(|assigned| assigned.allocation.create_time).min();
        let all: Vec<Arc<SharedAlloc>> = self.lock().values().cloned().collect();
        let mut gone = Vec::new();
        for shared in all.into_iter().filter(|shared| !listed.contains(&shared.id)) {
            let assigned = Arc::clone(&shared.lock().assigned);
            let (created, time) = (assigned.allocation.create_index, assigned.allocation.create_time);
            let is_foreign = assignments.is_empty() && time < cluster_created_at.0;
            let is_known = created <= index && !is_foreign;
            if is_known || oldest.is_some_and(|oldest| oldest < time) {
                gone.push(shared.id);
            } else {
                tracing::warn!(id = %shared.id, index, created, "the servers of a new cluster do not list an allocation; it keeps running");
            }
        }
        gone
    }

    fn assign(self: &Arc<Self>, mut assigned: AssignedAllocation, update_kind: UpdateKind) {
        let id = assigned.allocation.id;
        let previous = assigned.allocation.previous_allocation;
        if let Some(before) = self.never_started().get(&previous) {
            assigned.allocation.previous_allocation = *before;
        }
        let known = self.lock().get(&id).cloned();
        if let Some(shared) = known {
            if update_kind == UpdateKind::Resync && !assigned.allocation.client_status.is_terminal() {
                self.resend_terminal_state(&shared);
            }
            shared.assign(assigned, update_kind);
            return;
        }
        if assigned.allocation.client_status.is_terminal() || self.host_shutdown.load(Ordering::Acquire) {
            self.record_never_started(&assigned.allocation);
            return;
        }
        // A stopped allocation still runs its start barrier if it was to take over files or wait for others. Its
        // successor waits only for it, and the servers reassign its resources as soon as it is terminal.
        let must_wait = || {
            let before = self.start_barrier(&assigned);
            let any_stopping = before.stopping.iter().any(|alloc| !alloc.runner.is_closed());
            any_stopping || before.files.is_some() || before.remote_predecessor.is_some()
        };
        if assigned.allocation.desired_status.is_terminal() && !must_wait() {
            // It never started here, so it is complete at once.
            let update = AllocationUpdate {
                id,
                client_status: ClientStatus::Complete,
                client_description: "All tasks have completed".into(),
                time: self.context.runtime.clock.now(),
                ..AllocationUpdate::default()
            };
            self.context.updates.put(update, Urgency::Now);
            return;
        }
        let before = self.start_barrier(&assigned);
        self.run(assigned, Origin::Fresh(before));
    }

    /// Records that the files of an allocation which was lost before it started are still with its predecessor, so that
    /// its successor finds them.
    fn record_never_started(&self, lost: &Allocation) {
        if lost.client_status != ClientStatus::Lost || lost.has_run() {
            return;
        }
        let Ok(predecessor) = self.shared(lost.previous_allocation) else { return };
        // The directory is missing if a successor has moved it.
        let has_files = predecessor.directory.shared().join("data").is_dir();
        let mut never_started = self.never_started();
        if has_files && never_started.len() < MAX_KNOWN {
            never_started.insert(lost.id, predecessor.id);
        }
    }

    /// Reports a terminal allocation again to servers that have lost its state, as after a snapshot restore. A live
    /// runner does this itself.
    fn resend_terminal_state(&self, shared: &SharedAlloc) {
        let client_state = {
            let view = shared.lock();
            view.terminated_at.is_some().then(|| view.client_state.clone())
        };
        if let Some(client_state) = client_state {
            let time = self.context.runtime.clock.now();
            self.context.updates.put(AllocationUpdate { time, ..client_state }, Urgency::Now);
        }
    }

    /// Spawns the runner of a new or restored allocation.
    pub(crate) fn run(self: &Arc<Self>, assigned: AssignedAllocation, origin: Origin) {
        let id = assigned.allocation.id;
        match Runner::new(Arc::clone(&self.context), assigned, &origin) {
            Ok((runner, shared)) => {
                self.lock().insert(id, shared);
                self.context.runtime.tasks.spawn(TaskKind::AllocationRunner, runner.run(origin));
            }
            Err(error) => {
                tracing::error!(%id, %error, "cannot add an allocation");
                let now = self.context.runtime.clock.now();
                self.context.updates.put(runner::failure_update(id, &error.to_string(), now), Urgency::Now);
            }
        }
    }

    /// Determines what a new allocation must wait for.
    fn start_barrier(&self, assigned: &AssignedAllocation) -> StartBarrier {
        let Some((_, group)) = group_of(assigned) else { return StartBarrier::default() };
        let (new, disk) = (&assigned.allocation, &group.ephemeral_disk);
        let previous = new.previous_allocation;
        let all = self.lock();
        let has_volumes = runner::has_volumes(group);
        let must_wait_for = |other: &&Arc<SharedAlloc>| {
            let old = Arc::clone(&other.lock().assigned);
            let share_volumes = has_volumes && group_of(&old).is_some_and(|(_, group)| runner::has_volumes(group));
            runner::must_wait_for(&old.allocation, new, share_volumes)
        };
        let stopping = all.values().chain(&*self.deleted()).filter(must_wait_for).cloned().collect();
        let (node, resources) = (self.context.node(), &new.allocated_resources);
        let gate = MemoryGate::if_needed(&node, resources, all.values().chain(&*self.deleted()));
        let replaces = previous.is_some() && previous != new.id;
        // A local predecessor is already in `stopping`.
        let is_elsewhere = replaces && has_volumes && !all.contains_key(&previous);
        let inherits_disk = disk.is_sticky_or_migrated() && replaces;
        let files = inherits_disk.then(|| {
            let local_chain = predecessors(&all, previous);
            if local_chain.is_empty() { Previous::Elsewhere(previous) } else { Previous::Here(local_chain) }
        });
        StartBarrier { stopping, gate, remote_predecessor: is_elsewhere.then_some(previous), files }
    }

    /// Stops an allocation that the servers have deleted, and removes its files.
    fn remove(self: &Arc<Self>, id: AllocationId) {
        self.never_started().remove(&id);
        let Some(shared) = self.lock().remove(&id) else { return };
        let mut deleted = self.deleted();
        deleted.push(Arc::clone(&shared));
        deleted.retain(|alloc| !alloc.runner.is_closed());
        drop(deleted);
        self.context.updates.forget(id);
        let context = Arc::clone(&self.context);
        // A busy runner must not block the others.
        self.context.runtime.tasks.spawn(TaskKind::Background, async move {
            if shared.runner.send(Message::Remove).await.is_err() {
                runner::remove(&context, &shared).await;
            }
        });
    }
}

/// A local allocation and its predecessors, newest first, each with a hold on its files. The list ends at the first
/// that is being removed.
pub(crate) fn predecessors(
    all: &BTreeMap<AllocationId, Arc<SharedAlloc>>,
    newest: AllocationId,
) -> Vec<(Arc<SharedAlloc>, Hold)> {
    let chain = std::iter::successors(all.get(&newest), |alloc| {
        let previous = alloc.lock().assigned.allocation.previous_allocation;
        all.get(&previous)
    });
    chain.take(MAX_PREDECESSORS).map_while(|alloc| Some((Arc::clone(alloc), alloc.hold()?))).collect()
}
