//! Autopilot's decisions: which servers the leader adds, promotes to voter and removes.
//!
//! This module is pure. Its inputs are the gossip membership, the Raft configuration, replication health and the time.
//! The `cluster` module runs the loop around it.

use std::collections::BTreeMap;

use nomadd_model::{AutopilotConfiguration, Duration, Time};
use nomadd_raft::{Server, ServerId};

/// The Autopilot configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutopilotSettings {
    /// Whether dead servers are removed.
    pub cleanup_dead_servers: bool,
    /// The longest time without contact for which a server counts as healthy.
    pub last_contact_threshold: Duration,
    /// The largest replication lag, in entries, at which a server counts as healthy.
    pub max_trailing_logs: u64,
    /// The number of voters below which no dead server is removed.
    pub min_quorum: u64,
    /// How long a new server must be healthy before it votes.
    pub server_stabilization_time: Duration,
}

impl From<&AutopilotConfiguration> for AutopilotSettings {
    fn from(config: &AutopilotConfiguration) -> Self {
        let AutopilotConfiguration {
            cleanup_dead_servers,
            last_contact_threshold,
            max_trailing_logs,
            min_quorum,
            server_stabilization_time,
            create_index: _,
            modify_index: _,
        } = *config;
        Self { cleanup_dead_servers, last_contact_threshold, max_trailing_logs, min_quorum, server_stabilization_time }
    }
}

impl From<AutopilotSettings> for AutopilotConfiguration {
    fn from(settings: AutopilotSettings) -> Self {
        let AutopilotSettings {
            cleanup_dead_servers,
            last_contact_threshold,
            max_trailing_logs,
            min_quorum,
            server_stabilization_time,
        } = settings;
        Self {
            cleanup_dead_servers,
            last_contact_threshold,
            max_trailing_logs,
            min_quorum,
            server_stabilization_time,
            ..Self::default()
        }
    }
}

impl Default for AutopilotSettings {
    fn default() -> Self {
        Self {
            cleanup_dead_servers: true,
            last_contact_threshold: Duration(200_000_000),
            max_trailing_logs: 250,
            min_quorum: 0,
            server_stabilization_time: Duration::from_secs(10),
        }
    }
}

/// The status of a server in gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipStatus {
    /// The server responds.
    Alive,
    /// The server stopped responding.
    Failed,
    /// The server left gracefully, or was forced to leave.
    Left,
}

/// The combined gossip and Raft view of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerStatus {
    /// Its name and address from gossip, or else from the Raft configuration.
    pub server: Server,
    /// Its gossip status; `None` if gossip does not know it.
    pub gossip_status: Option<GossipStatus>,
    /// Its entry in the Raft configuration, if it has one.
    pub raft_member: Option<RaftMember>,
}

/// A server's entry in the Raft configuration, with its replication health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMember {
    /// Its name and address in the Raft configuration.
    pub server: Server,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it is the leader, which makes these decisions.
    pub leader: bool,
    /// The time since the last contact; `None` if there was none.
    pub last_contact: Option<std::time::Duration>,
    /// How many entries it is behind.
    pub lag: u64,
}

/// A change to the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Adds a server as a non-voter.
    Add(ServerId, Server),
    /// Updates a server's address.
    UpdateAddress(ServerId, Server),
    /// Promotes a server to voter.
    Promote(ServerId),
    /// Removes a server.
    Remove(ServerId, &'static str),
}

/// The state that the leader keeps between two calls of `decide_actions`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthHistory {
    /// The time since which each server has been healthy.
    pub healthy_since: BTreeMap<ServerId, Time>,
    /// The time since which gossip has not shown each server as alive.
    pub missing_since: BTreeMap<ServerId, Time>,
}

/// Whether a server is alive and keeps up with the leader.
pub fn is_healthy(status: &ServerStatus, settings: &AutopilotSettings) -> bool {
    let Some(raft_member) = &status.raft_member else { return false };
    if matches!(status.gossip_status, Some(GossipStatus::Failed | GossipStatus::Left)) {
        return false;
    }
    let has_recent_contact = raft_member.leader
        || raft_member
            .last_contact
            .is_some_and(|elapsed| elapsed <= settings.last_contact_threshold.to_std().max(MIN_CONTACT_THRESHOLD));
    has_recent_contact && raft_member.lag <= settings.max_trailing_logs
}

