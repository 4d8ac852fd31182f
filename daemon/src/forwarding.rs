//! Implements the API's [`Forwarder`]: finds and dials the agents that requests are forwarded to.
//!
//! A server knows its peers from Raft, regions from gossip, and nodes from their control streams (the RPC stream that
//! each node holds open to one server). A client-only agent knows only servers. `nomadd-http` decides where a request
//! goes. To catch up is to apply all writes that were acknowledged before.

use async_trait::async_trait;
use nomadd_client::servers::ServerList;
use nomadd_http::{AgentRole, ForwardError, ForwardTarget, Forwarder};
use nomadd_model::NodeId;
use nomadd_rpc::{Network, RpcError, TrafficClass, Tunnel, TunnelHello};
use nomadd_runtime::Runtime;
use nomadd_server::Server;
use nomadd_server::peers::ClusterMode;

/// The forwarder of an agent with a server.
pub struct ServerForwarder {
    pub server: Server,
    pub network: Network,
    pub runtime: Runtime,
    pub local_node_id: Option<NodeId>,
}

impl ServerForwarder {
    fn peer_at(&self, address: String) -> ForwardTarget {
        if address == *self.server.config().rpc_address { ForwardTarget::Local } else { ForwardTarget::Server(address) }
    }
}

#[async_trait]
impl Forwarder for ServerForwarder {
    fn role(&self) -> AgentRole {
        match (self.server.is_leader(), self.server.cluster_mode()) {
            (true, ClusterMode::SingleServer) => AgentRole::Standalone,
            (true, ClusterMode::MultiServer) => AgentRole::Leader,
            (false, _) => AgentRole::Follower,
        }
    }
    fn leader(&self) -> Result<ForwardTarget, ForwardError> {
        if self.server.is_leader() {
            return Ok(ForwardTarget::Local);
        }
        self.server
            .leader()
            .map(|leader| ForwardTarget::Server(leader.address))
            .ok_or_else(|| no_leader_error(&self.server))
    }
    fn any_server(&self) -> Result<ForwardTarget, ForwardError> {
        Ok(ForwardTarget::Local)
    }
    fn server(&self, name: &str) -> Result<ForwardTarget, ForwardError> {
        if name == "leader" {
            return self.leader();
        }
        let config = self.server.config();
        if *name == *config.name || name == format!("{}.{}", config.name, config.region) || *name == *config.id {
            return Ok(ForwardTarget::Local);
        }
        let full_name = format!("{name}.{}", config.region);
        let members = self.server.cluster().map(nomadd_server::cluster::Cluster::servers).unwrap_or_default();
        let found = members
            .into_iter()
            .find(|member| *member.name == *name || *member.name == *full_name || member.id.to_string() == name);
        found.map(|member| self.peer_at(member.rpc_address)).ok_or_else(|| ForwardError::UnknownServer(name.to_owned()))
    }
    fn region(&self, name: &str) -> Result<ForwardTarget, ForwardError> {
        let mut alive = self.server.cluster().map(|cluster| cluster.alive_servers_in(name)).unwrap_or_default();
        if alive.is_empty() {
            return Err(ForwardError::NoRegion);
        }
        let chosen = alive.swap_remove((self.runtime.random.next_u64() % alive.len() as u64) as usize);
        Ok(ForwardTarget::Region(name.to_owned(), chosen.rpc_address))
    }
    async fn node(&self, id: NodeId) -> Result<ForwardTarget, ForwardError> {
        if self.local_node_id == Some(id) {
            return Ok(ForwardTarget::Local);
        }
        if self.server.control_streams().is_connected(id) {
            return Ok(ForwardTarget::Node(id));
        }
        if self.server.state().node(id).is_none() {
            return Err(ForwardError::NoNode(format!("Unknown node {id}")));
        }
        match self.server.find_server_for_node(id).await {
            Some(server) => Ok(ForwardTarget::Server(server.address)),
            None => {
                Err(ForwardError::NoNode(format!("no server has a connection with node {id}; is its agent running?")))
            }
        }
    }
    async fn open(&self, peer: &ForwardTarget) -> Result<Tunnel, ForwardError> {
        let unreachable = |error: RpcError| ForwardError::Unreachable(error.to_string());
        match peer {
            ForwardTarget::Local => Err(ForwardError::Unreachable("this agent itself".to_owned())),
            ForwardTarget::Server(address) => self
                .network
                .connection(address, TrafficClass::Bulk)
                .tunnel(TunnelHello::Http)
                .await
                .map_err(unreachable),
            ForwardTarget::Region(name, address) => {
                let connection = self.network.connection_to_region(address, TrafficClass::Bulk, &name.as_str().into());
                connection.tunnel(TunnelHello::Http).await.map_err(unreachable)
            }
            ForwardTarget::Node(id) => {
                let opening = self.server.control_streams().open_tunnel(*id, self.runtime.random.id());
                opening.await.map_err(|error| ForwardError::NoNode(format!("node {id}: {error}")))
            }
        }
    }
    async fn catch_up(&self) -> Result<(), ForwardError> {
        self.server.wait_for_read_index().await.map_err(|_| no_leader_error(&self.server))
    }
}

