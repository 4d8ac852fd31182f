//! Nodes that fell silent: what is asked before one counts as gone, and how many may go at a time.
//!
//! A pure state machine: reports of servers and answers go in, questions and condemned nodes come out. Only silence counts
//! as gone: a host that refuses a connection, or whose agent closed it, is alive and gets the grace first. Owned by
//! `Liveness`; `duty::heartbeats` asks the questions.

use std::collections::{BTreeMap, VecDeque};

use nomadd_model::{Duration, NodeId, Time};

/// The least that is condemned per second, in nodes.
const MIN_DOWN_RATE: f64 = 3.0;
/// The part of all nodes that is condemned per second.
const DOWN_RATE_FRACTION: f64 = 0.05;
/// Nodes that vanish within this time vanish together.
const MASS_FAILURE_WINDOW: Duration = Duration::from_secs(10);
/// Fewer than this many are never a mass.
const MIN_MASS_FAILURE: usize = 3;

/// What a server says of a node whose stream it holds or held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// Nothing is heard of it.
    Silent,
    /// It closed its stream, and did not open another.
    Closed,
}

/// What asking around has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// A server has a living stream of it.
    Connected,
    /// Its API takes connections.
    Answers,
    /// Its host is alive and refuses them, or another node's agent takes them.
    Refuses,
    /// Nobody hears anything.
    Silent,
}

/// How the leader itself stands with the other servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// How many there are.
    pub others: usize,
    /// From how many it hears.
    pub heard: usize,
}

/// An agent that takes connections and says nothing is looked at again after this long: its host may vanish, too.
const REPROBE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Its agent closed the stream; it has had its grace then.
    Closed { until: Time },
    /// To be asked about from then on; `patient`: it has had its grace by then.
    Due { from: Time, grace_elapsed: bool },
    /// A question is under way.
    Probing { grace_elapsed: bool },
    /// Gone; it waits for its turn.
    Dead,
}

/// The nodes that somebody misses.
#[derive(Debug, Default)]
pub struct Suspects {
    phases: BTreeMap<NodeId, Phase>,
    probing: usize,
    dead: VecDeque<(Time, NodeId)>,
    /// When nodes vanished, lately.
    vanished: VecDeque<Time>,
    /// How many may be condemned now, as of then.
    allowance: Option<(f64, Time)>,
}

impl Suspects {
    /// A server misses a node. `patience`: how long a node that may be restarting is waited for.
    pub fn report(&mut self, id: NodeId, report: Report, grace_period: Duration, now: Time) {
        let phase = match report {
            Report::Silent => Phase::Due { from: now, grace_elapsed: false },
            Report::Closed => Phase::Closed { until: now.plus(grace_period) },
        };
        // What is known already is not begun anew: servers repeat themselves. But one that went to another server and fell
        // silent there is not waited for as one whose agent restarts.
        let known = self.phases.entry(id).or_insert(phase);
        if matches!((&known, report), (Phase::Closed { .. }, Report::Silent)) {
            *known = phase;
        }
    }

    /// A node was heard of.
    pub fn heard(&mut self, id: NodeId) {
        match self.phases.remove(&id) {
            Some(Phase::Probing { .. }) => self.probing -= 1,
            Some(Phase::Dead) => self.dead.retain(|(_, dead)| *dead != id),
            Some(Phase::Closed { .. } | Phase::Due { .. }) | None => {}
        }
    }

    /// The nodes to ask about now, so that no more than `most` questions are under way. Who has waited longest comes first:
    /// nodes that are asked about again and again hold up nobody.
    pub fn due_probes(&mut self, limit: usize, now: Time) -> Vec<NodeId> {
        let due = self.phases.iter().filter_map(|(id, phase)| match *phase {
            Phase::Closed { until } => Some((until, *id, true)),
            Phase::Due { from, grace_elapsed } => Some((from, *id, grace_elapsed)),
            Phase::Probing { .. } | Phase::Dead => None,
        });
        let mut due: Vec<_> = due.filter(|(from, ..)| *from <= now).collect();
        due.sort_unstable();
        due.truncate(limit.saturating_sub(self.probing));
        self.probing += due.len();
        for (_, id, grace_elapsed) in &due {
            self.phases.insert(*id, Phase::Probing { grace_elapsed: *grace_elapsed });
        }
        due.into_iter().map(|(_, id, _)| id).collect()
    }