/// The configured threshold may be shorter than the heartbeat interval, so contact this recent always counts.
const MIN_CONTACT_THRESHOLD: std::time::Duration = std::time::Duration::from_millis(200);
/// A server that gossip does not know is dead after this time. When all hosts restart, some take a minute longer.
const UNKNOWN_SERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Decides the next actions, with at most one change of voters. All times must come from the monotonic clock, because
/// the wall clock of a host that has just booted may be stepped.
pub fn decide_actions(
    servers: &BTreeMap<ServerId, ServerStatus>,
    settings: &AutopilotSettings,
    history: &mut HealthHistory,
    now: Time,
) -> Vec<Action> {
    track_since(&mut history.healthy_since, servers, now, |status| is_healthy(status, settings));
    track_since(&mut history.missing_since, servers, now, |status| status.gossip_status != Some(GossipStatus::Alive));
    let mut actions = Vec::new();
    for (id, status) in servers {
        match (&status.raft_member, status.gossip_status) {
            (None, Some(GossipStatus::Alive)) => actions.push(Action::Add(*id, status.server.clone())),
            (Some(raft_member), Some(GossipStatus::Alive)) if raft_member.server != status.server => {
                // A new server contacts the leader at its address in the Raft configuration, so that address is
                // corrected first.
                let position = if raft_member.leader { 0 } else { actions.len() };
                actions.insert(position, Action::UpdateAddress(*id, status.server.clone()));
            }
            _ => {}
        }
    }
    match decide_voter_change(servers, settings, history, now) {
        // A leaving server waits only briefly for its removal, so unresponsive new servers must not delay it.
        Some(removal @ Action::Remove(..)) => actions.insert(0, removal),
        promotion => actions.extend(promotion),
    }
    actions
}

/// Tracks since when a condition has held for each server.
fn track_since(
    since: &mut BTreeMap<ServerId, Time>,
    servers: &BTreeMap<ServerId, ServerStatus>,
    now: Time,
    condition: impl Fn(&ServerStatus) -> bool,
) {
    since.retain(|id, _| servers.get(id).is_some_and(&condition));
    for (id, _) in servers.iter().filter(|(_, status)| condition(status)) {
        since.entry(*id).or_insert(now);
    }
}

