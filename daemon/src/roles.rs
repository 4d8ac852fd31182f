//! Starts the agent's two roles: the server with Raft, RPC and gossip, and the client with its server list.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nomadd_client::servers::ServerList;
use nomadd_client::{Client, ClientConfig};
use nomadd_config::{Config, Mode};
use nomadd_gossip::hosts::HOST_POOL_ADDRESS_TAG;
use nomadd_gossip::{Gossip, Keyring, Timing};
use nomadd_model::SharedStr;
use nomadd_raft::{Bootstrap, Durability, Raft, RecoveryInfo};
use nomadd_rpc::{Connection, Dial, InProcessConnection, Network, RpcListener};
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_server::cluster::Cluster;
use nomadd_server::{RpcService, Server};
use nomadd_state::CommandSet;
use tokio::time::Instant;

use crate::advertise::preferred_address;
use crate::data_dir::DataDirs;
use crate::network::Dialer;
use crate::{component_config, join};

/// This environment variable makes the agent simulate the next release, with one more command set (the version of the
/// Raft commands that a server can apply). It is only for tests of rolling upgrades; a data directory used with it is
/// rejected without it.
const SIMULATE_NEXT_RELEASE_ENV: &str = "NOMADD_REHEARSE_NEXT_RELEASE";

/// The timeout of a leadership transfer at shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a leaving server waits to be removed. The leader may be waiting for another server's response.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(8);
/// How often the agent checks whether its server is up to date.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the local server may lag before the client uses other servers: longer than an election, and shorter than
/// the node's heartbeat timeout.
const FAILOVER_DELAY: Duration = Duration::from_secs(3);

/// The server of this agent.
pub struct ServerRole {
    pub server: Server,
    pub raft: Raft,
    pub recovered: RecoveryInfo,
    /// The RPC service for other agents.
    pub rpc_service: RpcService,
    pub gossip: Option<Gossip>,
    pub gossip_encrypted: bool,
}

impl ServerRole {
    /// Opens the Raft log, listens for RPC and joins the servers' gossip. The host pool is the separate gossip group of
    /// all agents.
    pub async fn start(
        config: &Config,
        name: &str,
        dirs: &DataDirs,
        host_pool_address: Option<SocketAddr>,
        network: &Network,
        runtime: &Runtime,
    ) -> anyhow::Result<Self> {
        let dialer = Arc::new(Dialer(network.clone()));
        let member =
            nomadd_raft::Server { name: format!("{name}.{}", config.region), address: config.advertise_rpc.clone() };
        let durability = if dirs.is_temporary() { Durability::NoSync } else { Durability::Sync };
        let mut raft_config = nomadd_raft::Config::new(dirs.server.join("raft"), member, durability, runtime.clone());
        raft_config.peers = Some(Arc::clone(&dialer) as _);
        let join_addresses = [&config.server.join.start[..], &config.server.join.retry[..]].concat();
        // A server with join addresses tries them before it bootstraps, because a cluster may exist there.
        let joins_first = !join_addresses.is_empty() && config.mode != Mode::Development;
        let is_single_server = config.server.bootstrap_expect == 1;
        raft_config.bootstrap =
            if is_single_server && !joins_first { Bootstrap::SingleServer } else { Bootstrap::Wait };
        raft_config.command_set = supported_command_set();
        component_config::apply_raft_limits(config, &mut raft_config.limits);
        let (raft, recovered) = Raft::open(raft_config).await.context("cannot open the Raft log")?;
        // Bind after opening the Raft log, so that a second agent on the same data directory gets the clearer error.
        let listeners = listen(config).await?;
        let id = raft.id().to_string();
        let mut server_config = component_config::server(config, name, &id, dirs.server.clone());
        server_config.dialer = Some(dialer);
        let server = Server::start(server_config, raft.clone(), runtime.clone()).context("cannot start the server")?;
        let rpc_service = RpcService::new(server.clone());
        for listener in listeners {
            listener.serve(network, Arc::new(rpc_service.clone()), runtime);
        }
        let keyring = load_gossip_keyring(config, &dirs.server)?;
        let gossip_encrypted = keyring.is_some();
        let gossip = if config.mode == Mode::Development {
            None
        } else {
            let mut tags = component_config::gossip_tags(config, &id);
            tags.extend(host_pool_address.map(|address| (HOST_POOL_ADDRESS_TAG.into(), address.to_string().into())));
            Some(start_gossip(config, name, tags, dirs, keyring, runtime).await?)
        };
        if let Some(gossip) = &gossip {
            if is_single_server && raft.configuration().members.is_empty() {
                // If no server responds, this one bootstraps the cluster.
                let _no_peers = join::join_once(gossip, &join_addresses, config.ports.serf).await;
            }
            Cluster::start(server.clone(), gossip.clone());
            join::start_join(gossip, &config.server.join, config.ports.serf).await?;
            join::spawn_retry_join(
                server.clone(),
                gossip.clone(),
                config.server.join.clone(),
                config.ports.serf,
                runtime,
            );
        }
        Ok(Self { server, raft, recovered, rpc_service, gossip, gossip_encrypted })
    }

