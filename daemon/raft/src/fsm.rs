//! The state machine thread. It applies committed entries, publishes the state once per batch, responds to proposers
//! and wakes watchers.
//!
//! It keeps running when the Raft log is reopened after a write failure, because everything it applied was already
//! durable. An undecodable entry halts it permanently. An entry that fails for lack of disk space is retried when the
//! log is reopened.
//!
//! A restore replaces the state with an operator's snapshot, which is replicated in chunks as log entries. The state
//! index is the index that the API shows: the Raft index plus an offset that a restore can raise. A command set is a
//! numbered group of Raft commands that a server either supports or not.

mod store;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::time::Instant;

use arc_swap::ArcSwap;
use nomadd_model::{AllocationId, NodeId, Time};
use nomadd_runtime::Clock;
use nomadd_state::{Command, CommandSet, Event, Response, State, WatchKey};
use openraft::EntryPayload;
use openraft::storage::ApplyResponder;
use tokio::sync::{broadcast, oneshot, watch};

use crate::restore::{ApplyError, ChunkOutcome, RestoreChunk, RestoreSpool};
use crate::snapshots::Snapshots;
use crate::types::{Entry, LogId, Proposal, RaftTypes, StoredMembership};
use crate::watch::Watchers;

/// How many batches of events a slow reader may be behind.
const EVENT_CHANNEL_CAPACITY: usize = 1024;

/// The events of one applied entry.
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    /// The index of the change.
    pub index: u64,
    /// The events, in order.
    pub events: Arc<[Event]>,
    /// The changed allocations that must be pushed to nodes, each with its node.
    pub node_updates: Arc<[(NodeId, AllocationId)]>,
    /// Whether a snapshot replaced the whole state. There are no events for that.
    pub state_replaced: bool,
}

impl AppliedEntry {
    fn for_replaced_state(index: u64) -> Self {
        Self { index, events: Arc::default(), node_updates: Arc::default(), state_replaced: true }
    }
}

/// The applied state, as readers see it.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppliedState {
    pub(crate) state: Arc<State>,
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// Whether a restore is in progress. Its chunks are not part of any state, so no snapshot can be taken.
    pub(crate) restoring: bool,
}

impl AppliedState {
    /// The state index of the last entry. It differs from the Raft index after a restore.
    fn index(&self) -> u64 {
        self.last_log_id.map_or(0, |id| self.state.to_state_index(id.index))
    }
}

/// What the apply thread shares with readers.
#[derive(Debug)]
pub(crate) struct PublishedState {
    pub(crate) applied: ArcSwap<AppliedState>,
    /// The state index of the last applied entry.
    pub(crate) index: watch::Sender<u64>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) events: broadcast::Sender<AppliedEntry>,
    /// Why the state machine has halted, if it has.
    pub(crate) halt_reason: OnceLock<Arc<str>>,
    /// The id of the last restore completed through the log.
    pub(crate) last_restore_id: AtomicU64,
    /// The decoded state of a restore that this server is proposing, which saves decoding its own chunks.
    pub(crate) decoded_restore_state: Mutex<Option<(u64, State)>>,
}

impl PublishedState {
    pub(crate) fn new(applied: AppliedState) -> Self {
        Self {
            index: watch::Sender::new(applied.index()),
            applied: ArcSwap::from_pointee(applied),
            watchers: Arc::default(),
            events: broadcast::Sender::new(EVENT_CHANNEL_CAPACITY),
            halt_reason: OnceLock::new(),
            last_restore_id: AtomicU64::new(0),
            decoded_restore_state: Mutex::default(),
        }
    }
    /// Stores or clears the state of a restore that this server is proposing.
    pub(crate) fn set_decoded_restore_state(&self, prepared: Option<(u64, State)>) {
        *self.decoded_restore_state.lock().unwrap_or_else(PoisonError::into_inner) = prepared;
    }
    /// Takes the decoded state of a restore, if this server has it.
    fn take_decoded_restore_state(&self, restore_id: u64) -> Option<State> {
        let mut prepared = self.decoded_restore_state.lock().unwrap_or_else(PoisonError::into_inner);
        prepared.take_if(|(id, _)| *id == restore_id).map(|(_, state)| state)
    }
    /// Converts a Raft index into the state index that other crates use.
    pub(crate) fn to_state_index(&self, raft_index: u64) -> u64 {
        self.applied.load().state.to_state_index(raft_index)
    }
    /// How many entries are applied, counted from index 0.
    pub(crate) fn applied_count(&self) -> u64 {
        self.applied.load().last_log_id.map_or(0, |id| id.index + 1)
    }
}

