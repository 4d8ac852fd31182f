//! Node liveness: heartbeat deadlines, and the status that an unresponsive node gets.
//!
//! This is a pure state machine. Its inputs are heartbeats, reports of missed keepalives (pings on a node's RPC stream
//! to its server) and the time, and its output is the nodes to mark down. A reported node is *suspect* until probes
//! decide. `leader::heartbeats` runs the loop around it.

mod outage;
mod suspects;

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{
    Allocation, ClientStatus, DesiredStatus, DisconnectRules, Duration, Node, NodeEvent, NodeId, NodeStatus, TaskGroup,
    Time,
};
use nomadd_rpc::AGENT_STOPPING_EVENT;
use nomadd_state::State;

use crate::config::HeartbeatConfig;
use crate::reschedule;
pub use outage::OutageTracker;
pub use suspects::{PeerContact, ProbeResult, SuspectReason, Suspects};

/// The message of the node event for a missed heartbeat.
pub const HEARTBEAT_MISSED: &str = "Node heartbeat missed";

/// A node that goes down repeatedly within this window is flapping.
const FLAP_WINDOW: Duration = Duration::from_secs(600);
/// How long a flapping node stays down after its second failure. The time doubles with each further one.
const MIN_FLAP_HOLD: Duration = Duration::from_secs(10);
/// The longest that a flapping node stays down.
const MAX_FLAP_HOLD: Duration = Duration::from_secs(300);

/// The heartbeat deadlines of all nodes, and the suspect nodes.
#[derive(Debug, Default)]
pub struct Liveness {
    deadlines: BTreeMap<NodeId, Time>,
    by_deadline: BTreeSet<(Time, NodeId)>,
    /// The time of each down node's first heartbeat after it went down.
    reconnected_at: BTreeMap<NodeId, Time>,
    suspects: Suspects,
}

impl Liveness {
    /// Gives the failover TTL to every node that is not down and has no deadline yet. A new leader calls this.
    pub fn restore(&mut self, state: &State, config: &HeartbeatConfig, now: Time) {
        for node in state.nodes().filter(|node| node.status != NodeStatus::Down) {
            if !self.deadlines.contains_key(&node.id) {
                self.set_deadline(node.id, now.plus(config.failover_ttl));
            }
        }
    }

    /// Clears all state when this server loses leadership.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Records a heartbeat and returns the node's next TTL. `jitter` is between 0 and 1.
    pub fn record_heartbeat(&mut self, id: NodeId, config: &HeartbeatConfig, jitter: f64, now: Time) -> Duration {
        let ttl = self.ttl(config, jitter);
        self.set_deadline(id, now.plus(ttl).plus(config.grace));
        self.suspects.clear_suspicion(id);
        ttl
    }

    /// The suspect nodes.
    pub fn suspects(&mut self) -> &mut Suspects {
        &mut self.suspects
    }

    /// Postpones every deadline after this process was stalled and could not receive heartbeats.
    pub fn postpone_deadlines(&mut self, delay: Duration) {
        for (id, deadline) in std::mem::take(&mut self.deadlines) {
            self.deadlines.insert(id, deadline.plus(delay));
        }
        self.by_deadline = self.deadlines.iter().map(|(id, deadline)| (*deadline, *id)).collect();
        self.reconnected_at.values_mut().for_each(|since| *since = since.plus(delay));
        self.suspects.postpone_deadlines(delay);
    }

    /// Sets a node's deadline relative to `now`.
    pub fn extend_deadline(&mut self, id: NodeId, duration: Duration, now: Time) {
        self.set_deadline(id, now.plus(duration));
    }

    /// Stops tracking a node that was removed or is down.
    pub fn forget(&mut self, id: NodeId) {
        if let Some(deadline) = self.deadlines.remove(&id) {
            self.by_deadline.remove(&(deadline, id));
        }
        self.reconnected_at.remove(&id);
        self.suspects.clear_suspicion(id);
    }

    /// The time since a down node reconnected, counted from the first call.
    pub fn time_since_reconnect(&mut self, id: NodeId, now: Time) -> Duration {
        now.since(*self.reconnected_at.entry(id).or_insert(now))
    }

    /// Removes and returns the nodes whose heartbeat deadline has passed.
    pub fn take_expired(&mut self, now: Time) -> Vec<NodeId> {
        let mut expired = Vec::new();
        while let Some(&(deadline, id)) = self.by_deadline.first() {
            if deadline > now {
                break;
            }
            self.by_deadline.pop_first();
            self.deadlines.remove(&id);
            self.reconnected_at.remove(&id);
            expired.push(id);
        }
        expired
    }

    /// The earliest heartbeat deadline.
    pub fn next_deadline(&self) -> Option<Time> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Whether a node has a heartbeat deadline.
    pub fn has_deadline(&self, id: NodeId) -> bool {
        self.deadlines.contains_key(&id)
    }

    /// The number of nodes with a heartbeat deadline.
    pub fn active_count(&self) -> usize {
        self.deadlines.len()
    }

