//! Autopilot in the deterministic cluster simulation. Gossip is simulated; the decisions are the real autopilot's,
//! applied to Raft as the agent does (`nomadd_server::cluster`). Also simulates the human operator who removes servers
//! that lost their disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nomadd_raft::{MembershipError, PeerHealth, Raft, ServerId};
use nomadd_server::autopilot::{Action, GossipStatus, HealthHistory, RaftMember, ServerStatus, decide_actions};
use nomadd_server::operator::{self, PeerRef};
use nomadd_server::{Caller, Server};

use super::net::Net;
use super::workload::Workload;

/// The timeout of a membership change.
const TIMEOUT: Duration = Duration::from_secs(5);

/// One server's gossip view of the others.
#[derive(Default)]
struct GossipView(BTreeMap<ServerId, (nomadd_raft::Server, GossipStatus)>);

impl GossipView {
    /// Updates the view with a delay, and occasionally marks a live server as dead.
    fn refresh(&mut self, net: &Net, local: &Server) {
        let (id, address) = (local.raft().id(), &local.config().rpc_address);
        let announced_servers: BTreeMap<_, _> = net.announced_servers.lock().unwrap().values().cloned().collect();
        // A server that came back with a new ID replaces its old entry.
        self.0.retain(|id, _| announced_servers.contains_key(id));
        for (peer_id, server) in announced_servers {
            let is_reachable =
                peer_id == id || net.is_reachable(address, &server.address) && !net.random.chance_per_thousand(5);
            let previous = self.0.get(&peer_id).map(|(_, gossip_status)| *gossip_status);
            let gossip_status = match previous {
                Some(previous) if peer_id != id && net.random.chance_per_thousand(500) => previous,
                _ if is_reachable => GossipStatus::Alive,
                _ => GossipStatus::Failed,
            };
            self.0.insert(peer_id, (server, gossip_status));
        }
    }

    /// The status of each server, as the leader sees it.
    fn server_statuses(&self, raft: &Raft) -> BTreeMap<ServerId, ServerStatus> {
        let to_status = |peer: PeerHealth| {
            let PeerHealth { id, server, voter, leader, last_contact, match_index: _, lag } = peer;
            let raft_member = RaftMember { server: server.clone(), voter, leader, last_contact, lag };
            (id, ServerStatus { server, gossip_status: None, raft_member: Some(raft_member) })
        };
        let mut statuses: BTreeMap<_, _> = raft.peer_health().into_iter().map(to_status).collect();
        for (id, (server, gossip_status)) in &self.0 {
            let raft_member = statuses.remove(id).and_then(|status| status.raft_member);
            statuses
                .insert(*id, ServerStatus { server: server.clone(), gossip_status: Some(*gossip_status), raft_member });
        }
        statuses
    }
}

/// Runs autopilot on one server until the server stops.
pub async fn run_autopilot(server: Server, net: Arc<Net>) {
    let (mut gossip, mut history) = (GossipView::default(), HealthHistory::default());
    loop {
        tokio::time::sleep(net.random.duration_between_ms(100, 500)).await;
        gossip.refresh(&net, &server);
        if !server.is_leader() {
            history = HealthHistory::default();
            continue;
        }
        let (statuses, now) = (gossip.server_statuses(server.raft()), server.runtime().clock.monotonic_now());
        let actions = decide_actions(&statuses, &server.autopilot_settings(), &mut history, now);
        for action in actions {
            let description = format!("{action:?}");
            let result = tokio::time::timeout(TIMEOUT, apply_action(server.raft(), action)).await;
            let result = result.map(|outcome| outcome.map_err(|error| error.to_string()));
            net.trace.log(format!("autopilot of {}: {description}: {result:?}", server.config().name));
        }
    }
}

async fn apply_action(raft: &Raft, action: Action) -> Result<(), MembershipError> {
    match action {
        Action::Add(id, server) => raft.add_learner(id, server).await,
        Action::UpdateAddress(id, server) => raft.update_address(id, server).await,
        Action::Promote(id) => raft.promote(&[id]).await,
        Action::Remove(id, _) => raft.remove_server(id).await,
    }
}

/// Removes a server as an operator would, until a timeout. If it is the leader, leadership is transferred instead.
pub async fn remove_server(workload: &Workload, id: ServerId, timeout: Duration) {
    let Some((index, leader)) = workload.leader() else { return };
    let removal = async move {
        if leader.raft.id() == id {
            return leader.raft.transfer_leadership(None).await.map_err(|error| error.to_string());
        }
        let id = id.to_string();
        let result = operator::remove_peer(&leader.server, &Caller::anonymous(), PeerRef::Id(&id)).await;
        result.map_err(|error| error.to_string())
    };
    let result = tokio::time::timeout(timeout, removal).await;
    workload.trace.log(format!("the operator asked s{index} to remove {id}: {result:?}"));
}

/// Keeps removing the old Raft IDs of servers that came back with a new ID; only then is the new one admitted.
pub async fn remove_replaced_servers(workload: Arc<Workload>, net: Arc<Net>) {
    loop {
        tokio::time::sleep(net.random.duration_between_ms(300, 2000)).await;
        let members = workload.leader().map(|(_, leader)| leader.raft.configuration().members).unwrap_or_default();
        let announced_servers = net.announced_servers.lock().unwrap().clone();
        let is_replaced = |member: &nomadd_raft::Member| {
            announced_servers.get(&member.server.name).is_some_and(|(id, _)| *id != member.id)
        };
        if let Some(replaced) = members.into_iter().find(is_replaced) {
            remove_server(&workload, replaced.id, TIMEOUT).await;
        }
    }
}
