//! Indirect probes of a node whose HTTP port the servers cannot reach. A witness is a node that probes it for a server.
//!
//! Without witnesses, such a node's missed keepalives could mean a slow agent, so it would get the heartbeat grace.
//! While the node is healthy, the server that has its control stream (the node's long-lived RPC stream) finds observers
//! that can reach its gossip port: itself, or else witnesses. When the node misses keepalives, the same observers probe
//! again.
//!
//! Their reports only shorten the wait for a node that no server has contact with. They arrive over RPC with the
//! witness's node secret, so the key of the hosts' gossip pool is not enough to forge one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_gossip::hosts::{PoolCredentials, Probe, ProbeResult, ServerPush, WitnessObservation, WitnessRequest};
use nomadd_model::NodeId;
use nomadd_rpc::connection::call;
use nomadd_rpc::{Method, Reachability, encode};
use nomadd_runtime::TaskKind;
use nomadd_state::State;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::hosts::node_address;
use crate::nodes::probe::{self, MIN_PROBE_TIMEOUT, PROBE_OFFSETS, PROBE_TIMEOUT};
use crate::peers::{Peer, with_timeout};
use crate::server::Server;

/// The maximum number of witnesses of a node, and of candidates that each server queries when they are chosen.
const MAX_WITNESSES: usize = 3;
/// The maximum number of other servers that are queried.
const MAX_SERVERS: usize = 8;
/// The time allowed for each hop of a probe request and its report.
const HOP_TIMEOUT: Duration = Duration::from_millis(200);

/// The nodes that this server can use as witnesses, and the observers of the nodes whose control streams it holds.
#[derive(Debug, Default)]
pub(crate) struct Witnesses {
    /// `None` until the agent has computed them.
    pub(super) credentials: watch::Sender<Option<PoolCredentials>>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    subscribers: BTreeMap<NodeId, mpsc::Sender<Vec<u8>>>,
    last_probe_id: u64,
    pending: BTreeMap<u64, (NodeId, oneshot::Sender<Option<ProbeResult>>)>,
    observers: BTreeMap<NodeId, Observers>,
}

/// The hosts that could reach a node's gossip port while the node was healthy.
#[derive(Clone, Debug)]
enum Observers {
    ThisServer(SocketAddr),
    Nodes(SocketAddr, Vec<NodeId>),
}

impl Witnesses {
    pub(super) fn add(&self, node: NodeId, stream: mpsc::Sender<Vec<u8>>) {
        self.lock().subscribers.insert(node, stream);
    }

    /// Removes a witness, unless it has subscribed again since.
    pub(super) fn remove(&self, node: NodeId, stream: &mpsc::Sender<Vec<u8>>) {
        let mut inner = self.lock();
        if inner.subscribers.get(&node).is_some_and(|current| current.same_channel(stream)) {
            inner.subscribers.remove(&node);
        }
    }

    /// Accepts the result of a probe, but only from the node that the request was sent to.
    pub(super) fn report(&self, witness: NodeId, id: u64, result: Option<ProbeResult>) {
        let mut inner = self.lock();
        if inner.pending.get(&id).is_some_and(|(expected_witness, _)| *expected_witness == witness)
            && let Some((_, reply)) = inner.pending.remove(&id)
        {
            let _ignored = reply.send(result);
        }
    }

    /// Whether a node has observers.
    pub(crate) fn has_observers(&self, node: NodeId) -> bool {
        self.lock().observers.contains_key(&node)
    }

    /// Forgets the observers of nodes that no longer exist.
    pub(crate) fn prune(&self, state: &State) {
        self.lock().observers.retain(|node, _| state.node(*node).is_some());
    }

