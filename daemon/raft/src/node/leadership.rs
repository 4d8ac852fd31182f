//! Publishes the leadership and membership to the rest of this process, and transfers leadership before a shutdown or
//! when the disk is nearly full.
//!
//! `Core` is the running openraft instance with its log. An excluded server takes no part in Raft, because it was
//! removed or its data was lost or copied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_runtime::TaskKind;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use super::RaftNode;
use crate::handle::Leadership;
use crate::shared::Core;
use crate::wire::RejectReason;

/// A leader without contact to a quorum for this long stops reporting itself as the leader.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// A joint configuration normally lasts a few round trips. After this long its initiator is assumed to be gone.
const JOINT_CONFIG_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a graceful stop waits for another server to become the leader.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_millis(200);
/// The minimum interval between leadership transfers for lack of disk space, because all servers may be full.
const LOW_SPACE_TRANSFER_INTERVAL: Duration = Duration::from_secs(600);
/// If another server led for this long since the last transfer, it has space, and the interval does not apply.
const LOW_SPACE_RESET_AFTER: Duration = Duration::from_secs(60);

impl RaftNode {
    /// Publishes the leadership and membership. Returns whether to call again when more Raft log entries are applied,
    /// and whether to call periodically.
    pub(super) fn publish_leadership(&mut self, core: &Core) -> (bool, bool) {
        let metrics = core.raft.metrics().borrow_watched().clone();
        let is_leader = metrics.state == ServerState::Leader;
        let term = metrics.vote.leader_id.term;
        let is_caught_up =
            self.shared.published_state.applied.load().last_log_id.is_some_and(|id| id.leader_id.term == term);
        self.record_role_change(metrics.state, term);
        self.publish_membership(core, &metrics, is_leader);
        if is_leader && is_caught_up && self.peers_file_applied {
            self.peers_file_applied = false;
            // Write the membership from `peers.json` (the operator's recovery from quorum loss) as a new entry, so that
            // all servers learn it, including those that were left out.
            let raft = core.raft.clone();
            let nodes = metrics.membership_config.membership().nodes().map(|(id, server)| (*id, server.clone()));
            let nodes = openraft::ChangeMembers::SetNodes(nodes.collect());
            self.config.runtime.tasks.spawn(TaskKind::Background, async move {
                if let Err(error) = raft.change_membership(nodes, true).await {
                    tracing::warn!(%error, "cannot write the recovered membership to the log");
                }
            });
        }
        self.finish_joint_configuration(core, &metrics, is_leader && is_caught_up);
        let leads_other_voters = is_leader && metrics.membership_config.voter_ids().nth(1).is_some();
        let has_quorum = if leads_other_voters {
            metrics.last_quorum_acked.is_some_and(|acked_at| acked_at.into_inner().elapsed() < QUORUM_TIMEOUT)
        } else {
            // A single voter needs no quorum, unless other servers have reported that it lost entries.
            !matches!(self.shared.exclusion_reason(), Some((RejectReason::LostLog, _)))
        };
        let current =
            Leadership { term, leader: metrics.current_leader, is_leader: is_leader && is_caught_up && has_quorum };
        self.shared.leadership.send_if_modified(|published| {
            let changed = *published != current;
            if published.is_leader && !current.is_leader {
                let elapsed =
                    metrics.last_quorum_acked.map(|acked_at| acked_at.into_inner().elapsed()).unwrap_or_default();
                let now = Instant::now();
                self.shared.record_leader_contact(now.checked_sub(elapsed).unwrap_or(now));
            }
            if changed {
                *published = current;
            }
            changed
        });
        (is_leader && !is_caught_up, leads_other_voters)
    }

    /// Counts role changes in the metrics.
    fn record_role_change(&mut self, state: ServerState, term: u64) {
        let name = match state {
            ServerState::Leader => "nomad.raft.state.leader",
            ServerState::Candidate => "nomad.raft.state.candidate",
            ServerState::Follower | ServerState::Learner => "nomad.raft.state.follower",
            ServerState::Shutdown => return,
        };
        // A leader in a new term was elected again, however briefly it was not the leader.
        let role = Some((name, if state == ServerState::Leader { term } else { 0 }));
        if std::mem::replace(&mut self.role, role) != role {
            metrics::counter!(name).increment(1);
        }
    }

