//! Probes a suspect node: connects to its host, and queries whether other servers have a stream from it or can reach
//! it.
//!
//! A probe is a TCP connection attempt. It is accepted, times out, or is refused, which shows that the host is up but
//! not that the agent is.

use std::time::Duration;

use nomadd_model::{NodeId, NodeStatus, Text};
use nomadd_rpc::connection::call;
use nomadd_rpc::{Method, NodeHereRequest, NodeHereResponse, Reachability, RpcError};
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
    if server.streams().is_live(id) {
        return ProbeResult::Connected;
    }
    let address: Text = server.state().node(id).map_or_else(Text::default, |node| node.http_addr.as_str().into());
    let others: Vec<_> = server.peer_servers().into_iter().take(MAX_PEERS).collect();
    let (sender, mut results) = mpsc::channel(MAX_PEERS + 1);
    for other in others {
        let (server, sender, address) = (server.clone(), sender.clone(), address.clone());
        server.clone().runtime().tasks.spawn(TaskKind::Request, async move {
            let Ok(connection) = server.dial(&other.address) else { return };
            let request = NodeHereRequest { node_id: id, probe: address, ..NodeHereRequest::default() };
            let rpc = call::<_, NodeHereResponse>(&*connection, Method::NodeHere, &request);
            let Ok(response) = with_timeout(PEER_PROBE_TIMEOUT, rpc).await else { return };
            let verdict = match (response.here && response.silent_since.0 == 0, &*response.reach) {
                (true, _) => ProbeResult::Connected,
                (false, "answers") => ProbeResult::Answers,
                (false, "refuses") => ProbeResult::Refuses,
                (false, _) => ProbeResult::Silent,
            };
            // The caller may already have returned.
            let _ignored = sender.try_send(verdict);
        });
    }
    let (task_server, local_sender) = (server.clone(), sender);
    server.runtime().tasks.spawn(TaskKind::Request, async move {
        let verdict = match probe_host(&task_server, &address).await {
            Reachability::Answers => ProbeResult::Answers,
            Reachability::Refuses => ProbeResult::Refuses,
            Reachability::Silent | Reachability::Unknown => ProbeResult::Silent,
        };
        let _ignored = local_sender.try_send(verdict);
    });
    let mut best = ProbeResult::Silent;
    while let Some(verdict) = results.recv().await {
        match verdict {
            ProbeResult::Connected => return ProbeResult::Connected,
            ProbeResult::Answers => best = ProbeResult::Answers,
            ProbeResult::Refuses if best == ProbeResult::Silent => best = ProbeResult::Refuses,
            ProbeResult::Refuses | ProbeResult::Silent => {}
        }
    }
    match best {
        // The node may have reconnected during the probe.
        _ if server.streams().is_live(id) => ProbeResult::Connected,
        ProbeResult::Answers if shares_address(&server.state(), id) => ProbeResult::Refuses,
        best => best,
    }
}

/// Whether another ready node has this node's address, in which case a response there does not prove that this one is
/// alive.
fn shares_address(state: &State, id: NodeId) -> bool {
    state.node(id).is_some_and(|known| {
        let mut others = state.nodes().filter(|node| node.id != id && node.status == NodeStatus::Ready);
        others.any(|node| node.http_addr == known.http_addr)
    })
}

/// Handles another server's `NodeHere` request, which asks whether this server has a stream from a node.
///
/// With `all`, the response lists every node with a live stream instead (`heard`), and `told_all` marks that list as complete.
pub(crate) async fn serve(server: &Server, request: NodeHereRequest) -> Result<NodeHereResponse, RpcError> {
    let NodeHereRequest { node_id, probe, all, awaited: grace_index } = request;
    if all {
        server.outage_tracker().end(grace_index, server.monotonic_now());
        return Ok(NodeHereResponse {
            heard: server.streams().live_nodes(),
            told_all: true,
            ..NodeHereResponse::default()
        });
    }
    let respond = |reach: &str| {
        let quiet = server.streams().quiet(node_id);
        let silent_since = match quiet.filter(|_| !server.streams().is_live(node_id)) {
            Some(quiet) => server.now().plus(nomadd_model::Duration(-i64::try_from(quiet.as_nanos()).unwrap_or(1))),
            None => nomadd_model::Time(0),
        };
        NodeHereResponse { here: quiet.is_some(), silent_since, reach: reach.into(), ..NodeHereResponse::default() }
    };
    if probe.is_empty() || server.streams().is_live(node_id) {
        return Ok(respond(""));
    }
    Ok(respond(match probe_host(server, &probe).await {
        Reachability::Answers => "answers",
        Reachability::Refuses => "refuses",
        Reachability::Silent => "silent",
        Reachability::Unknown => "",
    }))
}

/// Makes several overlapping connection attempts to a host. The first that is accepted or refused decides.
pub(crate) async fn probe_host(server: &Server, address: &str) -> Reachability {
    let (sender, mut results) = mpsc::channel(PROBE_OFFSETS.len());
    for wait in PROBE_OFFSETS {
        let (server, sender, address) = (server.clone(), sender.clone(), address.to_owned());
        server.clone().runtime().tasks.spawn(TaskKind::Request, async move {
            tokio::time::sleep(wait).await;
            if sender.is_closed() {
                return;
            }
            let reach = tokio::time::timeout(PROBE_TIMEOUT - wait, server.probe(&address))
                .await
                .unwrap_or(Reachability::Silent);
            let _ignored = sender.try_send(reach);
        });
    }
    drop(sender);
    let mut best = Reachability::Unknown;
    while let Some(reach) = results.recv().await {
        match reach {
            Reachability::Answers | Reachability::Refuses => return reach,
            Reachability::Silent => best = Reachability::Silent,
            Reachability::Unknown => {}
        }
    }
    best
}
