//! Server membership: bootstraps the cluster, and reconciles the Raft configuration with gossip.
//!
//! A new cluster bootstraps once, when `bootstrap_expect` servers have joined. After that the leader adds, promotes and
//! removes servers as `autopilot` decides. Gossip is only a hint: a server's identity is confirmed by RPC before it is
//! added.
//!
//! A `CommandSet` is a version of the Raft commands, enabled once all servers support it (`leader::feature_gate`).

mod diagnosis;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_gossip::{Gossip, Member, Status};
use nomadd_model::{NodeId, SharedStr, Time};
use nomadd_raft::{MembershipError, ServerId};
use nomadd_rpc::connection::call;
use nomadd_rpc::{Method, RpcError, ServerHelloRequest, ServerHelloResponse};
use nomadd_runtime::TaskKind;
use nomadd_state::CommandSet;

use crate::autopilot::{
    Action, AutopilotSettings, GossipStatus, HealthHistory, RaftMember, ServerStatus, decide_actions,
};
use crate::peers::{ClusterMode, with_timeout};
use crate::server::Server;

/// How often membership is reconciled when gossip reports no change.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a `ServerHello` call or a membership change.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// This server's view of the cluster. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Cluster(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    server: Server,
    gossip: Gossip,
    health_history: Mutex<HealthHistory>,
    last_logged_message: Mutex<String>,
    /// The error of the last gossip join, if it failed.
    join_failure: Mutex<Option<String>>,
}

/// A server as described by its gossip tags.
#[derive(Clone, Debug)]
pub struct GossipServer {
    /// Its Raft ID.
    pub id: ServerId,
    /// `NAME.REGION`.
    pub name: SharedStr,
    /// Its region.
    pub region: SharedStr,
    /// `HOST:PORT` of its RPC port.
    pub rpc_address: String,
    /// Its `bootstrap_expect`.
    pub bootstrap_expect: u32,
    /// Its gossip status.
    pub status: Status,
}

/// Parses the tags of a gossip member; `None` if it is not a server.
pub fn parse_server(member: &Member) -> Option<GossipServer> {
    let tag = |name: &str| member.tags.get(name).map(SharedStr::as_ref);
    if tag("role") != Some("nomad") {
        return None;
    }
    let host = tag("rpc_addr")?;
    let rpc_address =
        if host.contains(':') { format!("[{host}]:{}", tag("port")?) } else { format!("{host}:{}", tag("port")?) };
    Some(GossipServer {
        id: ServerId(tag("id")?.parse().ok()?),
        name: member.name.clone(),
        region: tag("region")?.into(),
        rpc_address,
        bootstrap_expect: tag("expect").and_then(|text| text.parse().ok()).unwrap_or(0),
        status: member.status,
    })
}

impl Cluster {
    /// Starts the membership loop.
    pub fn start(server: Server, gossip: Gossip) -> Self {
        let runtime = server.runtime().clone();
        let cluster = Self(Arc::new(Inner {
            server,
            gossip,
            health_history: Mutex::default(),
            last_logged_message: Mutex::default(),
            join_failure: Mutex::default(),
        }));
        cluster.0.server.set_cluster(cluster.clone());
        let handle = cluster.clone();
        runtime.tasks.spawn_restarting(TaskKind::LeaderLoop, "autopilot", move || handle.clone().run());
        cluster
    }

    /// Records the outcome of a gossip join, for the diagnosis of a cluster that does not bootstrap.
    pub fn record_join_failure(&self, error: Option<String>) {
        *self.0.join_failure.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }

    /// Why this server has no leader, if it knows: what blocks the bootstrap, or which voters are unreachable.
    pub(crate) fn no_leader_cause(&self) -> Option<String> {
        let statuses = self.server_statuses();
        let voters: Vec<&ServerStatus> = statuses
            .values()
            .filter(|status| status.raft_member.as_ref().is_some_and(|raft_member| raft_member.voter))
            .collect();
        if voters.is_empty() {
            let last = self.0.last_logged_message.lock().unwrap_or_else(PoisonError::into_inner);
            return Some(last.clone()).filter(|last| !last.is_empty());
        }
        let is_unavailable =
            |status: &&&ServerStatus| matches!(status.gossip_status, Some(GossipStatus::Failed | GossipStatus::Left));
        let unavailable: Vec<&str> =
            voters.iter().filter(is_unavailable).map(|status| status.server.name.as_str()).collect();
        (unavailable.len() * 2 >= voters.len()).then(|| {
            format!(
                "no quorum, because {} of {} voters have failed or left: {}",
                unavailable.len(),
                voters.len(),
                unavailable.join(", ")
            )
        })
    }