    /// Leaves gracefully: transfers leadership and announces the departure.
    pub async fn leave(&self) {
        if self.server.is_leader() && !self.server.peer_servers().is_empty() {
            match tokio::time::timeout(TRANSFER_TIMEOUT, self.raft.transfer_leadership(None)).await {
                Ok(Ok(())) => tracing::info!("transferred leadership"),
                Ok(Err(error)) => tracing::warn!(%error, "leadership transfer failed"),
                Err(_) => tracing::warn!("leadership transfer timed out"),
            }
        }
        if let Some(gossip) = &self.gossip {
            gossip.leave().await;
            // Keep serving until removed: with two voters, both are needed to commit the removal.
            let removed = tokio::time::timeout(REMOVAL_TIMEOUT, self.raft.wait_until_removed());
            if !self.server.peer_servers().is_empty() && removed.await.is_err() {
                tracing::warn!(
                    "timed out waiting for the other servers to remove this one; check nomadctl operator raft \
                     list-peers on one of them"
                );
            }
        }
    }

    /// Stops without leaving. A leader transfers leadership first, which avoids an election timeout.
    pub async fn stop(&self) {
        if self.server.is_leader() && !self.server.peer_servers().is_empty() {
            // If the transfer fails, the other servers hold an election.
            let _best_effort = tokio::time::timeout(TRANSFER_TIMEOUT, self.raft.transfer_leadership(None)).await;
        }
        if let Some(gossip) = &self.gossip {
            gossip.stop().await;
        }
        self.raft.shutdown().await;
    }
}

/// The command set that this agent's server supports.
fn supported_command_set() -> CommandSet {
    match std::env::var_os(SIMULATE_NEXT_RELEASE_ENV) {
        None => CommandSet::CURRENT,
        Some(_) => {
            tracing::warn!("{SIMULATE_NEXT_RELEASE_ENV} is set: this agent simulates the next release, for tests only");
            CommandSet::NEXT
        }
    }
}

async fn listen(config: &Config) -> anyhow::Result<Vec<RpcListener>> {
    let mut listeners = Vec::new();
    for address in &config.rpc_addresses {
        match RpcListener::bind(*address).await {
            Ok(listener) => listeners.push(listener),
            // A development agent works without other agents.
            Err(error) if config.mode == Mode::Development => {
                tracing::warn!(%error, "other agents cannot reach this one");
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(listeners)
}

fn load_gossip_keyring(config: &Config, directory: &Path) -> anyhow::Result<Option<Keyring>> {
    let initial_key = Some(config.server.encrypt.0.as_str()).filter(|key| !key.is_empty());
    Keyring::load(&directory.join("serf.keyring"), initial_key).context("cannot use the gossip keys (server.encrypt)")
}

async fn start_gossip(
    config: &Config,
    name: &str,
    tags: BTreeMap<SharedStr, SharedStr>,
    dirs: &DataDirs,
    keyring: Option<Keyring>,
    runtime: &Runtime,
) -> anyhow::Result<Gossip> {
    let bind =
        config.serf_addresses.first().copied().unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], config.ports.serf)));
    let found = tokio::net::lookup_host(&config.advertise_serf)
        .await
        .with_context(|| format!("advertise.serf {:?} cannot be resolved", config.advertise_serf))?;
    let advertise = preferred_address(bind, found)
        .with_context(|| format!("advertise.serf {:?} has no address", config.advertise_serf))?;
    let settings = nomadd_gossip::Config {
        name: format!("{name}.{}", config.region).into(),
        bind,
        advertise,
        tags,
        keyring,
        directory: Some(dirs.server.join("serf")),
        timing: Timing::default(),
        runtime: runtime.clone(),
    };
    Gossip::start(settings).await.context("cannot start gossip")
}

