//! The host pool: the gossip pool that contains every agent of a region, server or client.
//!
//! It lists the hosts and tells clients where the servers are. Every node has the pool's key, so members' claims are
//! not trusted: a member counts as a server only with a record that a server has signed. The pool starts once the
//! servers have sent credentials.

mod locate;
mod messages;
mod record;
#[cfg(test)]
mod tests;
mod traffic;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use nomadd_model::{Host, SharedStr};
use nomadd_runtime::{Runtime, TaskKind};

pub(crate) use self::locate::{LOCATE_MAGIC, respond as respond_to_locate};
pub use self::locate::{LocateResponse, locate};
pub use self::messages::{
    NodeCredentials, PoolCredentials, Probe, ProbeResult, ServerPush, WitnessObservation, WitnessReport, WitnessRequest,
};
pub use self::record::ServerRecord;
pub use self::traffic::idle_bytes_per_second;
use crate::{Config, Gossip, GossipKey, Keyring, KeyringError, Member, Sockets, StartError, Status, TagsError, Timing};

/// The node attribute that holds a node's address in the host pool.
pub const ADDRESS_ATTRIBUTE: &str = "unique.nomadd.gossip_address";
/// The tag, in the servers' own gossip pool, that holds a server's address in the host pool.
pub const HOST_POOL_ADDRESS_TAG: &str = "hosts_addr";

const NAME_TAG: &str = "n";
const REGION_TAG: &str = "r";
const DATACENTER_TAG: &str = "d";
const VERSION_TAG: &str = "v";
/// The node ID of a host that runs a client.
const NODE_TAG: &str = "c";
/// The RPC address of a host that runs a server.
const RPC_TAG: &str = "s";
const SIGNATURE_TAG: &str = "g";

/// Names are truncated to this many bytes, since all tags have to fit into one packet.
const MAX_NAME_LENGTH: usize = 100;
/// The minimum interval between refreshes of the server records.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// The facts that this agent publishes about itself.
#[derive(Clone, Debug)]
pub struct LocalHost {
    /// The agent's name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Its datacenter.
    pub datacenter: String,
    /// Its release.
    pub version: String,
    /// The ID of its server, if it runs one.
    pub server_id: Option<String>,
    /// The ID of its node, if it runs a client.
    pub node_id: Option<String>,
}

impl LocalHost {
    /// This agent as an entry of the host list.
    pub fn to_host(&self, address: String) -> Host {
        Host {
            id: self.node_id.clone().or_else(|| self.server_id.clone()).unwrap_or_default(),
            name: self.name.clone(),
            address,
            role: role_name(self.server_id.is_some(), self.node_id.is_some()).to_owned(),
            status: Status::Alive.as_str().to_owned(),
            datacenter: self.datacenter.clone(),
            version: self.version.clone(),
        }
    }

    fn member_name(&self) -> SharedStr {
        self.server_id.as_ref().or(self.node_id.as_ref()).map(|id| id.as_str().into()).unwrap_or_default()
    }

    fn tags(&self, record: Option<&ServerRecord>) -> BTreeMap<SharedStr, SharedStr> {
        let truncate = |text: &str| SharedStr::from(&text[..text.floor_char_boundary(MAX_NAME_LENGTH)]);
        let mut tags = BTreeMap::from([
            (NAME_TAG.into(), truncate(&self.name)),
            (REGION_TAG.into(), truncate(&self.region)),
            (DATACENTER_TAG.into(), truncate(&self.datacenter)),
            (VERSION_TAG.into(), truncate(&self.version)),
        ]);
        tags.extend(self.node_id.as_ref().map(|id| (NODE_TAG.into(), id.as_str().into())));
        if let Some(record) = record {
            tags.insert(RPC_TAG.into(), record.rpc.as_str().into());
            tags.insert(SIGNATURE_TAG.into(), record.signature.as_str().into());
        }
        tags
    }
}

/// The role of a host, as the host list shows it.
pub const fn role_name(is_server: bool, is_client: bool) -> &'static str {
    match (is_server, is_client) {
        (true, true) => "server+client",
        (true, false) => "server",
        (false, _) => "client",
    }
}

/// The status of a member, as the host list shows it.
pub const fn status_name(status: Status) -> &'static str {
    match status {
        Status::Leaving => Status::Left.as_str(),
        other => other.as_str(),
    }
}

