//! Delivers the IDs of changed allocations to each node's subscription (the stream that pushes the node its
//! allocations), so that a wake-up costs time in proportion to the changes and not to the node's allocations.
//!
//! One async task per server fills the inboxes from the changes that `State::apply` reports. A node's own updates are
//! not among them. An inbox is bounded: after an overflow, the subscription rescans all its allocations. This module
//! also decides how long messages are coalesced under load.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_model::{AllocationId, NodeId, Time};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::subscription::jobs::EncodedJobs;
use crate::server::Server;

/// An inbox with more changes than this requests a rescan instead.
const MAX_PENDING_CHANGES: usize = 4096;
/// Up to this many messages per second are sent without delay. A higher rate means that thousands of allocations are
/// starting, and batching the messages is cheaper for nodes and servers.
const MAX_UNDELAYED_PER_SECOND: u64 = 500;
/// How long changes are coalesced above that rate.
const COALESCE_DELAY: Duration = Duration::from_millis(1500);

/// The inboxes of the subscriptions of a server.
#[derive(Debug)]
pub(crate) struct Inboxes {
    by_node: Mutex<BTreeMap<NodeId, Vec<Arc<Inbox>>>>,
    rate: Mutex<MessageRate>,
    next_id: AtomicU64,
    encoded_jobs: EncodedJobs,
    scan_permits: Semaphore,
}

impl Default for Inboxes {
    fn default() -> Self {
        // When thousands of nodes resubscribe at once, half of the threads stay free for API requests.
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            by_node: Mutex::default(),
            rate: Mutex::default(),
            next_id: AtomicU64::default(),
            encoded_jobs: EncodedJobs::default(),
            scan_permits: Semaphore::new((cores / 2).max(1)),
        }
    }
}

/// The message rate of the current and the previous second.
#[derive(Debug, Default)]
struct MessageRate {
    second: i64,
    /// Messages built in this second.
    messages: u64,
    /// Inbox deliveries in this second, which is the number of messages there would be without coalescing.
    deliveries: u64,
    /// Inbox deliveries in the previous second.
    previous_deliveries: u64,
}

/// The changes that a subscription has not read yet.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    id: u64,
    changes: Mutex<Changes>,
    wake: Notify,
}

/// The changed allocations, or a request to rescan all.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) ids: Vec<AllocationId>,
    pub(crate) needs_rescan: bool,
    /// The state was replaced by a snapshot.
    pub(crate) state_replaced: bool,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deliver(&self, ids: impl Iterator<Item = AllocationId>) {
        let mut changes = self.lock();
        if !changes.needs_rescan {
            changes.ids.extend(ids);
            if changes.ids.len() > MAX_PENDING_CHANGES {
                (changes.ids, changes.needs_rescan) = (Vec::new(), true);
            }
        }
        drop(changes);
        self.wake.notify_one();
    }

    fn request_rescan(&self) {
        let mut changes = self.lock();
        (changes.ids, changes.needs_rescan) = (Vec::new(), true);
        drop(changes);
        self.wake.notify_one();
    }

    fn notify_state_replaced(&self) {
        self.lock().state_replaced = true;
        self.wake.notify_one();
    }

    /// Waits for a change since the last call. It may wake once spuriously.
    pub(crate) async fn wait_for_change(&self) {
        self.wake.notified().await;
    }

    /// Takes the changes since the last call, without duplicates.
    pub(crate) fn take(&self) -> Changes {
        let mut changes = std::mem::take(&mut *self.lock());
        changes.ids.sort_unstable();
        changes.ids.dedup();
        changes
    }
}