    /// The TTL grows with the number of nodes, and jitter keeps heartbeats from arriving together.
    fn ttl(&self, config: &HeartbeatConfig, jitter: f64) -> Duration {
        let node_count = self.deadlines.len() as f64;
        let rate_limited_secs = if config.max_per_second > 0.0 { node_count / config.max_per_second } else { 0.0 };
        let base = config.min_ttl.0.max((rate_limited_secs * 1e9) as i64);
        Duration(base.saturating_add((base as f64 * jitter.clamp(0.0, 1.0)) as i64))
    }

    fn set_deadline(&mut self, id: NodeId, deadline: Time) {
        if let Some(old) = self.deadlines.insert(id, deadline) {
            self.by_deadline.remove(&(old, id));
        }
        self.by_deadline.insert((deadline, id));
    }
}

/// How much longer a flapping node stays down although it sends heartbeats again.
pub fn flap_hold_down(node: &Node, now: Time) -> Option<Duration> {
    let down_times: Vec<Time> =
        node.events.iter().filter(|event| event.message == HEARTBEAT_MISSED).map(|event| event.timestamp).collect();
    let last_failure = *down_times.last()?;
    let recent_failures = down_times.iter().filter(|down_time| down_time.plus(FLAP_WINDOW) > last_failure).count();
    let doublings = u32::try_from(recent_failures.checked_sub(2)?).unwrap_or(u32::MAX).min(16);
    let hold = Duration(MIN_FLAP_HOLD.0.saturating_mul(1 << doublings)).min(MAX_FLAP_HOLD);
    let remaining = last_failure.plus(hold).since(now);
    // More than the maximum remains only if the clock was stepped back, and then the time since the failure is unknown.
    (remaining.0 > 0 && remaining <= MAX_FLAP_HOLD).then_some(remaining)
}

/// How long to wait for a node whose agent may be restarting: the heartbeat grace, plus the minimum TTL after an
/// announced shutdown.
pub fn grace_period(node: &Node, config: &HeartbeatConfig, now: Time) -> Duration {
    let announcement = node.events.iter().rev().find(|event| event.message == AGENT_STOPPING_EVENT);
    announcement
        .and_then(|event| remaining_shutdown_grace(event, config, now))
        .map_or(config.grace, |remaining| remaining.max(config.grace))
}

/// Whether a node's agent announced its shutdown so recently that missed heartbeats are expected.
pub fn has_announced_shutdown(node: &Node, config: &HeartbeatConfig, now: Time) -> bool {
    let last = node.events.last().filter(|event| event.message == AGENT_STOPPING_EVENT);
    last.is_some_and(|event| remaining_shutdown_grace(event, config, now).is_some())
}

/// How much longer an agent that announced its shutdown may be unresponsive.
fn remaining_shutdown_grace(announcement: &NodeEvent, config: &HeartbeatConfig, now: Time) -> Option<Duration> {
    let full_grace = Duration(config.min_ttl.0.saturating_add(config.grace.0));
    let remaining = announcement.timestamp.plus(full_grace).since(now);
    // The clocks of two leaders differ slightly. A much larger remainder means that the clock was stepped back, and
    // then the time of the shutdown is unknown.
    (remaining.0 > 0 && remaining.0 <= full_grace.0.saturating_mul(2)).then(|| remaining.min(full_grace))
}

/// The disconnect rules of the job version that an allocation runs, which its client also follows.
pub fn disconnect_rules(state: &State, allocation: &Allocation) -> DisconnectRules {
    reschedule::task_group(state, allocation).map(TaskGroup::disconnect_rules).unwrap_or_default()
}