fn decide_voter_change(
    servers: &BTreeMap<ServerId, ServerStatus>,
    settings: &AutopilotSettings,
    history: &HealthHistory,
    now: Time,
) -> Option<Action> {
    let members = || {
        servers
            .iter()
            .filter_map(|(id, status)| status.raft_member.as_ref().map(|raft_member| (*id, status, raft_member)))
    };
    let voter_count = members().filter(|(_, _, raft_member)| raft_member.voter).count();
    // A server that announced its leave is removed at once.
    for (id, status, raft_member) in members().filter(|(_, _, raft_member)| !raft_member.leader) {
        let has_left = status.gossip_status == Some(GossipStatus::Left);
        if has_left && (!raft_member.voter || voter_count > 1) {
            return Some(Action::Remove(id, "it left the cluster"));
        }
    }
    let promoted = members().find(|(id, status, raft_member)| {
        let healthy_for = history.healthy_since.get(id).map(|since| now.since(*since));
        !raft_member.voter
            && status.gossip_status == Some(GossipStatus::Alive)
            && healthy_for.is_some_and(|elapsed| elapsed >= settings.server_stabilization_time)
    });
    if let Some((id, ..)) = promoted {
        return Some(Action::Promote(id));
    }
    if !settings.cleanup_dead_servers {
        return None;
    }
    let stabilization_time = settings.server_stabilization_time;
    let is_dead = |id: ServerId, status: &ServerStatus, raft_member: &RaftMember| {
        // Wait before removing a failed server, because it may only be restarting.
        let timeout = match status.gossip_status {
            Some(GossipStatus::Alive | GossipStatus::Left) => return false,
            Some(GossipStatus::Failed) => stabilization_time,
            None => stabilization_time.max(UNKNOWN_SERVER_TIMEOUT),
        };
        let has_timed_out = history.missing_since.get(&id).is_some_and(|since| now.since(*since) >= timeout);
        // Keep a server that still replicates from the leader: after a partition, gossip may be the last to notice that
        // it is back.
        has_timed_out && raft_member.last_contact.is_none_or(|elapsed| elapsed >= stabilization_time.to_std())
    };
    let unhealthy_voters =
        members().filter(|(_, status, raft_member)| raft_member.voter && !is_healthy(status, settings)).count();
    // The remaining voters must be a quorum of the current ones, and at least `min_quorum`.
    let keeps_quorum = |remaining: usize| {
        remaining as u64 >= settings.min_quorum && remaining >= 2 && (voter_count - unhealthy_voters) * 2 > voter_count
    };
    members()
        .find(|(id, status, raft_member)| {
            is_dead(*id, status, raft_member)
                && !raft_member.leader
                && (!raft_member.voter || keeps_quorum(voter_count - 1))
        })
        .map(|(id, ..)| Action::Remove(id, "it is dead, and autopilot cleans up dead servers"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> ServerId {
        ServerId(nomadd_model::NodeId([number; 16]))
    }
    fn server(number: u8) -> Server {
        Server { name: format!("s{number}.global"), address: format!("10.0.0.{number}:4647") }
    }
    fn raft_peer(number: u8, voter: bool) -> ServerStatus {
        let raft_member =
            RaftMember { server: server(number), voter, leader: number == 1, last_contact: JUST_NOW, lag: 0 };
        ServerStatus {
            server: server(number),
            gossip_status: Some(GossipStatus::Alive),
            raft_member: Some(raft_member),
        }
    }
    fn time_at(seconds: i64) -> Time {
        Time(seconds * 1_000_000_000)
    }
    fn decide_at(servers: &BTreeMap<ServerId, ServerStatus>, history: &mut HealthHistory, seconds: i64) -> Vec<Action> {
        decide_actions(servers, &AutopilotSettings::default(), history, time_at(seconds))
    }
    /// Sets a server's gossip status and its last contact.
    fn set_status(
        servers: &mut BTreeMap<ServerId, ServerStatus>,
        number: u8,
        gossip_status: Option<GossipStatus>,
        last_contact: Option<std::time::Duration>,
    ) {
        if let Some(status) = servers.get_mut(&id(number)) {
            status.gossip_status = gossip_status;
            status.raft_member =
                status.raft_member.take().map(|raft_member| RaftMember { last_contact, ..raft_member });
        }
    }
    const JUST_NOW: Option<std::time::Duration> = Some(std::time::Duration::from_millis(20));
    const LONG_AGO: Option<std::time::Duration> = Some(std::time::Duration::from_secs(10));

    #[test]
    fn a_new_server_is_added_and_promoted_after_the_stabilization_time() {
        let mut servers = BTreeMap::from([(id(1), raft_peer(1, true))]);
        servers.insert(
            id(2),
            ServerStatus { server: server(2), gossip_status: Some(GossipStatus::Alive), raft_member: None },
        );
        let mut history = HealthHistory::default();
        assert_eq!(decide_at(&servers, &mut history, 0), [Action::Add(id(2), server(2))]);
        servers.insert(id(2), raft_peer(2, false));
        assert_eq!(decide_at(&servers, &mut history, 1), []);
        assert_eq!(decide_at(&servers, &mut history, 10), []);
        let mut lagging = servers.clone();
        if let Some(raft_member) = lagging.get_mut(&id(2)).and_then(|peer| peer.raft_member.as_mut()) {
            raft_member.lag = 1000;
        }
        assert_eq!(decide_at(&lagging, &mut history, 11), [], "lag restarts the stabilization time");
        assert_eq!(decide_at(&servers, &mut history, 12), []);
        assert_eq!(decide_at(&servers, &mut history, 22), [Action::Promote(id(2))]);
    }

    #[test]
    fn dead_server_is_removed_after_a_delay_unless_quorum_would_be_lost() {
        let mut servers: BTreeMap<_, _> = (1..=3).map(|number| (id(number), raft_peer(number, true))).collect();
        let mut history = HealthHistory::default();
        assert_eq!(decide_at(&servers, &mut history, 0), []);
        set_status(&mut servers, 3, Some(GossipStatus::Failed), LONG_AGO);
        assert_eq!(decide_at(&servers, &mut history, 100), []);
        assert_eq!(decide_at(&servers, &mut history, 109), [], "it may be restarting");
        set_status(&mut servers, 3, Some(GossipStatus::Failed), JUST_NOW);
        assert_eq!(decide_at(&servers, &mut history, 110), [], "gossip marks it failed, but it responds to the leader");
        set_status(&mut servers, 3, Some(GossipStatus::Failed), LONG_AGO);
        assert!(matches!(decide_at(&servers, &mut history, 110)[..], [Action::Remove(removed, _)] if removed == id(3)));
        let high_min_quorum = AutopilotSettings { min_quorum: 3, ..AutopilotSettings::default() };
        assert_eq!(decide_actions(&servers, &high_min_quorum, &mut history, time_at(110)), []);
        set_status(&mut servers, 2, Some(GossipStatus::Failed), JUST_NOW);
        assert_eq!(decide_at(&servers, &mut history, 200), [], "two of three are down: nothing is removed");
    }

    #[test]
    fn the_removal_delay_restarts_when_a_dead_server_returns() {
        let mut servers: BTreeMap<_, _> = (1..=3).map(|number| (id(number), raft_peer(number, true))).collect();
        let mut history = HealthHistory::default();
        for (seconds, gossip_status) in
            [(0, GossipStatus::Failed), (9, GossipStatus::Alive), (10, GossipStatus::Failed)]
        {
            set_status(&mut servers, 3, Some(gossip_status), LONG_AGO);
            assert_eq!(decide_at(&servers, &mut history, seconds), [], "{gossip_status:?} at {seconds}");
        }
        assert_eq!(decide_at(&servers, &mut history, 19), []);
        assert!(matches!(decide_at(&servers, &mut history, 20)[..], [Action::Remove(removed, _)] if removed == id(3)));
    }

    #[test]
    fn a_server_unknown_to_gossip_is_removed_after_a_longer_delay() {
        let mut servers: BTreeMap<_, _> = (1..=3).map(|number| (id(number), raft_peer(number, true))).collect();
        let mut history = HealthHistory::default();
        set_status(&mut servers, 3, None, JUST_NOW);
        assert_eq!(decide_at(&servers, &mut history, 0), []);
        assert_eq!(decide_at(&servers, &mut history, 70), [], "gossip does not know it, but it responds to the leader");
        set_status(&mut servers, 3, None, None);
        assert_eq!(
            decide_at(&servers, &mut HealthHistory::default(), 70),
            [],
            "a new leader may not know all members yet"
        );
        assert!(matches!(decide_at(&servers, &mut history, 70)[..], [Action::Remove(removed, _)] if removed == id(3)));
        set_status(&mut servers, 2, None, None);
        assert_eq!(decide_at(&servers, &mut history, 200), [], "two of three are down: nothing is removed");
    }

    #[test]
    fn the_leader_updates_its_own_address_before_it_adds_servers() {
        let mut servers = BTreeMap::from([(id(1), raft_peer(1, true))]);
        servers.insert(
            id(0),
            ServerStatus { server: server(0), gossip_status: Some(GossipStatus::Alive), raft_member: None },
        );
        if let Some(raft_member) = servers.get_mut(&id(1)).and_then(|status| status.raft_member.as_mut()) {
            raft_member.server.address = "127.0.0.1:4647".into();
        }
        let actions = decide_at(&servers, &mut HealthHistory::default(), 0);
        assert_eq!(actions, [Action::UpdateAddress(id(1), server(1)), Action::Add(id(0), server(0))]);
    }

    #[test]
    fn a_server_that_left_is_removed_first_and_a_changed_address_is_updated() {
        let mut servers: BTreeMap<_, _> = (1..=3).map(|number| (id(number), raft_peer(number, true))).collect();
        if let Some(status) = servers.get_mut(&id(2)) {
            status.gossip_status = Some(GossipStatus::Left);
        }
        if let Some(status) = servers.get_mut(&id(3)) {
            status.server.address = "10.0.0.9:4647".into();
        }
        servers.insert(
            id(4),
            ServerStatus { server: server(4), gossip_status: Some(GossipStatus::Alive), raft_member: None },
        );
        let actions = decide_at(&servers, &mut HealthHistory::default(), 5);
        let moved = Server { address: "10.0.0.9:4647".into(), ..server(3) };
        let expected = [
            Action::Remove(id(2), "it left the cluster"),
            Action::UpdateAddress(id(3), moved),
            Action::Add(id(4), server(4)),
        ];
        assert_eq!(actions, expected);
    }
}
