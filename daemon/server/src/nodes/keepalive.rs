//! The server that holds a node's stream notices that the node is missed, and tells the leader, again and again while it is so.
//!
//! Runs on every server. What the leader makes of it is `liveness` and `inquiry`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{Duration as Span, Node, NodeId, NodeStatus};
use nomadd_raft::PeerHealth;
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Link, LinkEnd, Method, NodeHereRequest, NodeHereResponse, NodeSilentRequest, Reach, RpcError,
};
use nomadd_runtime::TaskKind;

use crate::liveness::{self, Report};
use crate::members::witnesses;
use crate::nodes::probe;
use crate::peers::{CONTACT_TIMEOUT, within};
use crate::server::Server;

/// How often the streams are looked through.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A look that comes later than this shows that this process stood still.
const STALL_THRESHOLD: Duration = Duration::from_millis(900);
/// The most nodes that are told in one look.
const MAX_REPORTS_PER_POLL: usize = 256;
/// How often the leader looks for nodes that no server hears.
const UNCONNECTED_SCAN_INTERVAL: Duration = Duration::from_secs(3);
/// How long a server may take to note or to answer it.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after the first look at a node that could not be reached, and the longest of those after it.
const MIN_PROBE_BACKOFF: Duration = Duration::from_secs(3);
const MAX_PROBE_BACKOFF: Duration = Duration::from_secs(300);
/// The end of a connection is known this long after the end of its streams.
const LINK_END_TIMEOUT: Duration = Duration::from_millis(500);

/// Looks for nodes that are missed, for ever.
pub(crate) async fn watch(server: Server) {
    loop {
        if server.raft().knows_leader() {
            server.record_leader();
        }
        let before = tokio::time::Instant::now();
        tokio::time::sleep(POLL_INTERVAL).await;
        if before.elapsed() > STALL_THRESHOLD {
            server.streams().record_stall();
            continue;
        }
        let missed = server.streams().missed(MAX_REPORTS_PER_POLL);
        if missed.is_empty() {
            continue;
        }
        let state = server.state();
        server.witnesses().prune(&state);
        for missed in missed {
            let is_gone = |status| matches!(status, NodeStatus::Down | NodeStatus::Disconnected);
            if state.node(missed.node).is_none_or(|node| is_gone(node.status)) {
                server.streams().forget(missed.node);
                continue;
            }
            tracing::debug!(node = %missed.node, quiet = ?missed.quiet, end = ?missed.end, "node missed its keepalives");
            let request = NodeSilentRequest {
                node_id: missed.node,
                last_heard: server.now().plus(Span(-i64::try_from(missed.quiet.as_nanos()).unwrap_or(0))),
                // Where its API is out of reach, nothing tells a slow agent from a host that is gone: it gets the grace, too,
                // unless its witnesses confirm the silence.
                closed: missed.end == Some(LinkEnd::Closed) || !server.streams().is_reachable(missed.node),
            };
            if request.closed && missed.end != Some(LinkEnd::Closed) && server.witnesses().observes(missed.node) {
                let (server, confirmed) = (server.clone(), NodeSilentRequest { closed: false, ..request.clone() });
                server.clone().runtime().tasks.spawn(TaskKind::Request, async move {
                    if witnesses::confirm_silence(&server, confirmed.node_id).await {
                        tracing::debug!(node = %confirmed.node_id, "witnesses cannot reach a silent node either");
                        report(&server, confirmed);
                    }
                });
            }
            report(&server, request);
        }
    }
}

/// Reports a missed node to the leader. A lost report does no harm, since it is repeated every second.
fn report(server: &Server, request: NodeSilentRequest) {
    if server.leads() {
        return mark_suspect(server, &request);
    }
    let Ok(leader) = server.leader_connection() else { return };
    server.runtime().tasks.spawn(TaskKind::Request, async move {
        drop(within(RPC_TIMEOUT, call::<_, Acknowledged>(&*leader, Method::NodeSilent, &request)).await);
    });
}

/// The leader looks for nodes that no server hears, for ever. One that fell silent together with the server that heard it is
/// missed by nobody else.
pub(crate) async fn watch_unconnected(server: Server) {
    let mut before = BTreeSet::new();
    loop {
        tokio::time::sleep(UNCONNECTED_SCAN_INTERVAL).await;
        let unheard = unconnected_nodes(&server).await.unwrap_or_default();
        // Once, it may just go from one server to another.
        for node_id in before.intersection(&unheard).copied() {
            let closed = !server.streams().is_reachable(node_id);
            mark_suspect(&server, &NodeSilentRequest { node_id, closed, ..NodeSilentRequest::default() });
        }
        before = unheard;
    }
}

