//! The other servers: connections to them, the current leader, and the read index for consistent reads.
//!
//! Peers come from the Raft configuration, not from gossip. This is the calling side; `rpc_service` handles incoming
//! calls.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use nomadd_model::{Duration as SignedDuration, NodeId, Time};
use nomadd_raft::ServerId;
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Connection, Dial, Method, NodeConnectionRequest, NodeConnectionResponse, Reachability, ReadIndexRequest,
    ReadIndexResponse, RpcError,
};
use nomadd_runtime::TaskKind;
use tokio::sync::oneshot;

use crate::autopilot::AutopilotSettings;
use crate::cluster::Cluster;
use crate::members::witnesses::Witnesses;
use crate::server::Server;

/// A server that has not responded for this long is out of contact.
pub(crate) const CONTACT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a small request to another server.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a promise to bootstrap the cluster with one particular server is binding; it keeps this server out of a
/// second new cluster.
const BOOTSTRAP_PROMISE_TTL: SignedDuration = SignedDuration::from_secs(30);
/// How long a consistent read waits for this server to apply the read index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Another server of the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its id.
    pub id: ServerId,
    /// `NAME.REGION`.
    pub name: String,
    /// `HOST:PORT` of its RPC port.
    pub address: String,
    /// Whether it is the leader.
    pub leader: bool,
}

/// What a server tracks about its peers, and the `witnesses`: nodes that probe an unresponsive node for it.
#[derive(Debug)]
pub(crate) struct Peers {
    dialer: Option<Arc<dyn Dial>>,
    /// No other server is in the raft configuration, as far as the leader knows.
    is_single_server: AtomicBool,
    pending_reads: Mutex<PendingReads>,
    /// The server that this one has promised to bootstrap with, and the promise's expiry on the monotonic clock.
    bootstrap_promise: Mutex<Option<(NodeId, Time)>>,
    cluster: OnceLock<Cluster>,
    witnesses: Witnesses,
    /// Held while the encrypted copies of root keys are written.
    pub(crate) keyring_lock: tokio::sync::Mutex<()>,
}

/// Consistent reads that wait for a read index. All that arrive during one request share the next request.
#[derive(Debug, Default)]
struct PendingReads {
    in_flight: bool,
    waiters: Vec<oneshot::Sender<Option<u64>>>,
}

impl Peers {
    pub(crate) fn new(dialer: Option<Arc<dyn Dial>>) -> Self {
        Self {
            dialer,
            is_single_server: AtomicBool::new(true),
            pending_reads: Mutex::default(),
            bootstrap_promise: Mutex::default(),
            cluster: OnceLock::new(),
            witnesses: Witnesses::default(),
            keyring_lock: tokio::sync::Mutex::default(),
        }
    }
}

/// Whether probing an address reveals anything about the host that advertised it. A loopback address reaches this
/// server's own host, which is right only if the whole cluster runs there.
fn is_probe_meaningful(address: &str, local_address: &str) -> bool {
    let is_loopback = |text: &str| text.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    !address.is_empty() && (!is_loopback(address) || is_loopback(local_address))
}

/// Whether this server is the only one of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterMode {
    /// There is no other server.
    SingleServer,
    /// There are other servers, or one is being added.
    MultiServer,
}

impl Server {
    /// The other servers of the raft configuration.
    pub fn peer_servers(&self) -> Vec<Peer> {
        let local_id = self.raft().id();
        let members = self.raft().configuration().members.into_iter();
        members
            .filter(|member| member.id != local_id)
            .map(|member| Peer {
                id: member.id,
                name: member.server.name,
                address: member.server.address,
                leader: member.leader,
            })
            .collect()
    }

    /// The leader, when it is another server.
    pub fn leader(&self) -> Option<Peer> {
        let (id, server) = self.raft().leader().filter(|(id, _)| *id != self.raft().id())?;
        Some(Peer { id, name: server.name, address: server.address, leader: true })
    }

    /// Whether this server can open connections to other hosts; false for one that runs without a network.
    pub(crate) fn can_dial_peers(&self) -> bool {
        self.peers().dialer.is_some()
    }

