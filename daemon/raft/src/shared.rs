//! The state shared by the public `Raft` handle, the Raft thread, the network and the RPC handlers: this server's
//! identity, the running openraft instance, what is known about peers, and whether this server is excluded, that is,
//! takes no part in Raft because it was removed or its data was lost or copied.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use nomadd_runtime::Runtime;
use openraft::errors::Fatal;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::config::{Config, Limits};
use crate::disk::Disk;
use crate::error::ProposeError;
use crate::fsm::{Fsm, PublishedState};
use crate::handle::Leadership;
use crate::log::Log;
use crate::membership::{Server, ServerId};
use crate::peers::Peers;
use crate::rpc_handler::{AppendOrder, IncomingSnapshot, SenderTracker};
use crate::snapshots::Snapshots;
use crate::types::{LogId, RaftTypes};
use crate::wire::{Header, RejectReason};

pub(crate) type OpenRaft = openraft::Raft<RaftTypes, Fsm>;

/// The running openraft instance and its log.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) raft: OpenRaft,
    pub(crate) log: Log,
}

/// The state shared by all parts of a Raft node.
#[derive(Debug)]
pub(crate) struct NodeShared {
    pub(crate) id: ServerId,
    /// Name and address of this server, as it was configured.
    pub(crate) local_server: Server,
    /// A random number that identifies this run of the server.
    pub(crate) instance: u64,
    pub(crate) peers: Option<Arc<dyn Peers>>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) runtime: Runtime,
    pub(crate) limits: Limits,
    pub(crate) published_state: Arc<PublishedState>,
    pub(crate) snapshots: Arc<Snapshots>,
    /// `None` while Raft is not running; `unavailable_reason` then says why.
    pub(crate) core: ArcSwapOption<Core>,
    pub(crate) unavailable_reason: ArcSwap<ProposeError>,
    pub(crate) leadership: watch::Sender<Leadership>,
    /// The term and start time of a leadership transfer from this server.
    leadership_transfer: Mutex<Option<(u64, Instant)>>,
    /// The last contact with the leader. For a former leader, its last contact with a quorum.
    last_contact_at: Mutex<Option<Instant>>,
    /// Notified as the log grows, to wake log compaction.
    pub(crate) log_growth_notify: Arc<Notify>,
    /// How often Raft was restarted after a failure.
    pub(crate) restarts: AtomicU64,
    /// Why this server is excluded, if it is.
    pub(crate) exclusion: watch::Sender<Option<(RejectReason, Arc<str>)>>,
    /// The servers of the newest membership, and the index of its entry.
    pub(crate) servers: ArcSwap<BTreeMap<ServerId, Server>>,
    pub(crate) membership_index: AtomicU64,
    /// The addresses discovered while there was no leader: each member's recorded and actual address.
    pub(crate) discovered_addresses: ArcSwap<BTreeMap<ServerId, (Server, Server)>>,
    /// The newest entry that a server acknowledged to this one, and in which term.
    acknowledged: Mutex<HashMap<ServerId, (u64, Option<LogId>)>>,
    /// Numbers the pipelines ("streams") of appends.
    pub(crate) stream_counter: AtomicU64,
    /// Reorders incoming appends.
    pub(crate) append_order: AppendOrder,
    /// The snapshot being received.
    pub(crate) incoming_snapshot: IncomingSnapshot,
    /// Which process uses each server id.
    pub(crate) senders: SenderTracker,
}

/// How often a pending write checks that this server is still the leader.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a leadership transfer, which lets already accepted writes reach the log.
const WRITE_DRAIN_DELAY: Duration = Duration::from_millis(20);
/// After this long a leadership transfer has either succeeded or failed.
const TRANSFER_EXPIRY: Duration = Duration::from_secs(3);

/// The value of `Raft::last_contact` before the first contact with a leader. As in Nomad, it is the largest duration
/// that API clients can represent.
pub const NEVER_CONTACTED: Duration = Duration::from_nanos(i64::MAX as u64);

impl NodeShared {
    pub(crate) fn new(
        config: &Config,
        id: ServerId,
        published_state: Arc<PublishedState>,
        snapshots: Arc<Snapshots>,
    ) -> Self {
        let opening_error = ProposeError::Storage { reason: "it is being opened".into() };
        Self {
            id,
            local_server: config.server.clone(),
            instance: config.runtime.random.next_u64(),
            peers: config.peers.clone(),
            disk: Arc::clone(&config.disk),
            runtime: config.runtime.clone(),
            limits: config.limits.clone(),
            published_state,
            snapshots,
            core: ArcSwapOption::empty(),
            unavailable_reason: ArcSwap::from_pointee(opening_error),
            leadership: watch::Sender::default(),
            leadership_transfer: Mutex::default(),
            last_contact_at: Mutex::default(),
            log_growth_notify: Arc::default(),
            restarts: AtomicU64::new(0),
            exclusion: watch::Sender::default(),
            servers: ArcSwap::default(),
            membership_index: AtomicU64::new(0),
            discovered_addresses: ArcSwap::default(),
            acknowledged: Mutex::default(),
            stream_counter: AtomicU64::new(0),
            append_order: AppendOrder::default(),
            incoming_snapshot: IncomingSnapshot::default(),
            senders: SenderTracker::default(),
        }
    }

    /// The header of a request to server `to`.
    pub(crate) fn request_header(&self, to: ServerId) -> Header {
        Header {
            from: self.id,
            to,
            name: self.local_server.name.clone(),
            address: self.local_server.address.clone(),
            instance: self.instance,
            membership_index: (!self.servers.load().is_empty()).then(|| self.membership_index.load(Ordering::Relaxed)),
        }
    }

