//! The leader's evaluation queue: the broker and the blocked evaluations behind one lock.
//!
//! It performs the actions of both state machines: it wakes workers, moves evaluations between the two, and collects
//! status changes in an outbox that `leader::outbox` commits. `leader::enqueue` feeds it the applied changes. A
//! *delivery* is an evaluation that was handed to a worker, with the token that the worker acknowledges it with.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nomadd_model::{Evaluation, EvaluationId, EvaluationStatus, NodeId, SharedStr, Time};
use nomadd_runtime::Clock;
use tokio::sync::Notify;

use crate::blocked::{self, BlockedEvaluations};
use crate::broker::{self, Broker, Delivery, DeliveryToken, Limits, Now, StaleDelivery, job_key};

/// An evaluation that ended without a worker, and whose status must be committed.
#[derive(Clone, Debug, PartialEq)]
pub enum OutboxEntry {
    /// A newer evaluation of the job was processed.
    Superseded(EvaluationId),
    /// Another evaluation is blocked for the same job.
    Duplicate(Arc<Evaluation>),
    /// It reached the delivery limit.
    DeliveryLimitReached(Arc<Evaluation>),
}

/// The maximum number of workers on followers whose last delivery is remembered.
const MAX_REMOTE_WORKERS: usize = 1024;

/// Counts of evaluations by stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// In the broker.
    pub broker: broker::Stats,
    /// Blocked.
    pub blocked: blocked::Stats,
    /// In the outbox.
    pub cancelable: usize,
}

#[derive(Debug)]
struct Inner {
    is_leader: bool,
    is_broker_paused: bool,
    broker: Broker,
    blocked: BlockedEvaluations,
    outbox: Vec<OutboxEntry>,
    /// The last delivery to each follower worker.
    remote_deliveries: BTreeMap<u64, (EvaluationId, DeliveryToken)>,
    /// When `run_timers` wakes next, on the monotonic clock; `None` if nothing is due.
    next_wake: Option<Time>,
}

/// The evaluation queue, owned by the server.
#[derive(Debug)]
pub struct Queue {
    clock: Clock,
    inner: Mutex<Inner>,
    worker_wake: Notify,
    /// Wakes all workers that run only some schedulers: a single one might not be able to take the evaluation.
    filtered_worker_wake: Notify,
    outbox_wake: Notify,
    timer_wake: Notify,
}

impl Queue {
    /// An empty queue, as on a server that is not the leader.
    pub fn new(limits: Limits, clock: Clock) -> Self {
        let inner = Inner {
            is_leader: false,
            is_broker_paused: false,
            broker: Broker::new(limits),
            blocked: BlockedEvaluations::default(),
            outbox: Vec::new(),
            remote_deliveries: BTreeMap::new(),
            next_wake: None,
        };
        Self {
            clock,
            inner: Mutex::new(inner),
            worker_wake: Notify::new(),
            filtered_worker_wake: Notify::new(),
            outbox_wake: Notify::new(),
            timer_wake: Notify::new(),
        }
    }

