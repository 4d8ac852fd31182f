//! Suspect nodes: the probes that precede marking a node dead, and the rate limit on doing so.
//!
//! This is a pure state machine, owned by `Liveness`; `leader::heartbeats` runs the probes. Only a node whose probes
//! all time out is marked dead at once. A host that refuses connections, or whose agent closed its stream, is alive and
//! first gets the grace period.

use std::collections::{BTreeMap, VecDeque};

use nomadd_model::{Duration, NodeId, Time};

/// The minimum rate limit, in nodes marked down per second.
const MIN_DOWN_RATE: f64 = 3.0;
/// The rate limit as a fraction of all nodes per second.
const DOWN_RATE_FRACTION: f64 = 0.05;
/// Failures within this window count as one mass failure.
const MASS_FAILURE_WINDOW: Duration = Duration::from_secs(10);
/// The minimum number of nodes in a mass failure.
const MIN_MASS_FAILURE: usize = 3;

/// Why a server reports a node whose control stream (the long-lived RPC stream that carries its keepalives) it has or
/// had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SuspectReason {
    /// The node sends no keepalives.
    MissedKeepalives,
    /// The node closed its stream and did not open another.
    StreamClosed,
}

/// The result of probing a node from all servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// A server has a live stream from the node.
    Connected,
    /// The node's HTTP port accepts connections.
    Accepted,
    /// The host is alive and refuses connections, or another node's agent accepts them.
    Refused,
    /// No server gets any response.
    NoResponse,
}

/// The leader's contact with the other servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerContact {
    /// The number of other voters.
    pub other_voters: usize,
    /// The number of those that the leader has contact with.
    pub in_contact: usize,
}

/// An unresponsive agent that accepts connections is probed again after this time, because its host may still fail.
const REPROBE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The agent closed its stream, and its grace period lasts until this time.
    StreamClosed { until: Time },
    /// To be probed at `due_at`. `grace_elapsed` is whether the grace period has elapsed by then.
    ProbeScheduled { due_at: Time, grace_elapsed: bool },
    /// A probe is in progress.
    Probing { grace_elapsed: bool },
    /// Dead, and waiting for the rate limit.
    Dead,
}

/// The suspect nodes.
#[derive(Debug, Default)]
pub struct Suspects {
    phases: BTreeMap<NodeId, Phase>,
    probes_in_flight: usize,
    dead_queue: VecDeque<(Time, NodeId)>,
    /// The times of recent failures.
    recent_failures: VecDeque<Time>,
    /// The rate limiter's tokens, and when they were computed.
    token_bucket: Option<(f64, Time)>,
}

impl Suspects {
    /// Records a server's report. `grace_period` is how long to wait for a node that may be restarting.
    pub fn report(&mut self, id: NodeId, reason: SuspectReason, grace_period: Duration, now: Time) {
        let phase = match reason {
            SuspectReason::MissedKeepalives => Phase::ProbeScheduled { due_at: now, grace_elapsed: false },
            SuspectReason::StreamClosed => Phase::StreamClosed { until: now.plus(grace_period) },
        };
        // Servers repeat their reports, so an existing phase is not restarted. The exception is a node that moved to
        // another server and missed keepalives there: it is not restarting, and gets no grace period.
        let current = self.phases.entry(id).or_insert(phase);
        if matches!((&current, reason), (Phase::StreamClosed { .. }, SuspectReason::MissedKeepalives)) {
            *current = phase;
        }
    }

    /// Stops suspecting a node that has shown that it is alive.
    pub fn clear_suspicion(&mut self, id: NodeId) {
        match self.phases.remove(&id) {
            Some(Phase::Probing { .. }) => self.probes_in_flight -= 1,
            Some(Phase::Dead) => self.dead_queue.retain(|(_, dead)| *dead != id),
            Some(Phase::StreamClosed { .. } | Phase::ProbeScheduled { .. }) | None => {}
        }
    }

    /// Returns the nodes to probe now, so that at most `limit` probes are in progress. The longest waiting come first,
    /// so repeatedly probed nodes do not starve others.
    pub fn start_due_probes(&mut self, limit: usize, now: Time) -> Vec<NodeId> {
        let due = self.phases.iter().filter_map(|(id, phase)| match *phase {
            Phase::StreamClosed { until } => Some((until, *id, true)),
            Phase::ProbeScheduled { due_at, grace_elapsed } => Some((due_at, *id, grace_elapsed)),
            Phase::Probing { .. } | Phase::Dead => None,
        });
        let mut due: Vec<_> = due.filter(|(due_at, ..)| *due_at <= now).collect();
        due.sort_unstable();
        due.truncate(limit.saturating_sub(self.probes_in_flight));
        self.probes_in_flight += due.len();
        for (_, id, grace_elapsed) in &due {
            self.phases.insert(*id, Phase::Probing { grace_elapsed: *grace_elapsed });
        }
        due.into_iter().map(|(_, id, _)| id).collect()
    }

