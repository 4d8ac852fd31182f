//! Implements the API's [`Forwarder`]: finds and dials the agents that requests are forwarded to.
//!
//! A server knows its peers from Raft, regions from gossip, and nodes from their control streams. A client-only agent
//! knows only servers. `nomadd-http` decides where a request goes.

use async_trait::async_trait;
use nomadd_client::servers::Servers;
use nomadd_http::{AgentRole, ForwardError, Forwarder, Peer};
use nomadd_model::NodeId;
use nomadd_rpc::{Class, Network, RpcError, Tunnel, TunnelHello};
use nomadd_runtime::Runtime;
use nomadd_server::Server;
use nomadd_server::peers::ClusterMode;

/// The forwarder of an agent with a server.
pub struct ServerForwarder {
    pub server: Server,
    pub network: Network,
    pub runtime: Runtime,
    pub node: Option<NodeId>,
}

impl ServerForwarder {
    fn peer_at(&self, address: String) -> Peer {
        if address == *self.server.config().rpc_address { Peer::Here } else { Peer::Server(address) }
    }
}

#[async_trait]
impl Forwarder for ServerForwarder {
    fn role(&self) -> AgentRole {
        match (self.server.leads(), self.server.cluster_mode()) {
            (true, ClusterMode::Alone) => AgentRole::Alone,
            (true, ClusterMode::Others) => AgentRole::Leader,
            (false, _) => AgentRole::Follower,
        }
    }
    fn leader(&self) -> Result<Peer, ForwardError> {
        if self.server.leads() {
            return Ok(Peer::Here);
        }
        self.server.leader().map(|other| Peer::Server(other.address)).ok_or_else(|| no_leader_error(&self.server))
    }
    fn any_server(&self) -> Result<Peer, ForwardError> {
        Ok(Peer::Here)
    }
    fn server(&self, name: &str) -> Result<Peer, ForwardError> {
        if name == "leader" {
            return self.leader();
        }
        let config = self.server.config();
        if *name == *config.name || name == format!("{}.{}", config.name, config.region) || *name == *config.id {
            return Ok(Peer::Here);
        }
        let full_name = format!("{name}.{}", config.region);
        let known = self.server.cluster().map(nomadd_server::cluster::Cluster::servers).unwrap_or_default();
        let found = known
            .into_iter()
            .find(|known| *known.name == *name || *known.name == *full_name || known.id.to_string() == name);
        found.map(|known| self.peer_at(known.rpc)).ok_or_else(|| ForwardError::UnknownServer(name.to_owned()))
    }
    fn region(&self, name: &str) -> Result<Peer, ForwardError> {
        let mut alive = self.server.cluster().map(|cluster| cluster.alive_in(name)).unwrap_or_default();
        if alive.is_empty() {
            return Err(ForwardError::NoRegion);
        }
        let chosen = alive.swap_remove((self.runtime.seeds.seed() % alive.len() as u64) as usize);
        Ok(Peer::Region(name.to_owned(), chosen.rpc))
    }
    async fn node(&self, id: NodeId) -> Result<Peer, ForwardError> {
        if self.node == Some(id) {
            return Ok(Peer::Here);
        }
        if self.server.streams().is_connected(id) {
            return Ok(Peer::Node(id));
        }
        if self.server.state().node(id).is_none() {
            return Err(ForwardError::NoNode(format!("Unknown node {id}")));
        }
        match self.server.find_server_for_node(id).await {
            Some(other) => Ok(Peer::Server(other.address)),
            None => {
                Err(ForwardError::NoNode(format!("no server has a connection with node {id}; is its agent running?")))
            }
        }
    }
    async fn open(&self, peer: &Peer) -> Result<Tunnel, ForwardError> {
        let unreachable = |error: RpcError| ForwardError::Unreachable(error.to_string());
        match peer {
            Peer::Here => Err(ForwardError::Unreachable("this agent itself".to_owned())),
            Peer::Server(address) => {
                self.network.to(address, Class::Bulk).tunnel(TunnelHello::Http).await.map_err(unreachable)
            }
            Peer::Region(name, address) => {
                let connection = self.network.to_region(address, Class::Bulk, &name.as_str().into());
                connection.tunnel(TunnelHello::Http).await.map_err(unreachable)
            }
            Peer::Node(id) => {
                let opening = self.server.streams().open_tunnel(*id, self.runtime.seeds.id());
                opening.await.map_err(|error| ForwardError::NoNode(format!("node {id}: {error}")))
            }
        }
    }
    async fn catch_up(&self) -> Result<(), ForwardError> {
        self.server.catch_up().await.map_err(|_| no_leader_error(&self.server))
    }
}

/// The error for a missing leader: either the cluster has none, or this server is not participating in Raft.
fn no_leader_error(server: &Server) -> ForwardError {
    match server.raft().out() {
        Some(reason) => {
            ForwardError::Unavailable { name: server.config().name.to_string(), reason: reason.to_string() }
        }
        None => server.no_leader_cause().map_or(ForwardError::NoLeader, ForwardError::NoLeaderBecause),
    }
}

/// The forwarder of a client-only agent.
pub struct ClientForwarder {
    pub servers: Servers,
    pub network: Network,
}

#[async_trait]
impl Forwarder for ClientForwarder {
    fn role(&self) -> AgentRole {
        AgentRole::Client
    }
    fn leader(&self) -> Result<Peer, ForwardError> {
        self.any_server()
    }
    fn any_server(&self) -> Result<Peer, ForwardError> {
        let none =
            || ForwardError::NoServer("no servers are known; see client.servers and client.server_join".to_owned());
        self.servers.current().map(Peer::Server).ok_or_else(none)
    }
    fn server(&self, _: &str) -> Result<Peer, ForwardError> {
        self.any_server()
    }
    fn region(&self, _: &str) -> Result<Peer, ForwardError> {
        self.any_server()
    }
    async fn node(&self, _: NodeId) -> Result<Peer, ForwardError> {
        self.any_server()
    }
    async fn open(&self, peer: &Peer) -> Result<Tunnel, ForwardError> {
        let Peer::Server(address) = peer else {
            return Err(ForwardError::NoServer(format!("{peer:?} is not a server")));
        };
        let opened = self.network.to(address, Class::Bulk).tunnel(TunnelHello::Http).await;
        opened.map_err(|error| {
            self.servers.failed(address);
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
    async fn a_server_whose_log_has_ended_does_not_say_that_the_cluster_has_no_leader() {
        let (directory, runtime) = (tempfile::tempdir().unwrap(), Runtime::real(1));
        let member = nomadd_raft::Server { name: "s1.global".into(), address: "127.0.0.1:4647".into() };
        let path = directory.path().join("raft");
        let mut log = nomadd_raft::Config::new(path, member, Durability::NoSync, runtime.clone());
        log.bootstrap = Bootstrap::Wait;
        let (raft, _) = Raft::open(log).await.unwrap();
        let config = nomadd_server::Config::new(directory.path().join("server"));
        let server = Server::start(config, raft.clone(), runtime).unwrap();
        assert_eq!(no_leader_error(&server), ForwardError::NoLeader);
        raft.shutdown().await;
        assert!(matches!(no_leader_error(&server), ForwardError::Unavailable { .. }));
    }
}
