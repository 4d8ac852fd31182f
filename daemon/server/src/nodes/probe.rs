//! Probes a node that is suspected to be down: connects to its host, and queries whether other servers can reach it or
//! have its control stream (the long-lived RPC stream from a node to its server).
//!
//! A probe is a TCP connection attempt. It is accepted, times out, or is refused, which shows that the host is up but
//! not that the agent is.

use std::time::Duration;

use nomadd_model::{NodeId, NodeStatus, SharedStr};
use nomadd_rpc::connection::call;
use nomadd_rpc::{Method, NodeConnectionRequest, NodeConnectionResponse, Reachability, RpcError};
use nomadd_runtime::TaskKind;
use nomadd_state::State;
use tokio::sync::mpsc;

use crate::liveness::ProbeResult;
use crate::peers::with_timeout;
use crate::server::Server;

/// The start offsets of the connection attempts. There are several, so that one lost packet does not look like a dead
/// host.
pub(crate) const PROBE_OFFSETS: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(150), Duration::from_millis(300)];
/// The timeout of all attempts together.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(600);
/// The timeout of the last attempt. A slower host is not reached by every attempt.
pub(crate) const MIN_PROBE_TIMEOUT: Duration = PROBE_TIMEOUT.saturating_sub(PROBE_OFFSETS[2]);
/// The timeout for the other servers, which run their own probes.
const PEER_PROBE_TIMEOUT: Duration = Duration::from_millis(800);
/// The maximum number of other servers that are queried.
const MAX_PEERS: usize = 8;

/// Probes a node from all servers. The most favorable result is returned.
pub(crate) async fn probe_node(server: &Server, id: NodeId) -> ProbeResult {
    if server.control_streams().is_live(id) {
        return ProbeResult::Connected;
    }
    let address: SharedStr =
        server.state().node(id).map_or_else(SharedStr::default, |node| node.http_addr.as_str().into());
    let peers: Vec<_> = server.peer_servers().into_iter().take(MAX_PEERS).collect();
    let (sender, mut results) = mpsc::channel(MAX_PEERS + 1);
    for peer in peers {
        let (server, sender, address) = (server.clone(), sender.clone(), address.clone());
        server.clone().runtime().tasks.spawn(TaskKind::Request, async move {
            let Ok(connection) = server.dial(&peer.address) else { return };
            let request =
                NodeConnectionRequest { node_id: id, probe_address: address, ..NodeConnectionRequest::default() };
            let rpc = call::<_, NodeConnectionResponse>(&*connection, Method::NodeConnection, &request);
            let Ok(response) = with_timeout(PEER_PROBE_TIMEOUT, rpc).await else { return };
            let result = match (response.connected && response.unresponsive_since.0 == 0, &*response.reachability) {
                (true, _) => ProbeResult::Connected,
                (false, "answers") => ProbeResult::Accepted,
                (false, "refuses") => ProbeResult::Refused,
                (false, _) => ProbeResult::NoResponse,
            };
            // The caller may already have returned.
            let _ignored = sender.try_send(result);
        });
    }
    let (task_server, local_sender) = (server.clone(), sender);
    server.runtime().tasks.spawn(TaskKind::Request, async move {
        let result = match probe_host(&task_server, &address).await {
            Reachability::Responsive => ProbeResult::Accepted,
            Reachability::PortClosed => ProbeResult::Refused,
            Reachability::Unresponsive | Reachability::Unknown => ProbeResult::NoResponse,
        };
        let _ignored = local_sender.try_send(result);
    });
    let mut best = ProbeResult::NoResponse;
    while let Some(result) = results.recv().await {
        match result {
            ProbeResult::Connected => return ProbeResult::Connected,
            ProbeResult::Accepted => best = ProbeResult::Accepted,
            ProbeResult::Refused if best == ProbeResult::NoResponse => best = ProbeResult::Refused,
            ProbeResult::Refused | ProbeResult::NoResponse => {}
        }
    }
    match best {
        // The node may have reconnected during the probe.
        _ if server.control_streams().is_live(id) => ProbeResult::Connected,
        ProbeResult::Accepted if shares_address(&server.state(), id) => ProbeResult::Refused,
        best => best,
    }
}

/// Whether another ready node has this node's address, in which case a response there does not prove that this one is
/// alive.
fn shares_address(state: &State, id: NodeId) -> bool {
    state.node(id).is_some_and(|target| {
        let mut others = state.nodes().filter(|node| node.id != id && node.status == NodeStatus::Ready);
        others.any(|node| node.http_addr == target.http_addr)
    })
}

/// Handles another server's `NodeConnection` request, which asks whether this server has a stream from a node.
///
/// With `list_all`, the response lists every node with a live stream instead (`connected_nodes`), and `has_node_list`
/// marks that list as complete. That request also carries the leader's `reconnect_grace_index`: nodes last modified up
/// to it may still be returning from an outage (a period without a leader).
pub(crate) async fn handle_node_connection_query(
    server: &Server,
    request: NodeConnectionRequest,
) -> Result<NodeConnectionResponse, RpcError> {
    let NodeConnectionRequest { node_id, probe_address, list_all, reconnect_grace_index: grace_index } = request;
    if list_all {
        server.outage_tracker().end_outage(grace_index, server.monotonic_now());
        return Ok(NodeConnectionResponse {
            connected_nodes: server.control_streams().live_nodes(),
            has_node_list: true,
            ..NodeConnectionResponse::default()
        });
    }
    let respond = |reachability: &str| {
        let idle_time = server.control_streams().idle_time(node_id);
        let unresponsive_since = match idle_time.filter(|_| !server.control_streams().is_live(node_id)) {
            Some(idle_time) => {
                server.now().plus(nomadd_model::Duration(-i64::try_from(idle_time.as_nanos()).unwrap_or(1)))
            }
            None => nomadd_model::Time(0),
        };
        NodeConnectionResponse {
            connected: idle_time.is_some(),
            unresponsive_since,
            reachability: reachability.into(),
            ..NodeConnectionResponse::default()
        }
    };
    if probe_address.is_empty() || server.control_streams().is_live(node_id) {
        return Ok(respond(""));
    }
    Ok(respond(match probe_host(server, &probe_address).await {
        Reachability::Responsive => "answers",
        Reachability::PortClosed => "refuses",
        Reachability::Unresponsive => "silent",
        Reachability::Unknown => "",
    }))
}

/// Makes several overlapping connection attempts to a host. The first that is accepted or refused decides.
pub(crate) async fn probe_host(server: &Server, address: &str) -> Reachability {
    let (sender, mut results) = mpsc::channel(PROBE_OFFSETS.len());
    for offset in PROBE_OFFSETS {
        let (server, sender, address) = (server.clone(), sender.clone(), address.to_owned());
        server.clone().runtime().tasks.spawn(TaskKind::Request, async move {
            tokio::time::sleep(offset).await;
            if sender.is_closed() {
                return;
            }
            let reachability = tokio::time::timeout(PROBE_TIMEOUT - offset, server.probe(&address))
                .await
                .unwrap_or(Reachability::Unresponsive);
            let _ignored = sender.try_send(reachability);
        });
    }
    drop(sender);
    let mut best = Reachability::Unknown;
    while let Some(reachability) = results.recv().await {
        match reachability {
            Reachability::Responsive | Reachability::PortClosed => return reachability,
            Reachability::Unresponsive => best = Reachability::Unresponsive,
            Reachability::Unknown => {}
        }
    }
    best
}