    /// A connection with the server at `HOST:PORT`.
    pub fn dial(&self, address: &str) -> Result<Arc<dyn Connection>, RpcError> {
        self.peers().dialer.as_ref().map(|dialer| dialer.dial(address)).ok_or(RpcError::Unreachable)
    }

    /// Opens a TCP connection to `HOST:PORT`, and reports whether the host accepts it, refuses it or does not respond.
    pub(crate) async fn probe(&self, address: &str) -> Reachability {
        match &self.peers().dialer {
            Some(dialer) if is_probe_meaningful(address, &self.config().rpc_address) => dialer.probe(address).await,
            _ => Reachability::Unknown,
        }
    }

    /// A connection with the leader, which is another server.
    pub(crate) fn leader_connection(&self) -> Result<Arc<dyn Connection>, RpcError> {
        let leader = self.leader().ok_or(RpcError::NoLeader)?;
        self.dial(&leader.address)
    }

    /// Whether there are other servers.
    pub fn cluster_mode(&self) -> ClusterMode {
        if self.peers().is_single_server.load(Ordering::Acquire) {
            ClusterMode::SingleServer
        } else {
            ClusterMode::MultiServer
        }
    }
    /// Records whether there are other servers. The leader sets this before it adds the first one.
    pub(crate) fn set_cluster_mode(&self, mode: ClusterMode) {
        self.peers().is_single_server.store(mode == ClusterMode::SingleServer, Ordering::Release);
    }
    /// Sets the cluster mode from the Raft configuration.
    pub(crate) fn update_cluster_mode(&self) {
        self.set_cluster_mode(if self.peer_servers().is_empty() {
            ClusterMode::SingleServer
        } else {
            ClusterMode::MultiServer
        });
    }

    /// Waits until everything that was acknowledged before the call is applied here.
    pub async fn wait_for_read_index(&self) -> Result<(), RpcError> {
        let (sender, receiver) = oneshot::channel();
        let starts_request = {
            let mut reads = self.peers().pending_reads.lock().unwrap_or_else(PoisonError::into_inner);
            reads.waiters.push(sender);
            !std::mem::replace(&mut reads.in_flight, true)
        };
        if starts_request {
            self.runtime().tasks.spawn(TaskKind::Request, serve_read_index_waiters(self.clone()));
        }
        let index = receiver.await.ok().flatten().ok_or(RpcError::NoLeader)?;
        match tokio::time::timeout(CATCH_UP_TIMEOUT, self.raft().wait_for_index(index)).await {
            Ok(_) => Ok(()),
            Err(_) => Err(RpcError::Busy),
        }
    }

    /// The index that a consistent read must reflect.
    async fn read_index(&self) -> Result<u64, RpcError> {
        if self.is_leader() {
            return self.raft().read_barrier().await.map_err(|_| RpcError::NoLeader);
        }
        let connection = self.leader_connection()?;
        let rpc = call::<_, ReadIndexResponse>(&*connection, Method::ReadIndex, &ReadIndexRequest {});
        Ok(with_timeout(RPC_TIMEOUT, rpc).await?.index)
    }

    /// Promises to bootstrap the cluster with the server `id` and no other. Returns whether the promise is given.
    pub(crate) fn promise_bootstrap(&self, id: NodeId) -> bool {
        if !self.raft().configuration().members.is_empty() {
            return false;
        }
        // Use the monotonic clock: wall clocks are often stepped at first boot, which is when clusters bootstrap.
        let now = self.monotonic_now();
        let mut promised = self.peers().bootstrap_promise.lock().unwrap_or_else(PoisonError::into_inner);
        match *promised {
            Some((promised_id, expiry)) if promised_id != id && expiry > now => false,
            _ => {
                *promised = Some((id, now.plus(BOOTSTRAP_PROMISE_TTL)));
                true
            }
        }
    }

