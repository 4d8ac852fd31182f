//! The server's RPC service, which dispatches all calls from nodes and other servers.
//!
//! The leader handles node calls, and followers forward them; any server pushes allocations. The listener has already
//! checked the caller's role. The agent's own client calls this service in process.
//!
//! A *tunnel* is a raw byte stream over an RPC connection; a node opens a *reverse* one when a server asks for it. A
//! *witness* is a node that probes an unresponsive host for the servers. A *command set* is a version of the Raft
//! commands. With a *bootstrap promise*, a server agrees to bootstrap the cluster with the caller and no other server.
//! The `volumes::dispatch` module runs volume operations on nodes.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use nomadd_model::{NodeId, SecretId};
use nomadd_rpc::{
    Acknowledged, Method, NodeControlRequest, NodeIdentityRequest, NodeVolumeResult, NodeWatchRequest, Peer,
    ReadIndexResponse, RpcError, ServerAddress, ServerHelloRequest, ServerHelloResponse, Service, Tunnel, TunnelHello,
    decode, encode,
};
use nomadd_runtime::TaskKind;
use tokio::sync::mpsc;

use crate::members::hosts;
use crate::nodes::{NodeService, keepalive, probe};
use crate::server::Server;
use crate::volumes::dispatch;
use crate::{acl, identity, kv, remote, watch};

/// Serves the agent's HTTP API over a byte stream.
pub type ServeHttp = Box<dyn Fn(Tunnel) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// The RPC service of a server. Clones share the same state.
#[derive(Clone)]
pub struct RpcService(Arc<Inner>);

struct Inner {
    server: Server,
    nodes: NodeService,
    http: OnceLock<ServeHttp>,
}

impl RpcService {
    /// Creates the service for a server.
    pub fn new(server: Server) -> Self {
        let nodes = NodeService::new(server.clone());
        Self(Arc::new(Inner { server, nodes, http: OnceLock::new() }))
    }
    /// Sets the handler that serves the HTTP API on tunnels. Until then, tunnels are rejected.
    pub fn set_http_handler(&self, serve: ServeHttp) {
        // The agent sets this once at startup.
        let _already_set = self.0.http.set(serve);
    }

    async fn handle_node_call(&self, peer: &Peer, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        let inner = &self.0;
        if inner.server.is_leader() {
            return inner.nodes.call(peer, method, request).await;
        }
        let leader = inner.server.leader_connection()?;
        leader.call(method, request.to_vec()).await
    }

    async fn handle_server_call(&self, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        let server = &self.0.server;
        match method {
            Method::RaftAppend
            | Method::RaftVote
            | Method::RaftPreVote
            | Method::RaftSnapshot
            | Method::RaftControl => remote::handle_raft(server, method, request).await,
            Method::ServerHello => {
                let ServerHelloRequest { id, region, bootstrap } = decode(request)?;
                let local_region = &server.config().region;
                if bootstrap && region != *local_region {
                    return Err(RpcError::Refused(format!("this server is in region {local_region}, not {region}")));
                }
                let bootstrap_promised = bootstrap && server.promise_bootstrap(id);
                Ok(encode(&ServerHelloResponse { bootstrap_promised, ..self.hello_response() })?)
            }
            Method::ReadIndex => {
                let index = server.raft().read_barrier().await.map_err(|_| RpcError::NoLeader)?;
                Ok(encode(&ReadIndexResponse { index })?)
            }
            Method::NodeConnection => {
                Ok(encode(&probe::handle_node_connection_query(server, decode(request)?).await?)?)
            }
            Method::NodeUnresponsive => Ok(encode(&keepalive::handle_report(server, &decode(request)?)?)?),
            Method::EvaluationDequeue
            | Method::EvaluationAck
            | Method::EvaluationNack
            | Method::EvaluationsWrite
            | Method::PlanSubmit => remote::handle_scheduling(server, method, request).await,
            Method::NodeVolumeResult => {
                let result: NodeVolumeResult = decode(request)?;
                self.authenticate(result.node_id, SecretId(result.secret.0))?;
                dispatch::handle_result(server, result).await?;
                Ok(encode(&Acknowledged::default())?)
            }
            Method::NodeWitness | Method::NodeHosts | Method::WitnessRelay => {
                hosts::handle_call(server, method, request).await
            }
            Method::NodeSignIdentity => {
                let request: NodeIdentityRequest = decode(request)?;
                // The node may have learnt of the allocation from a server that is ahead of this one.
                if server.state().allocation(request.allocation).is_none() {
                    server.wait_for_read_index().await?;
                }
                self.authenticate(request.node_id, SecretId(request.secret.0))?;
                Ok(encode(&identity::sign(server, request).await.map_err(remote::to_rpc_error)?)?)
            }
            Method::SigningKeyEnsure => {
                server.signing_key_demand().set();
                Ok(encode(&Acknowledged::default())?)
            }
            Method::KvWrite if server.is_leader() => Ok(encode(&kv::service::write(server, decode(request)?).await)?),
            Method::KvWrite => server.leader_connection()?.call(method, request.to_vec()).await,
            Method::KeyringWrap => remote::handle_keyring(server, request).await,
            other => Err(RpcError::Refused(format!("{other} is not a call that this server handles"))),
        }
    }

