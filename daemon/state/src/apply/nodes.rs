//! Applies node registration, status changes, drains and deregistration.
//!
//! A node's generation is the index of the last change that affects which allocations fit on it. The catalog is that of
//! the Consul-compatible API.

use std::sync::Arc;

use nomadd_model::{Eligibility, Node, NodeEvent, NodeId, NodePool, NodeStatus, SharedStr, Time};

use super::{Applier, jobs};
use crate::class::computed_class;
use crate::command::{NodeDeregister, NodeDrainSet, NodeEligibilitySet, NodeEvents, NodeRegister, NodeStatusSet};
use crate::event::{EventKind, EventSubject};
use crate::response::{Refused, Response};
use crate::table::nodes::NodeRecord;
use crate::table::settings::NODE_IDENTITY_TTL;
use crate::usage::{Capacity, ComparableResources, NodeUsage};
use crate::watch::{Table, WatchKey};

/// The number of events retained per node.
const MAX_EVENTS: usize = 10;

impl Applier<'_> {
    pub(crate) fn node_register(&mut self, command: NodeRegister) -> Response {
        let NodeRegister { node, secret, evaluations } = command;
        let mut node = Arc::unwrap_or_clone(node);
        let id = node.id;
        if id.is_none() {
            return Response::Refused(Refused::InvalidState("a node without an id cannot be registered".into()));
        }
        let existing = self.state.nodes.get(&id).cloned();
        if existing.as_ref().is_some_and(|existing| !existing.secret.is_none() && existing.secret != secret) {
            return Response::Refused(Refused::NodeSecretMismatch);
        }
        node.computed_class = computed_class(&node).into();
        node.modify_index = self.index;
        if node.node_pool.is_empty() {
            node.node_pool = SharedStr::from("default");
        }
        match &existing {
            Some(existing) => {
                let old = &existing.node;
                node.create_index = old.create_index;
                node.events.clone_from(&old.events);
                node.drain = old.drain;
                node.drain_strategy.clone_from(&old.drain_strategy);
                node.last_drain.clone_from(&old.last_drain);
                node.scheduling_eligibility = old.scheduling_eligibility;
                node.last_alloc_update_index = old.last_alloc_update_index;
                node.last_missed_heartbeat_index = old.last_missed_heartbeat_index;
                if old.name == node.name {
                    // Allocations share this string.
                    node.name = old.name.clone();
                }
                if old.status != node.status || node.status_updated_at == 0 {
                    node.status_updated_at = self.now.unix_nanos() / 1_000_000_000;
                }
                if old.status == NodeStatus::Down {
                    add_event(&mut node, cluster_event("Node re-registered"), self.index, self.now);
                }
            }
            None => {
                node.create_index = self.index;
                node.drain = node.drain_strategy.is_some();
                if node.drain {
                    node.scheduling_eligibility = Eligibility::Ineligible;
                }
                node.status_updated_at = self.now.unix_nanos() / 1_000_000_000;
                node.events.clear();
                add_event(&mut node, cluster_event("Node registered"), self.index, self.now);
            }
        }
        self.ensure_node_pool(&node.node_pool);
        let usage = match &existing {
            Some(existing) => existing.usage.clone(),
            None => self.compute_usage(id),
        };
        let record = NodeRecord {
            capacity: Arc::new(Capacity::from_node(&node)),
            node: Arc::new(node),
            usage,
            secret,
            generation: self.index,
        };
        self.state.nodes.insert(id, Arc::new(record));
        self.update_catalog_node(id, existing.as_ref().map(|existing| &*existing.node));
        self.mark_changed(Table::Nodes, WatchKey::Node(id));
        self.emit_event(EventKind::NodeRegistration, EventSubject::Node(id));
        self.upsert_evaluations(evaluations);
        self.ok_response()
    }

    /// Recomputes the usage of a node that registers again after it was removed.
    fn compute_usage(&self, id: NodeId) -> NodeUsage {
        let mut usage = NodeUsage::default();
        for allocation in self.state.allocations_by_node(id) {
            if self.state.holds_resources(allocation) {
                usage.add(&ComparableResources::from_resources(&allocation.allocated_resources));
            }
        }
        usage
    }

    /// Creates a node pool when its first node registers.
    fn ensure_node_pool(&mut self, name: &SharedStr) {
        if self.state.node_pools.contains_key(name) {
            return;
        }
        let pool = NodePool {
            name: name.to_string(),
            create_index: self.index,
            modify_index: self.index,
            node_identity_ttl: NODE_IDENTITY_TTL,
            ..NodePool::default()
        };
        self.state.node_pools.insert(name.clone(), Arc::new(pool));
        self.mark_table_changed(Table::NodePools);
        self.emit_event(EventKind::NodePoolUpserted, EventSubject::NodePool(name.clone()));
    }

    pub(crate) fn node_deregister(&mut self, command: NodeDeregister) -> Response {
        let mut count = 0;
        for id in command.ids {
            let Some(record) = self.state.nodes.remove(&id) else { continue };
            self.state.allocation_update_sequences.remove(&id);
            self.update_catalog_node(id, Some(&record.node));
            count += 1;
            self.mark_changed(Table::Nodes, WatchKey::Node(id));
            self.emit_event(EventKind::NodeDeregistration, EventSubject::DeletedNode(record.node.clone()));
        }
        self.upsert_evaluations(command.evaluations);
        Response::Count { index: self.index, count }
    }

    pub(crate) fn node_status(&mut self, command: NodeStatusSet) -> Response {
        let NodeStatusSet { id, status, description, event, evaluations } = command;
        let (index, seconds) = (self.index, self.now.unix_nanos() / 1_000_000_000);
        let before = self.state.node(id).cloned();
        let exists = self.update_node(id, EventKind::NodeEvent, event, |node| {
            if node.status != status {
                node.status_updated_at = seconds;
            }
            node.status = status;
            node.status_description = description.to_string();
            if matches!(status, NodeStatus::Down | NodeStatus::Disconnected) {
                node.last_missed_heartbeat_index = index;
            }
        });
        self.update_catalog_node(id, before.as_deref());
        self.finish_node_update(id, exists, evaluations)
    }

    pub(crate) fn node_eligibility(&mut self, command: NodeEligibilitySet) -> Response {
        let NodeEligibilitySet { id, eligibility, event, evaluations } = command;
        let draining = self.state.node(id).is_some_and(|node| node.drain_strategy.is_some());
        if draining && eligibility == Eligibility::Eligible {
            let reason = "can not set node's scheduling eligibility to eligible while it is draining";
            return Response::Refused(Refused::InvalidState(reason.into()));
        }
        let exists = self.update_node(id, EventKind::NodeEligibility, event, |node| {
            node.scheduling_eligibility = eligibility;
        });
        self.finish_node_update(id, exists, evaluations)
    }

    pub(crate) fn node_drain(&mut self, command: NodeDrainSet) -> Response {
        let NodeDrainSet { id, strategy, mark_eligible, expected_strategy, last_drain, event, evaluations } = command;
        if expected_strategy.is_some()
            && self.state.node(id).is_some_and(|node| node.drain_strategy != expected_strategy)
        {
            return Response::Refused(Refused::InvalidState("the node's drain strategy has changed".into()));
        }
        let exists = self.update_node(id, EventKind::NodeDrain, event, |node| {
            node.drain = strategy.is_some();
            if node.drain {
                node.scheduling_eligibility = Eligibility::Ineligible;
            } else if mark_eligible {
                node.scheduling_eligibility = Eligibility::Eligible;
            }
            node.drain_strategy = strategy;
            if last_drain.is_some() {
                node.last_drain = last_drain;
            }
        });
        self.finish_node_update(id, exists, evaluations)
    }

    pub(crate) fn node_events(&mut self, command: NodeEvents) -> Response {
        let mut count = 0;
        for entry in command.events {
            count += u64::from(self.update_node(entry.id, EventKind::NodeEvent, Some(entry.event), |_| {}));
        }
        Response::Count { index: self.index, count }
    }

    fn finish_node_update(&mut self, id: NodeId, exists: bool, evaluations: Vec<nomadd_model::Evaluation>) -> Response {
        if !exists {
            return jobs::not_found_response("node", &id.to_string().into());
        }
        self.upsert_evaluations(evaluations);
        self.ok_response()
    }

    /// Modifies a node, and returns whether it exists.
    pub(crate) fn update_node(
        &mut self,
        id: NodeId,
        kind: EventKind,
        event: Option<NodeEvent>,
        change: impl FnOnce(&mut Node),
    ) -> bool {
        let Some(record) = self.state.nodes.get_mut(&id) else { return false };
        let record = Arc::make_mut(record);
        let node = Arc::make_mut(&mut record.node);
        change(node);
        node.modify_index = self.index;
        if let Some(event) = event {
            add_event(node, event, self.index, self.now);
        }
        record.generation = self.index;
        self.mark_changed(Table::Nodes, WatchKey::Node(id));
        self.emit_event(kind, EventSubject::Node(id));
        true
    }
}

/// Adds a node event, dropping the oldest first so that the list does not grow.
fn add_event(node: &mut Node, mut event: NodeEvent, index: u64, now: Time) {
    event.create_index = index;
    if event.timestamp.unix_nanos() == 0 {
        event.timestamp = now;
    }
    let excess = (node.events.len() + 1).saturating_sub(MAX_EVENTS);
    node.events.drain(..excess);
    node.events.push(Arc::new(event));
}

fn cluster_event(message: &str) -> NodeEvent {
    NodeEvent { message: message.to_owned(), subsystem: "Cluster".to_owned(), ..NodeEvent::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_the_last_ten_node_events() {
        let mut node = Node::default();
        (1..=12).for_each(|index| add_event(&mut node, cluster_event("something"), index, Time(7)));
        let retained: Vec<u64> = node.events.iter().map(|event| event.create_index).collect();
        assert_eq!(retained, [3, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
    }
}
