//! Who leads and who the servers are, as the room publishes it; and handing the leadership over before it stops, or when its disk
//! is nearly full.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_runtime::TaskKind;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use super::Room;
use crate::handle::Leadership;
use crate::shared::Core;
use crate::wire::Why;

/// A leader that has not heard a majority for so long no longer says that it leads.
const ALONE: Duration = Duration::from_secs(3);
/// Whoever changes the voters makes one step after the other within a few round trips; for longer nothing waits between them.
const HALF_CHANGED: Duration = Duration::from_secs(2);
/// How long a graceful stop waits for another server to lead.
const HAND_OVER: Duration = Duration::from_millis(200);
/// A server without room hands the leadership on only so often: maybe none has any.
const MAKE_WAY: Duration = Duration::from_secs(600);
/// Another one that has led for so long since has some.
const HAS_ROOM: Duration = Duration::from_secs(60);

impl Room {
    /// Publishes who leads and who the servers are; whether it must be looked at again when more is applied, and whether from
    /// time to time.
    pub(super) fn lead(&mut self, core: &Core) -> (bool, bool) {
        let metrics = core.raft.metrics().borrow_watched().clone();
        let leads = metrics.state == ServerState::Leader;
        let term = metrics.vote.leader_id.term;
        let applied = self.shared.published.applied.load().last.is_some_and(|id| id.leader_id.term == term);
        self.count_role(metrics.state, term);
        self.members(core, &metrics, leads);
        if leads && applied && self.recovered {
            self.recovered = false;
            // An entry of its own says so to everybody, those too that were left out.
            let raft = core.raft.clone();
            let all = metrics.membership_config.membership().nodes().map(|(id, server)| (*id, server.clone()));
            let all = openraft::ChangeMembers::SetNodes(all.collect());
            self.config.runtime.tasks.spawn(TaskKind::Background, async move {
                if let Err(error) = raft.change_membership(all, true).await {
                    tracing::warn!(%error, "cannot write the recovered membership to the log");
                }
            });
        }
        self.finish_change(core, &metrics, leads && applied);
        let several = leads && metrics.membership_config.voter_ids().nth(1).is_some();
        let heard = if several {
            metrics.last_quorum_acked.is_some_and(|at| at.into_inner().elapsed() < ALONE)
        } else {
            // The only voter needs nobody's word, unless others say that it is no longer the only one.
            !matches!(self.shared.refusal(), Some((Why::Lost, _)))
        };
        let now = Leadership { term, leader: metrics.current_leader, leading: leads && applied && heard };
        self.shared.leadership.send_if_modified(|before| {
            let changed = *before != now;
            if before.leading && !now.leading {
                let since = metrics.last_quorum_acked.map(|at| at.into_inner().elapsed()).unwrap_or_default();
                let now = Instant::now();
                self.shared.note_contact(now.checked_sub(since).unwrap_or(now));
            }
            if changed {
                *before = now;
            }
            changed
        });
        (leads && !applied, several)
    }

    /// Counts how often this server has begun to be what it is.
    fn count_role(&mut self, state: ServerState, term: u64) {
        let name = match state {
            ServerState::Leader => "nomad.raft.state.leader",
            ServerState::Candidate => "nomad.raft.state.candidate",
            ServerState::Follower | ServerState::Learner => "nomad.raft.state.follower",
            ServerState::Shutdown => return,
        };
        // Who leads again in another term was elected again, however short the time between was.
        let role = Some((name, if state == ServerState::Leader { term } else { 0 }));
        if std::mem::replace(&mut self.role, role) != role {
            metrics::counter!(name).increment(1);
        }
    }

