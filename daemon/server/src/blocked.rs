//! Blocked evaluations: those that could not place all allocations and wait for a relevant node change.
//!
//! This is a pure state machine, driven by the `queue` module. It remembers recent node changes, so that an evaluation
//! which was being processed during a change does not miss it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Duration, Evaluation, EvaluationId, NodeId, SharedStr, Time, Trigger};
use nomadd_state::NamespacedKey;

use crate::broker::job_key;

/// How long a node change is remembered.
const CHANGE_RETENTION: Duration = Duration::from_secs(15 * 60);
/// The initial backoff of an evaluation whose plans were rejected too often; it doubles each time. The competing job is
/// usually done soon, and a job that always loses must not keep the servers busy.
const MIN_CONFLICT_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum of that backoff.
const MAX_CONFLICT_BACKOFF: Duration = Duration::from_secs(60);
/// How often old changes are pruned.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// An action for `queue` to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Enqueue the evaluation in the broker again.
    Enqueue(Arc<Evaluation>),
    /// Cancel the evaluation, because another one is blocked for the same job.
    Cancel(Arc<Evaluation>),
}

/// Counts of blocked evaluations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// All blocked evaluations.
    pub total: usize,
    /// Those that escaped the computed node class, so that any node change unblocks them.
    pub escaped: usize,
}

/// The backoff of a job whose plans conflicted with other plans.
#[derive(Clone, Copy, Debug)]
struct ConflictBackoff {
    /// The current delay.
    delay: Duration,
    /// The time of the next retry.
    retry_at: Time,
}

/// The blocked evaluations.
#[derive(Debug, Default)]
pub struct BlockedEvaluations {
    evaluations: BTreeMap<EvaluationId, Arc<Evaluation>>,
    by_job: BTreeMap<(NamespacedKey, NodeId), EvaluationId>,
    escaped: BTreeSet<EvaluationId>,
    class_changes: BTreeMap<SharedStr, (u64, Time)>,
    node_changes: BTreeMap<NodeId, (u64, Time)>,
    conflicts: BTreeMap<NamespacedKey, ConflictBackoff>,
    last_pruned: Time,
}

impl BlockedEvaluations {
    /// Tracks a blocked evaluation, or re-enqueues it at once if it missed a relevant change.
    pub fn block(&mut self, evaluation: Arc<Evaluation>, now: Time) -> Vec<Action> {
        if self.evaluations.contains_key(&evaluation.id) {
            self.remove(evaluation.id);
        }
        if self.missed_a_change(&evaluation) {
            return vec![Action::Enqueue(evaluation)];
        }
        let mut actions = Vec::new();
        // An evaluation of a system job concerns one node; others concern the whole job.
        let key = (job_key(&evaluation), evaluation.node_id);
        if let Some(existing) = self.by_job.get(&key).and_then(|id| self.evaluations.get(id)).cloned() {
            if seen_index(&existing) > seen_index(&evaluation) {
                return vec![Action::Cancel(evaluation)];
            }
            self.remove(existing.id);
            actions.push(Action::Cancel(existing));
        }
        if evaluation.escaped_computed_class {
            self.escaped.insert(evaluation.id);
        }
        if evaluation.triggered_by == Trigger::MaxPlans {
            let doubled = self.conflicts.get(&key.0).map(|conflict| conflict.delay.0.saturating_mul(2));
            let delay = Duration(
                doubled.map_or(MIN_CONFLICT_BACKOFF.0, |doubled_nanos| doubled_nanos.min(MAX_CONFLICT_BACKOFF.0)),
            );
            self.conflicts.insert(key.0.clone(), ConflictBackoff { delay, retry_at: now.plus(delay) });
        }
        self.by_job.insert(key, evaluation.id);
        self.evaluations.insert(evaluation.id, evaluation);
        actions
    }

    /// Unblocks evaluations after a node of this computed class joined, became ready or gained capacity at Raft index
    /// `index`.
    pub fn unblock(&mut self, node: NodeId, class: &SharedStr, index: u64, now: Time) -> Vec<Action> {
        self.prune(now);
        record_change(&mut self.class_changes, class.clone(), index, now);
        record_change(&mut self.node_changes, node, index, now);
        if self.evaluations.is_empty() {
            return Vec::new();
        }
        let unblocked = self.evaluations.values().filter(|evaluation| {
            if evaluation.node_id.is_some() {
                return evaluation.node_id == node;
            }
            evaluation.escaped_computed_class
                || evaluation.class_eligibility.get(class.as_str()).copied().unwrap_or(true)
        });
        let unblocked: Vec<_> = unblocked.map(|evaluation| evaluation.id).collect();
        self.remove_and_enqueue(&unblocked)
    }

