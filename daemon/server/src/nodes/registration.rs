//! Node registration and heartbeats.

use std::sync::Arc;

use nomadd_model::{ClientStatus, Duration, Eligibility, Node, NodeEvent, NodeId, NodeStatus, SecretId};
use nomadd_state::{Command, NodeEventEntry, NodeRegister, NodeStatusSet};

use crate::error::{EndpointError, EndpointResult};
use crate::evaluation;
use crate::liveness::flap_hold_down;
use crate::nodes::{commit_node_change, duplicate_id, log, new_event};
use crate::server::Server;

/// The shortest heartbeat TTL during a hold-down, a period in which a node is kept down although it sends heartbeats.
const MIN_HOLD_DOWN: Duration = Duration::from_millis(500);
/// How long a reconnected node may take to report its allocations. This exceeds the clients' retry interval.
const RECONNECT_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The heartbeat deadline while a node's request is being committed. A slow disk may take half a minute, and on a full
/// disk the request fails. This exceeds the clients' timeout plus their retry interval.
const COMMIT_GRACE: Duration = Duration::from_secs(60);

/// Registers a node or updates it. Returns the index and the heartbeat TTL.
pub(crate) async fn register(server: &Server, mut node: Node, secret: SecretId) -> EndpointResult<(u64, Duration)> {
    validate_registration(server, &node, secret)?;
    duplicate_id::reject_duplicate(server, &node).await?;
    if node.node_pool.is_empty() {
        node.node_pool = "default".into();
    }
    crate::node_pools::check_node_may_register(&node.node_pool).map_err(EndpointError::bad_request)?;
    node.computed_class = nomadd_state::class::computed_class(&node).into();
    // Record the heartbeat before reading the state, as in `heartbeat`.
    server.record_heartbeat(node.id);
    let state = server.state();
    let old = state.node(node.id);
    let hold_down = old.and_then(|old| remaining_hold_down(server, old));
    if let Some(old) = old.filter(|_| hold_down.is_some()) {
        node.status = old.status;
    }
    let changed = old.is_none_or(|old| has_changed(old, &node));
    let id = node.id;
    if changed {
        server.liveness().extend_deadline(id, COMMIT_GRACE, server.monotonic_now());
        let node = Arc::new(node);
        let affected_node = needs_evaluation(old.map(AsRef::as_ref), &node).then_some(&*node);
        let build_command =
            |evaluations| Command::NodeRegister(NodeRegister { node: node.clone(), secret, evaluations });
        commit_node_change(server, affected_node, build_command).await?;
        log::log_status_change(&node, old.map(|old| old.status), node.status);
    }
    let ttl = server.record_heartbeat(id);
    Ok((server.state().index(), hold_down.map_or(ttl, |hold_down| hold_down.min(ttl))))
}

/// How much longer a down or disconnected node keeps that status despite its heartbeats, because it is flapping or has
/// unreported batch work.
fn remaining_hold_down(server: &Server, node: &Node) -> Option<Duration> {
    if !is_down_or_disconnected(node) {
        return None;
    }
    // A disconnected node is never kept down for flapping, so that its allocations resume as soon as it reconnects.
    let flap_remaining = flap_hold_down(node, server.now()).filter(|_| node.status == NodeStatus::Down);
    let remaining = flap_remaining.or_else(|| has_unreported_batch_work(server, node.id).then_some(MIN_HOLD_DOWN))?;
    Some(remaining.max(MIN_HOLD_DOWN))
}

fn is_down_or_disconnected(node: &Node) -> bool {
    matches!(node.status, NodeStatus::Down | NodeStatus::Disconnected)
}

/// Whether a reconnected node has yet to report lost batch allocations that have no replacement. They may have
/// completed meanwhile, and would run again if the node became ready first.
fn has_unreported_batch_work(server: &Server, id: NodeId) -> bool {
    let state = server.state();
    let is_unreported = state.allocations_by_node(id).any(|allocation| {
        allocation.client_status == ClientStatus::Lost
            && allocation.next_allocation.is_none()
            && state.job(&allocation.namespace, &allocation.job_id).is_some_and(|job| job.kind.is_batch() && !job.stop)
    });
    is_unreported && server.liveness().time_since_reconnect(id, server.monotonic_now()) < RECONNECT_REPORT_TIMEOUT
}

