//! Wires this agent into the host pool (the gossip group of all agents of a region, servers and clients): its port, its
//! credentials, joining, and the host list. Seeds are the addresses of members to join. `issuer` is the server's side,
//! which issues the pool's credentials and seeds.

mod server_discovery;
mod store;
mod subscription;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nomadd_config::{Config, Mode};
use nomadd_gossip::hosts::{HostGossipPool, LocalHost, NodeCredentials, PoolCredentials};
use nomadd_gossip::{Sockets, Timing};
use nomadd_model::Host;
use nomadd_rpc::connection::call;
use nomadd_rpc::{Connection, Method, Network};
use nomadd_runtime::{Backoff, Runtime, TaskKind};
use nomadd_server::Server;
use nomadd_server::members::hosts as issuer;
use tokio::sync::watch;

use self::store::MembershipStore;
use crate::advertise::preferred_address;
use crate::data_dir::DataDirs;
use crate::roles::{ClientRole, ServerRole};

/// The gossip port of an agent that uses the default HTTP port. Any other agent probably shares its host, so it binds a
/// free port.
const DEFAULT_PORT: u16 = 4649;
const DEFAULT_HTTP_PORT: u16 = 4646;
/// How often a server checks whether the pool's credentials have changed.
const CREDENTIALS_INTERVAL: Duration = Duration::from_secs(1);
/// After its first seconds, a server refreshes its seeds, to find unknown members, once per this many
/// `CREDENTIALS_INTERVAL`s.
const SEED_REFRESH_INTERVALS: u64 = 10;
const MIN_JOIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_JOIN_BACKOFF: Duration = Duration::from_secs(60);
/// How long the host list waits for a server to report the hosts outside the pool.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// The bound gossip port. It is bound before the server and client start, because both advertise it.
pub struct HostPoolPort {
    sockets: Sockets,
    /// Where other members reach it.
    pub advertise: SocketAddr,
    store: MembershipStore,
}

/// This agent's view of the region's hosts. Clones share the same state.
#[derive(Clone)]
pub struct Hosts {
    local: LocalHost,
    pool: Option<HostGossipPool>,
    server: Option<Server>,
    node_connection: Option<(Arc<dyn Connection>, NodeCredentials)>,
}

/// The state shared by a member's async tasks.
struct MembershipState {
    pool: HostGossipPool,
    store: MembershipStore,
    seeds: watch::Sender<Vec<SocketAddr>>,
    runtime: Runtime,
}

impl HostPoolPort {
    /// Binds the port. A failure is fatal only for an explicitly configured port, because an agent works without
    /// gossip.
    pub async fn bind(config: &Config, dirs: &DataDirs) -> anyhow::Result<Option<Self>> {
        if config.mode == Mode::Development {
            return Ok(None);
        }
        match Self::try_bind(config, dirs).await {
            Ok(port) => Ok(Some(port)),
            Err(error) if config.ports.gossip.is_some() => Err(error),
            Err(error) => {
                tracing::warn!("this agent does not gossip with the other hosts: {error:#}");
                Ok(None)
            }
        }
    }

    async fn try_bind(config: &Config, dirs: &DataDirs) -> anyhow::Result<Self> {
        let store = MembershipStore::open(config, dirs);
        let ip = config.serf_addresses.first().map_or([0, 0, 0, 0].into(), SocketAddr::ip);
        let resolved = tokio::net::lookup_host(&config.advertise_serf).await;
        let advertise = resolved.ok().and_then(|resolved| preferred_address(SocketAddr::new(ip, 0), resolved));
        let mut advertise =
            advertise.with_context(|| format!("advertise.serf {:?} has no address", config.advertise_serf))?;
        let (preferred, fallback) = candidate_ports(config, store.saved().port);
        let mut bound = None;
        for port in preferred {
            if bound.is_none() {
                bound = Sockets::bind(SocketAddr::new(ip, port)).await.ok();
            }
        }
        let sockets = match bound {
            Some(sockets) => sockets,
            None => Sockets::bind(SocketAddr::new(ip, fallback)).await.map_err(|error| {
                let cause = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
                anyhow::anyhow!(
                    "cannot listen on {} ({cause}): choose another port in ports.gossip",
                    SocketAddr::new(ip, fallback)
                )
            })?,
        };
        advertise.set_port(sockets.port());
        Ok(Self { sockets, advertise, store })
    }
}