impl Inboxes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Vec<Arc<Inbox>>>> {
        self.by_node.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens an inbox for a node. Read the state afterwards, so that no change is missed.
    pub(crate) fn open(&self, node: NodeId) -> Arc<Inbox> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let inbox = Arc::new(Inbox { id, ..Inbox::default() });
        self.lock().entry(node).or_default().push(Arc::clone(&inbox));
        inbox
    }

    /// The cache of encoded jobs.
    pub(crate) fn encoded_jobs(&self) -> &EncodedJobs {
        &self.encoded_jobs
    }

    /// Waits for a permit to scan all allocations of a node.
    pub(crate) async fn acquire_scan_permit(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        self.scan_permits.acquire().await.ok()
    }

    /// Removes the inbox of a subscription that has ended.
    pub(crate) fn close(&self, node: NodeId, inbox: &Inbox) {
        let mut by_node = self.lock();
        let Some(node_inboxes) = by_node.get_mut(&node) else { return };
        node_inboxes.retain(|open| open.id != inbox.id);
        if node_inboxes.is_empty() {
            by_node.remove(&node);
        }
    }

    /// Delivers changes to the inboxes of their nodes.
    fn deliver(&self, changed_allocations: &[(NodeId, AllocationId)]) {
        let by_node = self.lock();
        let mut changes = 0;
        for node_changes in changed_allocations.chunk_by(|a, b| a.0 == b.0) {
            let Some((node, _)) = node_changes.first() else { continue };
            for inbox in by_node.get(node).into_iter().flatten() {
                inbox.deliver(node_changes.iter().map(|(_, id)| *id));
                changes += 1;
            }
        }
        self.rate().deliveries += changes;
    }

    fn request_rescan(&self) {
        self.lock().values().flatten().for_each(|inbox| inbox.request_rescan());
    }

    fn notify_state_replaced(&self) {
        self.lock().values().flatten().for_each(|inbox| inbox.notify_state_replaced());
    }

    fn rate(&self) -> MutexGuard<'_, MessageRate> {
        self.rate.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long the next message should wait for more changes.
    pub(crate) fn coalesce_delay(&self, now: Time) -> Duration {
        let second = now.unix_nanos() / 1_000_000_000;
        let mut rate = self.rate();
        if rate.second != second {
            let previous_deliveries = if second == rate.second + 1 { rate.deliveries } else { 0 };
            *rate = MessageRate { second, previous_deliveries, ..MessageRate::default() };
        }
        rate.messages += 1;
        if rate.messages.max(rate.previous_deliveries) > MAX_UNDELAYED_PER_SECOND {
            COALESCE_DELAY
        } else {
            Duration::ZERO
        }
    }
}

/// Fills the inboxes until Raft shuts down.
pub(crate) async fn deliver_changes(server: Server) {
    let mut events = server.raft().events();
    loop {
        match events.recv().await {
            Ok(batch) if batch.state_replaced => server.inboxes().notify_state_replaced(),
            Ok(batch) => server.inboxes().deliver(&batch.node_updates),
            Err(RecvError::Lagged(_)) => server.inboxes().request_rescan(),
            Err(RecvError::Closed) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([1; 16]);
    const ALLOCATION: AllocationId = AllocationId([5; 16]);

    #[test]
    fn changes_reach_every_inbox_of_their_node_and_no_other() {
        let inboxes = Inboxes::default();
        let (first, second, other_node) = (inboxes.open(NODE), inboxes.open(NODE), inboxes.open(NodeId([2; 16])));
        inboxes.deliver(&[(NODE, ALLOCATION), (NODE, AllocationId([6; 16])), (NodeId([3; 16]), ALLOCATION)]);
        assert_eq!((first.take().ids.len(), second.take().ids.len(), other_node.take().ids.len()), (2, 2, 0));
        inboxes.close(NODE, &first);
        inboxes.deliver(&[(NODE, ALLOCATION)]);
        inboxes.deliver(&[(NODE, ALLOCATION)]);
        assert_eq!((first.take().ids.len(), second.take().ids.len()), (0, 1), "duplicates are removed");
    }

    #[test]
    fn an_overflowing_inbox_requests_a_rescan() {
        let inboxes = Inboxes::default();
        let inbox = inboxes.open(NODE);
        (0..=MAX_PENDING_CHANGES).for_each(|_| inboxes.deliver(&[(NODE, ALLOCATION)]));
        let changes = inbox.take();
        assert!(changes.needs_rescan && changes.ids.is_empty());
        assert!(!inbox.take().needs_rescan);
        inboxes.deliver(&[(NODE, ALLOCATION)]);
        inboxes.request_rescan();
        assert!(inbox.take().needs_rescan, "changes were missed");
    }

    #[test]
    fn an_inbox_reports_a_replaced_state_despite_later_changes() {
        let inboxes = Inboxes::default();
        let inbox = inboxes.open(NODE);
        inboxes.notify_state_replaced();
        (0..=MAX_PENDING_CHANGES).for_each(|_| inboxes.deliver(&[(NODE, ALLOCATION)]));
        inboxes.request_rescan();
        assert!(inbox.take().state_replaced);
        assert!(!inbox.take().state_replaced);
    }

    #[test]
    fn messages_are_coalesced_only_at_a_high_rate() {
        let inboxes = Inboxes::default();
        let _open = inboxes.open(NODE);
        let at = |second: i64| Time(second * 1_000_000_000);
        assert!((0..MAX_UNDELAYED_PER_SECOND).all(|_| inboxes.coalesce_delay(at(7)) == Duration::ZERO));
        assert_eq!(inboxes.coalesce_delay(at(7)), COALESCE_DELAY);
        assert_eq!(inboxes.coalesce_delay(at(8)), Duration::ZERO);
        (0..=MAX_UNDELAYED_PER_SECOND).for_each(|_| inboxes.deliver(&[(NODE, ALLOCATION)]));
        assert_eq!(
            inboxes.coalesce_delay(at(9)),
            COALESCE_DELAY,
            "the previous second had few messages but many changes"
        );
        assert_eq!(inboxes.coalesce_delay(at(10)), Duration::ZERO);
    }
}
