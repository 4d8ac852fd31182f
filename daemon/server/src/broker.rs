//! The evaluation broker: decides which evaluation is processed next.
//!
//! Evaluations are delivered in priority order, alternating between new and unblocked ones, with one in flight per job:
//! the one that holds the job's slot. The broker also handles delayed evaluations, redelivery with backoff up to a
//! limit, and cancellation of superseded evaluations.
//!
//! This is a pure state machine, driven by the `queue` module. It keeps nothing across a leader change.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Duration, Evaluation, EvaluationId, EvaluationStatus, SharedStr, Time};
use nomadd_state::NamespacedKey;

/// The timeouts and limits of delivery.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A delivery that is not acknowledged within this time is redelivered.
    pub nack_timeout: Duration,
    /// An evaluation fails after this many deliveries.
    pub delivery_limit: u32,
    /// The delay after the first failed delivery.
    pub initial_delay: Duration,
    /// The delay after later failures, multiplied by the number of failed deliveries minus one.
    pub subsequent_delay: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            nack_timeout: Duration::from_secs(60),
            delivery_limit: 3,
            initial_delay: Duration::from_secs(1),
            subsequent_delay: Duration::from_secs(20),
        }
    }
}

/// The current time on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The wall clock, which shows how long an incoming evaluation has already waited. It may be stepped in either
    /// direction.
    pub wall: Time,
    /// The monotonic clock, used for all timers.
    pub monotonic: Time,
}

/// Identifies one delivery, so that an acknowledgement of an earlier delivery is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryToken(pub(crate) u64);

/// An evaluation handed to a worker.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The evaluation to process.
    pub evaluation: Arc<Evaluation>,
    /// The token with which to acknowledge it.
    pub token: DeliveryToken,
}

/// An action for `queue` to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// An evaluation became ready: wake a worker.
    WakeWorker,
    /// These were superseded by a newer evaluation of their job: write them as cancelled.
    Cancel(Vec<EvaluationId>),
    /// The evaluation reached the delivery limit: mark it failed and create a follow-up.
    Fail(Arc<Evaluation>),
}

/// The token belongs to a delivery that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the evaluation's delivery token is stale or has expired")]
pub struct StaleDelivery;

/// Counts of evaluations by stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Ready for a worker.
    pub ready: usize,
    /// Being processed by a worker.
    pub in_flight: usize,
    /// Waiting for another evaluation of their job.
    pub pending: usize,
    /// Waiting for their `wait_until` time or a redelivery.
    pub delayed: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Delayed until this time on the monotonic clock.
    Delayed(Time),
    Pending,
    Ready,
    /// Delivered with this token and nack deadline; `None` while the timer is paused.
    InFlight(DeliveryToken, Option<Time>),
}

#[derive(Debug)]
struct TrackedEvaluation {
    evaluation: Arc<Evaluation>,
    deliveries: u32,
    stage: Stage,
    /// The evaluation as it was enqueued again while in flight.
    requeued: Option<Arc<Evaluation>>,
}

#[derive(Debug, Default)]
struct JobSlot {
    /// The evaluation that is ready, in flight or waiting for its redelivery.
    current: Option<EvaluationId>,
    /// Ordered by priority, then by index.
    pending: BTreeSet<(i64, u64, EvaluationId)>,
}

type ReadyKey = (bool, Reverse<i64>, u64, EvaluationId);

/// The broker.
#[derive(Debug)]
pub struct Broker {
    limits: Limits,
    tracked: BTreeMap<EvaluationId, TrackedEvaluation>,
    jobs: BTreeMap<NamespacedKey, JobSlot>,
    ready: BTreeSet<ReadyKey>,
    delayed: BTreeSet<(Time, EvaluationId)>,
    timeouts: BTreeSet<(Time, EvaluationId)>,
    pending_count: usize,
    in_flight_count: usize,
    last_token: u64,
}

