//! Detects missed keepalives on the control streams of this server, and reports them to the leader until they resume. A
//! *control stream* is the long-lived RPC stream that a node keeps to one server; a `Link` observes its connection.
//!
//! This runs on every server. The leader handles the reports in `liveness` and `probe`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{Duration as SignedDuration, Node, NodeId, NodeStatus};
use nomadd_raft::PeerHealth;
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Link, LinkCloseReason, Method, NodeConnectionRequest, NodeConnectionResponse,
    NodeUnresponsiveRequest, Reachability, RpcError,
};
use nomadd_runtime::TaskKind;

use crate::liveness::{self, SuspectReason};
use crate::members::witnesses;
use crate::nodes::probe;
use crate::peers::{CONTACT_TIMEOUT, with_timeout};
use crate::server::Server;

/// How often the control streams are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A sleep between two checks that takes longer than this means that this process was stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(900);
/// The maximum number of nodes reported per check.
const MAX_REPORTS_PER_POLL: usize = 256;
/// How often the leader scans for nodes that are connected to no server.
const UNCONNECTED_SCAN_INTERVAL: Duration = Duration::from_secs(3);
/// The timeout of a report to the leader, or of a query to another server.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// The initial backoff between reachability probes of a node.
const MIN_PROBE_BACKOFF: Duration = Duration::from_secs(3);
const MAX_PROBE_BACKOFF: Duration = Duration::from_secs(300);
/// How long to wait for a connection to close after its control stream has ended.
const LINK_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Reports nodes that miss their keepalives. Never returns.
pub(crate) async fn watch(server: Server) {
    loop {
        if server.raft().has_leader() {
            server.record_leader_seen();
        }
        let sleep_started = tokio::time::Instant::now();
        tokio::time::sleep(POLL_INTERVAL).await;
        if sleep_started.elapsed() > STALL_THRESHOLD {
            server.control_streams().record_stall();
            continue;
        }
        let unresponsive_nodes = server.control_streams().take_unresponsive_nodes(MAX_REPORTS_PER_POLL);
        if unresponsive_nodes.is_empty() {
            continue;
        }
        let state = server.state();
        server.witnesses().prune(&state);
        for unresponsive in unresponsive_nodes {
            let is_lost = |status| matches!(status, NodeStatus::Down | NodeStatus::Disconnected);
            if state.node(unresponsive.node).is_none_or(|node| is_lost(node.status)) {
                server.control_streams().forget(unresponsive.node);
                continue;
            }
            tracing::debug!(node = %unresponsive.node, idle_time = ?unresponsive.idle_time, end = ?unresponsive.close_reason, "node missed its keepalives");
            let request = NodeUnresponsiveRequest {
                node_id: unresponsive.node,
                last_contact: server
                    .now()
                    .plus(SignedDuration(-i64::try_from(unresponsive.idle_time.as_nanos()).unwrap_or(0))),
                // `closed` gives the node a grace period. If the node's HTTP port is unreachable from here, a slow
                // agent looks like a dead host. It then gets the grace period, unless the hosts that could reach its
                // gossip port (its observers, see `witnesses`) cannot reach it either.
                closed: unresponsive.close_reason == Some(LinkCloseReason::Closed)
                    || !server.control_streams().is_reachable(unresponsive.node),
            };
            if request.closed
                && unresponsive.close_reason != Some(LinkCloseReason::Closed)
                && server.witnesses().has_observers(unresponsive.node)
            {
                let (server, confirmed) =
                    (server.clone(), NodeUnresponsiveRequest { closed: false, ..request.clone() });
                server.clone().runtime().tasks.spawn(TaskKind::Request, async move {
                    if witnesses::confirm_unreachable(&server, confirmed.node_id).await {
                        tracing::debug!(node = %confirmed.node_id, "witnesses cannot reach the unresponsive node either");
                        report_to_leader(&server, confirmed);
                    }
                });
            }
            report_to_leader(&server, request);
        }
    }
}

/// Reports an unresponsive node to the leader. A lost report is harmless, because it is repeated every second.
fn report_to_leader(server: &Server, request: NodeUnresponsiveRequest) {
    if server.is_leader() {
        return mark_suspect(server, &request);
    }
    let Ok(leader) = server.leader_connection() else { return };
    server.runtime().tasks.spawn(TaskKind::Request, async move {
        drop(with_timeout(RPC_TIMEOUT, call::<_, Acknowledged>(&*leader, Method::NodeUnresponsive, &request)).await);
    });
}

/// The leader's scan for nodes that are connected to no server. A node that failed together with its server would
/// otherwise not be reported. Never returns.
pub(crate) async fn watch_unconnected(server: Server) {
    let mut previous = BTreeSet::new();
    loop {
        tokio::time::sleep(UNCONNECTED_SCAN_INTERVAL).await;
        let unconnected = unconnected_nodes(&server).await.unwrap_or_default();
        // Require two scans in a row, because a node may just be moving to another server.
        for node_id in previous.intersection(&unconnected).copied() {
            let closed = !server.control_streams().is_reachable(node_id);
            mark_suspect(&server, &NodeUnresponsiveRequest { node_id, closed, ..NodeUnresponsiveRequest::default() });
        }
        previous = unconnected;
    }
}

