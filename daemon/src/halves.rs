//! The halves of an agent and how they are started: the server with its log, RPC and gossip; the client with its servers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nomadd_client::servers::Servers;
use nomadd_client::{Client, ClientConfig};
use nomadd_config::{Config, Mode};
use nomadd_gossip::hosts::ADDRESS_TAG;
use nomadd_gossip::{Gossip, Keyring, Pace};
use nomadd_model::Text;
use nomadd_raft::{Bootstrap, Durability, Raft, Recovered};
use nomadd_rpc::{Connection, Dial, InProcess, Network, RpcListener};
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_server::cluster::Cluster;
use nomadd_server::{Server, Surface};
use nomadd_state::CommandSet;
use tokio::time::Instant;

use crate::folders::Folders;
use crate::network::Dialer;
use crate::own_address::told;
use crate::{describe, join};

/// With this in its environment an agent acts as the next release: it can apply one more set of commands. For tests of rolling
/// upgrades only; a data folder that was used so is refused without it.
const REHEARSE: &str = "NOMADD_REHEARSE_NEXT_RELEASE";

/// How long a leader may take to hand over before it goes.
const HAND_OVER: Duration = Duration::from_secs(2);
/// How long the others may take to remove a server that leaves. Their leader may just be waiting for another server's answer.
const REMOVAL: Duration = Duration::from_secs(8);
/// How often an agent looks whether its server is up to date.
const LOOK: Duration = Duration::from_secs(1);
/// How long its node waits for that before it uses other servers: longer than for an election, and less than servers wait for a node.
const PATIENCE: Duration = Duration::from_secs(3);

/// The server of this agent.
pub struct ServerHalf {
    pub server: Server,
    pub raft: Raft,
    pub recovered: Recovered,
    /// What it answers to other agents.
    pub surface: Surface,
    pub gossip: Option<Gossip>,
    pub encrypted: bool,
}

impl ServerHalf {
    /// Opens the log, listens for RPC, joins gossip.
    pub async fn start(
        config: &Config,
        name: &str,
        folders: &Folders,
        host_address: Option<SocketAddr>,
        network: &Network,
        runtime: &Runtime,
    ) -> anyhow::Result<Self> {
        let dialer = Arc::new(Dialer(network.clone()));
        let member =
            nomadd_raft::Server { name: format!("{name}.{}", config.region), address: config.advertise_rpc.clone() };
        let durability = if folders.is_temporary() { Durability::NoSync } else { Durability::Sync };
        let mut raft_config =
            nomadd_raft::Config::new(folders.server.join("raft"), member, durability, runtime.clone());
        raft_config.peers = Some(Arc::clone(&dialer) as _);
        let named = [&config.server.join.start[..], &config.server.join.retry[..]].concat();
        // Who is told whom to join looks there first: that may be a cluster already.
        let looks = !named.is_empty() && config.mode != Mode::Development;
        let alone = config.server.bootstrap_expect == 1;
        raft_config.bootstrap = if alone && !looks { Bootstrap::Alone } else { Bootstrap::Wait };
        raft_config.commands = commands();
        describe::raft_limits(config, &mut raft_config.limits);
        let (raft, recovered) = Raft::open(raft_config).await.context("cannot open the server's log")?;
        // After the log: a second agent over the same folder is told about the folder.
        let listeners = listen(config).await?;
        let id = raft.id().to_string();
        let mut server_config = describe::server(config, name, &id, folders.server.clone());
        server_config.dial = Some(dialer);
        let server = Server::start(server_config, raft.clone(), runtime.clone()).context("cannot start the server")?;
        let surface = Surface::new(server.clone());
        for listener in listeners {
            listener.serve(network, Arc::new(surface.clone()), runtime);
        }
        let keyring = keyring(config, &folders.server)?;
        let encrypted = keyring.is_some();
        let gossip = if config.mode == Mode::Development {
            None
        } else {
            let mut tags = describe::tags(config, &id);
            tags.extend(host_address.map(|address| (ADDRESS_TAG.into(), address.to_string().into())));
            Some(gossip(config, name, tags, folders, keyring, runtime).await?)
        };
        if let Some(gossip) = &gossip {
            if alone && raft.configuration().members.is_empty() {
                // Where nobody is yet, this server begins the cluster.
                let _nobody = join::once(gossip, &named, config.ports.serf).await;
            }
            Cluster::start(server.clone(), gossip.clone());
            join::start(gossip, &config.server.join, config.ports.serf).await?;
            join::retry(server.clone(), gossip.clone(), config.server.join.clone(), config.ports.serf, runtime);
        }
        Ok(Self { server, raft, recovered, surface, gossip, encrypted })
    }

