//! Membership changes (bootstrap, add, promote, remove, leadership transfer) and peer health as the leader sees it.
//!
//! A server must identify itself before it is added. One that lost its disk or has a copied directory is rejected with
//! an explanation, and is notified itself, so that it takes no part in Raft ("is excluded"). Autopilot and the operator
//! endpoints call this module. `Raft::core` returns the running openraft instance.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, InitializeError, RaftError};
use openraft::{ChangeMembers, Instant as _, RaftMetrics, ServerState};

use crate::error::{MembershipError, ProposeError};
use crate::handle::{Raft, leader_of};
use crate::membership::{Member, Server, ServerId};
use crate::network::Peer;
use crate::types::RaftTypes;
use crate::wire::{ControlMessage, ControlResponse, RejectReason, Rejection};

/// The timeout of an identify request.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a membership change waits for one that is in progress.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// A server must have responded within this time to be promoted or to count toward quorum.
const MAX_CONTACT_AGE: Duration = Duration::from_secs(2);

/// The health of one server, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHealth {
    /// Its id.
    pub id: ServerId,
    /// Its name and address.
    pub server: Server,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it is the leader.
    pub leader: bool,
    /// The time since the last contact. `None` if there was none, or if this server is not the leader.
    pub last_contact: Option<Duration>,
    /// The last entry it is known to have.
    pub match_index: u64,
    /// The number of entries that it lacks.
    pub lag: u64,
}

/// The most up-to-date voter to take over. Ties go to the next id, so that repeated transfers reach every server.
pub(crate) fn choose_successor(metrics: &RaftMetrics<RaftTypes>, local_id: ServerId) -> Option<ServerId> {
    let is_in_contact = |id: &ServerId| {
        let contact = metrics.heartbeat.as_ref().and_then(|by_server| by_server.get(id).copied().flatten());
        contact.is_some_and(|instant| instant.into_inner().elapsed() < MAX_CONTACT_AGE)
    };
    let last_replicated =
        |id: &ServerId| metrics.replication.as_ref().and_then(|by_server| by_server.get(id).copied().flatten());
    let voters = metrics.membership_config.voter_ids().filter(|id| *id != local_id && is_in_contact(id));
    voters.max_by_key(|id| (last_replicated(id), *id > local_id, Reverse(*id)))
}