/// The nodes that should be connected and are not, except those that may still be returning from a period without a
/// leader (`outage_grace_index`). `None` if a server in contact does not list its nodes.
async fn unconnected_nodes(server: &Server) -> Option<BTreeSet<NodeId>> {
    let local_id = server.raft().id();
    let is_in_contact =
        |peer: &PeerHealth| peer.id != local_id && peer.last_contact.is_some_and(|elapsed| elapsed < CONTACT_TIMEOUT);
    let grace_index = server.outage_grace_index();
    let mut connected: BTreeSet<NodeId> = server.control_streams().live_nodes().into_iter().collect();
    for peer in server.raft().peer_health().into_iter().filter(is_in_contact) {
        let connection = server.dial(&peer.server.address).ok()?;
        let request = NodeConnectionRequest {
            list_all: true,
            reconnect_grace_index: grace_index,
            ..NodeConnectionRequest::default()
        };
        let rpc = call::<_, NodeConnectionResponse>(&*connection, Method::NodeConnection, &request);
        let response = with_timeout(RPC_TIMEOUT, rpc).await.ok().filter(|response| response.has_node_list)?;
        connected.extend(response.connected_nodes);
    }
    let state = server.state();
    let is_unconnected = |node: &&Arc<Node>| {
        let is_up = matches!(node.status, NodeStatus::Ready | NodeStatus::Initializing);
        // A node without an address cannot be probed, so heartbeat expiry decides.
        is_up && !node.http_addr.is_empty() && !connected.contains(&node.id) && node.modify_index > grace_index
    };
    Some(state.nodes().filter(is_unconnected).map(|node| node.id).collect())
}

/// Determines whether this server can probe a node that has opened its stream. Until it can, a failed probe proves
/// nothing, and the node gets the grace period even if its host is dead.
///
/// The probe is retried, because a packet may be lost or this server may be busy. Only a fast response counts: a host
/// with high latency, as over a satellite link, would otherwise look dead whenever it misses a few keepalives.
pub(crate) async fn probe_reachability(server: &Server, node: NodeId) {
    let mut backoff = MIN_PROBE_BACKOFF;
    loop {
        let address = server.state().node(node).map(|node| node.http_addr.clone()).unwrap_or_default();
        let probed = tokio::time::timeout(probe::MIN_PROBE_TIMEOUT, server.probe(&address)).await;
        let reachability = probed.unwrap_or(Reachability::Unresponsive);
        server.control_streams().set_reachability(node, reachability);
        if reachability == Reachability::Responsive || address.is_empty() {
            return;
        }
        witnesses::find_observers(server, node).await;
        tokio::time::sleep(backoff + server.runtime().random.jitter(backoff / 4)).await;
        backoff = (backoff * 3).min(MAX_PROBE_BACKOFF);
    }
}

/// Handles the end of a node's control stream.
pub(crate) async fn handle_stream_end(server: &Server, node: NodeId, stream_id: u64, link: Link) {
    if !server.control_streams().close(node, stream_id) {
        return;
    }
    // If the connection stays open, the node has only closed the stream to move to another server.
    if let Ok(close_reason) = tokio::time::timeout(LINK_CLOSE_TIMEOUT, link.wait_for_close()).await {
        let idle_time = if close_reason == LinkCloseReason::Unresponsive { link.idle_time() } else { Duration::ZERO };
        server.control_streams().record_disconnect(node, close_reason, idle_time);
    }
}

/// Marks a reported node as suspect on the leader.
pub(crate) fn mark_suspect(server: &Server, request: &NodeUnresponsiveRequest) {
    let NodeUnresponsiveRequest { node_id, last_contact: _, closed } = *request;
    let (state, now) = (server.state(), server.now());
    let Some(node) = state.node(node_id).filter(|node| node.status != NodeStatus::Down) else { return };
    let heartbeats = &server.config().heartbeats;
    let gets_grace = closed || liveness::has_announced_shutdown(node, heartbeats, now);
    let reason = if gets_grace { SuspectReason::StreamClosed } else { SuspectReason::MissedKeepalives };
    let grace_period = liveness::grace_period(node, heartbeats, now);
    server.liveness().suspects().report(node_id, reason, grace_period, server.monotonic_now());
    server.liveness_wake().notify_one();
}

/// Handles another server's report.
pub(crate) fn handle_report(server: &Server, request: &NodeUnresponsiveRequest) -> Result<Acknowledged, RpcError> {
    if !server.is_leader() {
        return Err(RpcError::NoLeader);
    }
    mark_suspect(server, request);
    Ok(Acknowledged { index: server.state().index() })
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use nomadd_rpc::{Connection, Dial};
    use nomadd_state::{Command, NodeRegister};

    use super::*;
    use crate::testing;

    /// Simulated hosts that all respond; those in 10.9.0.0 have high latency.
    #[derive(Debug)]
    struct FakeHosts;

    #[async_trait]
    impl Dial for FakeHosts {
        fn dial(&self, _: &str) -> Arc<dyn Connection> {
            unreachable!("there is only one server")
        }
        async fn probe(&self, address: &str) -> Reachability {
            tokio::time::sleep(Duration::from_millis(if address.starts_with("10.9.") { 650 } else { 50 })).await;
            Reachability::Responsive
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_with_high_latency_does_not_count_as_reachable() {
        let (_directory, server) = testing::open_server(|_, config| config.dialer = Some(Arc::new(FakeHosts))).await;
        for (id, address, is_reachable) in [([1; 16], "10.0.0.7:4646", true), ([2; 16], "10.9.0.7:4646", false)] {
            let node = Arc::new(Node { id: NodeId(id), http_addr: address.into(), ..Node::default() });
            let register = NodeRegister { node, ..NodeRegister::default() };
            server.raft().propose(Command::NodeRegister(register)).await.unwrap();
            // An unreachable host is probed indefinitely.
            drop(tokio::time::timeout(MIN_PROBE_BACKOFF, probe_reachability(&server, NodeId(id))).await);
            assert_eq!(server.control_streams().is_reachable(NodeId(id)), is_reachable, "{address}");
        }
    }
}