    /// Resets the queue to the state's non-terminal evaluations, on a new leader or after a restore.
    /// `schedulable_nodes` gives each node's class and the index of its last change; a blocked evaluation that predates
    /// a relevant change is unblocked at once.
    pub fn restore<'a>(
        &self,
        non_terminal: impl Iterator<Item = &'a Arc<Evaluation>>,
        schedulable_nodes: &[(NodeId, SharedStr, u64)],
        broker_state: BrokerState,
    ) {
        let mut inner = self.lock();
        inner.is_leader = true;
        inner.is_broker_paused = broker_state == BrokerState::Paused;
        inner.broker.reset();
        inner.blocked = BlockedEvaluations::default();
        inner.outbox.clear();
        inner.remote_deliveries.clear();
        for (node, class, index) in schedulable_nodes {
            // Nothing is blocked yet. The change is recorded for the evaluations that are added below.
            inner.blocked.unblock(*node, class, *index, self.clock.monotonic_now());
        }
        // Keep the original order, as if the leader had not changed.
        let mut non_terminal: Vec<_> = non_terminal.collect();
        non_terminal.sort_unstable_by_key(|evaluation| (evaluation.create_index, evaluation.id));
        for evaluation in non_terminal {
            self.route(&mut inner, Arc::clone(evaluation));
        }
    }

    /// Clears the queue when this server loses leadership.
    pub fn clear(&self) {
        let mut inner = self.lock();
        inner.is_leader = false;
        inner.broker.reset();
        inner.blocked = BlockedEvaluations::default();
        inner.outbox.clear();
        inner.remote_deliveries.clear();
    }

    /// Pauses or resumes delivery. Evaluations in flight are not affected.
    pub fn set_broker_state(&self, broker_state: BrokerState) {
        let mut inner = self.lock();
        inner.is_broker_paused = broker_state == BrokerState::Paused;
        if broker_state == BrokerState::Running {
            self.worker_wake.notify_waiters();
            self.worker_wake.notify_one();
            self.filtered_worker_wake.notify_waiters();
        }
    }

    /// Forgets evaluations that were deleted.
    pub fn forget(&self, ids: &[EvaluationId]) {
        let mut inner = self.lock();
        inner.blocked.forget(ids);
        let actions = inner.broker.forget(ids);
        self.apply_broker_actions(&mut inner, actions);
    }

    /// Routes a committed evaluation to the broker or the blocked set, according to its status.
    pub fn enqueue(&self, evaluation: Arc<Evaluation>) {
        let mut inner = self.lock();
        if inner.is_leader {
            self.route(&mut inner, evaluation);
        }
    }

    /// Unblocks evaluations after a node joined, became ready or gained capacity.
    pub fn unblock(&self, node: NodeId, class: &SharedStr, index: u64) {
        let mut inner = self.lock();
        let actions = inner.blocked.unblock(node, class, index, self.clock.monotonic_now());
        self.apply_blocked_actions(&mut inner, actions);
    }

    /// Retries the evaluations whose plans were rejected too often, once their backoff has elapsed.
    pub fn unblock_conflicts(&self) {
        let mut inner = self.lock();
        let actions = inner.blocked.unblock_conflicts(self.clock.monotonic_now());
        self.apply_blocked_actions(&mut inner, actions);
    }

    /// Waits for the next evaluation.
    pub async fn dequeue(&self) -> Delivery {
        self.dequeue_matching(&[]).await
    }

    /// Waits for the next evaluation of one of these scheduler types; of any type if `kinds` is empty.
    pub async fn dequeue_matching(&self, kinds: &[SharedStr]) -> Delivery {
        loop {
            let ready =
                if kinds.is_empty() { self.worker_wake.notified() } else { self.filtered_worker_wake.notified() };
            tokio::pin!(ready);
            ready.as_mut().enable();
            {
                let mut inner = self.lock();
                if inner.is_leader
                    && !inner.is_broker_paused
                    && let Some(delivery) = inner.broker.dequeue_matching(kinds, self.now())
                {
                    self.reschedule_timer(&inner);
                    return delivery;
                }
            }
            ready.await;
        }
    }

    /// Waits for the next evaluation for a follower worker. A worker holds one delivery at a time, so an unacknowledged
    /// earlier one was lost in transit. That one is nacked at once, without waiting for its timeout.
    pub async fn dequeue_for_worker(&self, worker: u64, kinds: &[SharedStr]) -> Delivery {
        let previous = self.lock().remote_deliveries.remove(&worker);
        if let Some((id, token)) = previous
            && self.nack(id, token).is_ok()
        {
            tracing::debug!(evaluation = %id, "a follower worker lost an evaluation in transit; redelivering it");
        }
        let delivery = self.dequeue_matching(kinds).await;
        let mut inner = self.lock();
        if inner.remote_deliveries.len() >= MAX_REMOTE_WORKERS {
            inner.remote_deliveries.clear();
        }
        inner.remote_deliveries.insert(worker, (delivery.evaluation.id, delivery.token));
        delivery
    }

    /// Acknowledges a delivery.
    pub fn acknowledge(&self, id: EvaluationId, token: DeliveryToken) -> Result<(), StaleDelivery> {
        let mut inner = self.lock();
        let actions = inner.broker.acknowledge(id, token, self.now())?;
        self.apply_broker_actions(&mut inner, actions);
        Ok(())
    }

    /// Rejects a delivery that the worker could not finish.
    pub fn nack(&self, id: EvaluationId, token: DeliveryToken) -> Result<(), StaleDelivery> {
        let mut inner = self.lock();
        let actions = inner.broker.nack(id, token, self.now())?;
        self.apply_broker_actions(&mut inner, actions);
        self.reschedule_timer(&inner);
        Ok(())
    }

    /// Pauses the nack timer while the worker waits for a commit.
    pub fn pause_nack_timer(&self, id: EvaluationId, token: DeliveryToken) -> Result<(), StaleDelivery> {
        self.lock().broker.pause_nack_timer(id, token)
    }

    /// Pauses the nack timer until the guard is dropped, which also covers a cancelled call.
    pub fn pause_guard(&self, id: EvaluationId, token: DeliveryToken) -> Result<PauseGuard<'_>, StaleDelivery> {
        self.pause_nack_timer(id, token)?;
        Ok(PauseGuard { queue: self, id, token, resumed: false })
    }

    /// Restarts the nack timer.
    pub fn resume_nack_timer(&self, id: EvaluationId, token: DeliveryToken) -> Result<(), StaleDelivery> {
        self.lock().broker.resume_nack_timer(id, token, self.now())
    }

    /// Waits for outbox entries and takes them.
    pub async fn take_outbox(&self) -> Vec<OutboxEntry> {
        loop {
            let notified = self.outbox_wake.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            let entries = std::mem::take(&mut self.lock().outbox);
            if !entries.is_empty() {
                return entries;
            }
            notified.await;
        }
    }

    /// Runs the timers of delayed evaluations and of deliveries. Never returns.
    pub async fn run_timers(&self) {
        loop {
            let timer_wake = self.timer_wake.notified();
            tokio::pin!(timer_wake);
            timer_wake.as_mut().enable();
            let next = {
                let mut inner = self.lock();
                let now = self.now();
                let actions = inner.broker.tick(now);
                self.apply_broker_actions(&mut inner, actions);
                inner.next_wake = inner.broker.next_due();
                inner.next_wake.map(|next| next.since(now.monotonic).to_std())
            };
            match next {
                // Sleep at least a millisecond, because the system clock may be slightly behind the timer.
                Some(wait) => {
                    tokio::select! {
                        () = tokio::time::sleep(wait.max(std::time::Duration::from_millis(1))) => {}
                        () = timer_wake => {}
                    }
                }
                None => timer_wake.await,
            }
        }
    }

    /// Whether a worker is processing the evaluation.
    pub fn is_in_flight(&self, id: EvaluationId) -> bool {
        self.lock().broker.is_in_flight(id)
    }

    /// Returns the counts of evaluations by stage.
    pub fn stats(&self) -> Stats {
        let inner = self.lock();
        Stats { broker: inner.broker.stats(), blocked: inner.blocked.stats(), cancelable: inner.outbox.len() }
    }

    /// Ready evaluations by type of scheduler.
    pub fn ready_by_kind(&self) -> BTreeMap<SharedStr, usize> {
        self.lock().broker.ready_by_kind()
    }

    fn route(&self, inner: &mut Inner, evaluation: Arc<Evaluation>) {
        match evaluation.status {
            EvaluationStatus::Pending => {
                inner.blocked.forget(&[evaluation.id]);
                let actions = inner.broker.enqueue(evaluation, self.now());
                self.apply_broker_actions(inner, actions);
                self.reschedule_timer(inner);
            }
            // It waits for a dependency (`depends_on`), not for capacity, and `State::apply` makes it pending when that
            // changes.
            EvaluationStatus::Blocked if !evaluation.waiting_groups.is_empty() => {
                inner.blocked.forget(&[evaluation.id])
            }
            EvaluationStatus::Blocked => {
                let actions = inner.blocked.block(evaluation, self.clock.monotonic_now());
                self.apply_blocked_actions(inner, actions);
            }
            EvaluationStatus::Complete | EvaluationStatus::Failed | EvaluationStatus::Canceled => {
                inner.blocked.forget(&[evaluation.id]);
                if evaluation.status == EvaluationStatus::Complete && evaluation.failed_tg_allocs.is_empty() {
                    // Everything is placed, so the job's blocked evaluation is obsolete. `State::apply` updates its
                    // status.
                    inner.blocked.untrack(&job_key(&evaluation));
                }
                // A worker's own result also arrives here before its acknowledgement, and that delivery must stay.
                if !inner.broker.is_in_flight(evaluation.id) {
                    let actions = inner.broker.forget(&[evaluation.id]);
                    self.apply_broker_actions(inner, actions);
                }
            }
        }
    }

    fn apply_broker_actions(&self, inner: &mut Inner, actions: Vec<broker::Action>) {
        for action in actions {
            match action {
                broker::Action::WakeWorker => {
                    self.worker_wake.notify_one();
                    self.filtered_worker_wake.notify_waiters();
                }
                broker::Action::Cancel(ids) => self.push_outbox(inner, ids.into_iter().map(OutboxEntry::Superseded)),
                broker::Action::Fail(evaluation) => {
                    self.push_outbox(inner, [OutboxEntry::DeliveryLimitReached(evaluation)])
                }
            }
        }
    }

    fn apply_blocked_actions(&self, inner: &mut Inner, actions: Vec<blocked::Action>) {
        for action in actions {
            match action {
                blocked::Action::Enqueue(evaluation) => {
                    let actions = inner.broker.enqueue(evaluation, self.now());
                    self.apply_broker_actions(inner, actions);
                    self.reschedule_timer(inner);
                }
                blocked::Action::Cancel(evaluation) => self.push_outbox(inner, [OutboxEntry::Duplicate(evaluation)]),
            }
        }
    }

    /// Wakes `run_timers` if something is due before its planned wake-up.
    fn reschedule_timer(&self, inner: &Inner) {
        if let Some(next) = inner.broker.next_due()
            && inner.next_wake.is_none_or(|next_wake| next < next_wake)
        {
            self.timer_wake.notify_one();
        }
    }

    fn push_outbox(&self, inner: &mut Inner, entries: impl IntoIterator<Item = OutboxEntry>) {
        inner.outbox.extend(entries);
        self.outbox_wake.notify_one();
    }

    fn now(&self) -> Now {
        Now { wall: self.clock.now(), monotonic: self.clock.monotonic_now() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps a delivery's nack timer paused until it is dropped.
#[derive(Debug)]
pub struct PauseGuard<'q> {
    queue: &'q Queue,
    id: EvaluationId,
    token: DeliveryToken,
    resumed: bool,
}

impl PauseGuard<'_> {
    /// Restarts the nack timer. Fails if the evaluation has been redelivered.
    pub fn resume(mut self) -> Result<(), StaleDelivery> {
        self.resumed = true;
        self.queue.resume_nack_timer(self.id, self.token)
    }
}

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        if !self.resumed {
            // A stale delivery has already been redelivered.
            let _ = self.queue.resume_nack_timer(self.id, self.token);
        }
    }
}