type ApplyItem = (Entry, Option<ApplyResponder<RaftTypes>>);

/// Whether anything can be subscribed to the changes of applied entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventSubscribers {
    /// Raft is still starting, so events and watch keys need not be collected.
    Absent,
    /// Holders of the handle may be subscribed.
    Present,
}

enum Work {
    Apply { entries: Vec<ApplyItem>, subscribers: EventSubscribers, done: oneshot::Sender<io::Result<()>> },
    Install { applied: Box<AppliedState>, done: oneshot::Sender<io::Result<()>> },
}

/// A handle to the apply thread, which exits when the last handle is dropped. openraft drives it through
/// `fsm/store.rs`.
#[derive(Clone, Debug)]
pub(crate) struct Fsm {
    pub(crate) published: Arc<PublishedState>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) clock: Clock,
    /// Whether blocking work runs on the calling thread, as in deterministic tests.
    pub(crate) runs_on_calling_thread: bool,
    worker: Worker,
    /// The receiver of this channel learns when openraft has dropped all its handles.
    _drop_guard: Option<tokio::sync::mpsc::Sender<()>>,
}

/// Where entries are applied.
#[derive(Clone, Debug)]
enum Worker {
    /// On the apply thread.
    Thread(mpsc::SyncSender<Work>),
    /// On the calling thread, in deterministic tests.
    Inline(Arc<Mutex<Applier>>),
}

impl std::fmt::Debug for Work {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Apply { .. } => "Apply",
            Self::Install { .. } => "Install",
        })
    }
}

impl Fsm {
    /// Starts the apply thread from the published state.
    pub(crate) fn start(
        published: Arc<PublishedState>,
        snapshots: Arc<Snapshots>,
        clock: Clock,
        runs_on_calling_thread: bool,
    ) -> io::Result<Self> {
        let applier = Applier {
            state: State::clone(&published.applied.load().state),
            published: Arc::clone(&published),
            restore_spool: RestoreSpool::new(&snapshots),
            command_set: snapshots.command_set(),
        };
        let worker = if runs_on_calling_thread {
            Worker::Inline(Arc::new(Mutex::new(applier)))
        } else {
            let (sender, queue) = mpsc::sync_channel(4);
            std::thread::Builder::new().name("raft-apply".into()).spawn(move || applier.run(&queue))?;
            Worker::Thread(sender)
        };
        Ok(Self { published, snapshots, clock, runs_on_calling_thread, worker, _drop_guard: None })
    }
    /// A handle for openraft. It and its clones hold `drop_guard`.
    pub(crate) fn with_drop_guard(&self, drop_guard: tokio::sync::mpsc::Sender<()>) -> Self {
        Self { _drop_guard: Some(drop_guard), ..self.clone() }
    }

    async fn submit(&self, build_work: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Work) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        let exited_error = || io::Error::other("the apply thread has exited");
        match &self.worker {
            Worker::Thread(queue) => queue.send(build_work(done)).map_err(|_| exited_error())?,
            Worker::Inline(applier) => applier.lock().unwrap_or_else(PoisonError::into_inner).process(build_work(done)),
        }
        result.await.map_err(|_| {
            let _ignored = self.published.halt_reason.set(
                "applying a log entry failed unexpectedly: this is a bug in nomadd; keep the data directory and \
                 report it"
                    .into(),
            );
            exited_error()
        })?
    }
    /// Applies entries that have no waiting proposer.
    pub(crate) async fn replay(&self, entries: Vec<Entry>, subscribers: EventSubscribers) -> io::Result<()> {
        let entries = entries.into_iter().map(|entry| (entry, None)).collect();
        self.submit(|done| Work::Apply { entries, subscribers, done }).await
    }
    /// Replaces the whole state.
    pub(crate) async fn install(&self, applied: AppliedState) -> io::Result<()> {
        self.submit(|done| Work::Install { applied: Box::new(applied), done }).await
    }
}