/// Dials servers, and reaches the local one in-process.
#[derive(Debug)]
struct LocalFirstDialer {
    address: String,
    local: InProcessConnection,
    remote: Dialer,
}

impl Dial for LocalFirstDialer {
    fn dial(&self, address: &str) -> Arc<dyn Connection> {
        if address == self.address { Arc::new(self.local.clone()) } else { self.remote.dial(address) }
    }
}

/// The server list of a client whose agent also runs a server.
fn local_server_list(role: &ServerRole, config: &Config, network: &Network, runtime: &Runtime) -> ServerList {
    let local = InProcessConnection::new(Arc::new(role.rpc_service.clone()));
    let dial = LocalFirstDialer { address: config.advertise_rpc.clone(), local, remote: Dialer(network.clone()) };
    let servers = ServerList::start(Vec::new(), &config.region, Arc::new(dial), runtime.clone());
    servers.use_only_local(&config.advertise_rpc);
    if role.gossip.is_some() {
        runtime.tasks.spawn(TaskKind::Background, failover_loop(servers.clone(), role.server.clone()));
    }
    servers
}

/// Keeps the client on the local server, and fails over to the others while that one is unavailable because of a full
/// disk, a lost Raft log or a partition.
async fn failover_loop(servers: ServerList, server: Server) {
    let (mut last_healthy, mut failed_over) = (Instant::now(), false);
    loop {
        tokio::time::sleep(HEALTH_CHECK_INTERVAL).await;
        if server.wait_for_read_index().await.is_ok() {
            last_healthy = Instant::now();
            if std::mem::take(&mut failed_over) {
                tracing::info!("the local server is up to date again; the client has switched back to it");
                servers.use_only_local(&server.config().rpc_address);
            }
        } else if !failed_over && last_healthy.elapsed() > FAILOVER_DELAY {
            let peers = peer_servers(&server);
            if !peers.is_empty() {
                tracing::warn!("the local server is not up to date; the client is using other servers");
                servers.set(peers);
                failed_over = true;
            }
        }
    }
}

/// The RPC addresses of the cluster's other servers. Gossip may include servers of another cluster, so it is used only
/// by a server without a Raft log.
fn peer_servers(server: &Server) -> Vec<String> {
    let members = server.raft().configuration().members.into_iter();
    let mut addresses: Vec<String> = members.map(|member| member.server.address).collect();
    if addresses.is_empty() {
        let gossiped =
            server.cluster().map(|cluster| cluster.alive_servers_in(&server.config().region)).unwrap_or_default();
        addresses.extend(gossiped.into_iter().map(|member| member.rpc_address));
    }
    addresses.retain(|address| *address != *server.config().rpc_address);
    addresses
}

/// The client of this agent.
pub struct ClientRole {
    pub client: Client,
    /// The connection to the servers.
    pub connection: Arc<dyn Connection>,
    /// The server list of a client-only agent.
    pub servers: Option<ServerList>,
}

impl ClientRole {
    /// Starts the client, connected to the local server if there is one and otherwise to the configured servers.
    pub async fn start(
        config: &Config,
        client_config: ClientConfig,
        dirs: &DataDirs,
        server: Option<&ServerRole>,
        network: &Network,
        runtime: &Runtime,
    ) -> anyhow::Result<Self> {
        let (connection, servers): (Arc<dyn Connection>, _) = match server {
            Some(role) => (Arc::new(local_server_list(role, config, network, runtime)), None),
            None => {
                let settings = &config.client;
                let configured: Vec<String> =
                    settings.servers.iter().chain(&settings.join.start).chain(&settings.join.retry).cloned().collect();
                let dialer = Arc::new(Dialer(network.clone()));
                let servers = ServerList::start(Vec::new(), &config.region, dialer, runtime.clone());
                let saved_path = dirs.client_state.join("servers");
                join::spawn_server_discovery(
                    servers.clone(),
                    configured,
                    settings.join.clone(),
                    config.ports.rpc,
                    saved_path,
                    runtime,
                );
                (Arc::new(servers.clone()), Some(servers))
            }
        };
        let client = Client::start(client_config, Arc::clone(&connection), runtime.clone()).await;
        Ok(Self { client: client.context("cannot start the client")?, connection, servers })
    }
}