/// The status for an unresponsive node: `disconnected` while one of its allocations is within its `lost_after`,
/// otherwise `down`.
pub fn unresponsive_status(state: &State, id: NodeId, now: Time) -> NodeStatus {
    let is_within_lost_after = state.allocations_by_node(id).any(|allocation| {
        if allocation.desired_status != DesiredStatus::Run || allocation.client_status.is_terminal() {
            return false;
        }
        let Some(lost_after) = disconnect_rules(state, allocation).lost_after else { return false };
        if allocation.client_status != ClientStatus::Unknown {
            return true;
        }
        let since = allocation.alloc_states.iter().rev().find(|state| state.value == "unknown").map(|state| state.time);
        since.is_none_or(|since| since.plus(lost_after) > now)
    });
    if is_within_lost_after { NodeStatus::Disconnected } else { NodeStatus::Down }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 16]);
    const B: NodeId = NodeId([2; 16]);

    fn time_at(seconds: i64) -> Time {
        Time(seconds * 1_000_000_000)
    }

    #[test]
    fn a_heartbeat_expires_once_after_its_ttl_and_grace() {
        let config = HeartbeatConfig::default();
        let mut liveness = Liveness::default();
        assert_eq!(liveness.record_heartbeat(A, &config, 0.0, time_at(100)), Duration::from_secs(10));
        liveness.record_heartbeat(B, &config, 0.0, time_at(105));
        assert_eq!(liveness.next_deadline(), Some(time_at(120)));
        assert_eq!(liveness.take_expired(time_at(119)), []);
        assert_eq!(liveness.take_expired(time_at(120)), [A]);
        assert_eq!(liveness.take_expired(time_at(121)), []);
        assert_eq!(liveness.active_count(), 1);
    }

    #[test]
    fn a_heartbeat_extends_the_deadline() {
        let config = HeartbeatConfig::default();
        let mut liveness = Liveness::default();
        liveness.record_heartbeat(A, &config, 0.5, time_at(100));
        assert_eq!(liveness.next_deadline(), Some(time_at(125)), "10 s TTL + 5 s jitter + 10 s grace");
        liveness.record_heartbeat(A, &config, 0.0, time_at(110));
        assert_eq!(liveness.next_deadline(), Some(time_at(130)));
        liveness.forget(A);
        assert_eq!((liveness.next_deadline(), liveness.active_count()), (None, 0));
    }

    #[test]
    fn the_time_since_reconnecting_restarts_after_each_loss() {
        let mut liveness = Liveness::default();
        assert_eq!(
            [10, 15].map(|now| liveness.time_since_reconnect(A, time_at(now))),
            [Duration(0), Duration::from_secs(5)]
        );
        liveness.forget(A);
        assert_eq!(liveness.time_since_reconnect(A, time_at(20)), Duration(0));
        liveness.extend_deadline(A, Duration(0), time_at(30));
        assert_eq!(
            (liveness.take_expired(time_at(30)), liveness.time_since_reconnect(A, time_at(40))),
            (vec![A], Duration(0))
        );
    }

    #[test]
    fn a_stalled_server_expires_no_heartbeats() {
        let config = HeartbeatConfig::default();
        let mut liveness = Liveness::default();
        liveness.record_heartbeat(A, &config, 0.0, time_at(100));
        liveness.postpone_deadlines(Duration::from_secs(3600));
        assert_eq!(liveness.take_expired(time_at(3719)), []);
        assert_eq!(liveness.take_expired(time_at(3720)), [A]);
    }

    #[test]
    fn the_hold_down_of_a_flapping_node_doubles_with_each_failure() {
        let down = |seconds| NodeEvent {
            message: HEARTBEAT_MISSED.to_owned(),
            timestamp: time_at(seconds),
            ..NodeEvent::default()
        };
        let node_with = |down_times: &[i64]| Node {
            events: down_times.iter().map(|seconds| down(*seconds).into()).collect(),
            ..Node::default()
        };
        let check = |down_times: &[i64], now: i64, remaining: Option<i64>| {
            assert_eq!(
                flap_hold_down(&node_with(down_times), time_at(now)),
                remaining.map(Duration::from_secs),
                "{down_times:?} at {now}"
            );
        };
        check(&[], 1, None);
        check(&[100], 101, None);
        check(&[100, 160], 161, Some(9));
        check(&[100, 160], 170, None);
        check(&[100, 160, 200], 201, Some(19));
        check(&[0, 10, 20, 30, 40, 50, 60, 70, 80], 81, Some(299));
        check(&[100, 2_000], 2_001, None);
        check(&[100, 2_000, 2_100], 2_101, Some(9));
        // The clock was hours ahead when it went down.
        check(&[10_000, 10_060], 161, None);
    }

    #[test]
    fn an_announced_shutdown_extends_the_grace_period() {
        let config = HeartbeatConfig::default();
        let shutdown =
            NodeEvent { message: AGENT_STOPPING_EVENT.to_owned(), timestamp: time_at(100), ..NodeEvent::default() };
        let node = Node { events: vec![shutdown.into()], ..Node::default() };
        assert!(
            has_announced_shutdown(&node, &config, time_at(119))
                && !has_announced_shutdown(&node, &config, time_at(120))
        );
        assert_eq!(grace_period(&node, &config, time_at(105)), Duration::from_secs(15));
        assert_eq!(grace_period(&node, &config, time_at(500)), config.grace);
        assert_eq!(grace_period(&Node::default(), &config, time_at(500)), config.grace);
        // The next leader's clock is slightly behind, or was stepped back a long way.
        assert!(
            has_announced_shutdown(&node, &config, time_at(97)) && !has_announced_shutdown(&node, &config, time_at(40))
        );
        assert_eq!(grace_period(&node, &config, time_at(97)), Duration::from_secs(20));
        assert_eq!(grace_period(&node, &config, time_at(40)), config.grace);
    }

    #[test]
    fn the_heartbeat_ttl_grows_with_the_number_of_nodes() {
        let config = HeartbeatConfig::default();
        let mut liveness = Liveness::default();
        for number in 0..1000_u16 {
            let mut id = [0; 16];
            id[..2].copy_from_slice(&number.to_be_bytes());
            id[15] = 1;
            liveness.record_heartbeat(NodeId(id), &config, 0.0, time_at(0));
        }
        assert_eq!(liveness.record_heartbeat(NodeId([7; 16]), &config, 0.0, time_at(0)), Duration::from_secs(20));
    }
}