/// A decoded entry.
#[expect(clippy::large_enum_variant, reason = "moved once per entry: a box would cost an allocation each")]
enum DecodedEntry {
    Command(Time, Command),
    RestoreChunk,
    Restored,
}

impl std::fmt::Debug for Applier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Applier")
    }
}

struct Applier {
    state: State,
    published: Arc<PublishedState>,
    /// Collects the chunks of a restore.
    restore_spool: RestoreSpool,
    command_set: CommandSet,
}

impl Applier {
    fn run(mut self, queue: &mpsc::Receiver<Work>) {
        while let Ok(work) = queue.recv() {
            self.process(work);
        }
    }

    fn process(&mut self, work: Work) {
        match work {
            Work::Apply { entries, subscribers, done } => {
                let started = Instant::now();
                let result = self.apply(entries, subscribers);
                // Startup replays thousands of entries at a time, which would distort this latency metric.
                if subscribers == EventSubscribers::Present {
                    metrics::histogram!("nomad.raft.fsm.apply").record(started.elapsed().as_secs_f64() * 1e3);
                }
                // The caller is gone if openraft is restarting.
                drop(done.send(result));
            }
            Work::Install { applied, done } => {
                self.restore_spool.clear();
                self.state = State::clone(&applied.state);
                let index = applied.index();
                drop_in_background(self.published.applied.swap(Arc::from(applied)));
                self.published.index.send_replace(index);
                self.published.watchers.wake_all();
                let _receivers = self.published.events.send(AppliedEntry::for_replaced_state(index));
                drop(done.send(Ok(())));
            }
        }
    }

    fn apply(&mut self, entries: Vec<ApplyItem>, subscribers: EventSubscribers) -> io::Result<()> {
        if let Some(reason) = self.published.halt_reason.get() {
            return Err(io::Error::other(reason.to_string()));
        }
        let before = self.published.applied.load_full();
        let (mut last_log_id, mut membership) = (before.last_log_id, before.membership.clone());
        let mut changes: Vec<WatchKey> = Vec::new();
        let mut responses = Vec::with_capacity(entries.len());
        let mut notifications = Vec::new();
        let mut result = Ok(());
        let mut is_state_replaced = false;
        for (entry, responder) in entries {
            let raft_index = entry.log_id.index;
            let mut index = self.state.to_state_index(raft_index);
            let response = match entry.payload {
                EntryPayload::Blank => {
                    // Every term starts with a blank entry, which aborts the previous leader's unfinished restore.
                    self.restore_spool.clear();
                    Response::Ok { index }
                }
                EntryPayload::Membership(new) => {
                    membership = StoredMembership::new(Some(entry.log_id), new);
                    Response::Ok { index }
                }
                EntryPayload::Normal(proposal) => match self.decode_entry(raft_index, &proposal) {
                    Ok(Some(DecodedEntry::RestoreChunk)) => Response::Ok { index },
                    Ok(Some(DecodedEntry::Restored)) => {
                        is_state_replaced = true;
                        index = self.state.index();
                        notifications.push(AppliedEntry::for_replaced_state(index));
                        Response::Ok { index }
                    }
                    Ok(Some(DecodedEntry::Command(now, command))) => {
                        let applied = self.state.apply(index, now, command);
                        if subscribers == EventSubscribers::Present {
                            changes.extend(applied.changes);
                            if !applied.events.is_empty() || !applied.node_notifications.is_empty() {
                                let (events, node_updates) = (applied.events.into(), applied.node_notifications.into());
                                notifications.push(AppliedEntry { index, events, node_updates, state_replaced: false });
                            }
                        }
                        applied.response
                    }
                    Ok(None) => Response::Ok { index },
                    Err(ApplyError::Disk(reason)) => {
                        result =
                            Err(io::Error::other(format!("log entry {raft_index} cannot be applied yet: {reason}")));
                        break;
                    }
                    Err(ApplyError::Unreadable(reason)) => {
                        let reason: Arc<str> = format!(
                            "log entry {raft_index} cannot be applied: {reason}; this server stops at entry {}: run \
                             the release that wrote it",
                            raft_index.saturating_sub(1)
                        )
                        .into();
                        let _ignored = self.published.halt_reason.set(Arc::clone(&reason));
                        result = Err(io::Error::other(reason.to_string()));
                        break;
                    }
                },
            };
            last_log_id = Some(entry.log_id);
            responses.extend(responder.map(|responder| (responder, response)));
        }
        let restoring = self.restore_spool.is_in_progress();
        self.publish(AppliedState { state: Arc::new(self.state.clone()), last_log_id, membership, restoring });
        for (responder, response) in responses {
            responder.send(response);
        }
        if is_state_replaced {
            self.published.watchers.wake_all();
            drop_in_background(before);
        }
        self.published.watchers.wake(changes);
        for notification in notifications {
            // It is fine if there are no subscribers.
            let _receivers = self.published.events.send(notification);
        }
        result
    }

