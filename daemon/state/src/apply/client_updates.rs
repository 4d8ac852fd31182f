//! Applies allocation updates from clients. Only client-owned fields change; servers own the desired status.
//!
//! Each batch from a node has a sequence number. A delayed batch that arrives after a newer one is ignored, because it
//! would roll allocations back.

use std::collections::BTreeSet;
use std::sync::Arc;

use nomadd_model::{Allocation, DeploymentId, NodeId, SharedStr, TaskState};

use super::Applier;
use crate::command::{AllocationClientUpdate, AllocationClientUpdates};
use crate::event::{EventKind, EventSubject};
use crate::response::Response;
use crate::watch::Table;

impl Applier<'_> {
    pub(crate) fn apply_client_updates(&mut self, command: AllocationClientUpdates) -> Response {
        self.reserve(command.updates.len());
        let mut count = 0;
        let mut nodes = BTreeSet::new();
        let mut accepted_batches = BTreeSet::new();
        let mut description = SharedStr::default();
        for mut update in command.updates {
            let Some(old) = self.state.allocations.get(&update.id).cloned() else { continue };
            if update.sequence != 0 && !accepted_batches.contains(&(old.node_id, update.sequence)) {
                if update.sequence <= self.state.last_update_sequence(old.node_id) {
                    continue;
                }
                // Snapshots store sequence numbers with their nodes, so a removed node must not have one.
                if self.state.nodes.contains_key(&old.node_id) {
                    self.state.allocation_update_sequences.insert(old.node_id, update.sequence);
                }
                accepted_batches.insert((old.node_id, update.sequence));
            }
            nodes.insert(old.node_id);
            // Thousands of consecutive updates have the same description, so they share one string.
            if update.client_description != description {
                description = update.client_description;
            }
            update.client_description = description.clone();
            self.apply_client_update(old, update);
            count += 1;
        }
        for node in nodes {
            self.record_reconnect(node);
        }
        self.upsert_evaluations(command.evaluations);
        if count > 0 {
            self.mark_table_changed(Table::Allocations);
        }
        Response::Count { index: self.index, count }
    }

    fn apply_client_update(&mut self, old: Arc<Allocation>, update: AllocationClientUpdate) {
        let AllocationClientUpdate {
            id,
            client_status,
            client_description,
            task_states,
            deployment_status,
            network_status,
            time,
            sequence: _,
            services,
        } = update;
        let mut new = (*old).clone();
        new.client_status = client_status;
        if new.client_description != client_description {
            new.client_description = client_description;
        }
        if !task_states.is_empty() {
            new.task_states = task_states;
            new.task_states.replace_keys(|name| shared_task_name(&old, name));
            for state in new.task_states.values_mut() {
                shrink(state);
            }
        }
        if network_status.is_some() {
            new.network_status = network_status;
        }
        if let Some(reported) = deployment_status.filter(|reported| reported.healthy.is_some()) {
            // Only servers decide whether an allocation is a canary.
            let status = new.deployment_status.get_or_insert_default();
            status.healthy = reported.healthy;
            status.timestamp = if reported.timestamp.unix_nanos() == 0 { self.now } else { reported.timestamp };
            status.modify_index = self.index;
        }
        new.modify_index = self.index;
        new.modify_time = if time.unix_nanos() == 0 { self.now.unix_nanos() } else { time.unix_nanos() };
        self.update_health_counts(Some(&old), &new);
        if let Some(services) = services.filter(|_| !client_status.is_terminal()) {
            self.replace_services(&new, services);
        }
        self.put_allocation(Some(old), new, None);
        self.emit_event(EventKind::AllocationUpdated, EventSubject::Allocation(id));
    }

    /// Records that a disconnected node has updated its allocations.
    fn record_reconnect(&mut self, id: NodeId) {
        let index = self.index;
        let Some(record) = self.state.nodes.get(&id) else { return };
        if record.node.last_missed_heartbeat_index <= record.node.last_alloc_update_index {
            return;
        }
        if let Some(record) = self.state.nodes.get_mut(&id) {
            let node = Arc::make_mut(&mut Arc::make_mut(record).node);
            node.last_alloc_update_index = index;
            node.modify_index = index;
        }
        self.mark_table_changed(Table::Nodes);
    }

    /// Updates the deployment's health counts when an allocation's health changes.
    pub(crate) fn update_health_counts(&mut self, old: Option<&Allocation>, new: &Allocation) {
        if new.deployment_id.is_none() {
            return;
        }
        let health = |allocation: &Allocation| allocation.deployment_status.as_ref().and_then(|status| status.healthy);
        let is_new_member = old.is_none_or(|old| old.deployment_id != new.deployment_id);
        let before = old.filter(|_| !is_new_member).and_then(health);
        let after = health(new);
        if !is_new_member && before == after {
            return;
        }
        let delta = |value: bool| i64::from(after == Some(value)) - i64::from(before == Some(value));
        let (healthy_delta, unhealthy_delta) = (delta(true), delta(false));
        let canary = new.deployment_status.as_ref().is_some_and(|status| status.canary);
        let health_time = new.deployment_status.as_ref().map(|status| status.timestamp).unwrap_or_default();
        let now = self.now;
        self.emit_event(EventKind::DeploymentStatusUpdate, EventSubject::Deployment(new.deployment_id));
        self.modify_deployment(new.deployment_id, |deployment| {
            let Some(group) = deployment.task_groups.get_mut(&new.task_group) else { return };
            if is_new_member {
                group.placed_allocs += 1;
                if canary && !group.placed_canaries.contains(&new.id) {
                    group.placed_canaries.push(new.id);
                }
            }
            group.healthy_allocs = (group.healthy_allocs + healthy_delta).max(0);
            group.unhealthy_allocs = (group.unhealthy_allocs + unhealthy_delta).max(0);
            if group.progress_deadline.as_nanos() == 0 {
                return;
            }
            if is_new_member && group.require_progress_by.unix_nanos() == 0 {
                group.require_progress_by = now.plus(group.progress_deadline);
            }
            if healthy_delta > 0 {
                let deadline = health_time.plus(group.progress_deadline);
                group.require_progress_by = group.require_progress_by.max(deadline);
            }
        });
    }

    /// Modifies a deployment, and returns whether it exists.
    pub(crate) fn modify_deployment(
        &mut self,
        id: DeploymentId,
        change: impl FnOnce(&mut nomadd_model::Deployment),
    ) -> bool {
        let (index, nanos) = (self.index, self.now.unix_nanos());
        let Some(deployment) = self.state.deployments.get_mut(&id) else { return false };
        let was_active = deployment.status.is_active();
        let deployment = Arc::make_mut(deployment);
        change(deployment);
        deployment.modify_index = index;
        deployment.modify_time = nanos;
        let is_active = deployment.status.is_active();
        let key = crate::key::NamespacedKey::new(&deployment.namespace, &deployment.job_id);
        if was_active != is_active
            && let Some(record) = self.existing_job_record_mut(&key)
        {
            super::evaluations::adjust_count(&mut record.active_deployments, was_active, is_active);
        }
        self.mark_job_changed(&key).deployments = true;
        self.mark_key_changed(crate::watch::WatchKey::Deployment(id));
        true
    }
}

/// Returns the task name from the allocation's resources, so that both share one string.
fn shared_task_name(allocation: &Allocation, name: &SharedStr) -> SharedStr {
    allocation.allocated_resources.tasks.get_key_value(name).map_or_else(|| name.clone(), |(shared, _)| shared.clone())
}

/// Frees spare capacity, because a million task states may be stored.
fn shrink(state: &mut TaskState) {
    state.events.shrink_to_fit();
}