/// The ports to try first, and the fallback that must succeed. Reusing the last run's port keeps the agent's address
/// stable.
fn candidate_ports(config: &Config, previous: u16) -> (Vec<u16>, u16) {
    let ports = config.ports;
    if let Some(port) = ports.gossip {
        return (Vec::new(), port);
    }
    let uses_default_port = ports.http == DEFAULT_HTTP_PORT && ports.rpc != DEFAULT_PORT && ports.serf != DEFAULT_PORT;
    let previous = Some(previous).filter(|port| ![0, DEFAULT_PORT, ports.rpc, ports.serf].contains(port));
    (uses_default_port.then_some(DEFAULT_PORT).into_iter().chain(previous).collect(), 0)
}

impl Hosts {
    /// Starts the async tasks that keep this agent in the pool.
    pub fn start(
        config: &Config,
        name: &str,
        port: Option<HostPoolPort>,
        (server, client): (Option<&ServerRole>, Option<&ClientRole>),
        network: &Network,
        runtime: &Runtime,
    ) -> Self {
        let local = LocalHost {
            name: name.to_owned(),
            region: config.region.clone(),
            datacenter: config.datacenter.clone(),
            version: crate::VERSION.to_owned(),
            server_id: server.map(|role| role.raft.id().to_string()),
            node_id: client.map(|role| role.client.node_id().to_string()),
        };
        let server = server.map(|role| role.server.clone());
        let node_connection = client.map(|role| {
            (
                Arc::clone(&role.connection),
                NodeCredentials { node: role.client.node_id(), secret: role.client.secret().0 },
            )
        });
        let Some(HostPoolPort { sockets, advertise, store }) = port else {
            return Self { local, pool: None, server, node_connection };
        };
        let pool = HostGossipPool::new(local.clone(), sockets, advertise, Timing::for_host_pool(), runtime.clone());
        let seeds = watch::Sender::default();
        let membership = Arc::new(MembershipState { pool: pool.clone(), store, seeds, runtime: runtime.clone() });
        runtime.tasks.spawn(TaskKind::Gossip, Arc::clone(&membership).join_loop());
        if let Some(server) = &server {
            runtime.tasks.spawn(TaskKind::Gossip, Arc::clone(&membership).sync_from_local_server(server.clone()));
        }
        if let (Some(role), Some((connection, credentials))) = (client, node_connection.clone()) {
            let subscriber = subscription::Subscriber {
                client: role.client.clone(),
                connection,
                credentials,
                network: network.clone(),
                membership: Arc::clone(&membership),
                accepts_credentials: server.is_none(),
            };
            runtime.tasks.spawn(TaskKind::Gossip, subscriber.run());
        }
        if let Some(servers) = client.and_then(|role| role.servers.clone()) {
            runtime.tasks.spawn(TaskKind::Gossip, server_discovery::run(membership, servers, config.region.clone()));
        }
        Self { local, pool: Some(pool), server, node_connection }
    }

    /// All hosts, by name: the members of the pool, and those that only a server knows because they do not gossip.
    pub async fn list(&self) -> Vec<Host> {
        let known_to_server = match (&self.server, &self.node_connection) {
            (Some(server), _) => issuer::list(server),
            (None, Some((connection, credentials))) => {
                let request = tokio::time::timeout(LIST_TIMEOUT, call(&**connection, Method::NodeHosts, credentials));
                request.await.ok().and_then(Result::ok).unwrap_or_default()
            }
            (None, None) => Vec::new(),
        };
        let members = self.pool.as_ref().map(HostGossipPool::hosts).unwrap_or_default();
        let local = self.local.to_host(self.pool.as_ref().map(|pool| pool.address().to_string()).unwrap_or_default());
        merge(known_to_server, members, local)
    }

    /// Announces to the other members that this agent is leaving.
    pub async fn leave(&self) {
        if let Some(gossip) = self.pool.as_ref().and_then(HostGossipPool::gossip) {
            gossip.leave().await;
        }
    }
}