    /// Decodes an entry, and applies a restore chunk at once. Returns `None` for a chunk of a restore that has ended.
    fn decode_entry(&mut self, raft_index: u64, proposal: &Proposal) -> Result<Option<DecodedEntry>, ApplyError> {
        let Some(chunk) = RestoreChunk::decode(&proposal.encoded).map_err(ApplyError::Unreadable)? else {
            let (now, command) = decode_command(proposal, self.command_set).map_err(ApplyError::Unreadable)?;
            return Ok(Some(DecodedEntry::Command(now, command)));
        };
        Ok(
            match self
                .restore_spool
                .apply_chunk(chunk, |restore_id| self.published.take_decoded_restore_state(restore_id))?
            {
                ChunkOutcome::Aborted => None,
                ChunkOutcome::Incomplete => Some(DecodedEntry::RestoreChunk),
                ChunkOutcome::Complete { restore_id, mut state } => {
                    self.published.last_restore_id.store(restore_id, Ordering::SeqCst);
                    state.restore_at(raft_index, &self.state);
                    self.state = *state;
                    Some(DecodedEntry::Restored)
                }
            },
        )
    }

    fn publish(&self, applied: AppliedState) {
        let index = applied.index();
        self.published.applied.store(Arc::new(applied));
        self.published.index.send_replace(index);
    }
}

/// The stored form of a command: when it was proposed (ns since 1970, 8 bytes little-endian), then the command's own
/// encoding.
pub(crate) fn encode_command(now: Time, command: &Command) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut stored = Vec::with_capacity(512);
    stored.extend_from_slice(&now.0.to_le_bytes());
    command.encode_into(&mut stored)?;
    Ok(stored)
}

/// Decodes a stored command. Fails if this server cannot apply it.
pub(crate) fn decode_command(proposal: &Proposal, supported: CommandSet) -> Result<(Time, Command), String> {
    if let Some(decoded) = proposal.take_decoded() {
        return Ok(decoded);
    }
    let (now, command) = proposal.encoded.split_first_chunk::<8>().ok_or("it is too short")?;
    let command = Command::decode(command).map_err(|error| nomadd_text::error_chain(&error))?;
    match command.required_set() {
        needed if needed > supported => {
            Err(format!("it needs command set {needed} of a newer release, and this one knows sets up to {supported}"))
        }
        _ => Ok((Time(i64::from_le_bytes(*now)), command)),
    }
}