    /// The gossip pool of the servers.
    pub fn gossip(&self) -> &Gossip {
        &self.0.gossip
    }

    /// Every server that gossip knows, of all regions.
    pub fn servers(&self) -> Vec<GossipServer> {
        self.0.gossip.members().iter().filter_map(parse_server).collect()
    }

    /// The alive servers of a region.
    pub fn alive_servers_in(&self, region: &str) -> Vec<GossipServer> {
        let mut servers = self.servers();
        servers.retain(|peer| peer.status == Status::Alive && peer.region == region);
        servers
    }

    /// All regions.
    pub fn regions(&self) -> Vec<String> {
        let mut regions: Vec<String> = self.servers().into_iter().map(|peer| peer.region.to_string()).collect();
        regions.push(self.0.server.config().region.to_string());
        regions.sort();
        regions.dedup();
        regions
    }

    /// The combined gossip and Raft view of each server in this region.
    pub fn server_statuses(&self) -> BTreeMap<ServerId, ServerStatus> {
        let server = &self.0.server;
        let health = server.raft().peer_health();
        let mut statuses: BTreeMap<ServerId, ServerStatus> = BTreeMap::new();
        for member in server.raft().configuration().members {
            let peer_health = health.iter().find(|health| health.id == member.id);
            let raft_member = RaftMember {
                server: member.server.clone(),
                voter: member.voter,
                leader: member.leader,
                last_contact: peer_health.and_then(|health| health.last_contact),
                lag: peer_health.map_or(0, |health| health.lag),
            };
            statuses.insert(
                member.id,
                ServerStatus { server: member.server, gossip_status: None, raft_member: Some(raft_member) },
            );
        }
        for peer in self.servers().into_iter().filter(|peer| peer.region == server.config().region) {
            let gossip_status = match peer.status {
                Status::Alive => GossipStatus::Alive,
                Status::Failed => GossipStatus::Failed,
                Status::Leaving | Status::Left => GossipStatus::Left,
            };
            let gossip_server = nomadd_raft::Server { name: peer.name.to_string(), address: peer.rpc_address };
            let entry = statuses.entry(peer.id).or_insert(ServerStatus {
                server: gossip_server.clone(),
                gossip_status: None,
                raft_member: None,
            });
            // A renamed server leaves its old name in gossip as failed or left.
            if entry.gossip_status != Some(GossipStatus::Alive) {
                entry.server = gossip_server;
                entry.gossip_status = Some(gossip_status);
            }
        }
        // Use this server's own name and address, because gossip may show another server with the same ID (a copied
        // data directory).
        if let Some(local) = statuses.get_mut(&server.raft().id()) {
            let config = server.config();
            let name = format!("{}.{}", config.name, config.region);
            local.server = nomadd_raft::Server { name, address: config.rpc_address.to_string() };
        }
        statuses
    }