/// Handles a heartbeat. Returns `None` for an unknown node.
pub(crate) async fn heartbeat(
    server: &Server,
    id: NodeId,
    status: NodeStatus,
) -> EndpointResult<Option<(u64, Duration)>> {
    if server.state().node(id).is_none() {
        return Ok(None);
    }
    // Record the heartbeat before reading the status: the loop that marks a node down checks for a heartbeat after its
    // commit.
    let ttl = server.record_heartbeat(id);
    let state = server.state();
    let Some(node) = state.node(id) else { return Ok(None) };
    if let Some(remaining) = remaining_hold_down(server, node).filter(|_| status == NodeStatus::Ready) {
        return Ok(Some((state.index(), remaining.min(ttl))));
    }
    if node.status != status && matches!(status, NodeStatus::Ready | NodeStatus::Initializing | NodeStatus::Down) {
        server.liveness().extend_deadline(id, COMMIT_GRACE, server.monotonic_now());
        let has_reconnected = is_down_or_disconnected(node) && status == NodeStatus::Ready;
        let event = has_reconnected.then(|| new_event(server, "Cluster", "Node reregistered by heartbeat"));
        let affected_node = evaluation::status_affects_scheduling(node.status, status).then_some(&**node);
        let build_command = |evaluations| {
            Command::NodeStatus(NodeStatusSet { id, status, event, evaluations, ..NodeStatusSet::default() })
        };
        commit_node_change(server, affected_node, build_command).await?;
        log::log_status_change(node, Some(node.status), status);
    }
    if status == NodeStatus::Down {
        server.liveness().forget(id);
        return Ok(Some((state.index(), server.config().heartbeats.min_ttl)));
    }
    Ok(Some((state.index(), server.record_heartbeat(id))))
}

/// Whether a node is down or disconnected.
pub(crate) fn is_out_of_contact(server: &Server, id: NodeId) -> bool {
    server.state().node(id).is_some_and(|node| is_down_or_disconnected(node))
}

/// Marks a node ready after it has reported its allocations. If the commit fails, its next heartbeat retries.
pub(crate) async fn mark_ready(server: &Server, id: NodeId) {
    if is_out_of_contact(server, id) {
        drop(heartbeat(server, id, NodeStatus::Ready).await);
    }
}

/// Commits events that a node reports.
pub(crate) async fn append_events(server: &Server, id: NodeId, events: Vec<NodeEvent>) -> EndpointResult<u64> {
    let events: Vec<_> = events.into_iter().take(10).map(|event| NodeEventEntry { id, event }).collect();
    if events.is_empty() {
        return Ok(server.state().index());
    }
    server.node_events().write(events).await
}

fn validate_registration(server: &Server, node: &Node, secret: SecretId) -> EndpointResult<()> {
    let missing = |field: &str| EndpointError::bad_request(format!("missing {field} for client registration"));
    if node.id.is_none() {
        return Err(missing("node ID"));
    }
    if secret == SecretId::default() {
        return Err(missing("node secret ID"));
    }
    if node.datacenter.is_empty() {
        return Err(missing("datacenter"));
    }
    if node.name.is_empty() {
        return Err(missing("node name"));
    }
    match server.state().node_secret(node.id) {
        Some(stored) if stored != secret => Err(EndpointError::new(403, "node secret ID does not match")),
        _ => Ok(()),
    }
}

/// Whether a registration changes anything. Fields that servers own are ignored.
fn has_changed(old: &Node, new: &Node) -> bool {
    let without_server_fields = |node: &Node| Node {
        create_index: 0,
        modify_index: 0,
        events: Vec::new(),
        scheduling_eligibility: Eligibility::Eligible,
        drain: false,
        drain_strategy: None,
        last_drain: None,
        last_alloc_update_index: 0,
        last_missed_heartbeat_index: 0,
        status_updated_at: 0,
        status_description: String::new(),
        ..node.clone()
    };
    without_server_fields(old) != without_server_fields(new)
}

/// Whether a registration needs evaluations: the node is new or became ready, or its class, volumes, networks or
/// metadata changed. The computed class omits volumes, networks and unique metadata.
fn needs_evaluation(old: Option<&Node>, new: &Node) -> bool {
    match old {
        None => new.status == NodeStatus::Ready,
        Some(old) => {
            evaluation::status_affects_scheduling(old.status, new.status)
                || old.computed_class != new.computed_class
                || old.host_volumes != new.host_volumes
                || old.node_resources.node_networks != new.node_resources.node_networks
                || old.meta != new.meta
                || !healthy_csi_plugins(old).eq(healthy_csi_plugins(new))
        }
    }
}

fn healthy_csi_plugins(node: &Node) -> impl Iterator<Item = &String> {
    node.csi_node_plugins.iter().chain(&node.csi_controller_plugins).filter(|(_, info)| info.healthy).map(|(id, _)| id)
}
