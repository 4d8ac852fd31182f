//! Feeds applied changes to the evaluation queue: new or changed evaluations, and node changes that may unblock
//! evaluations.
//!
//! It follows the events of applied Raft entries. After lagging behind them, it rescans all open (pending or blocked)
//! evaluations in the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Eligibility, EvaluationStatus, Node, NodeId, NodeStatus, SharedStr};
use nomadd_state::{Event, EventKind, EventPayload, EventSubject, State, Table};
use tokio::sync::broadcast;

use crate::queue::BrokerState;
use crate::server::Server;

/// Fills the queue from the state, then follows the events. Never returns.
pub(super) async fn watch(server: Server) {
    // Subscribe first. A change applied in between is enqueued twice, which is harmless.
    let mut events = server.raft().events();
    restore_queue(&server);
    loop {
        match events.recv().await {
            Ok(batch) => apply_events(&server, batch.index, &batch.events),
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                tracing::debug!(missed, "rescanning all open evaluations and nodes");
                rescan(&server);
            }
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}

/// Enqueues all open evaluations. Those already in the queue stay as they are, in particular those in flight. A stale
/// one is detected by the worker that gets it.
fn rescan(server: &Server) {
    let state = server.state();
    unblock_all(server, &state);
    state
        .evaluations()
        .filter(|evaluation| is_open(evaluation.status))
        .for_each(|evaluation| server.eval_queue().enqueue(Arc::clone(evaluation)));
}

fn is_open(status: EvaluationStatus) -> bool {
    matches!(status, EvaluationStatus::Pending | EvaluationStatus::Blocked)
}

/// Fills the queue with the open evaluations of the state.
pub(super) fn restore_queue(server: &Server) {
    let state = server.state();
    let broker_state =
        if state.scheduler_configuration().pause_eval_broker { BrokerState::Paused } else { BrokerState::Running };
    server.eval_queue().restore(
        state.evaluations().filter(|evaluation| is_open(evaluation.status)),
        &schedulable_nodes(&state),
        broker_state,
    );
}

/// The nodes that can take allocations, each with the index of the change that made it so. Only the leader at that
/// moment sees such a change: the previous leader may have failed before unblocking evaluations, and nodes also join
/// while a new leader starts.
fn schedulable_nodes(state: &State) -> Vec<(NodeId, SharedStr, u64)> {
    if !state.evaluations().any(|evaluation| evaluation.status == EvaluationStatus::Blocked) {
        return Vec::new();
    }
    let mut freed_at: BTreeMap<NodeId, u64> = BTreeMap::new();
    for allocation in state.allocations().filter(|allocation| allocation.client_status.is_terminal()) {
        let index = freed_at.entry(allocation.node_id).or_default();
        *index = allocation.modify_index.max(*index);
    }
    // A new volume or a released claim may unblock a placement on any node.
    let volume_table_indexes =
        [Table::CsiVolumes, Table::HostVolumes, Table::StickyClaims].map(|table| state.table_index(table));
    let volumes_index = volume_table_indexes.into_iter().max().unwrap_or_default();
    let candidates = state.nodes().filter(|node| is_schedulable(node) || freed_at.contains_key(&node.id));
    candidates
        .map(|node| {
            let freed_index = freed_at.get(&node.id).copied().unwrap_or_default();
            (node.id, node.computed_class.clone(), node.modify_index.max(freed_index).max(volumes_index))
        })
        .collect()
}

fn is_schedulable(node: &Node) -> bool {
    node.status == NodeStatus::Ready && node.scheduling_eligibility == Eligibility::Eligible && !node.drain
}

fn apply_events(server: &Server, index: u64, events: &[Event]) {
    let state = server.state();
    let mut changed_nodes: BTreeSet<NodeId> = BTreeSet::new();
    let mut freed_nodes: BTreeSet<NodeId> = BTreeSet::new();
    let mut volumes_changed = false;
    for event in events {
        match &event.subject {
            EventSubject::Evaluation(id) => {
                if let Some(evaluation) = state.evaluation(*id) {
                    server.eval_queue().enqueue(Arc::clone(evaluation));
                }
            }
            EventSubject::Node(id) => {
                changed_nodes.insert(*id);
            }
            EventSubject::CsiVolume(_) | EventSubject::HostVolume(_) => volumes_changed = true,
            // A terminal allocation frees capacity on its node.
            EventSubject::Allocation(_) if event.kind == EventKind::AllocationUpdated => {
                if let Some(EventPayload::Allocation(allocation)) = &event.payload
                    && allocation.client_status.is_terminal()
                {
                    freed_nodes.insert(allocation.node_id);
                }
            }
            _ => {}
        }
    }
    if volumes_changed && server.eval_queue().stats().blocked.total > 0 {
        unblock_all(server, &state);
    } else if volumes_changed {
        // Any node wakes the evaluations that wait for a volume, and one that is about to block must not miss this
        // change.
        freed_nodes.extend(state.nodes().next().map(|node| node.id));
    }
    // A CSI controller serves other nodes even while its own node is ineligible.
    changed_nodes.retain(|id| {
        state.node(*id).is_some_and(|node| is_schedulable(node) || !node.csi_controller_plugins.is_empty())
    });
    // A node that became unschedulable may free a placement on another node, as with `distinct_property`.
    for id in changed_nodes.union(&freed_nodes) {
        unblock(server, &state, *id, index);
    }
}

/// Unblocks evaluations as if every node had changed.
pub(crate) fn unblock_all(server: &Server, state: &State) {
    for node in state.nodes().filter(|node| is_schedulable(node)) {
        unblock(server, state, node.id, state.index());
    }
}

fn unblock(server: &Server, state: &State, id: NodeId, index: u64) {
    if let Some(node) = state.node(id) {
        server.eval_queue().unblock(id, &node.computed_class, index);
    }
}