impl Raft {
    /// Bootstraps a cluster of these servers, which must include this one. One of them may call it, or all with the
    /// same list. Repeating it with the same servers does nothing.
    pub fn bootstrap(&self, servers: Vec<(ServerId, Server)>) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let list_error = |reason: String| MembershipError::InvalidServerList { reason };
            let mut members = BTreeMap::new();
            for (id, server) in servers {
                for (other_id, existing) in &members {
                    let existing: &Server = existing;
                    if *other_id == id || existing.name == server.name || existing.address == server.address {
                        let (first, second) = (&existing.name, &server.name);
                        return Err(list_error(format!("{first} and {second} have the same name, address or id")));
                    }
                }
                members.insert(id, server);
            }
            if !members.contains_key(&self.id()) {
                return Err(list_error(format!("this server ({}) is not among them", self.id())));
            }
            let core = self.core()?;
            for (id, server) in members.iter().filter(|(id, _)| **id != self.id()) {
                self.identify(*id, server).await?;
            }
            match core.raft.initialize(members.clone()).await {
                Ok(()) => Ok(()),
                Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                    let existing = self.configuration().members;
                    let is_same = existing.iter().map(|member| member.id).eq(members.keys().copied());
                    let names =
                        || existing.iter().map(|member| member.server.name.as_str()).collect::<Vec<_>>().join(", ");
                    if is_same { Ok(()) } else { Err(MembershipError::AlreadyBootstrapped { servers: names() }) }
                }
                Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                    Err(list_error("this server is missing".into()))
                }
                Err(RaftError::Fatal(_)) => Err(self.stopped_error()),
            }
        })
    }

    /// Adds a server as a non-voting learner. Does nothing if it is already a member.
    pub async fn add_learner(&self, id: ServerId, server: Server) -> Result<(), MembershipError> {
        self.require_leader()?;
        let members = self.configuration().members;
        if let Some(member) = members.iter().find(|member| member.id == id) {
            if member.server == server {
                return Ok(());
            }
            return self.update_address(id, server).await;
        }
        let conflicting = members
            .iter()
            .find(|existing| existing.server.name == server.name || existing.server.address == server.address);
        if let Some(existing) = conflicting {
            let (joining, member) = (Box::new(server.clone()), Box::new(existing.server.clone()));
            let error = MembershipError::IdConflict { joining, joining_id: id, member, member_id: existing.id };
            self.peer(id, &server)
                .notify_excluded(Rejection { reason: RejectReason::Removed, message: error.to_string() })
                .await;
            return Err(error);
        }
        self.identify(id, &server).await?;
        self.shared().clear_acknowledged(id);
        self.change_membership(ChangeMembers::AddNodes(BTreeMap::from([(id, server)])), RemovedVoters::KeepAsLearners)
            .await
    }

    /// Promotes learners to voters. They must have responded recently.
    pub async fn promote(&self, ids: &[ServerId]) -> Result<(), MembershipError> {
        self.require_leader()?;
        let health = self.peer_health();
        for id in ids {
            let peer = health.iter().find(|peer| peer.id == *id).ok_or(MembershipError::UnknownServer { id: *id })?;
            if *id != self.id() && peer.last_contact.is_none_or(|age| age > MAX_CONTACT_AGE) {
                return Err(MembershipError::Unreachable {
                    name: peer.server.name.clone(),
                    address: peer.server.address.clone(),
                    reason: "it has not responded recently, and an unreachable voter puts quorum at risk".to_owned(),
                });
            }
        }
        self.change_membership(ChangeMembers::AddVoterIds(ids.iter().copied().collect()), RemovedVoters::KeepAsLearners)
            .await
    }

    /// Demotes voters to learners.
    pub async fn demote(&self, ids: &[ServerId]) -> Result<(), MembershipError> {
        self.require_leader()?;
        let ids: BTreeSet<ServerId> = ids.iter().copied().collect();
        self.require_remaining_voter(&ids)?;
        self.change_membership(ChangeMembers::RemoveVoters(ids), RemovedVoters::KeepAsLearners).await
    }

    /// Removes a server and notifies it. A leader that removes itself stays leader until another is elected. Fails if
    /// the remaining reachable voters would have no quorum.
    pub async fn remove_server(&self, id: ServerId) -> Result<(), MembershipError> {
        self.require_leader()?;
        let members = self.configuration().members;
        let member = members.iter().find(|member| member.id == id).ok_or(MembershipError::UnknownServer { id })?;
        if member.voter {
            let ids = BTreeSet::from([id]);
            self.require_remaining_voter(&ids)?;
            self.require_remaining_quorum(member).await?;
            self.change_membership(ChangeMembers::RemoveVoters(ids), RemovedVoters::Remove).await?;
        } else {
            self.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id])), RemovedVoters::KeepAsLearners)
                .await?;
        }
        if id != self.id() {
            let message = format!(
                "this server ({}, {id}) was removed from the cluster: it can join again with its current data",
                member.server.name
            );
            self.peer(id, &member.server).notify_excluded(Rejection { reason: RejectReason::Removed, message }).await;
        }
        self.shared().clear_acknowledged(id);
        Ok(())
    }

    /// Changes a member's address. Fails if both addresses respond with its id.
    pub async fn update_address(&self, id: ServerId, server: Server) -> Result<(), MembershipError> {
        self.require_leader()?;
        let members = self.configuration().members;
        let member = members.iter().find(|member| member.id == id).ok_or(MembershipError::UnknownServer { id })?;
        if member.server == server {
            return Ok(());
        }
        if id != self.id()
            && member.server.address != server.address
            && let Err(error) = self.responds_at_new_address(id, &member.server, &server).await
        {
            self.peer(id, &server)
                .notify_excluded(Rejection { reason: RejectReason::DuplicateId, message: error.to_string() })
                .await;
            return Err(error);
        }
        self.change_membership(ChangeMembers::SetNodes(BTreeMap::from([(id, server)])), RemovedVoters::KeepAsLearners)
            .await
    }

    /// Uses a member's new address without a membership change, if it responds there. This lets a leaderless cluster
    /// elect a leader after most servers have moved.
    ///
    /// Fails like `update_address`, but excludes no server, because this server's membership may be outdated.
    pub async fn use_discovered_address(&self, id: ServerId, server: Server) -> Result<(), MembershipError> {
        let shared = self.shared();
        let configured = shared.servers.load().get(&id).cloned().ok_or(MembershipError::UnknownServer { id })?;
        let is_current = shared.server(id).is_some_and(|found| found.address == server.address);
        if !is_current && self.responds_at_new_address(id, &configured, &server).await? {
            tracing::info!(name = %server.name, before = %configured.address, now = %server.address, "a server has moved");
            let mut addresses = BTreeMap::clone(&shared.discovered_addresses.load());
            addresses.insert(id, (configured, server));
            shared.discovered_addresses.store(Arc::new(addresses));
        }
        Ok(())
    }

    /// Whether a member responds at its new address. Fails if another process responds with its id at the old one,
    /// which shows in a different `instance`: a random number per process.
    async fn responds_at_new_address(
        &self,
        id: ServerId,
        previous: &Server,
        current: &Server,
    ) -> Result<bool, MembershipError> {
        let message = || ControlMessage::Identify { header: self.shared().request_header(id) };
        let request = async |server: &Server| {
            Peer::with_fixed_address(Arc::clone(self.shared()), id, server)
                .send_control(&message(), IDENTIFY_TIMEOUT)
                .await
        };
        let (old, new) = tokio::join!(request(previous), request(current));
        let Some(new) = new.ok().filter(|response| response.id == id) else { return Ok(false) };
        if old.is_ok_and(|old| old.id == id && old.instance != new.instance) {
            return Err(MembershipError::DuplicateId {
                id,
                first: previous.address.clone(),
                second: current.address.clone(),
            });
        }
        Ok(true)
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter, and waits for the transfer.
    pub fn transfer_leadership(&self, to: Option<ServerId>) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let core = self.core()?;
            let metrics = core.raft.metrics().borrow_watched().clone();
            if metrics.state != ServerState::Leader {
                return Err(self.not_leader_error());
            }
            let to = match to {
                Some(to) => to,
                None => choose_successor(&metrics, self.id()).ok_or(MembershipError::TransferFailed {
                    to: "another server".to_owned(),
                    reason: "no other voter has responded recently",
                })?,
            };
            if !metrics.membership_config.voter_ids().any(|id| id == to) {
                return Err(MembershipError::UnknownServer { id: to });
            }
            if to == self.id() {
                return Ok(());
            }
            self.shared().start_leadership_transfer(&core, to).await.map_err(|_| self.stopped_error())?;
            let wait = core.raft.wait(Some(TRANSFER_TIMEOUT));
            let transferred = wait.metrics(
                |metrics| metrics.current_leader == Some(to) && metrics.state != ServerState::Leader,
                "the other server is the leader",
            );
            transferred.await.map(|_| ()).map_err(|_| MembershipError::TransferFailed {
                to: self.shared().servers.load().get(&to).map_or_else(|| to.to_string(), |server| server.name.clone()),
                reason: "it did not win the election; is it reachable from the others, and not far behind?",
            })
        })
    }

    /// The health of all servers. Only the leader has contact and lag figures.
    pub fn peer_health(&self) -> Vec<PeerHealth> {
        let configuration = self.configuration();
        let metrics = self.core().ok().map(|core| core.raft.metrics().borrow_watched().clone());
        let last_index = metrics.as_ref().and_then(|metrics| metrics.last_log_index).unwrap_or(0);
        let is_leader = metrics.as_ref().is_some_and(|metrics| metrics.state == ServerState::Leader);
        let local_id = self.id();
        let health = configuration.members.into_iter().map(|member| {
            let id = member.id;
            let leader_metrics = metrics.as_ref().filter(|_| is_leader);
            let contact = leader_metrics.and_then(|metrics| metrics.heartbeat.as_ref()?.get(&id).copied().flatten());
            let match_index =
                leader_metrics.and_then(|metrics| metrics.replication.as_ref()?.get(&id).copied().flatten());
            let (last_contact, match_index) = if is_leader && id == local_id {
                (Some(Duration::ZERO), last_index)
            } else {
                (contact.map(|instant| instant.into_inner().elapsed()), match_index.map_or(0, |id| id.index))
            };
            PeerHealth {
                id,
                server: member.server,
                voter: member.voter,
                leader: member.leader,
                last_contact,
                match_index,
                lag: if is_leader { last_index.saturating_sub(match_index) } else { 0 },
            }
        });
        health.collect()
    }

    /// Why this server is excluded from Raft (lost disk, copied directory, or removal), as a message for the operator.
    pub fn exclusion_reason(&self) -> Option<Arc<str>> {
        self.shared().exclusion_reason().map(|(_, text)| text)
    }

    /// Why this server is currently not participating: its Raft log is unusable or it is excluded. It then knows no
    /// leader, although the other servers may have one.
    pub fn unavailable_reason(&self) -> Option<Arc<str>> {
        match self.core() {
            Ok(_) => self.exclusion_reason(),
            Err(ProposeError::Storage { reason }) => Some(format!("its log cannot be used: {reason}").into()),
            Err(error) => Some(error.to_string().into()),
        }
    }

    /// Waits until this server has been removed or otherwise excluded.
    pub async fn wait_until_removed(&self) {
        let mut exclusion = self.shared().exclusion.subscribe();
        // The sender lives as long as this handle.
        drop(exclusion.wait_for(Option::is_some).await);
    }

    fn peer(&self, id: ServerId, server: &Server) -> Peer {
        Peer::with_fixed_address(Arc::clone(self.shared()), id, server)
    }

    /// Asks a server to identify itself, and fails if it is the wrong server or is excluded.
    async fn identify(&self, expected: ServerId, server: &Server) -> Result<ControlResponse, MembershipError> {
        let message = ControlMessage::Identify { header: self.shared().request_header(expected) };
        let Server { name, address } = server.clone();
        let response = self.peer(expected, server).send_control(&message, IDENTIFY_TIMEOUT).await.map_err(|error| {
            MembershipError::Unreachable {
                name: name.clone(),
                address: address.clone(),
                reason: nomadd_text::error_chain(&error),
            }
        })?;
        if response.id != expected {
            return Err(MembershipError::WrongServer { address, found: response.id, expected });
        }
        match &response.exclusion {
            Some(reason) => Err(MembershipError::Excluded { name, reason: reason.clone() }),
            None => Ok(response),
        }
    }

    /// Makes a membership change, waiting for one that is in progress.
    fn change_membership(
        &self,
        changes: ChangeMembers<ServerId, Server>,
        removed_voters: RemovedVoters,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let deadline = tokio::time::Instant::now() + CHANGE_TIMEOUT;
            loop {
                let core = self.core()?;
                let changing =
                    core.raft.change_membership(changes.clone(), removed_voters == RemovedVoters::KeepAsLearners);
                let changed = self.shared().while_leading(changing).await.ok_or(MembershipError::Uncertain)?;
                let error = match changed {
                    Ok(_) => return Ok(()),
                    Err(RaftError::Fatal(_)) => return Err(self.stopped_error()),
                    Err(RaftError::APIError(error)) => error,
                };
                match error {
                    // As in `propose`: on a busy host the quorum lease occasionally expires.
                    ClientWriteError::ForwardToLeader(forward)
                        if forward.reason == ForwardReason::LeaseExpired && tokio::time::Instant::now() < deadline =>
                    {
                        if let Err(ProposeError::NotLeader { leader }) = self.read_barrier().await {
                            return Err(MembershipError::NotLeader { leader });
                        }
                    }
                    ClientWriteError::ForwardToLeader(forward) => {
                        return Err(MembershipError::NotLeader { leader: leader_of(forward) });
                    }
                    ClientWriteError::ChangeMembershipError(
                        ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
                    ) if tokio::time::Instant::now() < deadline => {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                    ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(missing)) => {
                        return Err(MembershipError::UnknownServer { id: missing.node_id });
                    }
                    ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
                        return Err(MembershipError::Busy);
                    }
                    other => {
                        tracing::warn!(error = %other, "the Raft membership change failed");
                        return Err(MembershipError::Uncertain);
                    }
                }
            }
        })
    }

    fn require_leader(&self) -> Result<(), MembershipError> {
        let core = self.core()?;
        if crate::rpc_handler::is_leader(&core) { Ok(()) } else { Err(self.not_leader_error()) }
    }
    fn not_leader_error(&self) -> MembershipError {
        let leader = self.leadership().borrow().leader;
        let servers = self.shared().servers.load();
        let leader = leader.filter(|id| *id != self.id());
        let leader =
            leader.map(|id| crate::error::Leader { id, server: servers.get(&id).cloned().unwrap_or_default() });
        MembershipError::NotLeader { leader }
    }
    fn require_remaining_voter(&self, ids: &BTreeSet<ServerId>) -> Result<(), MembershipError> {
        let members = self.configuration().members;
        match ids.iter().find(|id| !members.iter().any(|member| member.id == **id)) {
            Some(id) => Err(MembershipError::UnknownServer { id: *id }),
            None if members.iter().any(|member| member.voter && !ids.contains(&member.id)) => Ok(()),
            None => Err(MembershipError::LastVoter { id: ids.first().copied().unwrap_or_default() }),
        }
    }
    /// Fails unless the reachable voters have a quorum without `removed`. Waits briefly, because a new leader may not
    /// have had a response from every server yet.
    async fn require_remaining_quorum(&self, removed: &Member) -> Result<(), MembershipError> {
        let deadline = tokio::time::Instant::now() + MAX_CONTACT_AGE;
        loop {
            self.require_leader()?;
            let others = self.peer_health().into_iter().filter(|peer| peer.voter && peer.id != removed.id);
            let is_reachable = |peer: &PeerHealth| peer.last_contact.is_some_and(|age| age <= MAX_CONTACT_AGE);
            let (reachable, unreachable): (Vec<_>, Vec<_>) = others.partition(is_reachable);
            if reachable.len() > unreachable.len() {
                return Ok(());
            }
            if tokio::time::Instant::now() >= deadline {
                let unreachable: Vec<_> = unreachable.into_iter().map(|peer| peer.server.name).collect();
                return Err(MembershipError::QuorumRequired {
                    name: removed.server.name.clone(),
                    unreachable: unreachable.join(", "),
                });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    fn stopped_error(&self) -> MembershipError {
        let reason: Arc<str> = "Raft has stopped".into();
        MembershipError::Propose(self.core().err().unwrap_or(ProposeError::Storage { reason }))
    }
}

/// What happens to removed voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemovedVoters {
    /// They stay as learners.
    KeepAsLearners,
    /// They are removed from the cluster.
    Remove,
}