    /// The answer to a question.
    pub fn record_probe(&mut self, id: NodeId, verdict: ProbeResult, grace_period: Duration, now: Time) {
        // Heard of meanwhile: the answer is old.
        let Some(Phase::Probing { grace_elapsed }) = self.phases.get(&id).copied() else { return };
        self.probing -= 1;
        self.phases.remove(&id);
        match (verdict, grace_elapsed) {
            (ProbeResult::Connected, _) => {}
            (ProbeResult::Silent, _) | (ProbeResult::Refuses, true) => self.mark_dead(id, now),
            // An agent that takes connections may be slow or stopped: its heartbeats decide.
            (ProbeResult::Answers, _) => {
                self.phases.insert(id, Phase::Due { from: now.plus(REPROBE_INTERVAL), grace_elapsed: false });
            }
            (ProbeResult::Refuses, false) => {
                self.phases.insert(id, Phase::Due { from: now.plus(grace_period), grace_elapsed: true });
            }
        }
    }

    /// A node is gone as far as can be known; it is told when its turn comes.
    pub fn mark_dead(&mut self, id: NodeId, now: Time) {
        match self.phases.insert(id, Phase::Dead) {
            Some(Phase::Dead) => return,
            Some(Phase::Probing { .. }) => self.probing = self.probing.saturating_sub(1),
            Some(Phase::Closed { .. } | Phase::Due { .. }) | None => {}
        }
        self.dead.push_back((now, id));
        self.vanished.push_back(now);
    }

    /// The nodes whose turn it is to go, of `nodes` in all; each is told once.
    ///
    /// When a third of the nodes vanishes while the leader itself misses servers, more likely the leader is cut off: then
    /// they wait, up to `patience`.
    pub fn take_dead(&mut self, nodes: usize, contact: Contact, grace_period: Duration, now: Time) -> Vec<NodeId> {
        while self.vanished.front().is_some_and(|at| at.plus(MASS_FAILURE_WINDOW) < now) {
            self.vanished.pop_front();
        }
        let rate = (nodes as f64 * DOWN_RATE_FRACTION).max(MIN_DOWN_RATE);
        let (left, since) = self.allowance.unwrap_or((rate, now));
        let mut left = (left + rate * now.since(since).as_secs_f64().max(0.0)).min(rate);
        let vanished = self.vanished.len();
        let doubtful = contact.heard < contact.others && vanished >= MIN_MASS_FAILURE && vanished * 3 > nodes;
        let mut gone = Vec::new();
        while let Some(&(at, id)) = self.dead.front() {
            if left < 1.0 || (doubtful && at.plus(grace_period) > now) {
                break;
            }
            left -= 1.0;
            self.dead.pop_front();
            self.phases.remove(&id);
            gone.push(id);
        }
        self.allowance = Some((left, now));
        gone
    }

    /// Moves every time: this process stood still.
    pub fn shift(&mut self, by: Duration) {
        for phase in self.phases.values_mut() {
            if let Phase::Due { from: due, .. } | Phase::Closed { until: due } = phase {
                *due = due.plus(by);
            }
        }
        for (at, _) in &mut self.dead {
            *at = at.plus(by);
        }
        self.vanished.clear();
        self.allowance = None;
    }

    /// Whether somebody is missed.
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
    const TOGETHER_WITH_ALL: Contact = Contact { others: 2, heard: 2 };