impl Broker {
    /// An empty broker.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            tracked: BTreeMap::new(),
            jobs: BTreeMap::new(),
            ready: BTreeSet::new(),
            delayed: BTreeSet::new(),
            timeouts: BTreeSet::new(),
            pending_count: 0,
            in_flight_count: 0,
            last_token: 0,
        }
    }

    /// Clears everything but the token counter. An earlier worker's token must never be issued again, even if this
    /// server briefly lost quorum and continues to lead in the same term.
    pub fn reset(&mut self) {
        *self = Self { last_token: self.last_token, ..Self::new(self.limits) };
    }

    /// Enqueues an evaluation. One that is in flight is enqueued again after its acknowledgement.
    pub fn enqueue(&mut self, evaluation: Arc<Evaluation>, now: Now) -> Vec<Action> {
        let id = evaluation.id;
        if let Some(tracked) = self.tracked.get_mut(&id) {
            if matches!(tracked.stage, Stage::InFlight(..)) {
                tracked.requeued = Some(evaluation);
            }
            return Vec::new();
        }
        let ready_at = now.monotonic.plus(remaining_delay(&evaluation, now.wall));
        let is_delayed = ready_at > now.monotonic;
        let stage = if is_delayed { Stage::Delayed(ready_at) } else { Stage::Pending };
        self.tracked.insert(id, TrackedEvaluation { evaluation, deliveries: 0, stage, requeued: None });
        if is_delayed {
            self.delayed.insert((ready_at, id));
            return Vec::new();
        }
        self.admit(id)
    }

    /// Delivers the next evaluation. Every second delivery prefers unblocked evaluations. Otherwise a steady stream of
    /// new ones would starve them, and would also take the capacity that they wait for.
    pub fn dequeue(&mut self, now: Now) -> Option<Delivery> {
        self.dequeue_matching(&[], now)
    }

    /// [`Self::dequeue`] among the evaluations of these scheduler types; of all types if `kinds` is empty.
    pub fn dequeue_matching(&mut self, kinds: &[SharedStr], now: Now) -> Option<Delivery> {
        let is_enabled = |(.., id): &&ReadyKey| {
            kinds.is_empty() || self.tracked.get(id).is_some_and(|tracked| kinds.contains(&tracked.evaluation.kind))
        };
        let first_unblocked = (true, Reverse(i64::MAX), 0, EvaluationId::NONE);
        let unblocked = self.ready.range(first_unblocked..).find(is_enabled).filter(|_| self.last_token % 2 == 1);
        let next = *unblocked.or_else(|| self.ready.iter().find(is_enabled))?;
        self.ready.remove(&next);
        let (.., id) = next;
        self.last_token += 1;
        let token = DeliveryToken(self.last_token);
        let deadline = now.monotonic.plus(self.limits.nack_timeout);
        let tracked = self.tracked.get_mut(&id)?;
        tracked.deliveries += 1;
        tracked.stage = Stage::InFlight(token, Some(deadline));
        self.timeouts.insert((deadline, id));
        self.in_flight_count += 1;
        Some(Delivery { evaluation: Arc::clone(&tracked.evaluation), token })
    }

    /// Acknowledges a delivery. The job's newest pending evaluation becomes ready, and the others are superseded,
    /// except for delayed ones.
    pub fn acknowledge(
        &mut self,
        id: EvaluationId,
        token: DeliveryToken,
        now: Now,
    ) -> Result<Vec<Action>, StaleDelivery> {
        self.end_delivery(id, token)?;
        let Some(tracked) = self.tracked.remove(&id) else { return Ok(Vec::new()) };
        let mut actions = self.release_job_slot(id, &job_key(&tracked.evaluation));
        if let Some(requeued) = tracked.requeued {
            actions.extend(self.enqueue(requeued, now));
        }
        Ok(actions)
    }

    /// Rejects a delivery. The evaluation is redelivered later, or fails at the delivery limit.
    pub fn nack(&mut self, id: EvaluationId, token: DeliveryToken, now: Now) -> Result<Vec<Action>, StaleDelivery> {
        self.end_delivery(id, token)?;
        Ok(self.redeliver(id, now))
    }

    /// Pauses the nack timer while the worker waits for a commit.
    pub fn pause_nack_timer(&mut self, id: EvaluationId, token: DeliveryToken) -> Result<(), StaleDelivery> {
        let tracked = self.tracked.get_mut(&id).ok_or(StaleDelivery)?;
        match tracked.stage {
            Stage::InFlight(current_token, deadline) if current_token == token => {
                tracked.stage = Stage::InFlight(token, None);
                if let Some(deadline) = deadline {
                    self.timeouts.remove(&(deadline, id));
                }
                Ok(())
            }
            _ => Err(StaleDelivery),
        }
    }

    /// Restarts the nack timer from the beginning.
    pub fn resume_nack_timer(&mut self, id: EvaluationId, token: DeliveryToken, now: Now) -> Result<(), StaleDelivery> {
        self.pause_nack_timer(id, token)?;
        let deadline = now.monotonic.plus(self.limits.nack_timeout);
        if let Some(tracked) = self.tracked.get_mut(&id) {
            tracked.stage = Stage::InFlight(token, Some(deadline));
            self.timeouts.insert((deadline, id));
        }
        Ok(())
    }

    /// Advances time: delayed evaluations become ready, and expired deliveries are nacked.
    pub fn tick(&mut self, now: Now) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some(id) = pop_due(&mut self.timeouts, now.monotonic) {
            if let Some(TrackedEvaluation { stage: Stage::InFlight(token, _), .. }) = self.tracked.get(&id) {
                let token = *token;
                if self.end_delivery(id, token).is_ok() {
                    actions.extend(self.redeliver(id, now));
                }
            }
        }
        while let Some(id) = pop_due(&mut self.delayed, now.monotonic) {
            actions.extend(self.admit(id));
        }
        actions
    }

    /// The next time at which `tick` has work, on the monotonic clock.
    pub fn next_due(&self) -> Option<Time> {
        let first = |set: &BTreeSet<(Time, EvaluationId)>| set.first().map(|(time, _)| *time);
        [first(&self.delayed), first(&self.timeouts)].into_iter().flatten().min()
    }

    /// Forgets evaluations that were deleted or completed elsewhere.
    pub fn forget(&mut self, ids: &[EvaluationId]) -> Vec<Action> {
        let mut actions = Vec::new();
        for &id in ids {
            let Some(tracked) = self.tracked.remove(&id) else { continue };
            let key = job_key(&tracked.evaluation);
            match tracked.stage {
                Stage::Delayed(ready_at) => {
                    self.delayed.remove(&(ready_at, id));
                }
                Stage::Ready => {
                    self.ready.remove(&ready_key(&tracked.evaluation));
                }
                Stage::Pending => {
                    if let Some(slot) = self.jobs.get_mut(&key)
                        && slot.pending.remove(&pending_key(&tracked.evaluation))
                    {
                        self.pending_count -= 1;
                    }
                }
                Stage::InFlight(_, deadline) => {
                    self.in_flight_count -= 1;
                    if let Some(deadline) = deadline {
                        self.timeouts.remove(&(deadline, id));
                    }
                }
            }
            actions.extend(self.release_job_slot(id, &key));
        }
        actions
    }

    /// Whether a worker is processing the evaluation.
    pub fn is_in_flight(&self, id: EvaluationId) -> bool {
        matches!(self.tracked.get(&id), Some(TrackedEvaluation { stage: Stage::InFlight(..), .. }))
    }

    /// Returns the counts of evaluations by stage.
    pub fn stats(&self) -> Stats {
        Stats {
            ready: self.ready.len(),
            in_flight: self.in_flight_count,
            pending: self.pending_count,
            delayed: self.delayed.len(),
        }
    }

    /// Ready evaluations by type of scheduler.
    pub fn ready_by_kind(&self) -> BTreeMap<SharedStr, usize> {
        let mut counts = BTreeMap::new();
        for (.., id) in &self.ready {
            if let Some(tracked) = self.tracked.get(id) {
                *counts.entry(tracked.evaluation.kind.clone()).or_default() += 1;
            }
        }
        counts
    }

    /// Makes an evaluation ready, or pending behind its job's current one. A new evaluation displaces a current one
    /// that was only unblocked.
    fn admit(&mut self, id: EvaluationId) -> Vec<Action> {
        let Some(tracked) = self.tracked.get(&id) else { return Vec::new() };
        let is_new = !is_unblocked(&tracked.evaluation);
        let slot = self.jobs.entry(job_key(&tracked.evaluation)).or_default();
        if is_new
            && let Some(current) = slot.current
            && let Some(displaced) = self.tracked.get_mut(&current)
            && displaced.stage == Stage::Ready
            && is_unblocked(&displaced.evaluation)
        {
            // A change to a job, such as a stop, must not wait for the turn of the job's unblocked evaluation.
            self.ready.remove(&ready_key(&displaced.evaluation));
            displaced.stage = Stage::Pending;
            slot.pending.insert(pending_key(&displaced.evaluation));
            self.pending_count += 1;
            slot.current = None;
        }
        let Some(tracked) = self.tracked.get_mut(&id) else { return Vec::new() };
        match slot.current {
            Some(current) if current != id => {
                tracked.stage = Stage::Pending;
                if slot.pending.insert(pending_key(&tracked.evaluation)) {
                    self.pending_count += 1;
                }
                Vec::new()
            }
            _ => {
                slot.current = Some(id);
                tracked.stage = Stage::Ready;
                self.ready.insert(ready_key(&tracked.evaluation));
                vec![Action::WakeWorker]
            }
        }
    }

    fn end_delivery(&mut self, id: EvaluationId, token: DeliveryToken) -> Result<(), StaleDelivery> {
        match self.tracked.get(&id) {
            Some(TrackedEvaluation { stage: Stage::InFlight(current_token, deadline), .. })
                if *current_token == token =>
            {
                if let Some(deadline) = deadline {
                    self.timeouts.remove(&(*deadline, id));
                }
                self.in_flight_count -= 1;
                Ok(())
            }
            _ => Err(StaleDelivery),
        }
    }

    fn redeliver(&mut self, id: EvaluationId, now: Now) -> Vec<Action> {
        let Some(tracked) = self.tracked.get_mut(&id) else { return Vec::new() };
        if tracked.deliveries >= self.limits.delivery_limit {
            let evaluation = Arc::clone(&tracked.evaluation);
            self.tracked.remove(&id);
            let mut actions = vec![Action::Fail(Arc::clone(&evaluation))];
            actions.extend(self.release_job_slot(id, &job_key(&evaluation)));
            return actions;
        }
        if let Some(requeued) = tracked.requeued.take() {
            tracked.evaluation = requeued;
        }
        let delay = match tracked.deliveries {
            0 | 1 => self.limits.initial_delay,
            deliveries => Duration(self.limits.subsequent_delay.0.saturating_mul(i64::from(deliveries - 1))),
        };
        let ready_at = now.monotonic.plus(delay);
        tracked.stage = Stage::Delayed(ready_at);
        self.delayed.insert((ready_at, id));
        Vec::new()
    }

    /// Frees the job's slot if `id` holds it.
    fn release_job_slot(&mut self, id: EvaluationId, key: &NamespacedKey) -> Vec<Action> {
        let Some(slot) = self.jobs.get_mut(key) else { return Vec::new() };
        if slot.current != Some(id) {
            if slot.current.is_none() && slot.pending.is_empty() {
                self.jobs.remove(key);
            }
            return Vec::new();
        }
        slot.current = None;
        let next = slot.pending.pop_last();
        // An evaluation of higher priority may be older than those that it supersedes, and its worker must see the
        // state that triggered them.
        let newest_index = slot.pending.iter().map(|(_, index, _)| *index).max();
        if let (Some((_, index, next)), Some(newest_index)) = (next, newest_index)
            && newest_index > index
            && let Some(tracked) = self.tracked.get_mut(&next)
        {
            let evaluation = Arc::make_mut(&mut tracked.evaluation);
            evaluation.snapshot_index = evaluation.snapshot_index.max(newest_index);
        }
        // A delayed evaluation is never superseded: after the clock was stepped back, a newer evaluation would leave
        // the delayed work to it.
        let is_delayed =
            |id: &EvaluationId| self.tracked.get(id).is_some_and(|tracked| tracked.evaluation.wait_until.0 != 0);
        let superseded: Vec<_> = slot.pending.iter().map(|(_, _, id)| *id).filter(|id| !is_delayed(id)).collect();
        slot.pending.retain(|(_, _, id)| is_delayed(id));
        self.pending_count -= superseded.len() + usize::from(next.is_some());
        for id in &superseded {
            self.tracked.remove(id);
        }
        let mut actions = Vec::new();
        if !superseded.is_empty() {
            actions.push(Action::Cancel(superseded));
        }
        match next {
            Some((_, _, next)) => actions.extend(self.admit(next)),
            None => {
                self.jobs.remove(key);
            }
        }
        actions
    }
}