    /// A member's address from the latest membership, or the one discovered since.
    pub(crate) fn server(&self, id: ServerId) -> Option<Server> {
        let member = self.servers.load().get(&id).cloned()?;
        match self.discovered_addresses.load().get(&id) {
            Some((recorded, discovered)) if *recorded == member => Some(discovered.clone()),
            _ => Some(member),
        }
    }

    /// Excludes this server from Raft. The first reason is kept, except that any other reason replaces a removal.
    pub(crate) fn exclude(&self, cause: RejectReason, text: &str) {
        let changed = self.exclusion.send_if_modified(|exclusion| {
            let should_replace = exclusion
                .as_ref()
                .is_none_or(|(previous, _)| *previous == RejectReason::Removed && cause != RejectReason::Removed);
            if should_replace {
                *exclusion = Some((cause, text.into()));
            }
            should_replace
        });
        if changed && cause == RejectReason::Removed {
            // Not an error: a server that leaves gracefully is removed too.
            tracing::info!(reason = text, "this server is excluded from Raft");
        } else if changed {
            tracing::error!(reason = text, "this server is excluded from Raft");
        }
        self.update_election_flag();
    }
    /// Clears a removal, because this server is a member again.
    pub(crate) fn clear_removal(&self) {
        let changed = self.exclusion.send_if_modified(|exclusion| {
            let removed = exclusion.as_ref().is_some_and(|(reason, _)| *reason == RejectReason::Removed);
            if removed {
                *exclusion = None;
            }
            removed
        });
        if changed {
            tracing::info!("this server is now a member of the Raft cluster");
            self.update_election_flag();
        }
    }
    /// Why this server is excluded, if it is.
    pub(crate) fn exclusion_reason(&self) -> Option<(RejectReason, Arc<str>)> {
        self.exclusion.borrow().clone()
    }
    /// Disables elections while this server is excluded, so that it cannot become the leader.
    pub(crate) fn update_election_flag(&self) {
        if let Some(core) = self.core.load_full() {
            core.raft.runtime_config().elect(self.exclusion.borrow().is_none());
        }
    }

    /// Records a contact with the leader.
    pub(crate) fn record_leader_contact(&self, at: Instant) {
        let mut contact = self.last_contact_at.lock().unwrap_or_else(PoisonError::into_inner);
        *contact = contact.max(Some(at));
    }
    /// The time since the last contact with the leader: zero on the leader, and `NEVER_CONTACTED` before the first
    /// contact.
    pub(crate) fn last_contact(&self) -> Duration {
        if self.leadership.borrow().is_leader {
            return Duration::ZERO;
        }
        let contact = *self.last_contact_at.lock().unwrap_or_else(PoisonError::into_inner);
        contact.map_or(NEVER_CONTACTED, |at| at.elapsed())
    }

    /// Starts a leadership transfer. openraft rejects writes from then on, well before the election, so
    /// [`Self::is_leader`] turns false slightly earlier.
    pub(crate) async fn start_leadership_transfer(&self, core: &Core, to: ServerId) -> Result<(), Fatal<RaftTypes>> {
        let term = self.leadership.borrow().term;
        *self.leadership_transfer.lock().unwrap_or_else(PoisonError::into_inner) = Some((term, Instant::now()));
        tokio::time::sleep(WRITE_DRAIN_DELAY).await;
        core.raft.trigger().transfer_leader(to).await
    }
    /// Whether this server is the leader, has applied all entries of earlier terms, and is not transferring leadership.
    pub(crate) fn is_leader(&self) -> bool {
        let leadership = self.leadership.borrow();
        let transfer = *self.leadership_transfer.lock().unwrap_or_else(PoisonError::into_inner);
        let has_ended = |(term, since): (u64, Instant)| term != leadership.term || since.elapsed() >= TRANSFER_EXPIRY;
        leadership.is_leader && transfer.is_none_or(has_ended)
    }

    /// Awaits work that needs a quorum. Without one it would never finish, so this returns `None` once this server is
    /// no longer the leader.
    pub(crate) async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(LEADERSHIP_CHECK_INTERVAL, work.as_mut()).await {
                Ok(output) => return Some(output),
                Err(_) if !self.leadership.borrow().is_leader => return None,
                Err(_) => {}
            }
        }
    }

    /// The newest entry that a server acknowledged in a term of this leader.
    pub(crate) fn acknowledged(&self, server: ServerId, term: u64) -> Option<LogId> {
        let by_server = self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        by_server.get(&server).filter(|(entry_term, _)| *entry_term == term).and_then(|(_, last_log_id)| *last_log_id)
    }
    pub(crate) fn record_acknowledged(&self, server: ServerId, term: u64, last_log_id: Option<LogId>) {
        let mut by_server = self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = by_server.entry(server).or_default();
        *entry = if entry.0 == term { (term, entry.1.max(last_log_id)) } else { (term, last_log_id) };
    }
    /// Forgets what a server acknowledged, so that it can rejoin with a shorter log.
    pub(crate) fn clear_acknowledged(&self, server: ServerId) {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).remove(&server);
    }

    /// Runs blocking work off the async runtime, or on the calling thread in deterministic tests.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        run_blocking(self.runtime.blocking_pool.is_inline(), work).await
    }
}

/// Runs blocking work on a separate thread, or inline.
pub(crate) async fn run_blocking<T: Send + 'static>(
    inline: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if inline {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}
