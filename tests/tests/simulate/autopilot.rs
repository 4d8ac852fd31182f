//! Autopilot in the simulation. Gossip is simulated; the decisions are the real autopilot's, applied to Raft as the
//! agent does (`nomadd_server::cluster`). Also the operator who removes servers that lost their disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nomadd_raft::{MembershipError, PeerHealth, Raft, ServerId};
use nomadd_server::autopilot::{Action, GossipStatus, HealthHistory, RaftMember, ServerStatus, decide};
use nomadd_server::operator::{self, PeerRef};
use nomadd_server::{Caller, Server};

use super::net::Net;
use super::workload::Workload;

/// The timeout of a membership change.
const TIMEOUT: Duration = Duration::from_secs(5);

/// One server's gossip view of the others.
#[derive(Default)]
struct Gossip(BTreeMap<ServerId, (nomadd_raft::Server, GossipStatus)>);

impl Gossip {
    /// Updates the view with a delay, and occasionally marks a live server as dead.
    fn listen(&mut self, net: &Net, local: &Server) {
        let (id, address) = (local.raft().id(), &local.config().rpc_address);
        let pool: BTreeMap<_, _> = net.pool.lock().unwrap().values().cloned().collect();
        // A server that came back with a new ID replaces its old entry.
        self.0.retain(|id, _| pool.contains_key(id));
        for (other, server) in pool {
            let is_reachable = other == id || net.is_reachable(address, &server.address) && !net.random.chance(5);
            let before = self.0.get(&other).map(|(_, gossip_status)| *gossip_status);
            let gossip_status = match before {
                Some(before) if other != id && net.random.chance(500) => before,
                _ if is_reachable => GossipStatus::Alive,
                _ => GossipStatus::Failed,
            };
            self.0.insert(other, (server, gossip_status));
        }
    }

    /// The status of each server, as the leader sees it.
    fn server_statuses(&self, raft: &Raft) -> BTreeMap<ServerId, ServerStatus> {
        let to_status = |peer: PeerHealth| {
            let PeerHealth { id, server, voter, leader, last_contact, matched: _, lag } = peer;
            let raft_member = RaftMember { server: server.clone(), voter, leader, last_contact, lag };
            (id, ServerStatus { server, gossip_status: None, raft_member: Some(raft_member) })
        };
        let mut known: BTreeMap<_, _> = raft.health().into_iter().map(to_status).collect();
        for (id, (server, gossip_status)) in &self.0 {
            let raft_member = known.remove(id).and_then(|known| known.raft_member);
            known
                .insert(*id, ServerStatus { server: server.clone(), gossip_status: Some(*gossip_status), raft_member });
        }
        known
    }
}

/// Runs autopilot on one server until the server stops.
pub async fn autopilot(server: Server, net: Arc<Net>) {
    let (mut gossip, mut history) = (Gossip::default(), HealthHistory::default());
    loop {
        tokio::time::sleep(net.random.millis(100, 500)).await;
        gossip.listen(&net, &server);
        if !server.leads() {
            history = HealthHistory::default();
            continue;
        }
        let (known, now) = (gossip.server_statuses(server.raft()), server.runtime().clock.monotonic_now());
        let actions = decide(&known, &server.autopilot(), &mut history, now);
        for action in actions {
            let description = format!("{action:?}");
            let result = tokio::time::timeout(TIMEOUT, perform(server.raft(), action)).await;
            let result = result.map(|done| done.map_err(|error| error.to_string()));
            net.trace.log(format!("autopilot of {}: {description}: {result:?}", server.config().name));
        }
    }
}

async fn perform(raft: &Raft, action: Action) -> Result<(), MembershipError> {
    match action {
        Action::Add(id, server) => raft.add_learner(id, server).await,
        Action::Move(id, server) => raft.update_address(id, server).await,
        Action::Promote(id) => raft.promote(&[id]).await,
        Action::Remove(id, _) => raft.remove(id).await,
    }
}

/// Removes a server as an operator would, until a timeout. If it is the leader, leadership is transferred instead.
pub async fn remove(workload: &Workload, id: ServerId, timeout: Duration) {
    let Some((index, leader)) = workload.leader() else { return };
    let removed = async move {
        if leader.raft.id() == id {
            return leader.raft.transfer(None).await.map_err(|error| error.to_string());
        }
        let id = id.to_string();
        let removed = operator::remove_peer(&leader.server, &Caller::anonymous(), PeerRef::Id(&id)).await;
        removed.map_err(|error| error.to_string())
    };
    let result = tokio::time::timeout(timeout, removed).await;
    workload.trace.log(format!("the operator asked s{index} to remove {id}: {result:?}"));
}

/// Keeps removing the old identities of servers that came back with a new ID; only then is the new one admitted.
pub async fn remove_replaced(workload: Arc<Workload>, net: Arc<Net>) {
    loop {
        tokio::time::sleep(net.random.millis(300, 2000)).await;
        let members = workload.leader().map(|(_, leader)| leader.raft.configuration().members).unwrap_or_default();
        let pool = net.pool.lock().unwrap().clone();
        let is_lost =
            |member: &nomadd_raft::Member| pool.get(&member.server.name).is_some_and(|(id, _)| *id != member.id);
        if let Some(lost) = members.into_iter().find(is_lost) {
            remove(&workload, lost.id, TIMEOUT).await;
        }
    }
}