/// The nodes that should be connected and are so nowhere. None when a server that is there does not say whom it hears.
async fn unconnected_nodes(server: &Server) -> Option<BTreeSet<NodeId>> {
    let own = server.raft().id();
    let is_there = |peer: &PeerHealth| peer.id != own && peer.last_contact.is_some_and(|span| span < CONTACT_TIMEOUT);
    let awaited = server.awaited();
    let mut heard: BTreeSet<NodeId> = server.streams().heard().into_iter().collect();
    for peer in server.raft().health().into_iter().filter(is_there) {
        let connection = server.dial(&peer.server.address).ok()?;
        let request = NodeHereRequest { all: true, awaited, ..NodeHereRequest::default() };
        let asked = call::<_, NodeHereResponse>(&*connection, Method::NodeHere, &request);
        let answer = within(RPC_TIMEOUT, asked).await.ok().filter(|answer| answer.told_all)?;
        heard.extend(answer.heard);
    }
    let state = server.state();
    let is_unheard = |node: &&Arc<Node>| {
        let is_up = matches!(node.status, NodeStatus::Ready | NodeStatus::Initializing);
        // Without an address its host cannot be looked at: its heartbeats decide.
        is_up && !node.http_addr.is_empty() && !heard.contains(&node.id) && node.modify_index > awaited
    };
    Some(state.nodes().filter(is_unheard).map(|node| node.id).collect())
}

/// Finds out whether a node that opened its stream can be looked at from here: until then its silence is no sign, and it
/// would get the grace when its host is gone. One look is not enough: a packet was lost, or this server had no time for it. A host
/// that is slow to answer, as over a satellite, would be taken for gone whenever it is silent for a moment.
pub(crate) async fn probe_reachability(server: &Server, node: NodeId) {
    let mut pause = MIN_PROBE_BACKOFF;
    loop {
        let address = server.state().node(node).map(|node| node.http_addr.clone()).unwrap_or_default();
        let looked = tokio::time::timeout(probe::MIN_PROBE_TIMEOUT, server.probe(&address)).await;
        let reach = looked.unwrap_or(Reach::Silent);
        server.streams().set_reachability(node, reach);
        if reach == Reach::Answers || address.is_empty() {
            return;
        }
        witnesses::find_observers(server, node).await;
        tokio::time::sleep(pause + server.runtime().seeds.jitter(pause / 4)).await;
        pause = (pause * 3).min(MAX_PROBE_BACKOFF);
    }
}

/// Follows the end of a node's stream.
pub(crate) async fn ended(server: &Server, node: NodeId, number: u64, link: Link) {
    if !server.streams().close(node, number) {
        return;
    }
    // While the connection lives, the node has only closed the stream: it moves to another server.
    if let Ok(end) = tokio::time::timeout(LINK_END_TIMEOUT, link.ended()).await {
        let quiet = if end == LinkEnd::Silent { link.quiet() } else { Duration::ZERO };
        server.streams().lose(node, end, quiet);
    }
}

/// The leader learns that a node is missed.
pub(crate) fn mark_suspect(server: &Server, request: &NodeSilentRequest) {
    let NodeSilentRequest { node_id, last_heard: _, closed } = *request;
    let (state, now) = (server.state(), server.now());
    let Some(node) = state.node(node_id).filter(|node| node.status != NodeStatus::Down) else { return };
    let heartbeats = &server.config().heartbeats;
    let waits = closed || liveness::is_announced(node, heartbeats, now);
    let report = if waits { Report::Closed } else { Report::Silent };
    let grace_period = liveness::grace_period(node, heartbeats, now);
    server.liveness().suspects().report(node_id, report, grace_period, server.steady());
    server.liveness_wake().notify_one();
}

/// What another server says.
pub(crate) fn take(server: &Server, request: &NodeSilentRequest) -> Result<Acknowledged, RpcError> {
    if !server.leads() {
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

    /// Hosts that answer, those of 10.9.0.0 over a satellite.
    #[derive(Debug)]
    struct Hosts;

    #[async_trait]
    impl Dial for Hosts {
        fn dial(&self, _: &str) -> Arc<dyn Connection> {
            unreachable!("there is only one server")
        }
        async fn probe(&self, address: &str) -> Reach {
            tokio::time::sleep(Duration::from_millis(if address.starts_with("10.9.") { 650 } else { 50 })).await;
            Reach::Answers
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_with_high_latency_does_not_count_as_reachable() {
        let (_directory, server) = testing::open(|_, config| config.dial = Some(Arc::new(Hosts))).await;
        for (id, address, is_sign) in [([1; 16], "10.0.0.7:4646", true), ([2; 16], "10.9.0.7:4646", false)] {
            let node = Arc::new(Node { id: NodeId(id), http_addr: address.into(), ..Node::default() });
            let register = NodeRegister { node, ..NodeRegister::default() };
            server.raft().propose(Command::NodeRegister(register)).await.unwrap();
            // Who is not seen is looked for again and again.
            drop(tokio::time::timeout(MIN_PROBE_BACKOFF, probe_reachability(&server, NodeId(id))).await);
            assert_eq!(server.streams().is_reachable(NodeId(id)), is_sign, "{address}");
        }
    }
}