    /// Goes in order: another server leads, and the others know that this one left.
    pub async fn leave(&self) {
        if self.server.leads() && !self.server.others().is_empty() {
            match tokio::time::timeout(HAND_OVER, self.raft.transfer(None)).await {
                Ok(Ok(())) => tracing::info!("handed the leadership over"),
                Ok(Err(error)) => tracing::warn!(%error, "the leadership was not handed over"),
                Err(_) => tracing::warn!("the leadership was not handed over in time"),
            }
        }
        if let Some(gossip) = &self.gossip {
            gossip.leave().await;
            // It answers until it is removed: of two voters both are needed to make one.
            let removed = tokio::time::timeout(REMOVAL, self.raft.until_removed());
            if !self.server.others().is_empty() && removed.await.is_err() {
                tracing::warn!(
                    "the other servers have not removed this one in time: see nomadctl operator raft list-peers there"
                );
            }
        }
    }

    /// Stops without leaving; a leader hands over, so that nobody waits for an election.
    pub async fn stop(&self) {
        if self.server.leads() && !self.server.others().is_empty() {
            // Whether or not it succeeds, the agent goes: the others elect one.
            let _either = tokio::time::timeout(HAND_OVER, self.raft.transfer(None)).await;
        }
        if let Some(gossip) = &self.gossip {
            gossip.stop().await;
        }
        self.raft.shutdown().await;
    }
}

/// The commands that this agent's server can apply.
fn commands() -> CommandSet {
    match std::env::var_os(REHEARSE) {
        None => CommandSet::CURRENT,
        Some(_) => {
            tracing::warn!("{REHEARSE} is set: this agent acts as a release that does not exist yet, for tests only");
            CommandSet::NEXT
        }
    }
}

async fn listen(config: &Config) -> anyhow::Result<Vec<RpcListener>> {
    let mut listeners = Vec::new();
    for address in &config.rpc {
        match RpcListener::bind(*address).await {
            Ok(listener) => listeners.push(listener),
            // A development agent is complete without others.
            Err(error) if config.mode == Mode::Development => {
                tracing::warn!(%error, "other agents cannot reach this one");
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(listeners)
}

fn keyring(config: &Config, folder: &Path) -> anyhow::Result<Option<Keyring>> {
    let first = Some(config.server.encrypt.0.as_str()).filter(|key| !key.is_empty());
    Keyring::load(&folder.join("serf.keyring"), first).context("cannot use the keys of gossip (server.encrypt)")
}

async fn gossip(
    config: &Config,
    name: &str,
    tags: BTreeMap<Text, Text>,
    folders: &Folders,
    keyring: Option<Keyring>,
    runtime: &Runtime,
) -> anyhow::Result<Gossip> {
    let bind = config.serf.first().copied().unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], config.ports.serf)));
    let found = tokio::net::lookup_host(&config.advertise_serf)
        .await
        .with_context(|| format!("advertise.serf {:?} cannot be resolved", config.advertise_serf))?;
    let advertise =
        told(bind, found).with_context(|| format!("advertise.serf {:?} has no address", config.advertise_serf))?;
    let settings = nomadd_gossip::Config {
        name: format!("{name}.{}", config.region).into(),
        bind,
        advertise,
        tags,
        keyring,
        folder: Some(folders.server.join("serf")),
        pace: Pace::default(),
        runtime: runtime.clone(),
    };
    Gossip::start(settings).await.context("cannot start gossip")
}