    /// Checks a node's secret. A server that has not applied the node's registration yet asks it to retry.
    fn authenticate(&self, id: NodeId, secret: SecretId) -> Result<(), RpcError> {
        match self.0.server.state().node_secret(id) {
            Some(stored) if stored == secret => Ok(()),
            Some(_) => Err(RpcError::Refused(format!("node {id} failed to authenticate: its secret does not match"))),
            None => Err(RpcError::Busy),
        }
    }

    fn hello_response(&self) -> ServerHelloResponse {
        let server = &self.0.server;
        let configuration = server.raft().configuration();
        let address = |member: &nomadd_raft::Member| ServerAddress {
            id: member.id.0,
            name: member.server.name.as_str().into(),
            rpc: member.server.address.as_str().into(),
            voter: member.voter,
            ..ServerAddress::default()
        };
        let config = server.config();
        ServerHelloResponse {
            id: server.raft().id().0,
            name: format!("{}.{}", config.name, config.region).into(),
            region: config.region.clone(),
            datacenter: config.datacenter.clone(),
            version: config.version.clone(),
            bootstrap_expect: config.bootstrap_expect,
            leader: configuration.members.iter().find(|member| member.leader).map(address),
            members: configuration.members.iter().map(address).collect(),
            bootstrapped: !configuration.members.is_empty(),
            bootstrap_promised: false,
            command_set: server.raft().command_set().number(),
        }
    }
}

#[async_trait]
impl Service for RpcService {
    async fn call(&self, peer: &Peer, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        match method {
            Method::NodeRegister
            | Method::NodeHeartbeat
            | Method::NodeUpdateAllocations
            | Method::NodeEvents
            | Method::VolumeClaim
            | Method::VolumeRelease => self.handle_node_call(peer, method, request).await,
            // Boxed, so that this large future does not add to the memory of every node call.
            _ => Box::pin(self.handle_server_call(method, request)).await,
        }
    }

    async fn subscribe(
        &self,
        peer: &Peer,
        method: Method,
        request: &[u8],
        updates: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), RpcError> {
        let server = &self.0.server;
        match method {
            Method::NodeAllocations => self.0.nodes.subscribe(peer, method, request, updates).await,
            Method::NodeWatch => {
                let NodeWatchRequest { node_id, secret, key } = decode(request)?;
                // A lagging server would roll the node's templates back to older data.
                server.wait_for_read_index().await?;
                self.authenticate(node_id, SecretId(secret.0))?;
                let subscription =
                    watch::Subscription::for_node(server.clone(), node_id, key).map_err(remote::to_rpc_error)?;
                server.runtime().tasks.spawn(TaskKind::ClientStream, watch::push(subscription, updates));
                Ok(())
            }
            Method::NodeGossip => hosts::subscribe(server, request, updates),
            Method::KvRead => {
                let request = decode(request)?;
                server.wait_for_read_index().await?;
                server
                    .runtime()
                    .tasks
                    .spawn(TaskKind::ClientStream, kv::service::push(server.clone(), request, updates));
                Ok(())
            }
            Method::AclReplicate => acl::replication::serve(server, decode(request)?, updates).await,
            Method::VolumeRelay => dispatch::serve_relay(server, decode(request)?, updates),
            Method::NodeControl => {
                let NodeControlRequest { node_id, secret } = decode(request)?;
                self.authenticate(node_id, SecretId(secret.0))?;
                let link = peer.link.clone();
                let stream_id = server.control_streams().open(node_id, updates.clone(), link.clone());
                let task_server = server.clone();
                server.runtime().tasks.spawn(TaskKind::ClientStream, async move {
                    let probing = async {
                        keepalive::probe_reachability(&task_server, node_id).await;
                        std::future::pending().await
                    };
                    tokio::select! {
                        () = updates.closed() => {}
                        () = probing => {}
                    }
                    keepalive::handle_stream_end(&task_server, node_id, stream_id, link).await;
                });
                Ok(())
            }
            other => Err(RpcError::Refused(format!("{other} is a call, not a subscription"))),
        }
    }

    async fn tunnel(&self, _: &Peer, hello: TunnelHello, stream: Tunnel) -> Result<(), RpcError> {
        let server = &self.0.server;
        match hello {
            TunnelHello::Http => {
                if self.0.http.get().is_none() {
                    return Err(RpcError::Busy);
                }
                let inner = Arc::clone(&self.0);
                server.runtime().tasks.spawn(TaskKind::HttpConnection, async move {
                    if let Some(serve) = inner.http.get() {
                        serve(stream).await;
                    }
                });
                Ok(())
            }
            TunnelHello::Reverse { id, node_id, secret } => {
                self.authenticate(node_id, SecretId(secret.0))?;
                server.control_streams().accept_tunnel(node_id, id, stream)
            }
        }
    }
}
