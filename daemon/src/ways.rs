//! Implements the API's [`Forwarder`]: finds and dials the agents that requests are forwarded to.
//!
//! A server knows its peers from Raft, regions from gossip, and nodes from their control streams. A client-only agent
//! knows only servers. `nomadd-http` decides where a request goes.

use async_trait::async_trait;
use nomadd_client::servers::Servers;
use nomadd_http::{NoWay, Place, Standing, Ways};
use nomadd_model::NodeId;
use nomadd_rpc::{Class, Network, RpcError, Tunnel, TunnelHello};
use nomadd_runtime::Runtime;
use nomadd_server::Server;
use nomadd_server::peers::Company;

/// The forwarder of an agent with a server.
pub struct ServerWays {
    pub server: Server,
    pub network: Network,
    pub runtime: Runtime,
    pub node: Option<NodeId>,
}

impl ServerWays {
    fn address_of(&self, address: String) -> Place {
        if address == *self.server.config().rpc_address { Place::Here } else { Place::Server(address) }
    }
}

#[async_trait]
impl Ways for ServerWays {
    fn standing(&self) -> Standing {
        match (self.server.leads(), self.server.company()) {
            (true, Company::Alone) => Standing::Alone,
            (true, Company::Others) => Standing::Leader,
            (false, _) => Standing::Follower,
        }
    }
    fn leader(&self) -> Result<Place, NoWay> {
        if self.server.leads() {
            return Ok(Place::Here);
        }
        self.server.leader().map(|other| Place::Server(other.address)).ok_or_else(|| without_leader(&self.server))
    }
    fn any_server(&self) -> Result<Place, NoWay> {
        Ok(Place::Here)
    }
    fn server(&self, name: &str) -> Result<Place, NoWay> {
        if name == "leader" {
            return self.leader();
        }
        let config = self.server.config();
        if *name == *config.name || name == format!("{}.{}", config.name, config.region) || *name == *config.id {
            return Ok(Place::Here);
        }
        let full = format!("{name}.{}", config.region);
        let told = self.server.cluster().map(nomadd_server::cluster::Cluster::servers).unwrap_or_default();
        let found =
            told.into_iter().find(|told| *told.name == *name || *told.name == *full || told.id.to_string() == name);
        found.map(|told| self.address_of(told.rpc)).ok_or_else(|| NoWay::UnknownServer(name.to_owned()))
    }
    fn region(&self, name: &str) -> Result<Place, NoWay> {
        let mut there = self.server.cluster().map(|cluster| cluster.alive_in(name)).unwrap_or_default();
        if there.is_empty() {
            return Err(NoWay::NoRegion);
        }
        let chosen = there.swap_remove((self.runtime.seeds.seed() % there.len() as u64) as usize);
        Ok(Place::Region(name.to_owned(), chosen.rpc))
    }
    async fn node(&self, id: NodeId) -> Result<Place, NoWay> {
        if self.node == Some(id) {
            return Ok(Place::Here);
        }
        if self.server.streams().holds(id) {
            return Ok(Place::Node(id));
        }
        if self.server.state().node(id).is_none() {
            return Err(NoWay::NoNode(format!("Unknown node {id}")));
        }
        match self.server.who_holds(id).await {
            Some(other) => Ok(Place::Server(other.address)),
            None => Err(NoWay::NoNode(format!("no server has a connection with node {id}; is its agent running?"))),
        }
    }
    async fn open(&self, place: &Place) -> Result<Tunnel, NoWay> {
        let unreachable = |error: RpcError| NoWay::Unreachable(error.to_string());
        match place {
            Place::Here => Err(NoWay::Unreachable("this agent itself".to_owned())),
            Place::Server(address) => {
                self.network.to(address, Class::Bulk).tunnel(TunnelHello::Http).await.map_err(unreachable)
            }
            Place::Region(name, address) => {
                let connection = self.network.to_region(address, Class::Bulk, &name.as_str().into());
                connection.tunnel(TunnelHello::Http).await.map_err(unreachable)
            }
            Place::Node(id) => {
                let order = self.server.streams().order(*id, self.runtime.seeds.id());
                order.await.map_err(|error| NoWay::NoNode(format!("node {id}: {error}")))
            }
        }
    }
    async fn catch_up(&self) -> Result<(), NoWay> {
        self.server.catch_up().await.map_err(|_| without_leader(&self.server))
    }
}

/// The error for a missing leader: either the cluster has none, or this server is not participating in Raft.
fn without_leader(server: &Server) -> NoWay {
    match server.raft().out() {
        Some(reason) => NoWay::Out { name: server.config().name.to_string(), reason: reason.to_string() },
        None => server.no_leader_cause().map_or(NoWay::NoLeader, NoWay::NoLeaderBecause),
    }
}

/// The forwarder of a client-only agent.
pub struct ClientWays {
    pub servers: Servers,
    pub network: Network,
}

#[async_trait]
impl Ways for ClientWays {
    fn standing(&self) -> Standing {
        Standing::Client
    }
    fn leader(&self) -> Result<Place, NoWay> {
        self.any_server()
    }
    fn any_server(&self) -> Result<Place, NoWay> {
        let none =
            || NoWay::NoServer("this agent knows no server; see client.servers and client.server_join".to_owned());
        self.servers.current().map(Place::Server).ok_or_else(none)
    }
    fn server(&self, _: &str) -> Result<Place, NoWay> {
        self.any_server()
    }
    fn region(&self, _: &str) -> Result<Place, NoWay> {
        self.any_server()
    }
    async fn node(&self, _: NodeId) -> Result<Place, NoWay> {
        self.any_server()
    }
    async fn open(&self, place: &Place) -> Result<Tunnel, NoWay> {
        let Place::Server(address) = place else { return Err(NoWay::NoServer(format!("{place:?} is no server"))) };
        let opened = self.network.to(address, Class::Bulk).tunnel(TunnelHello::Http).await;
        opened.map_err(|error| {
            self.servers.failed(address);
            NoWay::Unreachable(error.to_string())
        })
    }
    async fn catch_up(&self) -> Result<(), NoWay> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nomadd_raft::{Bootstrap, Durability, Raft};

    use super::*;

    #[tokio::test]
    async fn a_server_whose_log_has_ended_does_not_say_that_the_cluster_has_no_leader() {
        let (folder, runtime) = (tempfile::tempdir().unwrap(), Runtime::real(1));
        let member = nomadd_raft::Server { name: "s1.global".into(), address: "127.0.0.1:4647".into() };
        let path = folder.path().join("raft");
        let mut log = nomadd_raft::Config::new(path, member, Durability::NoSync, runtime.clone());
        log.bootstrap = Bootstrap::Wait;
        let (raft, _) = Raft::open(log).await.unwrap();
        let config = nomadd_server::Config::new(folder.path().join("server"));
        let server = Server::start(config, raft.clone(), runtime).unwrap();
        assert_eq!(without_leader(&server), NoWay::NoLeader);
        raft.shutdown().await;
        assert!(matches!(without_leader(&server), NoWay::Out { .. }));
    }
}
