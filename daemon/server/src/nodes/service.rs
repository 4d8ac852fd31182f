//! The RPC service for nodes: decodes a request, checks the node's secret, calls the handler and encodes the response.
//!
//! A `CommandSet` is a version of the Raft commands, enabled once all servers support it (`leader::feature_gate`).

use async_trait::async_trait;
use nomadd_model::{NodeId, SecretId};
use nomadd_rpc::{
    Acknowledged, Method, NodeAllocationUpdateRequest, NodeAllocationUpdateResponse, NodeAllocationsRequest,
    NodeEventsRequest, NodeHeartbeatRequest, NodeHeartbeatResponse, NodeRegisterRequest, NodeRegisterResponse, Peer,
    RpcError, Service, Tunnel, TunnelHello, VolumeClaimRequest, VolumeReleaseRequest, decode, encode,
};
use nomadd_runtime::TaskKind;
use nomadd_state::CommandSet;
use tokio::sync::mpsc;

use super::updates::{CommittedReport, NodeReport};
use super::{duplicate_id, registration, subscription};
use crate::error::EndpointError;
use crate::server::Server;
use crate::volumes::claims;

/// The RPC methods that nodes call.
#[derive(Clone, Debug)]
pub struct NodeService(Server);

impl NodeService {
    /// Creates the service for a server.
    pub fn new(server: Server) -> Self {
        Self(server)
    }

    fn authenticate(&self, id: NodeId, secret: SecretId) -> Result<(), RpcError> {
        match self.0.state().node_secret(id) {
            Some(stored) if stored == secret => Ok(()),
            Some(_) => Err(RpcError::Refused(format!("node {id} failed to authenticate: its secret does not match"))),
            None => Err(RpcError::Refused(format!("node {id} is not registered: register first"))),
        }
    }
}

fn rpc_error(error: EndpointError) -> RpcError {
    match error.status {
        429 => RpcError::Busy,
        503 => RpcError::Unreachable,
        _ if error.is_no_leader() => RpcError::NoLeader,
        _ => RpcError::Refused(error.message),
    }
}

#[async_trait]
impl Service for NodeService {
    async fn call(&self, _: &Peer, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        metrics::counter!("nomad.nomad.rpc.request").increment(1);
        if !self.0.is_leader() {
            return Err(RpcError::NoLeader);
        }
        let response = match method {
            Method::NodeRegister => {
                let NodeRegisterRequest { node, secret } = decode(request)?;
                let id = node.id;
                let registering = Box::pin(registration::register(&self.0, node, SecretId(secret.0)));
                let (index, heartbeat_ttl) = registering.await.map_err(rpc_error)?;
                encode(&NodeRegisterResponse {
                    index,
                    heartbeat_ttl,
                    last_sequence: self.0.state().last_update_sequence(id),
                })?
            }
            Method::NodeHeartbeat => {
                let NodeHeartbeatRequest { node_id, secret, status } = decode(request)?;
                let unknown = NodeHeartbeatResponse { node_unknown: true, ..NodeHeartbeatResponse::default() };
                if self.0.state().node(node_id).is_none() {
                    return Ok(encode(&unknown)?);
                }
                self.authenticate(node_id, SecretId(secret.0))?;
                let accepted = Box::pin(registration::heartbeat(&self.0, node_id, status)).await.map_err(rpc_error)?;
                encode(&accepted.map_or(unknown, |(index, heartbeat_ttl)| NodeHeartbeatResponse {
                    index,
                    heartbeat_ttl,
                    node_unknown: false,
                }))?
            }
            Method::NodeUpdateAllocations => {
                let NodeAllocationUpdateRequest { node_id, secret, updates, sequence } = decode(request)?;
                self.authenticate(node_id, SecretId(secret.0))?;
                // Another server may have sent the node an allocation that this one has not applied yet. Its update
                // must not be dropped as unknown.
                let state = self.0.state();
                let has_unknown_allocation = updates.iter().any(|update| state.allocation(update.id).is_none());
                drop(state);
                if has_unknown_allocation {
                    self.0.read_barrier().await.map_err(rpc_error)?;
                }
                let report = NodeReport { node_id, updates, sequence };
                // Decide this before the commit: the report proves nothing about a node that went down during it.
                let has_reconnected =
                    !report.is_stale(&self.0.state()) && registration::is_out_of_contact(&self.0, node_id);
                let has_services = report.updates.iter().any(|update| update.services.is_some());
                if has_services {
                    self.0.await_command_set(CommandSet::SECOND).await;
                }
                let CommittedReport { index, services_omitted } =
                    self.0.client_update_queue().write(report).await.map_err(rpc_error)?;
                if has_reconnected {
                    // Only after the commit, or finished work would run again because the node became ready first.
                    Box::pin(registration::mark_ready(&self.0, node_id)).await;
                }
                encode(&NodeAllocationUpdateResponse {
                    index,
                    last_sequence: self.0.state().last_update_sequence(node_id),
                    services_deferred: has_services && services_omitted,
                })?
            }
            Method::VolumeClaim => {
                let VolumeClaimRequest { node_id, secret, alloc_id, label } = decode(request)?;
                self.authenticate(node_id, SecretId(secret.0))?;
                encode(&Box::pin(claims::claim(&self.0, node_id, alloc_id, label)).await)?
            }
            Method::VolumeRelease => {
                let request: VolumeReleaseRequest = decode(request)?;
                self.authenticate(request.node_id, SecretId(request.secret.0))?;
                let released = Box::pin(claims::release(&self.0, request)).await;
                let index = released
                    .map_err(|error| if error.retryable { RpcError::Busy } else { RpcError::Refused(error.message) })?;
                encode(&Acknowledged { index })?
            }
            Method::NodeEvents => {
                let NodeEventsRequest { node_id, secret, events } = decode(request)?;
                self.authenticate(node_id, SecretId(secret.0))?;
                let index = registration::append_events(&self.0, node_id, events).await.map_err(rpc_error)?;
                encode(&Acknowledged { index })?
            }
            other => return Err(RpcError::Refused(format!("{other} is not a call that a server handles"))),
        };
        Ok(response)
    }

    async fn subscribe(
        &self,
        _: &Peer,
        method: Method,
        request: &[u8],
        updates: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), RpcError> {
        if method != Method::NodeAllocations {
            return Err(RpcError::Refused(format!("{method:?} is a call, not a subscription")));
        }
        let NodeAllocationsRequest { node_id, secret, deduplicate_jobs, address, known_allocations } = decode(request)?;
        // A lagging or partitioned server could make a node run allocations that were stopped long ago.
        self.0.wait_for_read_index().await?;
        self.authenticate(node_id, SecretId(secret.0))?;
        if duplicate_id::is_other_agent(&self.0.state(), node_id, &address) {
            return Err(RpcError::Refused(format!("node {node_id} is not the agent at {address}: register first")));
        }
        let push = subscription::push_allocations(
            self.0.clone(),
            node_id,
            address,
            deduplicate_jobs,
            known_allocations,
            updates,
        );
        self.0.runtime().tasks.spawn(TaskKind::ClientStream, push);
        Ok(())
    }

    async fn tunnel(&self, _: &Peer, _: TunnelHello, _: Tunnel) -> Result<(), RpcError> {
        Err(RpcError::Refused("the node RPC service opens no tunnels".to_owned()))
    }
}