/// Drops a replaced state on a background thread once it has no readers. Freeing a million allocations takes a second,
/// which the last reader should not have to spend.
fn drop_in_background(old_state: Arc<AppliedState>) {
    const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);
    if old_state.state.allocation_count() < 10_000 {
        return;
    }
    let wait_and_drop = move || {
        while Arc::strong_count(&old_state) > 1 || Arc::strong_count(&old_state.state) > 1 {
            std::thread::sleep(POLL_INTERVAL);
        }
    };
    // If the thread cannot be spawned, the state is dropped here.
    drop(std::thread::Builder::new().name("raft-drop".into()).spawn(wait_and_drop));
}

#[cfg(test)]
mod tests {
    use nomadd_model::Node;
    use nomadd_state::NodeRegister;

    use super::*;
    use crate::archive::SnapshotHeader;
    use crate::disk::RealDisk;
    use crate::restore;
    use crate::testing::TempDir;
    use crate::types::log_id;

    #[tokio::test]
    async fn events_are_collected_only_with_subscribers() {
        let directory = TempDir::new("subscribers");
        let disk = Arc::new(RealDisk::default());
        let (snapshots, _) = Snapshots::open(disk, &directory.0, CommandSet::CURRENT).unwrap();
        let published = Arc::new(PublishedState::new(AppliedState::default()));
        let mut events = published.events.subscribe();
        let fsm = Fsm::start(Arc::clone(&published), Arc::new(snapshots), Clock::manual(), true).unwrap();
        for (index, subscribers) in [(1, EventSubscribers::Absent), (2, EventSubscribers::Present)] {
            let node = Arc::new(Node { id: NodeId([index; 16]), ..Node::default() });
            let command = Command::NodeRegister(NodeRegister { node, ..NodeRegister::default() });
            let stored = encode_command(Time(1), &command).unwrap();
            let payload = EntryPayload::Normal(Proposal::from_encoded(stored.into()));
            let entry = Entry { log_id: log_id(1, index.into()), payload };
            fsm.replay(vec![entry], subscribers).await.unwrap();
        }
        assert_eq!(published.applied.load().state.node_count(), 2);
        assert_eq!(events.try_recv().unwrap().index, 2);
    }

    #[test]
    fn aborted_restore_does_not_block_snapshots() {
        let directory = TempDir::new("aborted-restore");
        let disk = Arc::new(RealDisk::default());
        let (snapshots, _) = Snapshots::open(disk, &directory.0, CommandSet::CURRENT).unwrap();
        let published = Arc::new(PublishedState::new(AppliedState::default()));
        let mut applier = Applier {
            state: State::new(),
            published: Arc::clone(&published),
            restore_spool: RestoreSpool::new(&snapshots),
            command_set: CommandSet::CURRENT,
        };
        let mut large_state = State::new();
        // Incompressible data, so that the snapshot needs several chunks.
        let name: String = (0..100_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()).collect();
        let node = Arc::new(Node { id: NodeId([1; 16]), name: name.into(), ..Node::default() });
        large_state.apply(1, Time(1), Command::NodeRegister(NodeRegister { node, ..NodeRegister::default() }));
        let mut saved = Vec::new();
        crate::archive::write(&large_state, &SnapshotHeader::default(), &mut saved).unwrap();
        let chunks: Vec<RestoreChunk> = restore::split_into_chunks(7, &saved).collect();
        let mut apply_chunk = |chunk: &RestoreChunk| {
            let stored = chunk.encode(Time(1)).unwrap();
            let is_accepted = applier.decode_entry(1, &Proposal::from_encoded(stored.into())).unwrap().is_some();
            (is_accepted, applier.restore_spool.is_in_progress())
        };
        assert_eq!(apply_chunk(&chunks[0]), (true, true));
        assert_eq!(apply_chunk(&RestoreChunk::abort_marker(7)), (false, false));
        assert_eq!(apply_chunk(&chunks[1]), (false, false), "the restore was aborted");
        assert!(chunks.iter().all(|chunk| apply_chunk(chunk).0));
        assert_eq!((applier.restore_spool.is_in_progress(), applier.state.node_count()), (false, 1));
    }
}