    fn at(milliseconds: i64) -> Time {
        Time(milliseconds * 1_000_000)
    }
    fn node(number: usize) -> NodeId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&(number as u64 + 1).to_be_bytes());
        NodeId(id)
    }

    #[test]
    fn a_silent_node_is_probed_at_once_and_is_dead_if_unreachable() {
        let mut suspects = Suspects::default();
        suspects.report(A, Report::Silent, GRACE, at(0));
        assert_eq!(suspects.due_probes(8, at(0)), [A]);
        suspects.report(A, Report::Silent, GRACE, at(100));
        assert_eq!(suspects.due_probes(8, at(100)), [], "one question at a time");
        suspects.record_probe(A, ProbeResult::Silent, GRACE, at(600));
        assert_eq!(suspects.take_dead(10, TOGETHER_WITH_ALL, GRACE, at(600)), [A]);
        assert_eq!(suspects.take_dead(10, TOGETHER_WITH_ALL, GRACE, at(700)), []);
        assert!(suspects.is_empty());
    }

    #[test]
    fn a_host_that_refuses_connections_gets_the_grace_and_one_more_probe() {
        let mut suspects = Suspects::default();
        suspects.report(A, Report::Silent, GRACE, at(0));
        suspects.due_probes(8, at(0));
        suspects.record_probe(A, ProbeResult::Refuses, GRACE, at(0));
        assert_eq!(suspects.due_probes(8, at(9_999)), []);
        assert_eq!(suspects.due_probes(8, at(10_000)), [A]);
        suspects.record_probe(A, ProbeResult::Refuses, GRACE, at(10_000));
        assert_eq!(suspects.take_dead(10, TOGETHER_WITH_ALL, GRACE, at(10_000)), [A]);
    }

    #[test]
    fn a_closed_stream_is_a_restart_until_the_grace_is_over() {
        let mut suspects = Suspects::default();
        suspects.report(A, Report::Closed, GRACE, at(0));
        assert_eq!(suspects.due_probes(8, at(9_000)), []);
        suspects.heard(A);
        assert_eq!(suspects.due_probes(8, at(20_000)), []);
        suspects.report(A, Report::Closed, GRACE, at(20_000));
        assert_eq!(suspects.due_probes(8, at(30_000)), [A]);
        suspects.record_probe(A, ProbeResult::Connected, GRACE, at(30_000));
        assert!(suspects.is_empty());
    }

    #[test]
    fn a_silent_agent_that_accepts_connections_is_left_to_heartbeat_expiry() {
        let mut suspects = Suspects::default();
        suspects.report(A, Report::Silent, GRACE, at(0));
        for round in 0..5 {
            assert_eq!(suspects.due_probes(8, at(round * 10_000)), [A]);
            suspects.record_probe(A, ProbeResult::Answers, GRACE, at(round * 10_000));
        }
        assert_eq!(suspects.take_dead(10, TOGETHER_WITH_ALL, GRACE, at(50_000)), []);
        suspects.mark_dead(A, at(50_000));
        assert_eq!(suspects.take_dead(10, TOGETHER_WITH_ALL, GRACE, at(50_000)), [A]);
    }

    #[test]
    fn an_earlier_suspicion_does_not_delay_detecting_a_dead_host() {
        // Missed for a moment, its agent was slow.
        let mut suspects = Suspects::default();
        suspects.report(A, Report::Silent, GRACE, at(0));
        suspects.due_probes(8, at(0));
        suspects.record_probe(A, ProbeResult::Answers, GRACE, at(100));
        assert_eq!(suspects.due_probes(8, at(2_099)), [], "not without a pause");
        assert_eq!(suspects.due_probes(8, at(2_100)), [A]);
        suspects.record_probe(A, ProbeResult::Silent, GRACE, at(2_700));
        assert_eq!(suspects.take_dead(5_000, TOGETHER_WITH_ALL, GRACE, at(2_700)), [A]);
        // It went from one server to another, which the first took for a restart.
        suspects.report(A, Report::Closed, GRACE, at(10_000));
        assert_eq!(suspects.due_probes(8, at(11_000)), []);
        suspects.report(A, Report::Silent, GRACE, at(12_000));
        suspects.report(A, Report::Closed, GRACE, at(12_000));
        assert_eq!(suspects.due_probes(8, at(12_000)), [A]);
        suspects.record_probe(A, ProbeResult::Silent, GRACE, at(12_600));
        assert_eq!(suspects.take_dead(5_000, TOGETHER_WITH_ALL, GRACE, at(12_600)), [A]);
    }

    #[test]
    fn many_hung_agents_do_not_delay_the_probe_of_another_node() {
        let mut suspects = Suspects::default();
        for number in 0..100 {
            suspects.report(node(number), Report::Silent, GRACE, at(0));
        }
        let last = node(100);
        suspects.report(last, Report::Silent, GRACE, at(1));
        let mut now = 1;
        let asked = (0..20).find(|_| {
            now += 3_000;
            let due_probes = suspects.due_probes(8, at(now));
            for id in &due_probes {
                suspects.record_probe(*id, ProbeResult::Answers, GRACE, at(now));
            }
            due_probes.contains(&last)
        });
        assert_eq!(asked, Some(12), "after the hundred that came before it");
    }

    #[test]
    fn a_leader_that_is_cut_off_does_not_take_the_nodes_down_with_it() {
        let mut suspects = Suspects::default();
        for number in 0..4 {
            suspects.mark_dead(node(number), at(0));
        }
        let alone = Contact { others: 2, heard: 1 };
        assert_eq!(suspects.take_dead(9, alone, GRACE, at(100)), []);
        suspects.heard(node(0));
        assert_eq!(suspects.take_dead(9, TOGETHER_WITH_ALL, GRACE, at(200)).len(), 3, "it hears the others again");
        for number in 0..4 {
            suspects.mark_dead(node(number), at(300));
        }
        assert_eq!(suspects.take_dead(9, alone, GRACE, at(5_000)), []);
        assert_eq!(
            suspects.take_dead(9, alone, GRACE, at(10_300)).len(),
            3,
            "a server that is lost for good holds nobody up"
        );
    }

    #[derive(Clone, Debug)]
    enum Step {
        Report(usize, bool),
        Heard(usize),
        EndpointResult(usize, u8),
        Expire(usize),
        Wait(i64),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let one = prop_oneof![
            (0..40_usize, any::<bool>()).prop_map(|(node, silent)| Step::Report(node, silent)),
            (0..40_usize).prop_map(Step::Heard),
            (0..40_usize, 0..4_u8).prop_map(|(node, verdict)| Step::EndpointResult(node, verdict)),
            (0..40_usize).prop_map(Step::Expire),
            (0..3_000_i64).prop_map(Step::Wait),
        ];
        proptest::collection::vec(one, 0..300)
    }

    proptest! {
        /// Nobody goes who was heard of after the last evidence; nobody goes twice for one reason; never more than the rate
        /// and one full allowance within a second; no question is lost count of.
        #[test]
        fn only_suspects_are_marked_dead_and_within_the_rate_limit(steps in steps()) {
            let mut suspects = Suspects::default();
            let mut evidence = std::collections::BTreeSet::new();
            let mut asked = std::collections::BTreeSet::new();
            let mut now = 0;
            let mut went: VecDeque<i64> = VecDeque::new();
            for step in steps {
                match step {
                    Step::Report(number, silent) => {
                        let report = if silent { Report::Silent } else { Report::Closed };
                        suspects.report(node(number), report, GRACE, at(now));
                    }
                    Step::Heard(number) => {
                        suspects.heard(node(number));
                        evidence.remove(&node(number));
                        asked.remove(&node(number));
                    }
                    Step::EndpointResult(number, verdict) => {
                        let verdict = [ProbeResult::Connected, ProbeResult::Answers, ProbeResult::Refuses, ProbeResult::Silent][verdict as usize];
                        if asked.remove(&node(number)) && matches!(verdict, ProbeResult::Silent | ProbeResult::Refuses) {
                            evidence.insert(node(number));
                        }
                        suspects.record_probe(node(number), verdict, GRACE, at(now));
                    }
                    Step::Expire(number) => {
                        evidence.insert(node(number));
                        asked.remove(&node(number));
                        suspects.mark_dead(node(number), at(now));
                    }
                    Step::Wait(milliseconds) => now += milliseconds,
                }
                for id in suspects.due_probes(5, at(now)) {
                    prop_assert!(asked.insert(id), "one question at a time");
                }
                prop_assert!(suspects.probing <= 5);
                prop_assert_eq!(suspects.probing, asked.len());
                for id in suspects.take_dead(40, TOGETHER_WITH_ALL, GRACE, at(now)) {
                    prop_assert!(evidence.remove(&id), "without evidence");
                    went.push_back(now);
                }
                while went.front().is_some_and(|at| *at + 1_000 <= now) {
                    went.pop_front();
                }
                prop_assert!(went.len() <= 6, "{went:?}");
            }
        }
    }
}
