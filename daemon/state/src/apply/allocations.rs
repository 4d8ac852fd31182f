//! The single write path for allocations, which maintains indexes, node usage, job counts and watch keys.
//!
//! Plans, client updates and deployments all write through it. It also applies desired transitions.
//!
//! A footprint is the resources that one allocation holds; a released allocation holds none although it is not
//! terminal.
//! A record is everything stored under one job or node ID. A node's generation is the index of the last change that
//! affects what fits on it. A pin keeps a job version stored while allocations refer to it.

use std::sync::Arc;

use nomadd_model::{Allocation, AllocationId, DesiredTransition, NodeId};

use super::{Applier, summaries, versions};
use crate::command::AllocationDesiredTransitions;
use crate::event::{EventKind, EventSubject};
use crate::key::NamespacedKey;
use crate::response::Response;
use crate::usage::ComparableResources;
use crate::watch::{Table, WatchKey};

/// Whether the allocation counts towards its job's status.
pub(crate) fn is_live(allocation: &Allocation) -> bool {
    !allocation.desired_status.is_terminal() && !allocation.client_status.is_terminal()
}

impl Applier<'_> {
    /// Modifies an allocation, and returns whether it exists. `new_footprint` is its footprint, if the caller knows it.
    pub(crate) fn update_allocation(
        &mut self,
        id: AllocationId,
        new_footprint: Option<&ComparableResources>,
        change: impl FnOnce(&mut Allocation),
    ) -> bool {
        let Some(old) = self.state.allocations.get(&id).cloned() else { return false };
        let mut new = (*old).clone();
        change(&mut new);
        self.put_allocation(Some(old), new, new_footprint);
        true
    }

    /// Writes an allocation and everything derived from it. `old` is the stored allocation with that ID.
    pub(crate) fn put_allocation(
        &mut self,
        old: Option<Arc<Allocation>>,
        new: Allocation,
        new_footprint: Option<&ComparableResources>,
    ) {
        let (id, node) = (new.id, new.node_id);
        let key = NamespacedKey::new(&new.namespace, &new.job_id);
        if old.as_ref().is_none_or(|old| old.alloc_modify_index != new.alloc_modify_index) {
            self.notify_node(node, id);
        }
        if new.client_status.is_terminal() {
            self.remove_allocation_services(id);
        }
        self.update_usage(old.as_deref(), &new, new_footprint);
        self.update_indexes(&key, old.as_deref(), &new);
        let new = Arc::new(new);
        self.remember_written_allocation(&new);
        self.state.allocations.insert(id, new);
        self.mark_key_changed(WatchKey::Allocation(id));
        self.mark_key_changed(WatchKey::NodeAllocations(node));
    }

    /// Updates the node's usage. A terminal allocation never regains its resources, which may have been reassigned.
    fn update_usage(
        &mut self,
        old: Option<&Allocation>,
        new: &Allocation,
        new_footprint: Option<&ComparableResources>,
    ) {
        let held_before = old.is_some_and(|old| self.state.holds_resources(old));
        let is_terminal = |allocation: &Allocation| allocation.client_status.is_terminal();
        match old {
            Some(old) if !is_terminal(old) && is_terminal(new) => {
                self.state.released_allocations.remove(&new.id);
            }
            Some(old) if is_terminal(old) && !is_terminal(new) => {
                self.state.released_allocations.insert(new.id);
            }
            _ => {}
        }
        let holds_now = self.state.holds_resources(new);
        let same_resources = old.is_some_and(|old| Arc::ptr_eq(&old.allocated_resources, &new.allocated_resources));
        if held_before == holds_now && (!holds_now || same_resources) {
            return;
        }
        if held_before && let Some(old) = old {
            self.subtract_usage(old.node_id, &ComparableResources::from_resources(&old.allocated_resources));
        }
        if holds_now {
            let computed;
            let footprint = match new_footprint {
                Some(footprint) => footprint,
                None => {
                    computed = ComparableResources::from_resources(&new.allocated_resources);
                    &computed
                }
            };
            let index = self.index;
            if let Some(record) = self.state.nodes.get_mut(&new.node_id) {
                let record = Arc::make_mut(record);
                record.usage.add(footprint);
                record.generation = index;
            }
        }
    }

    pub(crate) fn subtract_usage(&mut self, node: NodeId, footprint: &ComparableResources) {
        let index = self.index;
        if let Some(record) = self.state.nodes.get_mut(&node) {
            let record = Arc::make_mut(record);
            record.usage.subtract(footprint);
            record.generation = index;
        }
    }

    /// Releases the resources of a stopping allocation permanently, for its successor.
    pub(crate) fn release_resources(&mut self, id: AllocationId) {
        let Some(allocation) = self.state.allocations.get(&id).cloned() else { return };
        if self.state.holds_resources(&allocation) {
            self.state.released_allocations.insert(id);
            self.subtract_usage(
                allocation.node_id,
                &ComparableResources::from_resources(&allocation.allocated_resources),
            );
        }
    }

    fn update_indexes(&mut self, key: &NamespacedKey, old: Option<&Allocation>, new: &Allocation) {
        let index = self.index;
        let record = self.job_record_mut(key);
        let record_id = record.record_id;
        let version = (new.job_create_index, new.job_version);
        let old_version = old.map(|old| (old.job_create_index, old.job_version));
        if old_version != Some(version) {
            versions::pin_job_version(record, version.0, version.1);
            if let Some((create_index, version)) = old_version {
                versions::unpin_job_version(record, create_index, version);
            }
        }
        if old.is_none() {
            record.allocation_count += 1;
        }
        record.was_ever_scheduled = true;
        match (old.is_some_and(is_live), is_live(new)) {
            (false, true) => record.live_allocations += 1,
            (true, false) => record.live_allocations = record.live_allocations.saturating_sub(1),
            _ => {}
        }
        let summary_changed = summaries::count_allocation(record, old, new, index);
        let touched = self.mark_job_changed(key);
        touched.allocations = true;
        touched.summary |= summary_changed;

        if old.is_none() {
            self.state.allocations_by_job.insert((record_id, new.id));
            self.state.add_to_node_index(new.node_id, [new.id]);
        }
        let (eval, deployment) = (old.map(|old| old.eval_id), old.map(|old| old.deployment_id));
        if eval != Some(new.eval_id) {
            if let Some(eval) = eval {
                self.state.allocations_by_evaluation.remove(&(eval, new.id));
            }
            self.state.allocations_by_evaluation.insert((new.eval_id, new.id));
        }
        if deployment != Some(new.deployment_id) {
            if let Some(deployment) = deployment {
                self.state.allocations_by_deployment.remove(&(deployment, new.id));
            }
            if new.deployment_id.is_some() {
                self.state.allocations_by_deployment.insert((new.deployment_id, new.id));
            }
        }
    }

    /// Garbage collects an allocation. Returns whether it existed and no longer held resources.
    pub(crate) fn remove_allocation(&mut self, id: AllocationId) -> bool {
        let Some(old) = self.state.allocations.get(&id).cloned() else { return false };
        if self.state.holds_resources(&old) && self.state.nodes.contains_key(&old.node_id) {
            return false;
        }
        let key = NamespacedKey::new(&old.namespace, &old.job_id);
        let record = self.job_record_mut(&key);
        let record_id = record.record_id;
        record.allocation_count = record.allocation_count.saturating_sub(1);
        if is_live(&old) {
            record.live_allocations = record.live_allocations.saturating_sub(1);
        }
        versions::unpin_job_version(record, old.job_create_index, old.job_version);
        self.state.allocations_by_job.remove(&(record_id, id));
        self.state.remove_from_node_index(old.node_id, id);
        self.state.allocations_by_evaluation.remove(&(old.eval_id, id));
        self.state.allocations_by_deployment.remove(&(old.deployment_id, id));
        self.state.released_allocations.remove(&id);
        self.remove_allocation_services(id);
        self.state.allocations.remove(&id);
        self.mark_job_changed(&key).allocations = true;
        self.mark_key_changed(WatchKey::Allocation(id));
        self.mark_key_changed(WatchKey::NodeAllocations(old.node_id));
        self.notify_node(old.node_id, id);
        true
    }

    pub(crate) fn apply_desired_transitions(&mut self, command: AllocationDesiredTransitions) -> Response {
        let mut count = 0;
        for entry in command.transitions {
            let (index, now) = (self.index, self.now);
            let changed = self.update_allocation(entry.id, None, |allocation| {
                merge_transition(&mut allocation.desired_transition, &entry.transition);
                allocation.modify_index = index;
                if entry.transition.no_shutdown_delay.is_some() || entry.transition.force_stop.is_some() {
                    // These are the only transitions that the client acts on.
                    allocation.alloc_modify_index = index;
                }
                allocation.modify_time = now.unix_nanos();
            });
            if changed {
                count += 1;
                self.mark_table_changed(Table::Allocations);
                self.emit_event(EventKind::AllocationUpdateDesiredStatus, EventSubject::Allocation(entry.id));
            }
        }
        self.upsert_evaluations(command.evaluations);
        Response::Count { index: self.index, count }
    }
}

/// Fields that `update` sets override the existing ones.
fn merge_transition(transition: &mut DesiredTransition, update: &DesiredTransition) {
    let DesiredTransition {
        force_reschedule,
        force_stop,
        migrate,
        migrate_disable_placement,
        no_shutdown_delay,
        reschedule,
    } = update;
    let fields = [
        (&mut transition.force_reschedule, force_reschedule),
        (&mut transition.force_stop, force_stop),
        (&mut transition.migrate, migrate),
        (&mut transition.migrate_disable_placement, migrate_disable_placement),
        (&mut transition.no_shutdown_delay, no_shutdown_delay),
        (&mut transition.reschedule, reschedule),
    ];
    for (field, update) in fields {
        *field = update.or(*field);
    }
}