/// The remaining delay of an evaluation. It never exceeds the delay that the evaluation was created with, even if this
/// clock was stepped back or is behind the creator's.
fn remaining_delay(evaluation: &Evaluation, now: Time) -> Duration {
    match evaluation.wait_until {
        Time(0) => evaluation.wait,
        wait_until => wait_until.since(now).min(wait_until.since(Time(evaluation.create_time))),
    }
}

/// Removes and returns the first entry if it is due.
fn pop_due(timers: &mut BTreeSet<(Time, EvaluationId)>, now: Time) -> Option<EvaluationId> {
    let (due, _) = timers.first()?;
    if *due > now {
        return None;
    }
    timers.pop_first().map(|(_, id)| id)
}

/// The key of an evaluation's job.
pub fn job_key(evaluation: &Evaluation) -> NamespacedKey {
    NamespacedKey::new(&evaluation.namespace, &evaluation.job_id)
}
/// Whether an evaluation was blocked before. All blocked evaluations are woken whenever capacity frees up, and most
/// block again. If thousands of them were queued ahead of new evaluations, a busy cluster would never process those.
fn is_unblocked(evaluation: &Evaluation) -> bool {
    evaluation.status == EvaluationStatus::Blocked
}
fn ready_key(evaluation: &Evaluation) -> ReadyKey {
    (is_unblocked(evaluation), Reverse(evaluation.priority), evaluation.create_index, evaluation.id)
}
fn pending_key(evaluation: &Evaluation) -> (i64, u64, EvaluationId) {
    (evaluation.priority, evaluation.modify_index, evaluation.id)
}

#[cfg(test)]
#[path = "broker/tests.rs"]
mod tests;