    async fn run(self) {
        let mut changes = self.0.gossip.changes();
        let mut failures = BTreeSet::new();
        loop {
            let server = &self.0.server;
            if server.raft().configuration().members.is_empty() {
                self.bootstrap().await;
            } else if !server.is_leader_or_transferring() {
                // The history of an earlier leadership would be stale in the next one.
                *self.health_history() = HealthHistory::default();
                if !server.raft().has_leader() {
                    self.find_moved_servers().await;
                }
            } else if server.is_leader() {
                failures = self.reconcile(&failures).await;
            }
            // Reconcile after a gossip change or the interval, whichever comes first.
            let _changed_or_elapsed = tokio::time::timeout(RECONCILE_INTERVAL, changes.changed()).await;
            if changes.has_changed().is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Dials Raft members at the addresses that gossip shows. Only a leader can commit new addresses, and if most
    /// servers have moved at once, they cannot elect one until they reach each other.
    async fn find_moved_servers(&self) {
        let raft = self.0.server.raft();
        for (id, ServerStatus { server, gossip_status, raft_member }) in self.server_statuses() {
            let is_alive_peer = raft_member.is_some() && gossip_status == Some(GossipStatus::Alive) && id != raft.id();
            // `UnknownServer` means that the server became a member just now, as during bootstrap.
            if is_alive_peer
                && let Err(error) = raft.use_discovered_address(id, server).await
                && !matches!(error, MembershipError::UnknownServer { .. })
            {
                self.log_error_once(error.to_string());
            }
        }
    }

    /// Logs an error, unless it repeats the last message.
    fn log_error_once(&self, message: String) {
        if self.is_new_message(&message) {
            tracing::error!("{message}");
        }
    }

    /// Records a message, and returns whether it differs from the last one.
    fn is_new_message(&self, message: &str) -> bool {
        let mut last = self.0.last_logged_message.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = *last != message;
        if is_new {
            *last = message.to_owned();
        }
        is_new
    }

    async fn call_server_hello(&self, address: &str, bootstrap: bool) -> Result<ServerHelloResponse, RpcError> {
        let server = &self.0.server;
        let connection = server.dial(address)?;
        let request =
            ServerHelloRequest { id: server.raft().id().0, region: server.config().region.clone(), bootstrap };
        with_timeout(RPC_TIMEOUT, call(&*connection, Method::ServerHello, &request)).await
    }

    /// Bootstraps a new cluster once all expected servers have joined and none of them has a Raft log.
    ///
    /// Only the server with the lowest ID bootstraps, and only after every other has promised not to bootstrap with a
    /// different server. Two servers that see different members can therefore never both succeed.
    async fn bootstrap(&self) {
        let server = &self.0.server;
        let (local_id, expect) = (server.raft().id(), server.config().bootstrap_expect);
        if expect == 0 {
            self.log_waiting_reason();
            return;
        }
        let mut alive = self.alive_servers_in(&server.config().region);
        alive.sort_by_key(|peer| peer.id);
        // With `bootstrap_expect = 1` the other servers' values do not matter. Such a server must not start a second
        // cluster next to an existing one, or in place of a lost log.
        if expect == 1 && (server.raft().exclusion_reason().is_some() || self.cluster_may_exist().await) {
            return;
        }
        if let Some(peer) =
            alive.iter().find(|peer| expect > 1 && peer.bootstrap_expect != 0 && peer.bootstrap_expect != expect)
        {
            // Once a cluster exists, `bootstrap_expect` no longer matters.
            if self.cluster_may_exist().await {
                return;
            }
            self.log_error_once(format!(
                "{} has bootstrap_expect = {}, and this server has {expect}: the cluster cannot bootstrap until \
                 both match; change one of them and restart that server",
                peer.name, peer.bootstrap_expect
            ));
            return;
        }
        alive.retain(|peer| peer.bootstrap_expect == expect);
        if alive.len() < expect as usize {
            let join_failure = self.0.join_failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let cause = diagnosis::explain_missing_servers(
                &self.servers(),
                &server.config().region,
                expect,
                join_failure.as_deref(),
            );
            let message = format!("no cluster yet: {cause}");
            if self.is_new_message(&message) {
                tracing::info!("{message}");
            }
            return;
        }
        if let Some(first) = alive.first().filter(|first| first.id != local_id) {
            // That server bootstraps. It is called only so that this one can report a broken RPC path, too.
            match self.call_server_hello(&first.rpc_address, false).await {
                Ok(_) => self.0.last_logged_message.lock().unwrap_or_else(PoisonError::into_inner).clear(),
                Err(error) => self.warn_unreachable(first, &error),
            }
            return;
        }
        if !server.promise_bootstrap(local_id.0) {
            return;
        }
        let mut servers = Vec::new();
        for peer in &alive {
            let raft_server = nomadd_raft::Server { name: peer.name.to_string(), address: peer.rpc_address.clone() };
            servers.push((peer.id, raft_server));
            if peer.id == local_id {
                continue;
            }
            match self.call_server_hello(&peer.rpc_address, true).await {
                Ok(response) if response.bootstrapped => {
                    tracing::info!(server = %peer.name, "a cluster already exists; waiting for its leader to add this server");
                    return;
                }
                Ok(response) if response.id != peer.id.0 => {
                    self.log_error_once(format!(
                        "{} responds at the address of {}: check advertise.rpc on both",
                        response.name, peer.name
                    ));
                    return;
                }
                Ok(response) if !response.bootstrap_promised => return,
                Ok(_) => {}
                Err(error) => {
                    self.warn_unreachable(peer, &error);
                    return;
                }
            }
        }
        match server.raft().bootstrap(servers).await {
            Ok(()) => {
                tracing::info!(servers = alive.len(), "all expected servers have joined; cluster bootstrapped")
            }
            Err(error) => tracing::error!(%error, "failed to bootstrap the cluster"),
        }
    }

    /// A server without `bootstrap_expect` waits for the leader of its region to add it.
    fn log_waiting_reason(&self) {
        let join_failure = self.0.join_failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let cause =
            diagnosis::explain_not_added(&self.servers(), &self.0.server.config().region, join_failure.as_deref());
        let message = format!("no cluster yet: {cause}");
        if self.is_new_message(&message) {
            tracing::info!("{message}");
        }
    }

    fn warn_unreachable(&self, peer: &GossipServer, error: &RpcError) {
        let message = format!("no cluster yet: {}", diagnosis::explain_unreachable_rpc(peer, error));
        if self.is_new_message(&message) {
            tracing::warn!("{message}");
        }
    }

    /// Whether another server of this region is in a cluster, or is unreachable. A failed server counts, because it may
    /// return soon.
    async fn cluster_may_exist(&self) -> bool {
        let server = &self.0.server;
        for peer in self.servers() {
            let may_be_running = matches!(peer.status, Status::Alive | Status::Failed);
            if !may_be_running || peer.region != server.config().region || peer.id == server.raft().id() {
                continue;
            }
            let name = &peer.name;
            let reason = match self.call_server_hello(&peer.rpc_address, false).await {
                Ok(response) if !response.bootstrapped => continue,
                Ok(_) => format!("{name} is in a cluster already; waiting for its leader to add this server"),
                Err(_) => format!(
                    "{name} is unreachable and may be in a cluster, so this server does not bootstrap a new one; if \
                     it is permanently gone, run: nomadctl server force-leave {name}"
                ),
            };
            if self.is_new_message(&reason) {
                tracing::warn!("{reason}");
            }
            return true;
        }
        false
    }

    fn health_history(&self) -> MutexGuard<'_, HealthHistory> {
        self.0.health_history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reconciles the Raft configuration with gossip, and returns the failures. A failure that is already in
    /// `previous_failures` is not logged again.
    async fn reconcile(&self, previous_failures: &BTreeSet<String>) -> BTreeSet<String> {
        let server = &self.0.server;
        let (settings, now) = (server.autopilot_settings(), server.monotonic_now());
        let statuses = self.server_statuses();
        let actions = decide_actions(&statuses, &settings, &mut self.health_history(), now);
        let mut failures = BTreeSet::new();
        for action in actions {
            let result = tokio::time::timeout(RPC_TIMEOUT, self.perform(action.clone())).await;
            let Err(reason) = result.unwrap_or_else(|_| Err(format!("timed out after {} s", RPC_TIMEOUT.as_secs())))
            else {
                continue;
            };
            let failure = format!("{action:?}: {reason}");
            if !previous_failures.contains(&failure) {
                tracing::warn!(?action, %reason, "failed to change the Raft configuration; retrying");
            }
            failures.insert(failure);
        }
        if let Some(GossipServer { name, rpc_address, .. }) = self.find_duplicate().await {
            let message = format!(
                "{name} at {rpc_address} has the same ID as this server: the data directory of one was copied to the other, \
                 so they cannot form a cluster; on the copy, stop the agent, move DATA_DIR/server away, and start it \
                 without bootstrap_expect and with the other server's address in server_join"
            );
            if !previous_failures.contains(&message) {
                tracing::error!("{message}");
            }
            failures.insert(message);
        }
        failures
    }

    /// Finds another server with this server's ID. A single-server leader requests no votes, so only gossip reveals the
    /// duplicate.
    async fn find_duplicate(&self) -> Option<GossipServer> {
        let server = &self.0.server;
        let (local_id, config) = (server.raft().id(), server.config());
        let name = format!("{}.{}", config.name, config.region);
        let is_duplicate = |peer: &GossipServer| peer.id == local_id && *peer.name != *name;
        let duplicate = self.alive_servers_in(&config.region).into_iter().find(is_duplicate)?;
        // Gossip also shows a renamed server under its old name for a while.
        let response = self.call_server_hello(&duplicate.rpc_address, false).await.ok()?;
        (response.id == local_id.0 && response.name == duplicate.name).then_some(duplicate)
    }

    async fn perform(&self, action: Action) -> Result<(), String> {
        let (server, raft) = (&self.0.server, self.0.server.raft());
        match action {
            Action::Add(id, raft_server) => {
                let response =
                    self.call_server_hello(&raft_server.address, false).await.map_err(|error| error.to_string())?;
                if let Some(reason) = self.rejection_reason(id, &response) {
                    self.log_error_once(reason);
                    return Ok(());
                }
                server.set_cluster_mode(ClusterMode::MultiServer);
                raft.add_learner(id, raft_server.clone()).await.map_err(|error| error.to_string())?;
                tracing::info!(name = %raft_server.name, address = %raft_server.address, "added a server as a non-voter");
                Ok(())
            }
            Action::UpdateAddress(id, raft_server) => {
                // This server need not confirm its own identity.
                if id != raft.id() {
                    let response =
                        self.call_server_hello(&raft_server.address, false).await.map_err(|error| error.to_string())?;
                    if response.id != id.0 {
                        return Err(format!("another server responds at {}", raft_server.address));
                    }
                }
                raft.update_address(id, raft_server).await.map_err(|error| error.to_string())
            }
            Action::Promote(id) => {
                raft.promote(&[id]).await.map_err(|error| error.to_string())?;
                tracing::info!(%id, "promoted a server to voter");
                Ok(())
            }
            Action::Remove(id, reason) => {
                let removed = raft.remove_server(id).await.map_err(|error| error.to_string());
                server.update_cluster_mode();
                removed?;
                tracing::info!(%id, reason, "removed a server");
                Ok(())
            }
        }
    }

    /// The reason why a server cannot be added, if there is one.
    fn rejection_reason(&self, id: ServerId, response: &ServerHelloResponse) -> Option<String> {
        let server = &self.0.server;
        let name = &response.name;
        if response.id != id.0 {
            return Some(format!("{name} responds at the address of another server: check advertise.rpc on both"));
        }
        let enabled_set = server.state().command_set();
        if CommandSet::from_number(response.command_set) < enabled_set {
            return Some(format!(
                "{name} runs an older release, which supports Raft commands up to set {}, and this cluster uses set \
                 {enabled_set}: it is not added; upgrade it to the release of the other servers",
                CommandSet::from_number(response.command_set)
            ));
        }
        let member_ids: Vec<NodeId> = server.raft().configuration().members.iter().map(|member| member.id.0).collect();
        let has_unknown_members = response.members.iter().any(|member| !member_ids.contains(&member.id));
        let shares_a_member = response.members.iter().any(|member| member_ids.contains(&member.id));
        if response.bootstrapped && has_unknown_members && !shares_a_member {
            return Some(format!(
                "{name} belongs to another cluster and is not added: to join it to this one, stop it, move its \
                 data_dir away, and start it with this server's address in server_join"
            ));
        }
        None
    }

    /// The Autopilot configuration in force.
    pub fn settings(&self) -> AutopilotSettings {
        self.0.server.autopilot_settings()
    }
    /// The wall clock time since which each server has been healthy.
    pub fn healthy_since(&self) -> BTreeMap<ServerId, Time> {
        let (now, monotonic) = (self.0.server.now(), self.0.server.monotonic_now());
        self.health_history().healthy_since.iter().map(|(id, since)| (*id, now.plus(since.since(monotonic)))).collect()
    }
}