    /// Records the result of a probe.
    pub fn record_probe(&mut self, id: NodeId, result: ProbeResult, grace_period: Duration, now: Time) {
        // The suspicion was cleared meanwhile, so the result is stale.
        let Some(Phase::Probing { grace_elapsed }) = self.phases.get(&id).copied() else { return };
        self.probes_in_flight -= 1;
        self.phases.remove(&id);
        match (result, grace_elapsed) {
            (ProbeResult::Connected, _) => {}
            (ProbeResult::NoResponse, _) | (ProbeResult::Refused, true) => self.mark_dead(id, now),
            // An agent that accepts connections may be slow or suspended, so heartbeat expiry decides.
            (ProbeResult::Accepted, _) => {
                self.phases
                    .insert(id, Phase::ProbeScheduled { due_at: now.plus(REPROBE_INTERVAL), grace_elapsed: false });
            }
            (ProbeResult::Refused, false) => {
                self.phases.insert(id, Phase::ProbeScheduled { due_at: now.plus(grace_period), grace_elapsed: true });
            }
        }
    }

    /// Marks a node dead. `take_dead` returns it when the rate limit allows.
    pub fn mark_dead(&mut self, id: NodeId, now: Time) {
        match self.phases.insert(id, Phase::Dead) {
            Some(Phase::Dead) => return,
            Some(Phase::Probing { .. }) => self.probes_in_flight = self.probes_in_flight.saturating_sub(1),
            Some(Phase::StreamClosed { .. } | Phase::ProbeScheduled { .. }) | None => {}
        }
        self.dead_queue.push_back((now, id));
        self.recent_failures.push_back(now);
    }

    /// Removes and returns the dead nodes that the rate limit allows.
    ///
    /// If a third of the cluster's nodes fail while the leader has also lost contact with servers, the leader is more
    /// likely partitioned. The nodes then get `grace_period` first.
    pub fn take_dead(
        &mut self,
        cluster_size: usize,
        contact: PeerContact,
        grace_period: Duration,
        now: Time,
    ) -> Vec<NodeId> {
        while self.recent_failures.front().is_some_and(|failed_at| failed_at.plus(MASS_FAILURE_WINDOW) < now) {
            self.recent_failures.pop_front();
        }
        let rate = (cluster_size as f64 * DOWN_RATE_FRACTION).max(MIN_DOWN_RATE);
        let (tokens, refilled_at) = self.token_bucket.unwrap_or((rate, now));
        let mut tokens = (tokens + rate * now.since(refilled_at).as_secs_f64().max(0.0)).min(rate);
        let recent_failures = self.recent_failures.len();
        let may_be_partitioned = contact.in_contact < contact.other_voters
            && recent_failures >= MIN_MASS_FAILURE
            && recent_failures * 3 > cluster_size;
        let mut to_mark_down = Vec::new();
        while let Some(&(failed_at, id)) = self.dead_queue.front() {
            if tokens < 1.0 || (may_be_partitioned && failed_at.plus(grace_period) > now) {
                break;
            }
            tokens -= 1.0;
            self.dead_queue.pop_front();
            self.phases.remove(&id);
            to_mark_down.push(id);
        }
        self.token_bucket = Some((tokens, now));
        to_mark_down
    }

    /// Postpones every deadline after this process was stalled.
    pub fn postpone_deadlines(&mut self, delay: Duration) {
        for phase in self.phases.values_mut() {
            if let Phase::ProbeScheduled { due_at: deadline, .. } | Phase::StreamClosed { until: deadline } = phase {
                *deadline = deadline.plus(delay);
            }
        }
        for (failed_at, _) in &mut self.dead_queue {
            *failed_at = failed_at.plus(delay);
        }
        self.recent_failures.clear();
        self.token_bucket = None;
    }

