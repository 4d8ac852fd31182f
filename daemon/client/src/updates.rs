//! The queue of allocation updates for the servers: the newest state of each allocation, in order of change, until a
//! server acknowledges it.
//!
//! A change of status or health is sent at once, together with everything queued; task events alone wait up to a
//! second. Changes during a send form the next batch. The queue is bounded by the number of allocations. The allocation
//! runners fill it, and the `server_sync` module sends it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nomadd_model::{AllocationId, TaskEvent, Time};
use nomadd_rpc::AllocationUpdate;
use tokio::sync::Notify;

/// The maximum number of updates in one batch.
const MAX_BATCH_UPDATES: usize = 1024;
/// The size limit of the task events in one batch, well below that of an RPC message or a Raft entry.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// How long an update that is not urgent may wait.
const BATCH_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// How soon an update is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// At once, because the servers act on it.
    Immediate,
    /// Within a second, because it is only informational.
    Batched,
}

/// The queue of updates.
#[derive(Debug, Default)]
pub struct UpdateQueue {
    state: Mutex<QueueState>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    next_sequence: u64,
    /// The number of the newest batch.
    batch_number: u64,
    urgent: bool,
    order: BTreeSet<(u64, AllocationId)>,
    updates: BTreeMap<AllocationId, (u64, AllocationUpdate)>,
}

/// Updates in flight, with the sequence numbers that identify them when they are acknowledged.
#[derive(Debug)]
pub struct Batch {
    /// The updates in order.
    pub updates: Vec<AllocationUpdate>,
    sequences: Vec<(u64, AllocationId)>,
}

/// The size of an update's task events and services, in bytes.
fn encoded_size(update: &AllocationUpdate) -> usize {
    let length = |event: &TaskEvent| event.details().map(|(key, text)| key.len() + text.len()).sum::<usize>();
    let events: usize = update.task_states.values().flat_map(|task| &task.events).map(length).sum();
    let services = update.services.as_ref().and_then(|services| nomadd_rpc::encode(services).ok());
    events + services.map_or(0, |encoded| encoded.len())
}