/// Whether the operator has paused the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerState {
    /// No evaluations are delivered.
    Paused,
    /// Evaluations are delivered.
    Running,
}

#[cfg(test)]
mod tests {
    use nomadd_model::Duration;

    use super::*;

    fn queue() -> (Queue, EvaluationId) {
        let queue = Queue::new(Limits { initial_delay: Duration(0), ..Limits::default() }, Clock::system());
        let id = EvaluationId([7; 16]);
        let evaluation = Evaluation { id, kind: "service".into(), job_id: "j".into(), ..Evaluation::default() };
        queue.restore([Arc::new(evaluation)].iter(), &[], BrokerState::Running);
        (queue, id)
    }

    #[tokio::test]
    async fn an_evaluation_lost_in_transit_is_redelivered_at_the_workers_next_request() {
        let (queue, id) = queue();
        let lost = queue.dequeue_for_worker(5, &[]).await;
        assert_eq!(lost.evaluation.id, id);
        let redelivery = tokio::time::timeout(std::time::Duration::from_secs(60), async {
            tokio::select! {
                redelivered = queue.dequeue_for_worker(5, &[]) => redelivered,
                () = queue.run_timers() => unreachable!("run_timers never returns"),
            }
        });
        let redelivered = redelivery.await.expect("it is redelivered before the nack timeout");
        assert_eq!(redelivered.evaluation.id, id);
        assert!(queue.acknowledge(id, lost.token).is_err(), "the first delivery is stale");
        queue.acknowledge(id, redelivered.token).unwrap();
    }

    #[tokio::test]
    async fn the_nack_timer_resumes_when_a_call_is_cancelled() {
        let (queue, id) = queue();
        let delivery = queue.dequeue().await;
        let next_deadline = |queue: &Queue| queue.lock().broker.next_due();
        let previous = next_deadline(&queue);
        let pause_guard = queue.pause_guard(id, delivery.token).unwrap();
        assert!(previous.is_some() && next_deadline(&queue).is_none());
        drop(pause_guard);
        assert!(next_deadline(&queue).is_some());
        queue.pause_guard(id, delivery.token).unwrap().resume().unwrap();
        queue.acknowledge(id, delivery.token).unwrap();
    }
}
