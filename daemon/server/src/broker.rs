//! The evaluation broker: which evaluation is worked on next.
//!
//! A pure state machine: evaluations, acknowledgements and the time go in, actions come out. Priority order, by turns among what is
//! new and what looks for room again, one evaluation per job in flight, delayed evaluations, redelivery with delays up to a limit,
//! cancelling what is superseded. Does no I/O and keeps nothing over a change of leader; `queue` is the shell around it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Duration, Evaluation, EvaluationId, EvaluationStatus, Text, Time};
use nomadd_state::JobKey;

/// How long and how often an evaluation is delivered.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A worker that is silent for so long has lost the evaluation.
    pub nack_timeout: Duration,
    /// After so many deliveries the evaluation has failed.
    pub delivery_limit: u32,
    /// The wait after the first failed delivery.
    pub first_delay: Duration,
    /// The wait after each later one, times the number of failed deliveries but one.
    pub later_delay: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            nack_timeout: Duration::from_secs(60),
            delivery_limit: 3,
            first_delay: Duration::from_secs(1),
            later_delay: Duration::from_secs(20),
        }
    }
}

/// Now, on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The time of day, which tells how long an evaluation that comes in has waited already. It may be set, forward and back.
    pub wall: Time,
    /// A clock that nobody sets, for all that waits a certain while.
    pub steady: Time,
}

/// Proof of one delivery: an acknowledgement of an earlier delivery does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token(pub(crate) u64);

/// An evaluation handed to a worker.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// What to work on.
    pub evaluation: Arc<Evaluation>,
    /// What to acknowledge with.
    pub token: Token,
}

/// What the shell has to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// An evaluation became ready: wake a worker.
    Wake,
    /// These were superseded by a newer evaluation of their job: write them as cancelled.
    Cancel(Vec<EvaluationId>),
    /// It was delivered too often: write it as failed and follow up later.
    GiveUp(Arc<Evaluation>),
}

/// The acknowledgement is of a delivery that is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the evaluation's delivery token is stale or has expired")]
pub struct StaleDelivery;

/// How much waits where.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Ready for a worker.
    pub ready: usize,
    /// With a worker.
    pub in_flight: usize,
    /// Waiting for another evaluation of their job.
    pub pending: usize,
    /// Waiting for their time.
    pub delayed: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Until this time of the steady clock.
    Delayed(Time),
    Pending,
    Ready,
    /// With its delivery and the time at which that runs out (`None`: not at the moment).
    InFlight(Token, Option<Time>),
}

#[derive(Debug)]
struct Tracked {
    evaluation: Arc<Evaluation>,
    deliveries: u32,
    stage: Stage,
    /// It came in again while a worker had it.
    again: Option<Arc<Evaluation>>,
}

#[derive(Debug, Default)]
struct Slot {
    /// The evaluation that is ready, in flight or waiting for its redelivery.
    current: Option<EvaluationId>,
    /// By priority, then by how new they are.
    pending: BTreeSet<(i64, u64, EvaluationId)>,
}

type ReadyKey = (bool, Reverse<i64>, u64, EvaluationId);

/// The broker.
#[derive(Debug)]
pub struct Broker {
    limits: Limits,
    known: BTreeMap<EvaluationId, Tracked>,
    jobs: BTreeMap<JobKey, Slot>,
    ready: BTreeSet<ReadyKey>,
    delayed: BTreeSet<(Time, EvaluationId)>,
    timeouts: BTreeSet<(Time, EvaluationId)>,
    pending: usize,
    in_flight: usize,
    last_token: u64,
}