    /// Whether there are no suspect nodes.
    pub fn is_empty(&self) -> bool {
        self.phases.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GRACE: Duration = Duration::from_secs(10);
    const A: NodeId = NodeId([1; 16]);
    const FULL_CONTACT: PeerContact = PeerContact { other_voters: 2, in_contact: 2 };

    fn time_at(milliseconds: i64) -> Time {
        Time(milliseconds * 1_000_000)
    }
    fn node(number: usize) -> NodeId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&(number as u64 + 1).to_be_bytes());
        NodeId(id)
    }

    #[test]
    fn missed_keepalives_trigger_a_probe_and_a_timeout_marks_the_node_dead() {
        let mut suspects = Suspects::default();
        suspects.report(A, SuspectReason::MissedKeepalives, GRACE, time_at(0));
        assert_eq!(suspects.start_due_probes(8, time_at(0)), [A]);
        suspects.report(A, SuspectReason::MissedKeepalives, GRACE, time_at(100));
        assert_eq!(suspects.start_due_probes(8, time_at(100)), [], "one probe at a time");
        suspects.record_probe(A, ProbeResult::NoResponse, GRACE, time_at(600));
        assert_eq!(suspects.take_dead(10, FULL_CONTACT, GRACE, time_at(600)), [A]);
        assert_eq!(suspects.take_dead(10, FULL_CONTACT, GRACE, time_at(700)), []);
        assert!(suspects.is_empty());
    }

    #[test]
    fn a_refused_probe_is_repeated_after_the_grace_period() {
        let mut suspects = Suspects::default();
        suspects.report(A, SuspectReason::MissedKeepalives, GRACE, time_at(0));
        suspects.start_due_probes(8, time_at(0));
        suspects.record_probe(A, ProbeResult::Refused, GRACE, time_at(0));
        assert_eq!(suspects.start_due_probes(8, time_at(9_999)), []);
        assert_eq!(suspects.start_due_probes(8, time_at(10_000)), [A]);
        suspects.record_probe(A, ProbeResult::Refused, GRACE, time_at(10_000));
        assert_eq!(suspects.take_dead(10, FULL_CONTACT, GRACE, time_at(10_000)), [A]);
    }

    #[test]
    fn a_closed_stream_is_probed_only_after_the_grace_period() {
        let mut suspects = Suspects::default();
        suspects.report(A, SuspectReason::StreamClosed, GRACE, time_at(0));
        assert_eq!(suspects.start_due_probes(8, time_at(9_000)), []);
        suspects.clear_suspicion(A);
        assert_eq!(suspects.start_due_probes(8, time_at(20_000)), []);
        suspects.report(A, SuspectReason::StreamClosed, GRACE, time_at(20_000));
        assert_eq!(suspects.start_due_probes(8, time_at(30_000)), [A]);
        suspects.record_probe(A, ProbeResult::Connected, GRACE, time_at(30_000));
        assert!(suspects.is_empty());
    }

    #[test]
    fn a_hung_agent_that_accepts_connections_is_left_to_heartbeat_expiry() {
        let mut suspects = Suspects::default();
        suspects.report(A, SuspectReason::MissedKeepalives, GRACE, time_at(0));
        for round in 0..5 {
            assert_eq!(suspects.start_due_probes(8, time_at(round * 10_000)), [A]);
            suspects.record_probe(A, ProbeResult::Accepted, GRACE, time_at(round * 10_000));
        }
        assert_eq!(suspects.take_dead(10, FULL_CONTACT, GRACE, time_at(50_000)), []);
        suspects.mark_dead(A, time_at(50_000));
        assert_eq!(suspects.take_dead(10, FULL_CONTACT, GRACE, time_at(50_000)), [A]);
    }

    #[test]
    fn an_earlier_suspicion_does_not_delay_detecting_a_dead_host() {
        // The node was briefly suspect because its agent was slow.
        let mut suspects = Suspects::default();
        suspects.report(A, SuspectReason::MissedKeepalives, GRACE, time_at(0));
        suspects.start_due_probes(8, time_at(0));
        suspects.record_probe(A, ProbeResult::Accepted, GRACE, time_at(100));
        assert_eq!(suspects.start_due_probes(8, time_at(2_099)), [], "the next probe waits for the interval");
        assert_eq!(suspects.start_due_probes(8, time_at(2_100)), [A]);
        suspects.record_probe(A, ProbeResult::NoResponse, GRACE, time_at(2_700));
        assert_eq!(suspects.take_dead(5_000, FULL_CONTACT, GRACE, time_at(2_700)), [A]);
        // The node moved to another server, which the first one took for a restart.
        suspects.report(A, SuspectReason::StreamClosed, GRACE, time_at(10_000));
        assert_eq!(suspects.start_due_probes(8, time_at(11_000)), []);
        suspects.report(A, SuspectReason::MissedKeepalives, GRACE, time_at(12_000));
        suspects.report(A, SuspectReason::StreamClosed, GRACE, time_at(12_000));
        assert_eq!(suspects.start_due_probes(8, time_at(12_000)), [A]);
        suspects.record_probe(A, ProbeResult::NoResponse, GRACE, time_at(12_600));
        assert_eq!(suspects.take_dead(5_000, FULL_CONTACT, GRACE, time_at(12_600)), [A]);
    }

    #[test]
    fn many_hung_agents_do_not_delay_the_probe_of_another_node() {
        let mut suspects = Suspects::default();
        for number in 0..100 {
            suspects.report(node(number), SuspectReason::MissedKeepalives, GRACE, time_at(0));
        }
        let last = node(100);
        suspects.report(last, SuspectReason::MissedKeepalives, GRACE, time_at(1));
        let mut now = 1;
        let probed = (0..20).find(|_| {
            now += 3_000;
            let due_probes = suspects.start_due_probes(8, time_at(now));
            for id in &due_probes {
                suspects.record_probe(*id, ProbeResult::Accepted, GRACE, time_at(now));
            }
            due_probes.contains(&last)
        });
        assert_eq!(probed, Some(12), "it is probed after the 100 earlier suspects");
    }

    #[test]
    fn a_partitioned_leader_delays_marking_many_nodes_down() {
        let mut suspects = Suspects::default();
        for number in 0..4 {
            suspects.mark_dead(node(number), time_at(0));
        }
        let partitioned = PeerContact { other_voters: 2, in_contact: 1 };
        assert_eq!(suspects.take_dead(9, partitioned, GRACE, time_at(100)), []);
        suspects.clear_suspicion(node(0));
        assert_eq!(
            suspects.take_dead(9, FULL_CONTACT, GRACE, time_at(200)).len(),
            3,
            "the leader has contact with all servers again"
        );
        for number in 0..4 {
            suspects.mark_dead(node(number), time_at(300));
        }
        assert_eq!(suspects.take_dead(9, partitioned, GRACE, time_at(5_000)), []);
        assert_eq!(
            suspects.take_dead(9, partitioned, GRACE, time_at(10_300)).len(),
            3,
            "a permanently lost server delays this only by the grace period"
        );
    }

    #[derive(Clone, Debug)]
    enum Step {
        Report(usize, bool),
        Heartbeat(usize),
        ProbeFinished(usize, u8),
        Expire(usize),
        Wait(i64),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0..40_usize, any::<bool>()).prop_map(|(node, missed_keepalives)| Step::Report(node, missed_keepalives)),
            (0..40_usize).prop_map(Step::Heartbeat),
            (0..40_usize, 0..4_u8).prop_map(|(node, result)| Step::ProbeFinished(node, result)),
            (0..40_usize).prop_map(Step::Expire),
            (0..3_000_i64).prop_map(Step::Wait),
        ];
        proptest::collection::vec(step, 0..300)
    }

    proptest! {
        /// No node is marked dead that sent a heartbeat after the last evidence of failure, or twice for one reason. No
        /// more than the rate plus one full burst are marked per second, and the count of probes stays exact.
        #[test]
        fn only_suspects_are_marked_dead_and_within_the_rate_limit(steps in steps()) {
            let mut suspects = Suspects::default();
            let mut evidence = std::collections::BTreeSet::new();
            let mut probed = std::collections::BTreeSet::new();
            let mut now = 0;
            let mut marked_at: VecDeque<i64> = VecDeque::new();
            for step in steps {
                match step {
                    Step::Report(number, missed_keepalives) => {
                        let reason = if missed_keepalives { SuspectReason::MissedKeepalives } else { SuspectReason::StreamClosed };
                        suspects.report(node(number), reason, GRACE, time_at(now));
                    }
                    Step::Heartbeat(number) => {
                        suspects.clear_suspicion(node(number));
                        evidence.remove(&node(number));
                        probed.remove(&node(number));
                    }
                    Step::ProbeFinished(number, result) => {
                        let result = [ProbeResult::Connected, ProbeResult::Accepted, ProbeResult::Refused, ProbeResult::NoResponse][result as usize];
                        if probed.remove(&node(number)) && matches!(result, ProbeResult::NoResponse | ProbeResult::Refused) {
                            evidence.insert(node(number));
                        }
                        suspects.record_probe(node(number), result, GRACE, time_at(now));
                    }
                    Step::Expire(number) => {
                        evidence.insert(node(number));
                        probed.remove(&node(number));
                        suspects.mark_dead(node(number), time_at(now));
                    }
                    Step::Wait(milliseconds) => now += milliseconds,
                }
                for id in suspects.start_due_probes(5, time_at(now)) {
                    prop_assert!(probed.insert(id), "one probe at a time");
                }
                prop_assert!(suspects.probes_in_flight <= 5);
                prop_assert_eq!(suspects.probes_in_flight, probed.len());
                for id in suspects.take_dead(40, FULL_CONTACT, GRACE, time_at(now)) {
                    prop_assert!(evidence.remove(&id), "marked dead without evidence of failure");
                    marked_at.push_back(now);
                }
                while marked_at.front().is_some_and(|at| *at + 1_000 <= now) {
                    marked_at.pop_front();
                }
                prop_assert!(marked_at.len() <= 6, "{marked_at:?}");
            }
        }
    }
}