    /// Sends a probe request to each chosen witness. If the request names none, they are taken from the subscribers,
    /// beginning at `random_offset`.
    fn send_probes(
        &self,
        request: &WitnessRequest,
        random_offset: usize,
    ) -> Vec<(NodeId, oneshot::Receiver<Option<ProbeResult>>)> {
        let mut inner = self.lock();
        let Inner { subscribers, last_probe_id, pending, .. } = &mut *inner;
        pending.retain(|_, (_, reply)| !reply.is_closed());
        let candidates: Vec<_> = match &request.witnesses {
            Some(named) => named.iter().filter_map(|node| subscribers.get_key_value(node)).collect(),
            None => {
                let rotated = subscribers.iter().cycle().skip(random_offset % subscribers.len().max(1));
                rotated.take(subscribers.len().min(MAX_WITNESSES + 1)).collect()
            }
        };
        let send = |(witness, stream): (&NodeId, &mpsc::Sender<Vec<u8>>)| {
            *last_probe_id += 1;
            stream
                .try_send(encode(&ServerPush::Probe { id: *last_probe_id, probe: request.probe.clone() }).ok()?)
                .ok()?;
            let (sender, receiver) = oneshot::channel();
            pending.insert(*last_probe_id, (*witness, sender));
            Some((*witness, receiver))
        };
        candidates
            .into_iter()
            .filter(|(witness, _)| **witness != request.target)
            .take(MAX_WITNESSES)
            .filter_map(send)
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Finds the hosts that can reach a healthy node's gossip port. Only a fast response counts, because a host behind a
/// slow link would look dead to `confirm_unreachable`.
pub(crate) async fn find_observers(server: &Server, target: NodeId) {
    let found = async {
        let address = node_address(server.state().node(target)?)?;
        match timeout(MIN_PROBE_TIMEOUT, server.probe(&address.to_string())).await {
            Ok(Reachability::Responsive) => return Some(Observers::ThisServer(address)),
            // A probe of this address, such as a loopback one, says nothing about that host.
            Ok(Reachability::Unknown) => return None,
            _ => {}
        }
        let probe = probe_spec(address, &[Duration::ZERO], MIN_PROBE_TIMEOUT);
        let observations = query_all_witnesses(server, WitnessRequest { target, probe, witnesses: None }).await;
        let reached = observations.into_iter().filter(|observation| observation.result == ProbeResult::Accepted);
        let witnesses: Vec<NodeId> = reached.map(|observation| observation.witness).take(MAX_WITNESSES).collect();
        (!witnesses.is_empty()).then_some(Observers::Nodes(address, witnesses))
    };
    let found = found.await;
    let observers = &mut server.witnesses().lock().observers;
    match found {
        Some(found) => {
            tracing::debug!(node = %target, observers = ?found, "found observers of a node's gossip port");
            observers.insert(target, found)
        }
        None => observers.remove(&target),
    };
}

/// Whether the observers of an unresponsive node also find its host unreachable.
pub(crate) async fn confirm_unreachable(server: &Server, target: NodeId) -> bool {
    let observers = server.witnesses().lock().observers.get(&target).cloned();
    match observers {
        None => false,
        Some(Observers::ThisServer(address)) => {
            probe::probe_host(server, &address.to_string()).await == Reachability::Unresponsive
        }
        Some(Observers::Nodes(address, witnesses)) => {
            let request = WitnessRequest {
                target,
                probe: probe_spec(address, &PROBE_OFFSETS, PROBE_TIMEOUT),
                witnesses: Some(witnesses),
            };
            is_unreachable(&query_all_witnesses(server, request).await)
        }
    }
}

/// Requests a probe from the witnesses that are connected to this server.
pub(super) async fn query_local_witnesses(server: &Server, request: &WitnessRequest) -> Vec<WitnessObservation> {
    let deadline = Instant::now() + Duration::from_millis(request.probe.timeout_ms.into()) + HOP_TIMEOUT;
    let mut observations = Vec::new();
    for (witness, report) in server.witnesses().send_probes(request, server.runtime().random.next_u64() as usize) {
        if let Ok(Ok(Some(result))) = timeout_at(deadline, report).await {
            observations.push(WitnessObservation { witness, result });
        }
    }
    observations
}

async fn query_all_witnesses(server: &Server, request: WitnessRequest) -> Vec<WitnessObservation> {
    let relay_timeout = Duration::from_millis(request.probe.timeout_ms.into()) + 2 * HOP_TIMEOUT;
    let relay = |peer: Peer| {
        let (connection, request) = (server.dial(&peer.address).ok()?, request.clone());
        Some(server.runtime().tasks.spawn(TaskKind::Request, async move {
            with_timeout(
                relay_timeout,
                call::<_, Vec<WitnessObservation>>(&*connection, Method::WitnessRelay, &request),
            )
            .await
        }))
    };
    let relays: Vec<_> = server.peer_servers().into_iter().take(MAX_SERVERS).filter_map(relay).collect();
    let mut observations = query_local_witnesses(server, &request).await;
    for relay in relays {
        if let Ok(Some(Ok(relayed))) = relay.await {
            observations.extend(relayed);
        }
    }
    observations
}

/// One response outweighs any number of failed probes, and the absence of reports proves nothing.
fn is_unreachable(observations: &[WitnessObservation]) -> bool {
    !observations.is_empty() && observations.iter().all(|observation| observation.result == ProbeResult::NoResponse)
}

fn probe_spec(address: SocketAddr, attempt_offsets: &[Duration], timeout: Duration) -> Probe {
    let millis = |duration: &Duration| u16::try_from(duration.as_millis()).unwrap_or(u16::MAX);
    Probe { address, attempt_delays_ms: attempt_offsets.iter().map(millis).collect(), timeout_ms: millis(&timeout) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: NodeId = NodeId([1; 16]);
    const WITNESS: NodeId = NodeId([2; 16]);
    const BYSTANDER: NodeId = NodeId([3; 16]);

    #[test]
    fn a_host_is_unreachable_only_if_all_reported_probes_time_out() {
        let unreachable_with = |results: &[ProbeResult]| {
            is_unreachable(
                &results.iter().map(|&result| WitnessObservation { witness: WITNESS, result }).collect::<Vec<_>>(),
            )
        };
        assert!(
            unreachable_with(&[ProbeResult::NoResponse])
                && unreachable_with(&[ProbeResult::NoResponse, ProbeResult::NoResponse])
        );
        assert!(
            !unreachable_with(&[])
                && !unreachable_with(&[ProbeResult::NoResponse, ProbeResult::Accepted])
                && !unreachable_with(&[ProbeResult::Refused, ProbeResult::NoResponse])
        );
    }

    #[test]
    fn only_the_queried_witness_can_report_and_the_target_is_never_queried() {
        let witnesses = Witnesses::default();
        let [mut target_stream, mut witness_stream] = [TARGET, WITNESS].map(|node| {
            let (sender, receiver) = mpsc::channel(4);
            witnesses.add(node, sender);
            receiver
        });
        let probe = probe_spec(([10, 0, 0, 1], 4649).into(), &PROBE_OFFSETS, PROBE_TIMEOUT);
        let mut reports = witnesses.send_probes(&WitnessRequest { target: TARGET, probe, witnesses: None }, 7);
        assert!(target_stream.try_recv().is_err());
        let Ok(ServerPush::Probe { id, .. }) = nomadd_rpc::decode(&witness_stream.try_recv().unwrap()) else {
            panic!("no probe request")
        };
        let [(WITNESS, report)] = &mut reports[..] else { panic!("other witnesses were queried") };
        witnesses.report(BYSTANDER, id, Some(ProbeResult::NoResponse));
        assert!(report.try_recv().is_err());
        witnesses.report(WITNESS, id, Some(ProbeResult::Accepted));
        assert_eq!(report.try_recv(), Ok(Some(ProbeResult::Accepted)));
    }
}