/// One entry for each host. A server whose node has not registered yet is known under two IDs, but has one name and
/// address.
fn merge(known_to_server: Vec<Host>, mut members: Vec<Host>, local: Host) -> Vec<Host> {
    members.push(local);
    let ids: BTreeSet<String> = members.iter().map(|host| host.id.clone()).collect();
    let name_and_address = |host: &Host| (host.name.clone(), host.address.clone());
    let known_addresses: BTreeSet<_> = members.iter().map(name_and_address).collect();
    let is_new = |host: &Host| {
        !ids.contains(&host.id) && (host.role != "server" || !known_addresses.contains(&name_and_address(host)))
    };
    members.extend(known_to_server.into_iter().filter(is_new));
    members.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    members
}

impl MembershipState {
    async fn apply_credentials(&self, credentials: PoolCredentials) {
        if let Err(error) = self.pool.apply_credentials(credentials).await {
            tracing::warn!("this agent does not gossip with the other hosts: {error}");
        }
    }

    /// Joins whenever there are new seeds, and retries while this agent is alone.
    async fn join_loop(self: Arc<Self>) {
        let mut seeds = self.seeds.subscribe();
        let mut backoff = Backoff::new(MIN_JOIN_BACKOFF, MAX_JOIN_BACKOFF).with_jitter(&self.runtime.random, 0.25);
        loop {
            let current = seeds.borrow_and_update().clone();
            let has_other_seeds = current.iter().any(|seed| *seed != self.pool.address());
            let is_done = !has_other_seeds || self.pool.join(&current).await;
            self.store.save(&self.pool, &current, &self.runtime).await;
            let delay = backoff.next_delay();
            if is_done {
                backoff.reset();
            }
            tokio::select! {
                _ = seeds.changed() => {}
                () = tokio::time::sleep(delay), if !is_done => {}
            }
        }
    }

    /// Applies the local server's credentials and seeds. A server issues its own credentials.
    async fn sync_from_local_server(self: Arc<Self>, server: Server) {
        let mut applied = None;
        for tick in 0_u64.. {
            let credentials = issuer::refresh_credentials(&server);
            if applied.as_ref() != Some(&credentials) {
                self.apply_credentials(credentials.clone()).await;
                applied = Some(credentials);
            }
            if tick < SEED_REFRESH_INTERVALS || tick % SEED_REFRESH_INTERVALS == 0 {
                self.seeds.send_replace(issuer::seeds(&server));
            }
            tokio::time::sleep(CREDENTIALS_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use nomadd_config::{Interfaces, SourceFile};

    use super::*;

    #[test]
    fn default_gossip_port_is_used_only_with_the_default_http_port() {
        let candidates = |ports: &str, previous| {
            let text = format!("data_dir = \"/d\"\nbind_addr = \"10.0.0.7\"\nports {{\n{ports}\n}}\n");
            let sources = [SourceFile { name: "a.hcl".to_owned(), text }];
            let loaded = nomadd_config::load(Mode::Normal, &sources, &[], &Interfaces::default()).unwrap();
            candidate_ports(&loaded.config, previous)
        };
        assert_eq!(candidates("", 0), (vec![4649], 0));
        assert_eq!(candidates("", 40_000), (vec![4649, 40_000], 0));
        assert_eq!(candidates("http = 5656", 4649), (vec![], 0));
        assert_eq!(candidates("http = 5656", 40_000), (vec![40_000], 0));
        assert_eq!(candidates("serf = 4649", 0), (vec![], 0));
        assert_eq!(candidates("gossip = 7000", 40_000), (vec![], 7000));
    }

    #[test]
    fn merge_prefers_pool_members_and_removes_duplicates() {
        let host = |id: &str, name: &str, role: &str, status: &str| Host {
            id: id.to_owned(),
            name: name.to_owned(),
            role: role.to_owned(),
            status: status.to_owned(),
            ..Host::default()
        };
        let local = host("n1", "own", "server+client", "alive");
        let (failed, outside) = (host("n2", "failed", "client", "failed"), host("n3", "behind-nat", "client", "alive"));
        let known_to_server =
            vec![host("s1", "own", "server", "alive"), host("n2", "failed", "client", "alive"), outside.clone()];
        assert_eq!(merge(known_to_server, vec![failed.clone()], local.clone()), [outside, failed, local]);
    }
}