/// An error applying the pool's credentials.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    /// A key is invalid.
    #[error(transparent)]
    Keys(#[from] KeyringError),
    /// The pool did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The tags are too large.
    #[error(transparent)]
    Tags(#[from] TagsError),
}

/// This agent's membership of the host pool; a clone shares it.
#[derive(Clone, Debug)]
pub struct HostGossipPool(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    local: LocalHost,
    sockets: Sockets,
    advertise: SocketAddr,
    timing: Timing,
    runtime: Runtime,
    state: Mutex<State>,
    /// Held while credentials are applied, which may restart the pool.
    apply_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    gossip: Option<Gossip>,
    credentials: PoolCredentials,
    /// Whether each server record in the member list verifies. Signatures are too slow to check at every change of the
    /// list.
    verified: BTreeMap<ServerRecord, bool>,
}

impl HostGossipPool {
    /// Creates a pool that starts once credentials are applied.
    pub fn new(local: LocalHost, sockets: Sockets, advertise: SocketAddr, timing: Timing, runtime: Runtime) -> Self {
        let (state, apply_lock) = Default::default();
        Self(Arc::new(Inner { local, sockets, advertise, timing, runtime, state, apply_lock }))
    }

    /// Where other members reach this one.
    pub fn address(&self) -> SocketAddr {
        self.0.advertise
    }

    /// The running pool, if there is one.
    pub fn gossip(&self) -> Option<Gossip> {
        self.lock().gossip.clone()
    }

    /// The credentials in use.
    pub fn credentials(&self) -> PoolCredentials {
        self.lock().credentials.clone()
    }

    /// Starts the pool or changes its keys. Switching encryption on or off restarts it.
    pub async fn apply_credentials(&self, mut credentials: PoolCredentials) -> Result<(), PoolError> {
        let _guard = self.0.apply_lock.lock().await;
        let keys = credentials.keys.iter().map(|key| GossipKey::from_base64(&key.0)).collect::<Result<Vec<_>, _>>();
        let keys = keys.map_err(KeyringError::from)?;
        let local_record = credentials.server.as_ref().filter(|record| record.member == *self.0.local.member_name());
        let tags = self.0.local.tags(local_record);
        let gossip = match self.gossip() {
            Some(gossip) if gossip.keyring().is_none() == keys.is_empty() => {
                if let Some(keyring) = gossip.keyring() {
                    keyring.replace(keys)?;
                }
                gossip.set_tags(tags).await?;
                gossip
            }
            previous => {
                if let Some(previous) = previous {
                    previous.stop().await;
                }
                self.start(keys, tags).await?
            }
        };
        {
            let mut state = self.lock();
            // A server of a new cluster briefly has no root key, from which the keys that verify server records derive.
            if credentials.verify_keys.is_empty() {
                credentials.verify_keys.clone_from(&state.credentials.verify_keys);
            }
            *state = State { gossip: Some(gossip), credentials, verified: BTreeMap::new() };
        }
        self.refresh_locate_response();
        Ok(())
    }

    /// Joins the seeds that are not known as alive and that datagrams reach in both directions. A host that cannot be
    /// reached stays out, since it would suspect every member and be suspected by them. Returns whether any seed is a
    /// member now.
    pub async fn join(&self, seeds: &[SocketAddr]) -> bool {
        let Some(gossip) = self.gossip() else { return false };
        let alive = gossip.members_where(|member| member.status == Status::Alive && seeds.contains(&member.address));
        let is_new = |seed: &&SocketAddr| alive.iter().all(|member| member.address != **seed);
        let new: Vec<SocketAddr> = seeds.iter().filter(is_new).copied().collect();
        let replies = join_all(new.iter().map(|seed| gossip.is_reachable_over_udp(*seed))).await;
        let mut joined = alive.iter().any(|member| member.address != self.0.advertise);
        for (seed, _) in new.iter().zip(replies).filter(|(_, replied)| *replied) {
            // The first join usually discovers the other seeds.
            if gossip.members_where(|member| member.address == *seed && member.status == Status::Alive).is_empty() {
                joined |= gossip.join(&[seed.to_string()]).await.joined > 0;
            }
        }
        joined
    }

    /// The addresses of up to `count` other members that are alive.
    pub fn peers(&self, count: usize) -> Vec<SocketAddr> {
        let mut selected = 0;
        let select = |member: &Member| {
            let is_selected = selected < count && member.status == Status::Alive && member.address != self.0.advertise;
            selected += usize::from(is_selected);
            is_selected
        };
        let members = self.gossip().map(|gossip| gossip.members_where(select)).unwrap_or_default();
        members.into_iter().map(|member| member.address).collect()
    }

    /// The servers that are alive and have proven their role.
    pub fn servers(&self) -> Vec<ServerRecord> {
        self.verified_servers()
            .into_iter()
            .filter(|(_, status)| *status == Status::Alive)
            .map(|(record, _)| record)
            .collect()
    }

    /// The other members of this region. One that claims to be a server without proof is not shown as one.
    pub fn hosts(&self) -> Vec<Host> {
        let Some(gossip) = self.gossip() else { return Vec::new() };
        let servers = self.verified_servers();
        let (local_name, local_tags) = (self.0.local.member_name(), self.0.local.tags(None));
        let members = gossip.members_where(|member| {
            member.name != local_name && member.tags.get(REGION_TAG) == local_tags.get(REGION_TAG)
        });
        let to_host = |member: Member| {
            let tag = |name: &str| member.tags.get(name).map(ToString::to_string);
            let is_server = servers.iter().any(|(record, _)| record.member == *member.name);
            let node = tag(NODE_TAG);
            (is_server || node.is_some()).then(|| Host {
                role: role_name(is_server, node.is_some()).to_owned(),
                id: node.unwrap_or_else(|| member.name.to_string()),
                name: tag(NAME_TAG).unwrap_or_default(),
                address: member.address.to_string(),
                status: status_name(member.status).to_owned(),
                datacenter: tag(DATACENTER_TAG).unwrap_or_default(),
                version: tag(VERSION_TAG).unwrap_or_default(),
            })
        };
        members.into_iter().filter_map(to_host).collect()
    }

    async fn start(&self, keys: Vec<GossipKey>, tags: BTreeMap<SharedStr, SharedStr>) -> Result<Gossip, PoolError> {
        let Inner { local, sockets, advertise, timing, runtime, .. } = &*self.0;
        let config = Config {
            name: local.member_name(),
            bind: *advertise,
            advertise: *advertise,
            tags,
            keyring: if keys.is_empty() { None } else { Some(Keyring::managed_by_servers(keys)?) },
            directory: None,
            timing: timing.clone(),
            runtime: runtime.clone(),
        };
        let gossip = Gossip::start_on(config, sockets).await?;
        let (pool, mut changes) = (Arc::downgrade(&self.0), gossip.changes());
        runtime.tasks.spawn(TaskKind::Gossip, async move {
            while changes.changed().await.is_ok() {
                let Some(pool) = pool.upgrade() else { return };
                Self(pool).refresh_locate_response();
                tokio::time::sleep(REFRESH_INTERVAL).await;
            }
        });
        Ok(gossip)
    }

    fn verified_servers(&self) -> Vec<(ServerRecord, Status)> {
        let mut state = self.lock();
        let State { gossip, credentials, verified } = &mut *state;
        let claimed_servers =
            gossip.as_ref().map(|gossip| gossip.members_where(|member| member.tags.contains_key(RPC_TAG)));
        let cached = std::mem::take(verified);
        let verify = |member: Member| {
            let record = ServerRecord {
                region: self.0.local.region.clone(),
                member: member.name.to_string(),
                gossip: member.address,
                rpc: member.tags.get(RPC_TAG)?.to_string(),
                signature: member.tags.get(SIGNATURE_TAG)?.to_string(),
            };
            let is_valid = cached.get(&record).copied().unwrap_or_else(|| record.verify(&credentials.verify_keys));
            verified.insert(record.clone(), is_valid);
            is_valid.then_some((record, member.status))
        };
        claimed_servers.into_iter().flatten().filter_map(verify).collect()
    }

    /// Updates the response to locate requests, in which an agent asks for the servers' addresses. It includes the
    /// server that sent the credentials, so that a member without working UDP can return that server too.
    fn refresh_locate_response(&self) {
        let mut servers = self.servers();
        let state = self.lock();
        servers.extend(state.credentials.server.clone().filter(|record| !servers.contains(record)));
        if let Some(gossip) = &state.gossip {
            gossip.set_locate_response(LocateResponse::new(servers).encode());
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