    /// The gossip view of the cluster; `None` if this agent has no gossip.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.peers().cluster.get()
    }
    /// Why there is no leader, if this server knows a cause.
    pub fn no_leader_cause(&self) -> Option<String> {
        self.cluster()?.no_leader_cause()
    }
    pub(crate) fn witnesses(&self) -> &Witnesses {
        &self.peers().witnesses
    }
    pub(crate) fn set_cluster(&self, cluster: Cluster) {
        // A server is in only one gossip pool of servers, so this is set once.
        let _already_set = self.peers().cluster.set(cluster);
    }

    /// The Autopilot configuration in force.
    pub fn autopilot_settings(&self) -> AutopilotSettings {
        self.state().autopilot_configuration().map_or(self.config().autopilot, AutopilotSettings::from)
    }

    /// Finds the other server that has a node's control stream (its long-lived RPC stream), if any.
    pub async fn find_server_for_node(&self, node_id: NodeId) -> Option<Peer> {
        let (sender, mut responses) = tokio::sync::mpsc::channel(1);
        for peer in self.peer_servers() {
            let (server, sender) = (self.clone(), sender.clone());
            self.runtime().tasks.spawn(TaskKind::Request, async move {
                let Ok(connection) = server.dial(&peer.address) else { return };
                let request = NodeConnectionRequest { node_id, ..NodeConnectionRequest::default() };
                let rpc = call::<_, NodeConnectionResponse>(&*connection, Method::NodeConnection, &request);
                if matches!(with_timeout(RPC_TIMEOUT, rpc).await, Ok(response) if response.connected) {
                    // Only the first response counts.
                    let _ignored = sender.try_send(peer);
                }
            });
        }
        drop(sender);
        responses.recv().await
    }
}

/// Requests read indexes while reads are waiting. A read that arrives during a request is served by the next one.
async fn serve_read_index_waiters(server: Server) {
    loop {
        let waiters = {
            let mut reads = server.peers().pending_reads.lock().unwrap_or_else(PoisonError::into_inner);
            let waiters = std::mem::take(&mut reads.waiters);
            reads.in_flight = !waiters.is_empty();
            waiters
        };
        if waiters.is_empty() {
            return;
        }
        let index = server.read_index().await.ok();
        for waiter in waiters {
            // The read may have been cancelled.
            let _cancelled = waiter.send(index);
        }
    }
}

/// Runs an RPC with a timeout.
pub(crate) async fn with_timeout<T>(
    duration: Duration,
    rpc: impl Future<Output = Result<T, RpcError>>,
) -> Result<T, RpcError> {
    tokio::time::timeout(duration, rpc).await.unwrap_or(Err(RpcError::Unreachable))
}

#[cfg(test)]
mod tests {
    use nomadd_raft::Bootstrap;

    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn a_bootstrap_promise_is_unaffected_by_clock_changes() {
        let (_directory, server) = testing::open_server(|raft_config, _| raft_config.bootstrap = Bootstrap::Wait).await;
        let (first, second, clock) = (NodeId([1; 16]), NodeId([2; 16]), &server.runtime().clock);
        assert!(server.promise_bootstrap(first));
        clock.set(clock.now().plus(SignedDuration::from_secs(3600)));
        assert!(
            server.promise_bootstrap(first) && !server.promise_bootstrap(second),
            "the promise holds although the wall clock was set forward"
        );
        clock.set(clock.now().plus(SignedDuration::from_secs(-3600)));
        clock.advance(BOOTSTRAP_PROMISE_TTL);
        assert!(server.promise_bootstrap(second), "the promise expires although the wall clock was set back");
    }

    #[test]
    fn probing_a_loopback_address_is_meaningless_for_another_host() {
        assert!(
            !is_probe_meaningful("127.0.0.1:4646", "10.0.0.1:4647") && !is_probe_meaningful("[::1]:4646", "s1:4647")
        );
        assert!(
            is_probe_meaningful("10.0.0.7:4646", "10.0.0.1:4647") && is_probe_meaningful("n7:4646", "10.0.0.1:4647")
        );
        assert!(is_probe_meaningful("127.0.0.7:4646", "127.0.0.1:4647"), "a cluster on one host");
        assert!(!is_probe_meaningful("", "10.0.0.1:4647"));
    }
}