    /// A change of the voters is two entries: in between the voters before and after both need a majority. When whoever made it
    /// was gone before the second (a leader that ended, a caller that waited no longer), the leader writes it.
    fn finish_change(&mut self, core: &Core, metrics: &openraft::RaftMetrics<crate::types::Types>, leads: bool) {
        let newest = &metrics.membership_config;
        let is_half = newest.membership().get_joint_config().len() > 1;
        let is_committed = metrics.committed_membership_config.log_id() == newest.log_id();
        if !(leads && is_half && is_committed) {
            self.half_changed = None;
            return;
        }
        let (at, since) = *self.half_changed.get_or_insert((*newest.log_id(), Instant::now()));
        if at != *newest.log_id() {
            self.half_changed = None;
        } else if since.elapsed() > HALF_CHANGED {
            self.half_changed = None;
            let raft = core.raft.clone();
            self.config.runtime.tasks.spawn(TaskKind::Background, async move {
                let nothing = openraft::ChangeMembers::AddVoterIds(std::collections::BTreeSet::new());
                match raft.change_membership(nothing, true).await {
                    Ok(_) => tracing::info!("completed an interrupted membership change"),
                    Err(error) => tracing::warn!(%error, "cannot complete an interrupted membership change"),
                }
            });
        }
    }

    /// Takes note of the servers of the cluster.
    fn members(&mut self, core: &Core, metrics: &openraft::RaftMetrics<crate::types::Types>, leads: bool) {
        let newest = &metrics.membership_config;
        let at = newest.log_id().map_or(0, |id| id.index);
        let servers: BTreeMap<_, _> = newest.membership().nodes().map(|(id, server)| (*id, server.clone())).collect();
        // A server that is alone and leads never wakes without work.
        core.raft.runtime_config().tick(!(leads && servers.len() == 1));
        if !self.folder.was_member()
            && !core.log.is_empty()
            && core.log.last().is_some()
            && let Err(error) = self.folder.mark_member(&*self.config.disk)
        {
            tracing::warn!(%error, "cannot write the file that marks this server as a member");
        }
        let id = self.shared.id;
        if servers.contains_key(&id) {
            self.member = true;
        } else if self.member && !servers.is_empty() && metrics.committed_membership_config.log_id() == newest.log_id()
        {
            let text = format!(
                "this server ({}, {id}) was removed from the cluster at log entry {at}: it can join again with its \
                 current data",
                self.shared.me.name
            );
            self.member = false;
            self.shared.refuse(Why::Removed, &text);
        }
        self.shared.membership.store(at, Ordering::Relaxed);
        if **self.shared.servers.load() != servers {
            // Where one was found does not count again when it has moved on and is back.
            let mut moved = BTreeMap::clone(&self.shared.moved.load());
            moved.retain(|id, found| servers.get(id) == Some(&found.0));
            self.shared.moved.store(Arc::new(moved));
            self.shared.servers.store(Arc::new(servers));
        }
    }

    /// A leader whose disk is nearly full refuses all writes of the cluster: another server leads then, whose disk may have room.
    pub(super) async fn make_way(&mut self, core: &Core) {
        let free = self.config.disk.free(&self.config.folder);
        if !free.is_ok_and(|free| free < self.config.limits.free) {
            return;
        }
        let counts = |(made, led): &(Instant, Instant)| made.elapsed() < MAKE_WAY && led.elapsed() < HAS_ROOM;
        let (before, now) = (self.made_way.filter(counts), Instant::now());
        self.made_way = Some((before.map_or(now, |(made, _)| made), now));
        if before.is_none() {
            let path = self.config.folder.display();
            tracing::warn!(%path, "the disk is nearly full: transferring leadership to another server");
            self.hand_over(core).await;
        }
    }

    /// Lets another server lead, as before this one stops.
    pub(super) async fn hand_over(&self, core: &Core) {
        let metrics = core.raft.metrics().borrow_watched().clone();
        if metrics.state != ServerState::Leader {
            return;
        }
        let Some(to) = crate::members::successor(&metrics, self.shared.id) else { return };
        if self.shared.hand_over(core, to).await.is_err() {
            return;
        }
        let wait = core.raft.wait(Some(HAND_OVER));
        let moved = wait.metrics(
            |metrics| metrics.state != ServerState::Leader && metrics.current_leader.is_some_and(|id| id != metrics.id),
            "another server leads",
        );
        if moved.await.is_err() {
            tracing::warn!("the leadership transfer timed out: the other servers will elect a new leader");
        }
    }
}