/// The error for a missing leader: either the cluster has none, or this server is not participating in Raft.
fn no_leader_error(server: &Server) -> ForwardError {
    match server.raft().unavailable_reason() {
        Some(reason) => {
            ForwardError::Unavailable { name: server.config().name.to_string(), reason: reason.to_string() }
        }
        None => server.no_leader_cause().map_or(ForwardError::NoLeader, ForwardError::NoLeaderWithReason),
    }
}

/// The forwarder of a client-only agent.
pub struct ClientForwarder {
    pub servers: ServerList,
    pub network: Network,
}

#[async_trait]
impl Forwarder for ClientForwarder {
    fn role(&self) -> AgentRole {
        AgentRole::Client
    }
    fn leader(&self) -> Result<ForwardTarget, ForwardError> {
        self.any_server()
    }
    fn any_server(&self) -> Result<ForwardTarget, ForwardError> {
        let no_server_error =
            || ForwardError::NoServer("no servers are known; see client.servers and client.server_join".to_owned());
        self.servers.current().map(ForwardTarget::Server).ok_or_else(no_server_error)
    }
    fn server(&self, _: &str) -> Result<ForwardTarget, ForwardError> {
        self.any_server()
    }
    fn region(&self, _: &str) -> Result<ForwardTarget, ForwardError> {
        self.any_server()
    }
    async fn node(&self, _: NodeId) -> Result<ForwardTarget, ForwardError> {
        self.any_server()
    }
    async fn open(&self, peer: &ForwardTarget) -> Result<Tunnel, ForwardError> {
        let ForwardTarget::Server(address) = peer else {
            return Err(ForwardError::NoServer(format!("{peer:?} is not a server")));
        };
        let opened = self.network.connection(address, TrafficClass::Bulk).tunnel(TunnelHello::Http).await;
        opened.map_err(|error| {
            self.servers.mark_failed(address);
            ForwardError::Unreachable(error.to_string())
        })
    }
    async fn catch_up(&self) -> Result<(), ForwardError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nomadd_raft::{Bootstrap, Durability, Raft};

    use super::*;

    #[tokio::test]
    async fn a_stopped_raft_node_reports_unavailable_instead_of_no_leader() {
        let (directory, runtime) = (tempfile::tempdir().unwrap(), Runtime::with_blocking_threads(1));
        let member = nomadd_raft::Server { name: "s1.global".into(), address: "127.0.0.1:4647".into() };
        let path = directory.path().join("raft");
        let mut raft_config = nomadd_raft::Config::new(path, member, Durability::NoSync, runtime.clone());
        raft_config.bootstrap = Bootstrap::Wait;
        let (raft, _) = Raft::open(raft_config).await.unwrap();
        let config = nomadd_server::Config::new(directory.path().join("server"));
        let server = Server::start(config, raft.clone(), runtime).unwrap();
        assert_eq!(no_leader_error(&server), ForwardError::NoLeader);
        raft.shutdown().await;
        assert!(matches!(no_leader_error(&server), ForwardError::Unavailable { .. }));
    }
}