impl Broker {
    /// An empty broker.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            known: BTreeMap::new(),
            jobs: BTreeMap::new(),
            ready: BTreeSet::new(),
            delayed: BTreeSet::new(),
            timeouts: BTreeSet::new(),
            pending: 0,
            in_flight: 0,
            last_token: 0,
        }
    }

    /// Forgets everything but which tokens it gave: a worker of before must not hold one that is given again, also when this server
    /// has lost a majority for a while and leads on in the same term.
    pub fn reset(&mut self) {
        *self = Self { last_token: self.last_token, ..Self::new(self.limits) };
    }

    /// Takes an evaluation in. One that a worker has at the moment comes back once that is acknowledged.
    pub fn enqueue(&mut self, evaluation: Arc<Evaluation>, now: Now) -> Vec<Action> {
        let id = evaluation.id;
        if let Some(known) = self.known.get_mut(&id) {
            if matches!(known.stage, Stage::InFlight(..)) {
                known.again = Some(evaluation);
            }
            return Vec::new();
        }
        let until = now.steady.plus(remaining_delay(&evaluation, now.wall));
        let waits = until > now.steady;
        let stage = if waits { Stage::Delayed(until) } else { Stage::Pending };
        self.known.insert(id, Tracked { evaluation, deliveries: 0, stage, again: None });
        if waits {
            self.delayed.insert((until, id));
            return Vec::new();
        }
        self.admit(id)
    }

    /// The next evaluation for a worker. Every other turn is that of those who look for room again: without it they would wait for as
    /// long as there is always something new, which would also take the room that they wait for.
    pub fn dequeue(&mut self, now: Now) -> Option<Delivery> {
        self.dequeue_of(&[], now)
    }

    /// [`Self::dequeue`] among the evaluations of these scheduler types; of all types if `kinds` is empty.
    pub fn dequeue_of(&mut self, kinds: &[Text], now: Now) -> Option<Delivery> {
        let is_enabled = |(.., id): &&ReadyKey| {
            kinds.is_empty() || self.known.get(id).is_some_and(|known| kinds.contains(&known.evaluation.kind))
        };
        let first_again = (true, Reverse(i64::MAX), 0, EvaluationId::NONE);
        let again = self.ready.range(first_again..).find(is_enabled).filter(|_| self.last_token % 2 == 1);
        let next = *again.or_else(|| self.ready.iter().find(is_enabled))?;
        self.ready.remove(&next);
        let (.., id) = next;
        self.last_token += 1;
        let token = Token(self.last_token);
        let deadline = now.steady.plus(self.limits.nack_timeout);
        let known = self.known.get_mut(&id)?;
        known.deliveries += 1;
        known.stage = Stage::InFlight(token, Some(deadline));
        self.timeouts.insert((deadline, id));
        self.in_flight += 1;
        Some(Delivery { evaluation: Arc::clone(&known.evaluation), token })
    }

    /// The worker is done with it. The newest of what waits for this job goes on; the rest is superseded, unless it was made for later.
    pub fn acknowledge(&mut self, id: EvaluationId, token: Token, now: Now) -> Result<Vec<Action>, StaleDelivery> {
        self.end_flight(id, token)?;
        let Some(known) = self.known.remove(&id) else { return Ok(Vec::new()) };
        let mut actions = self.release(id, &key_of(&known.evaluation));
        if let Some(again) = known.again {
            actions.extend(self.enqueue(again, now));
        }
        Ok(actions)
    }

    /// The worker could not finish it: it comes again later, or has failed for good.
    pub fn nack(&mut self, id: EvaluationId, token: Token, now: Now) -> Result<Vec<Action>, StaleDelivery> {
        self.end_flight(id, token)?;
        Ok(self.redeliver(id, now))
    }

    /// Stops the clock of a delivery while the worker waits for something that is not its own (a plan being written).
    pub fn pause(&mut self, id: EvaluationId, token: Token) -> Result<(), StaleDelivery> {
        let known = self.known.get_mut(&id).ok_or(StaleDelivery)?;
        match known.stage {
            Stage::InFlight(held, deadline) if held == token => {
                known.stage = Stage::InFlight(token, None);
                if let Some(deadline) = deadline {
                    self.timeouts.remove(&(deadline, id));
                }
                Ok(())
            }
            _ => Err(StaleDelivery),
        }
    }

    /// Starts the clock of a delivery again, from the beginning.
    pub fn resume(&mut self, id: EvaluationId, token: Token, now: Now) -> Result<(), StaleDelivery> {
        self.pause(id, token)?;
        let deadline = now.steady.plus(self.limits.nack_timeout);
        if let Some(known) = self.known.get_mut(&id) {
            known.stage = Stage::InFlight(token, Some(deadline));
            self.timeouts.insert((deadline, id));
        }
        Ok(())
    }

    /// Time passes: delayed evaluations become ready, silent workers lose theirs.
    pub fn tick(&mut self, now: Now) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some(id) = pop_due(&mut self.timeouts, now.steady) {
            if let Some(Tracked { stage: Stage::InFlight(token, _), .. }) = self.known.get(&id) {
                let token = *token;
                if self.end_flight(id, token).is_ok() {
                    actions.extend(self.redeliver(id, now));
                }
            }
        }
        while let Some(id) = pop_due(&mut self.delayed, now.steady) {
            actions.extend(self.admit(id));
        }
        actions
    }

    /// When `tick` has something to do next, on the steady clock.
    pub fn next_due(&self) -> Option<Time> {
        let first = |set: &BTreeSet<(Time, EvaluationId)>| set.first().map(|(time, _)| *time);
        [first(&self.delayed), first(&self.timeouts)].into_iter().flatten().min()
    }

    /// Forgets evaluations that no longer exist or were ended by somebody else.
    pub fn forget(&mut self, ids: &[EvaluationId]) -> Vec<Action> {
        let mut actions = Vec::new();
        for &id in ids {
            let Some(known) = self.known.remove(&id) else { continue };
            let key = key_of(&known.evaluation);
            match known.stage {
                Stage::Delayed(until) => {
                    self.delayed.remove(&(until, id));
                }
                Stage::Ready => {
                    self.ready.remove(&ready_key(&known.evaluation));
                }
                Stage::Pending => {
                    if let Some(slot) = self.jobs.get_mut(&key)
                        && slot.pending.remove(&pending_key(&known.evaluation))
                    {
                        self.pending -= 1;
                    }
                }
                Stage::InFlight(_, deadline) => {
                    self.in_flight -= 1;
                    if let Some(deadline) = deadline {
                        self.timeouts.remove(&(deadline, id));
                    }
                }
            }
            actions.extend(self.release(id, &key));
        }
        actions
    }

    /// Whether it is with a worker now.
    pub fn is_in_flight(&self, id: EvaluationId) -> bool {
        matches!(self.known.get(&id), Some(Tracked { stage: Stage::InFlight(..), .. }))
    }

    /// How much waits where.
    pub fn stats(&self) -> Stats {
        Stats { ready: self.ready.len(), in_flight: self.in_flight, pending: self.pending, delayed: self.delayed.len() }
    }

    /// Ready evaluations by type of scheduler.
    pub fn ready_by_kind(&self) -> BTreeMap<Text, usize> {
        let mut counts = BTreeMap::new();
        for (.., id) in &self.ready {
            if let Some(known) = self.known.get(id) {
                *counts.entry(known.evaluation.kind.clone()).or_default() += 1;
            }
        }
        counts
    }

    /// Puts an evaluation that waits for nothing into the queue, or behind the one of its job that is there already, unless that only
    /// looks for room again.
    fn admit(&mut self, id: EvaluationId) -> Vec<Action> {
        let Some(known) = self.known.get(&id) else { return Vec::new() };
        let is_news = !is_unblocked(&known.evaluation);
        let slot = self.jobs.entry(key_of(&known.evaluation)).or_default();
        if is_news
            && let Some(current) = slot.current
            && let Some(before) = self.known.get_mut(&current)
            && before.stage == Stage::Ready
            && is_unblocked(&before.evaluation)
        {
            // News of a job, such as its end, must not wait until it is its turn to look for room again.
            self.ready.remove(&ready_key(&before.evaluation));
            before.stage = Stage::Pending;
            slot.pending.insert(pending_key(&before.evaluation));
            self.pending += 1;
            slot.current = None;
        }
        let Some(known) = self.known.get_mut(&id) else { return Vec::new() };
        match slot.current {
            Some(current) if current != id => {
                known.stage = Stage::Pending;
                if slot.pending.insert(pending_key(&known.evaluation)) {
                    self.pending += 1;
                }
                Vec::new()
            }
            _ => {
                slot.current = Some(id);
                known.stage = Stage::Ready;
                self.ready.insert(ready_key(&known.evaluation));
                vec![Action::Wake]
            }
        }
    }

    fn end_flight(&mut self, id: EvaluationId, token: Token) -> Result<(), StaleDelivery> {
        match self.known.get(&id) {
            Some(Tracked { stage: Stage::InFlight(held, deadline), .. }) if *held == token => {
                if let Some(deadline) = deadline {
                    self.timeouts.remove(&(*deadline, id));
                }
                self.in_flight -= 1;
                Ok(())
            }
            _ => Err(StaleDelivery),
        }
    }

    fn redeliver(&mut self, id: EvaluationId, now: Now) -> Vec<Action> {
        let Some(known) = self.known.get_mut(&id) else { return Vec::new() };
        if known.deliveries >= self.limits.delivery_limit {
            let evaluation = Arc::clone(&known.evaluation);
            self.known.remove(&id);
            let mut actions = vec![Action::GiveUp(Arc::clone(&evaluation))];
            actions.extend(self.release(id, &key_of(&evaluation)));
            return actions;
        }
        if let Some(again) = known.again.take() {
            known.evaluation = again;
        }
        let delay = match known.deliveries {
            0 | 1 => self.limits.first_delay,
            more => Duration(self.limits.later_delay.0.saturating_mul(i64::from(more - 1))),
        };
        let until = now.steady.plus(delay);
        known.stage = Stage::Delayed(until);
        self.delayed.insert((until, id));
        Vec::new()
    }

    /// The job's place is free again if `id` held it.
    fn release(&mut self, id: EvaluationId, key: &JobKey) -> Vec<Action> {
        let Some(slot) = self.jobs.get_mut(key) else { return Vec::new() };
        if slot.current != Some(id) {
            if slot.current.is_none() && slot.pending.is_empty() {
                self.jobs.remove(key);
            }
            return Vec::new();
        }
        slot.current = None;
        let next = slot.pending.pop_last();
        // A more important one may be older than what it supersedes: its worker has to see what that was made for.
        let newest = slot.pending.iter().map(|(_, index, _)| *index).max();
        if let (Some((_, index, next)), Some(newest)) = (next, newest)
            && newest > index
            && let Some(known) = self.known.get_mut(&next)
        {
            let evaluation = Arc::make_mut(&mut known.evaluation);
            evaluation.snapshot_index = evaluation.snapshot_index.max(newest);
        }
        // What was made for later has its turn: where a clock was set back, a newer evaluation leaves to it what it was made for.
        let is_for_later =
            |id: &EvaluationId| self.known.get(id).is_some_and(|known| known.evaluation.wait_until.0 != 0);
        let superseded: Vec<_> = slot.pending.iter().map(|(_, _, id)| *id).filter(|id| !is_for_later(id)).collect();
        slot.pending.retain(|(_, _, id)| is_for_later(id));
        self.pending -= superseded.len() + usize::from(next.is_some());
        for id in &superseded {
            self.known.remove(id);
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

/// For how long an evaluation still waits. One for later was made to wait a certain while: a clock that was set back since, or that
/// is behind the one it was made by, makes that no longer.
fn remaining_delay(evaluation: &Evaluation, now: Time) -> Duration {
    match evaluation.wait_until {
        Time(0) => evaluation.wait,
        until => until.since(now).min(until.since(Time(evaluation.create_time))),
    }
}

/// Takes the first out when its time has come.
fn pop_due(waiting: &mut BTreeSet<(Time, EvaluationId)>, now: Time) -> Option<EvaluationId> {
    let (due, _) = waiting.first()?;
    if *due > now {
        return None;
    }
    waiting.pop_first().map(|(_, id)| id)
}

/// The job that an evaluation is about.
pub fn key_of(evaluation: &Evaluation) -> JobKey {
    JobKey::new(&evaluation.namespace, &evaluation.job_id)
}
/// Whether it has found no room before. All that wait for room are woken up whenever there is some, mostly in vain: were there
/// thousands of them before what is new, that would never have its turn while a cluster is busy.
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