    /// Retries the evaluations whose plans were rejected too often, once their backoff has elapsed.
    pub fn unblock_conflicts(&mut self, now: Time) -> Vec<Action> {
        self.prune(now);
        if self.conflicts.is_empty() {
            return Vec::new();
        }
        let due = self.evaluations.values().filter(|evaluation| {
            evaluation.triggered_by == Trigger::MaxPlans
                && self.conflicts.get(&job_key(evaluation)).is_none_or(|conflict| conflict.retry_at <= now)
        });
        let due: Vec<_> = due.map(|evaluation| evaluation.id).collect();
        self.remove_and_enqueue(&due)
    }

    /// Stops tracking a job that is fully placed, stopped or purged. Returns its blocked evaluations.
    pub fn untrack(&mut self, key: &NamespacedKey) -> Vec<Arc<Evaluation>> {
        self.conflicts.remove(key);
        let from = (key.clone(), NodeId::NONE);
        let ids: Vec<_> = self.by_job.range(from..).take_while(|((job, _), _)| job == key).map(|(_, id)| *id).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Forgets evaluations that no longer exist.
    pub fn forget(&mut self, ids: &[EvaluationId]) {
        for &id in ids {
            self.remove(id);
        }
    }

    /// Whether an evaluation is tracked here.
    pub fn contains(&self, id: EvaluationId) -> bool {
        self.evaluations.contains_key(&id)
    }

    /// Returns the counts of blocked evaluations.
    pub fn stats(&self) -> Stats {
        Stats { total: self.evaluations.len(), escaped: self.escaped.len() }
    }

    fn remove_and_enqueue(&mut self, ids: &[EvaluationId]) -> Vec<Action> {
        ids.iter().filter_map(|&id| self.remove(id)).map(Action::Enqueue).collect()
    }

    fn remove(&mut self, id: EvaluationId) -> Option<Arc<Evaluation>> {
        let evaluation = self.evaluations.remove(&id)?;
        self.escaped.remove(&id);
        let key = (job_key(&evaluation), evaluation.node_id);
        if self.by_job.get(&key) == Some(&id) {
            self.by_job.remove(&key);
        }
        Some(evaluation)
    }

    fn missed_a_change(&self, evaluation: &Evaluation) -> bool {
        let snapshot_index = evaluation.snapshot_index;
        if evaluation.node_id.is_some() {
            return self.node_changes.get(&evaluation.node_id).is_some_and(|(index, _)| *index > snapshot_index);
        }
        self.class_changes.iter().any(|(class, (index, _))| {
            *index > snapshot_index
                && (evaluation.escaped_computed_class
                    || evaluation.class_eligibility.get(class.as_str()).copied().unwrap_or(true))
        })
    }

    fn prune(&mut self, now: Time) {
        // Nodes change constantly in a large cluster, so prune only periodically.
        if now.since(self.last_pruned) < PRUNE_INTERVAL {
            return;
        }
        self.last_pruned = now;
        let oldest = Time(now.0.saturating_sub(CHANGE_RETENTION.0));
        self.class_changes.retain(|_, (_, time)| *time >= oldest);
        self.node_changes.retain(|_, (_, time)| *time >= oldest);
        self.conflicts.retain(|_, conflict| conflict.retry_at >= oldest);
    }
}

/// Records a change. The highest index wins, in whatever order changes arrive.
fn record_change<K: Ord>(changes: &mut BTreeMap<K, (u64, Time)>, key: K, index: u64, now: Time) {
    let change = changes.entry(key).or_insert((index, now));
    *change = (change.0.max(index), now);
}

/// The Raft index of the newest state that an evaluation has seen.
fn seen_index(evaluation: &Evaluation) -> u64 {
    evaluation.create_index.max(evaluation.snapshot_index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluation(number: u8, job: &str, seen: u64) -> Evaluation {
        Evaluation {
            id: EvaluationId([number; 16]),
            namespace: "default".into(),
            job_id: job.into(),
            create_index: seen,
            snapshot_index: seen,
            ..Evaluation::default()
        }
    }
    fn with_class(mut evaluation: Evaluation, class: &str, eligible: bool) -> Arc<Evaluation> {
        evaluation.class_eligibility.insert(class.to_owned(), eligible);
        Arc::new(evaluation)
    }
    const NODE: NodeId = NodeId([9; 16]);

    #[test]
    fn a_change_of_an_eligible_or_new_class_unblocks_and_an_ineligible_does_not() {
        let mut blocked = BlockedEvaluations::default();
        let a = with_class(evaluation(1, "a", 5), "v1:x", true);
        let b = with_class(evaluation(2, "b", 5), "v1:x", false);
        assert_eq!(blocked.block(Arc::clone(&a), Time(1)), []);
        assert_eq!(blocked.block(Arc::clone(&b), Time(1)), []);
        assert_eq!(blocked.unblock(NODE, &"v1:x".into(), 6, Time(1)), [Action::Enqueue(a)]);
        assert_eq!(blocked.unblock(NODE, &"v1:new".into(), 7, Time(1)), [Action::Enqueue(b)]);
        assert_eq!(blocked.stats(), Stats::default());
    }

    #[test]
    fn an_escaped_evaluation_is_unblocked_by_any_node() {
        let mut blocked = BlockedEvaluations::default();
        let mut a = evaluation(1, "a", 5);
        a.escaped_computed_class = true;
        let a = with_class(a, "v1:x", false);
        blocked.block(Arc::clone(&a), Time(1));
        assert_eq!(blocked.stats().escaped, 1);
        assert_eq!(blocked.unblock(NODE, &"v1:x".into(), 6, Time(1)), [Action::Enqueue(a)]);
    }

    #[test]
    fn an_evaluation_that_missed_a_change_is_unblocked_at_once() {
        let mut blocked = BlockedEvaluations::default();
        blocked.unblock(NODE, &"v1:x".into(), 10, Time(1));
        let stale = with_class(evaluation(1, "a", 9), "v1:x", true);
        assert_eq!(blocked.block(Arc::clone(&stale), Time(1)), [Action::Enqueue(stale)]);
        assert_eq!(blocked.block(with_class(evaluation(2, "a", 10), "v1:x", true), Time(1)), []);
        assert_eq!(blocked.block(with_class(evaluation(3, "b", 9), "v1:x", false), Time(1)), []);
        // An older change that arrives later does not lower the index.
        blocked.unblock(NodeId([8; 16]), &"v1:x".into(), 4, Time(2));
        let stale = with_class(evaluation(4, "c", 9), "v1:x", true);
        assert_eq!(blocked.block(Arc::clone(&stale), Time(1)), [Action::Enqueue(stale)]);
    }

    #[test]
    fn changes_are_pruned_after_the_retention_period() {
        let mut blocked = BlockedEvaluations::default();
        blocked.unblock(NODE, &"v1:x".into(), 10, Time(1));
        blocked.unblock(NODE, &"v1:y".into(), 3, Time(1).plus(Duration::from_secs(16 * 60)));
        assert_eq!(blocked.block(with_class(evaluation(1, "a", 9), "v1:x", true), Time(1)), []);
    }

    #[test]
    fn newer_blocked_evaluation_of_a_job_cancels_the_older() {
        let mut blocked = BlockedEvaluations::default();
        let old = Arc::new(evaluation(1, "a", 5));
        let new = Arc::new(evaluation(2, "a", 8));
        blocked.block(Arc::clone(&old), Time(1));
        assert_eq!(blocked.block(Arc::clone(&new), Time(1)), [Action::Cancel(Arc::clone(&old))]);
        assert_eq!(blocked.block(Arc::clone(&old), Time(1)), [Action::Cancel(old)]);
        assert!(blocked.contains(new.id));
    }

    #[test]
    fn evaluations_of_a_system_job_wait_for_their_own_node() {
        let mut blocked = BlockedEvaluations::default();
        let on_node = Arc::new(Evaluation { node_id: NODE, ..evaluation(1, "a", 5) });
        let on_other_node = Arc::new(Evaluation { node_id: NodeId([8; 16]), ..evaluation(2, "a", 5) });
        assert_eq!(blocked.block(Arc::clone(&on_node), Time(1)), []);
        assert_eq!(blocked.block(Arc::clone(&on_other_node), Time(1)), []);
        assert_eq!(blocked.unblock(NODE, &"v1:x".into(), 6, Time(1)), [Action::Enqueue(on_node)]);
        assert_eq!(blocked.untrack(&NamespacedKey::new(&"default".into(), &"a".into())), [on_other_node]);
    }

    #[test]
    fn rejected_plans_are_retried_with_exponential_backoff() {
        let mut blocked = BlockedEvaluations::default();
        let conflict = Arc::new(Evaluation { triggered_by: Trigger::MaxPlans, ..evaluation(1, "a", 5) });
        let mut now = Time(1);
        blocked.block(Arc::new(evaluation(2, "b", 5)), now);
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            blocked.block(Arc::clone(&conflict), now);
            now = now.plus(Duration::from_secs(seconds));
            assert_eq!(blocked.unblock_conflicts(Time(now.0 - 1)), [], "after less than {seconds} s");
            assert_eq!(blocked.unblock_conflicts(now), [Action::Enqueue(Arc::clone(&conflict))]);
        }
        blocked.untrack(&job_key(&conflict));
        blocked.block(Arc::clone(&conflict), now);
        assert_eq!(blocked.unblock_conflicts(now.plus(MIN_CONFLICT_BACKOFF)), [Action::Enqueue(conflict)]);
        assert_eq!(blocked.stats().total, 1, "the evaluation that waits for capacity stays blocked");
    }
}