    /// Completes an abandoned joint configuration. A change of voters takes two entries, and if the previous leader or
    /// the caller went away after the first, the current leader writes the second.
    fn finish_joint_configuration(
        &mut self,
        core: &Core,
        metrics: &openraft::RaftMetrics<crate::types::RaftTypes>,
        is_leader: bool,
    ) {
        let latest_membership = &metrics.membership_config;
        let is_joint = latest_membership.membership().get_joint_config().len() > 1;
        let is_committed = metrics.committed_membership_config.log_id() == latest_membership.log_id();
        if !(is_leader && is_joint && is_committed) {
            self.joint_config_since = None;
            return;
        }
        let (joint_log_id, since) =
            *self.joint_config_since.get_or_insert((*latest_membership.log_id(), Instant::now()));
        if joint_log_id != *latest_membership.log_id() {
            self.joint_config_since = None;
        } else if since.elapsed() > JOINT_CONFIG_TIMEOUT {
            self.joint_config_since = None;
            let raft = core.raft.clone();
            self.config.runtime.tasks.spawn(TaskKind::Background, async move {
                let empty_change = openraft::ChangeMembers::AddVoterIds(std::collections::BTreeSet::new());
                match raft.change_membership(empty_change, true).await {
                    Ok(_) => tracing::info!("completed an interrupted membership change"),
                    Err(error) => tracing::warn!(%error, "cannot complete an interrupted membership change"),
                }
            });
        }
    }

    /// Publishes the membership and detects this server's removal.
    fn publish_membership(
        &mut self,
        core: &Core,
        metrics: &openraft::RaftMetrics<crate::types::RaftTypes>,
        is_leader: bool,
    ) {
        let latest_membership = &metrics.membership_config;
        let membership_index = latest_membership.log_id().map_or(0, |id| id.index);
        let servers: BTreeMap<_, _> =
            latest_membership.membership().nodes().map(|(id, server)| (*id, server.clone())).collect();
        // A single server needs no timer ticks, so it never wakes while idle.
        core.raft.runtime_config().tick(!(is_leader && servers.len() == 1));
        if !self.data_dir.log_held_entries()
            && !core.log.is_empty()
            && core.log.last().is_some()
            && let Err(error) = self.data_dir.mark_log_held_entries(&*self.config.disk)
        {
            tracing::warn!(%error, "cannot write the file that marks this server as a member");
        }
        let id = self.shared.id;
        if servers.contains_key(&id) {
            self.is_member = true;
        } else if self.is_member
            && !servers.is_empty()
            && metrics.committed_membership_config.log_id() == latest_membership.log_id()
        {
            let text = format!(
                "this server ({}, {id}) was removed from the cluster at log entry {membership_index}: it can join again with its \
                 current data",
                self.shared.local_server.name
            );
            self.is_member = false;
            self.shared.exclude(RejectReason::Removed, &text);
        }
        self.shared.membership_index.store(membership_index, Ordering::Relaxed);
        if **self.shared.servers.load() != servers {
            // Addresses discovered while there was no leader override the recorded ones. Forget them once the
            // membership changes, so that they do not apply again if a server moves back.
            let mut still_discovered = BTreeMap::clone(&self.shared.discovered_addresses.load());
            still_discovered.retain(|id, addresses| servers.get(id) == Some(&addresses.0));
            self.shared.discovered_addresses.store(Arc::new(still_discovered));
            self.shared.servers.store(Arc::new(servers));
        }
    }

    /// Transfers leadership if this server's disk is nearly full, because it would reject all of the cluster's writes.
    pub(super) async fn transfer_if_disk_full(&mut self, core: &Core) {
        let free = self.config.disk.free_bytes(&self.config.directory);
        if !free.is_ok_and(|free| free < self.config.limits.min_free_bytes) {
            return;
        }
        let is_recent = |(transferred_at, led_at): &(Instant, Instant)| {
            transferred_at.elapsed() < LOW_SPACE_TRANSFER_INTERVAL && led_at.elapsed() < LOW_SPACE_RESET_AFTER
        };
        let (recent_transfer, now) = (self.low_space_transfer.filter(is_recent), Instant::now());
        self.low_space_transfer = Some((recent_transfer.map_or(now, |(transferred_at, _)| transferred_at), now));
        if recent_transfer.is_none() {
            let path = self.config.directory.display();
            tracing::warn!(%path, "the disk is nearly full: transferring leadership to another server");
            self.transfer_leadership(core).await;
        }
    }

    /// Transfers leadership to the best successor and waits briefly for the election.
    pub(super) async fn transfer_leadership(&self, core: &Core) {
        let metrics = core.raft.metrics().borrow_watched().clone();
        if metrics.state != ServerState::Leader {
            return;
        }
        let Some(to) = crate::members::choose_successor(&metrics, self.shared.id) else { return };
        if self.shared.start_leadership_transfer(core, to).await.is_err() {
            return;
        }
        let wait = core.raft.wait(Some(SHUTDOWN_TRANSFER_TIMEOUT));
        let transferred = wait.metrics(
            |metrics| metrics.state != ServerState::Leader && metrics.current_leader.is_some_and(|id| id != metrics.id),
            "another server is the leader",
        );
        if transferred.await.is_err() {
            tracing::warn!("the leadership transfer timed out: the other servers will elect a new leader");
        }
    }
}