/// Dials servers; the one of this process without a network.
#[derive(Debug)]
struct Near {
    address: String,
    own: InProcess,
    others: Dialer,
}

impl Dial for Near {
    fn dial(&self, address: &str) -> Arc<dyn Connection> {
        if address == self.address { Arc::new(self.own.clone()) } else { self.others.dial(address) }
    }
}

/// The way of a node to servers when its agent is one of them.
fn way_of_node(half: &ServerHalf, config: &Config, network: &Network, runtime: &Runtime) -> Servers {
    let own = InProcess::new(Arc::new(half.surface.clone()));
    let dial = Near { address: config.advertise_rpc.clone(), own, others: Dialer(network.clone()) };
    let servers = Servers::start(Vec::new(), &config.region, Arc::new(dial), runtime.clone());
    servers.keep_to(&config.advertise_rpc);
    if half.gossip.is_some() {
        runtime.tasks.spawn(TaskKind::Background, choose(servers.clone(), half.server.clone()));
    }
    servers
}

/// Has a node keep to the server of its agent, and use the others while that one is out: its disk is full, its log was lost, or it
/// is cut off.
async fn choose(servers: Servers, server: Server) {
    let (mut well, mut is_away) = (Instant::now(), false);
    loop {
        tokio::time::sleep(LOOK).await;
        if server.catch_up().await.is_ok() {
            well = Instant::now();
            if std::mem::take(&mut is_away) {
                tracing::info!("the server of this agent is up to date again, and its node uses it");
                servers.keep_to(&server.config().rpc_address);
            }
        } else if !is_away && well.elapsed() > PATIENCE {
            let others = others(&server);
            if !others.is_empty() {
                tracing::warn!("the server of this agent is not up to date: its node uses other servers meanwhile");
                servers.set(others);
                is_away = true;
            }
        }
    }
}

/// Where the other servers of the cluster are. Gossip may show those of another cluster, too: it counts only for a server that has no
/// log.
fn others(server: &Server) -> Vec<String> {
    let members = server.raft().configuration().members.into_iter();
    let mut known: Vec<String> = members.map(|member| member.server.address).collect();
    if known.is_empty() {
        let told = server.cluster().map(|cluster| cluster.alive_in(&server.config().region)).unwrap_or_default();
        known.extend(told.into_iter().map(|told| told.rpc));
    }
    known.retain(|address| *address != *server.config().rpc_address);
    known
}

/// The client of this agent.
pub struct ClientHalf {
    pub client: Client,
    /// Its way to servers.
    pub connection: Arc<dyn Connection>,
    /// The servers it knows, when this agent is none itself.
    pub servers: Option<Servers>,
}

impl ClientHalf {
    /// Starts the node, over the server of this process and those that it knows, or over the servers of the configuration.
    pub async fn start(
        config: &Config,
        client_config: ClientConfig,
        folders: &Folders,
        server: Option<&ServerHalf>,
        network: &Network,
        runtime: &Runtime,
    ) -> anyhow::Result<Self> {
        let (connection, servers): (Arc<dyn Connection>, _) = match server {
            Some(half) => (Arc::new(way_of_node(half, config, network, runtime)), None),
            None => {
                let of = &config.client;
                let written: Vec<String> =
                    of.servers.iter().chain(&of.join.start).chain(&of.join.retry).cloned().collect();
                let dialer = Arc::new(Dialer(network.clone()));
                let servers = Servers::start(Vec::new(), &config.region, dialer, runtime.clone());
                let kept = folders.state.join("servers");
                join::find(servers.clone(), written, of.join.clone(), config.ports.rpc, kept, runtime);
                (Arc::new(servers.clone()), Some(servers))
            }
        };
        let client = Client::start(client_config, Arc::clone(&connection), runtime.clone()).await;
        Ok(Self { client: client.context("cannot start the client")?, connection, servers })
    }
}