impl UpdateQueue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues the newest state of an allocation.
    pub fn enqueue(&self, mut update: AllocationUpdate, urgency: Urgency) {
        let mut state = self.lock();
        let (id, sequence) = (update.id, state.next_sequence);
        state.next_sequence += 1;
        if let Some((replaced_sequence, replaced)) = state.updates.remove(&id) {
            state.order.remove(&(replaced_sequence, id));
            // Services are sent only when they change, so a change that is not acknowledged yet has to stay.
            update.services = update.services.or(replaced.services);
        }
        state.updates.insert(id, (sequence, update));
        state.order.insert((sequence, id));
        state.urgent |= urgency == Urgency::Immediate;
        drop(state);
        self.changed.notify_one();
    }

    /// Drops the update of an allocation that the servers have deleted.
    pub fn forget(&self, id: AllocationId) {
        let mut state = self.lock();
        if let Some((sequence, _)) = state.updates.remove(&id) {
            state.order.remove(&(sequence, id));
        }
    }

    /// Waits until there is something to send.
    pub async fn next_batch(&self) -> Batch {
        let mut deadline = None;
        loop {
            let changed = self.changed.notified();
            let (has_updates, urgent) = {
                let state = self.lock();
                (!state.order.is_empty(), state.urgent)
            };
            if has_updates && !urgent && deadline.is_none() {
                deadline = Some(tokio::time::Instant::now() + BATCH_DELAY);
            }
            let is_due = deadline.is_some_and(|flush_at| flush_at <= tokio::time::Instant::now());
            if (urgent || is_due)
                && let Some(batch) = self.build_batch()
            {
                return batch;
            }
            match deadline {
                Some(flush_at) => tokio::select! {
                    () = changed => {}
                    () = tokio::time::sleep_until(flush_at) => {}
                },
                None => changed.await,
            }
        }
    }

    fn build_batch(&self) -> Option<Batch> {
        let mut state = self.lock();
        let mut bytes = 0;
        let fits = |(_, id): &&(u64, AllocationId)| {
            let bytes_before = bytes;
            bytes += state.updates.get(id).map_or(0, |(_, update)| encoded_size(update));
            // The first update is sent whatever its size, or it would block the queue.
            bytes_before == 0 || bytes <= MAX_BATCH_BYTES
        };
        let sequences: Vec<_> = state.order.iter().take(MAX_BATCH_UPDATES).take_while(fits).copied().collect();
        state.urgent = state.order.len() > sequences.len();
        let updates = sequences.iter().filter_map(|(_, id)| Some(state.updates.get(id)?.1.clone())).collect();
        (!sequences.is_empty()).then_some(Batch { updates, sequences })
    }

    /// Records a batch number that the servers have, so that later batches get higher ones.
    pub fn observe_batch_number(&self, number: u64) {
        let mut state = self.lock();
        state.batch_number = state.batch_number.max(number);
    }

    /// Returns a batch number higher than all earlier ones. The time keeps it increasing across agent restarts.
    pub fn next_batch_number(&self, now: Time) -> u64 {
        let mut state = self.lock();
        state.batch_number = u64::try_from(now.0).unwrap_or(0).max(state.batch_number + 1);
        state.batch_number
    }

    /// Makes the updates of a failed batch due at once.
    pub fn retry(&self) {
        self.lock().urgent = true;
    }

    /// Removes acknowledged updates. Those that have changed since stay.
    pub fn acknowledge(&self, batch: &Batch) {
        let mut state = self.lock();
        for (sequence, id) in &batch.sequences {
            if state.order.remove(&(*sequence, *id)) {
                state.updates.remove(id);
            }
        }
    }

    /// Whether an allocation has an unacknowledged update.
    pub fn has_pending(&self, id: AllocationId) -> bool {
        self.lock().updates.contains_key(&id)
    }

    /// The number of queued updates.
    pub fn queued_count(&self) -> usize {
        self.lock().updates.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nomadd_model::{ClientStatus, SharedStr, TaskEventKind, TaskState, detail};

    fn update(id: u8, client_status: ClientStatus) -> AllocationUpdate {
        AllocationUpdate { id: AllocationId::from_random([id; 16]), client_status, ..AllocationUpdate::default() }
    }

    #[tokio::test]
    async fn keeps_the_newest_update_until_it_is_acknowledged() {
        let updates = UpdateQueue::default();
        updates.enqueue(update(1, ClientStatus::Pending), Urgency::Immediate);
        updates.enqueue(update(2, ClientStatus::Pending), Urgency::Immediate);
        let first = updates.next_batch().await;
        assert_eq!(first.updates.len(), 2);
        updates.enqueue(update(1, ClientStatus::Running), Urgency::Immediate);
        // The first batch fails: everything is still there, in the order of the last change.
        let second = updates.next_batch().await;
        let seen: Vec<_> = second.updates.iter().map(|update| (update.id, update.client_status)).collect();
        let id = |id| AllocationId::from_random([id; 16]);
        assert_eq!(seen, [(id(2), ClientStatus::Pending), (id(1), ClientStatus::Running)]);
        // The first batch did arrive after all; later changes must still be sent.
        updates.acknowledge(&first);
        updates.retry();
        assert_eq!(updates.next_batch().await.updates, [update(1, ClientStatus::Running)]);
        updates.acknowledge(&second);
        assert_eq!(updates.queued_count(), 0);
    }

    #[tokio::test]
    async fn batch_size_is_limited_except_for_a_single_oversized_update() {
        let updates = UpdateQueue::default();
        for (id, length) in [(1, 10), (2, 10), (3, MAX_BATCH_BYTES), (4, 2 * MAX_BATCH_BYTES), (5, 10)] {
            let event = TaskEvent::new(TaskEventKind::DriverFailure, Time(1));
            let events = vec![event.with_detail(detail::DRIVER_ERROR, "x".repeat(length))];
            let task_states = BTreeMap::from([(SharedStr::from("web"), TaskState { events, ..TaskState::default() })]);
            updates.enqueue(AllocationUpdate { task_states, ..update(id, ClientStatus::Failed) }, Urgency::Immediate);
        }
        let mut counts = Vec::new();
        while updates.queued_count() > 0 {
            let batch = updates.next_batch().await;
            updates.acknowledge(&batch);
            counts.push(batch.updates.len());
        }
        assert_eq!(counts, [2, 1, 1, 1]);
    }

    #[test]
    fn batch_numbers_increase_when_the_clock_goes_back() {
        let updates = UpdateQueue::default();
        assert_eq!(updates.next_batch_number(Time(1000)), 1000);
        assert_eq!(updates.next_batch_number(Time(10)), 1001, "the clock was set back");
        updates.observe_batch_number(5000);
        updates.observe_batch_number(4000);
        assert_eq!(
            updates.next_batch_number(Time(2000)),
            5001,
            "the servers saw a higher number before the agent restarted"
        );
        assert_eq!(updates.next_batch_number(Time(9000)), 9000);
    }

    #[tokio::test(start_paused = true)]
    async fn an_informational_update_waits_for_a_second_or_for_an_urgent_one() {
        let updates = UpdateQueue::default();
        let started = tokio::time::Instant::now();
        updates.enqueue(update(1, ClientStatus::Pending), Urgency::Batched);
        let batch = updates.next_batch().await;
        assert_eq!((batch.updates.len(), started.elapsed()), (1, BATCH_DELAY));
        updates.acknowledge(&batch);
        updates.enqueue(update(1, ClientStatus::Pending), Urgency::Batched);
        updates.enqueue(update(2, ClientStatus::Running), Urgency::Immediate);
        assert_eq!((updates.next_batch().await.updates.len(), started.elapsed()), (2, BATCH_DELAY));
    }

    #[tokio::test]
    async fn services_that_are_not_acknowledged_survive_a_later_update() {
        let updates = UpdateQueue::default();
        updates.enqueue(
            AllocationUpdate { services: Some(Vec::new()), ..AllocationUpdate::default() },
            Urgency::Immediate,
        );
        updates.enqueue(AllocationUpdate::default(), Urgency::Immediate);
        let batch = updates.next_batch().await;
        assert_eq!(batch.updates[0].services, Some(Vec::new()));
        updates.acknowledge(&batch);
        updates.enqueue(AllocationUpdate::default(), Urgency::Immediate);
        assert_eq!(updates.next_batch().await.updates[0].services, None);
    }
}
