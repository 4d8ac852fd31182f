//! The state machine: one thread that applies committed entries to the state, publishes it once per batch, answers who
//! proposed them, and wakes who watches what changed.
//!
//! It outlives a restart of the log: what it applied was durable before. An entry that it cannot read halts it for good; one for
//! which the disk has no room is applied when the log is started again.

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

use crate::restore::{Fault, Piece, Spool, Taken};
use crate::snapshots::Snapshots;
use crate::types::{Entry, LogId, Proposal, StoredMembership, Types};
use crate::watch::Watchers;

/// How many batches of events a slow reader may be behind.
const EVENTS: usize = 1024;

/// What happened at one index.
#[derive(Clone, Debug)]
pub struct Happened {
    /// The index of the change.
    pub index: u64,
    /// The events, in order.
    pub events: Arc<[Event]>,
    /// The allocations of which nodes have to be told, node by node.
    pub assigned: Arc<[(NodeId, AllocationId)]>,
    /// Whether the whole state was replaced by another one, of which no events tell: a snapshot came, or was restored.
    pub replaced: bool,
}

impl Happened {
    fn replaced(index: u64) -> Self {
        Self { index, events: Arc::default(), assigned: Arc::default(), replaced: true }
    }
}

/// What is applied, as readers see it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Applied {
    pub(crate) state: Arc<State>,
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// Whether a restore has begun and not ended: what of it came is in no state, so no snapshot can be made.
    pub(crate) restoring: bool,
}

impl Applied {
    /// The index of the last entry, as everybody outside of this room knows it.
    fn index(&self) -> u64 {
        self.last.map_or(0, |id| self.state.index_of(id.index))
    }
}

/// What the apply thread shares with readers.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) applied: ArcSwap<Applied>,
    /// The index of the last applied entry, as the state counts.
    pub(crate) index: watch::Sender<u64>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) events: broadcast::Sender<Happened>,
    /// Why nothing can be applied any more.
    pub(crate) halted: OnceLock<Arc<str>>,
    /// The number of the last restore that came through the log.
    pub(crate) restored: AtomicU64,
    /// The state of a restore that this server has sent out: it need not read its own pieces.
    pub(crate) prepared: Mutex<Option<(u64, State)>>,
}

impl Published {
    pub(crate) fn new(applied: Applied) -> Self {
        Self {
            index: watch::Sender::new(applied.index()),
            applied: ArcSwap::from_pointee(applied),
            watchers: Arc::default(),
            events: broadcast::Sender::new(EVENTS),
            halted: OnceLock::new(),
            restored: AtomicU64::new(0),
            prepared: Mutex::default(),
        }
    }
    /// Keeps the state of a restore that this server sends out, or forgets it.
    pub(crate) fn prepare(&self, prepared: Option<(u64, State)>) {
        *self.prepared.lock().unwrap_or_else(PoisonError::into_inner) = prepared;
    }
    /// The state of a restore, if this server has it already.
    fn prepared(&self, restore: u64) -> Option<State> {
        let mut prepared = self.prepared.lock().unwrap_or_else(PoisonError::into_inner);
        prepared.take_if(|(of, _)| *of == restore).map(|(_, state)| state)
    }
    /// The index that everybody outside of this room knows an applied entry by.
    pub(crate) fn index_of(&self, entry: u64) -> u64 {
        self.applied.load().state.index_of(entry)
    }
    /// How many entries are applied, counted from index 0.
    pub(crate) fn count(&self) -> u64 {
        self.applied.load().last.map_or(0, |id| id.index + 1)
    }
}

type Item = (Entry, Option<ApplyResponder<Types>>);

/// Who may wait for what entries change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Nobody: the room is not open yet. Events and keys of what the log holds would be gathered for nothing.
    Nobody,
    /// Whoever holds the handle.
    Anybody,
}

enum Work {
    Apply { entries: Vec<Item>, audience: Audience, done: oneshot::Sender<io::Result<()>> },
    Install { applied: Box<Applied>, done: oneshot::Sender<io::Result<()>> },
}

/// The handle of the apply thread, which ends with the last one. openraft drives it through `machine/store.rs`.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    pub(crate) published: Arc<Published>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) clock: Clock,
    /// Whether blocking work is done where it is asked for.
    pub(crate) inline: bool,
    work: Worker,
    /// Whoever waits for the other end learns when nobody has the lent one any more.
    _lent: Option<tokio::sync::mpsc::Sender<()>>,
}

/// Who does the work.
#[derive(Clone, Debug)]
enum Worker {
    /// A thread.
    Queue(mpsc::SyncSender<Work>),
    /// Whoever asks (simulation).
    Here(Arc<Mutex<Thread>>),
}

impl std::fmt::Debug for Work {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Apply { .. } => "Apply",
            Self::Install { .. } => "Install",
        })
    }
}

impl Machine {
    /// Starts the thread with what is applied already.
    pub(crate) fn start(
        published: Arc<Published>,
        snapshots: Arc<Snapshots>,
        clock: Clock,
        inline: bool,
    ) -> io::Result<Self> {
        let thread = Thread {
            state: State::clone(&published.applied.load().state),
            published: Arc::clone(&published),
            restore: Spool::new(&snapshots),
            commands: snapshots.commands(),
        };
        let work = if inline {
            Worker::Here(Arc::new(Mutex::new(thread)))
        } else {
            let (work, queue) = mpsc::sync_channel(4);
            std::thread::Builder::new().name("raft-apply".into()).spawn(move || thread.run(&queue))?;
            Worker::Queue(work)
        };
        Ok(Self { published, snapshots, clock, inline, work, _lent: None })
    }
    /// One for openraft; it and its clones hold `lent`.
    pub(crate) fn lend(&self, lent: tokio::sync::mpsc::Sender<()>) -> Self {
        Self { _lent: Some(lent), ..self.clone() }
    }

    async fn ask(&self, work: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Work) -> io::Result<()> {
        let (done, told) = oneshot::channel();
        let gone = || io::Error::other("the apply thread has exited");
        match &self.work {
            Worker::Queue(queue) => queue.send(work(done)).map_err(|_| gone())?,
            Worker::Here(thread) => thread.lock().unwrap_or_else(PoisonError::into_inner).one(work(done)),
        }
        told.await.map_err(|_| {
            let _first = self.published.halted.set(
                "applying a log entry failed unexpectedly: this is a bug in nomadd; keep the data directory and \
                 report it"
                    .into(),
            );
            gone()
        })?
    }
    /// Applies entries whose answers nobody waits for.
    pub(crate) async fn replay(&self, entries: Vec<Entry>, audience: Audience) -> io::Result<()> {
        let entries = entries.into_iter().map(|entry| (entry, None)).collect();
        self.ask(|done| Work::Apply { entries, audience, done }).await
    }
    /// Puts another state in the place of the one that is there.
    pub(crate) async fn install(&self, applied: Applied) -> io::Result<()> {
        self.ask(|done| Work::Install { applied: Box::new(applied), done }).await
    }
}

/// What an entry asked for.
#[expect(clippy::large_enum_variant, reason = "moved once per entry: a box would cost an allocation each")]
enum Done {
    Command(Time, Command),
    Piece,
    Restored,
}

impl std::fmt::Debug for Thread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Thread")
    }
}

struct Thread {
    state: State,
    published: Arc<Published>,
    /// The restore that comes in with the entries.
    restore: Spool,
    commands: CommandSet,
}

impl Thread {
    fn run(mut self, queue: &mpsc::Receiver<Work>) {
        while let Ok(work) = queue.recv() {
            self.one(work);
        }
    }

    fn one(&mut self, work: Work) {
        match work {
            Work::Apply { entries, audience, done } => {
                let begun = Instant::now();
                let result = self.apply(entries, audience);
                // A start applies thousands at a time, which says nothing of how long a write takes.
                if audience == Audience::Anybody {
                    metrics::histogram!("nomad.raft.fsm.apply").record(begun.elapsed().as_secs_f64() * 1e3);
                }
                // Whoever asked is gone when the room restarts.
                drop(done.send(result));
            }
            Work::Install { applied, done } => {
                self.restore.clear();
                self.state = State::clone(&applied.state);
                let index = applied.index();
                bury(self.published.applied.swap(Arc::from(applied)));
                self.published.index.send_replace(index);
                self.published.watchers.wake_all();
                let _listeners = self.published.events.send(Happened::replaced(index));
                drop(done.send(Ok(())));
            }
        }
    }

    fn apply(&mut self, entries: Vec<Item>, audience: Audience) -> io::Result<()> {
        if let Some(reason) = self.published.halted.get() {
            return Err(io::Error::other(reason.to_string()));
        }
        let before = self.published.applied.load_full();
        let (mut last, mut membership) = (before.last, before.membership.clone());
        let mut changes: Vec<WatchKey> = Vec::new();
        let mut answers = Vec::with_capacity(entries.len());
        let mut happened = Vec::new();
        let mut result = Ok(());
        let mut everything = false;
        for (entry, responder) in entries {
            let number = entry.log_id.index;
            let mut index = self.state.index_of(number);
            let response = match entry.payload {
                EntryPayload::Blank => {
                    // Every term begins with one: a restore that the leader before did not finish is over.
                    self.restore.clear();
                    Response::Ok { index }
                }
                EntryPayload::Membership(new) => {
                    membership = StoredMembership::new(Some(entry.log_id), new);
                    Response::Ok { index }
                }
                EntryPayload::Normal(proposal) => match self.read(number, &proposal) {
                    Ok(Some(Done::Piece)) => Response::Ok { index },
                    Ok(Some(Done::Restored)) => {
                        everything = true;
                        index = self.state.index();
                        happened.push(Happened::replaced(index));
                        Response::Ok { index }
                    }
                    Ok(Some(Done::Command(now, command))) => {
                        let applied = self.state.apply(index, now, command);
                        if audience == Audience::Anybody {
                            changes.extend(applied.changes);
                            if !applied.events.is_empty() || !applied.assigned.is_empty() {
                                let (events, assigned) = (applied.events.into(), applied.assigned.into());
                                happened.push(Happened { index, events, assigned, replaced: false });
                            }
                        }
                        applied.response
                    }
                    Ok(None) => Response::Ok { index },
                    Err(Fault::Disk(reason)) => {
                        result = Err(io::Error::other(format!("log entry {number} cannot be applied yet: {reason}")));
                        break;
                    }
                    Err(Fault::Unreadable(reason)) => {
                        let reason: Arc<str> = format!(
                            "log entry {number} cannot be applied: {reason}; this server stops at entry {}: run the release that wrote it",
                            number.saturating_sub(1)
                        )
                        .into();
                        let _first = self.published.halted.set(Arc::clone(&reason));
                        result = Err(io::Error::other(reason.to_string()));
                        break;
                    }
                },
            };
            last = Some(entry.log_id);
            answers.extend(responder.map(|responder| (responder, response)));
        }
        let restoring = self.restore.has_begun();
        self.publish(Applied { state: Arc::new(self.state.clone()), last, membership, restoring });
        for (responder, response) in answers {
            responder.send(response);
        }
        if everything {
            self.published.watchers.wake_all();
            bury(before);
        }
        self.published.watchers.wake(changes);
        for one in happened {
            // Nobody listening is fine.
            let _listeners = self.published.events.send(one);
        }
        result
    }

    /// What an entry asks for; pieces of a restore are taken at once. None: a piece of a restore that is over.
    fn read(&mut self, number: u64, proposal: &Proposal) -> Result<Option<Done>, Fault> {
        let Some(piece) = Piece::of(&proposal.stored).map_err(Fault::Unreadable)? else {
            let (now, command) = read(proposal, self.commands).map_err(Fault::Unreadable)?;
            return Ok(Some(Done::Command(now, command)));
        };
        Ok(match self.restore.take(piece, |restore| self.published.prepared(restore))? {
            Taken::Over => None,
            Taken::More => Some(Done::Piece),
            Taken::All { restore, mut state } => {
                self.published.restored.store(restore, Ordering::SeqCst);
                state.restore_at(number, &self.state);
                self.state = *state;
                Some(Done::Restored)
            }
        })
    }

    fn publish(&self, applied: Applied) {
        let index = applied.index();
        self.published.applied.store(Arc::new(applied));
        self.published.index.send_replace(index);
    }
}

/// The stored form of a command: when it was proposed (ns since 1970, 8 bytes little-endian), then the command's own encoding.
pub(crate) fn encode(now: Time, command: &Command) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut stored = Vec::with_capacity(512);
    stored.extend_from_slice(&now.0.to_le_bytes());
    command.encode_into(&mut stored)?;
    Ok(stored)
}

/// A command from its stored form, when this server can apply it; why not, in words.
pub(crate) fn read(proposal: &Proposal, known: CommandSet) -> Result<(Time, Command), String> {
    if let Some(fresh) = proposal.take() {
        return Ok(fresh);
    }
    let (now, command) = proposal.stored.split_first_chunk::<8>().ok_or("it is too short")?;
    let command = Command::decode(command).map_err(|error| nomadd_text::error_chain(&error))?;
    match command.since() {
        needed if needed > known => {
            Err(format!("it needs command set {needed} of a newer release, and this one knows sets up to {known}"))
        }
        _ => Ok((Time(i64::from_le_bytes(*now)), command)),
    }
}

/// Lets a state go that another one has replaced whole, when nobody reads it any more. Freeing a million allocations takes a
/// second, which no reader who happens to be the last one shall spend.
fn bury(before: Arc<Applied>) {
    const LOOK: std::time::Duration = std::time::Duration::from_millis(100);
    if before.state.allocation_count() < 10_000 {
        return;
    }
    let wait = move || {
        while Arc::strong_count(&before) > 1 || Arc::strong_count(&before.state) > 1 {
            std::thread::sleep(LOOK);
        }
    };
    // Without a thread it goes here.
    drop(std::thread::Builder::new().name("raft-bury".into()).spawn(wait));
}

#[cfg(test)]
mod tests {
    use nomadd_model::Node;
    use nomadd_state::NodeRegister;

    use super::*;
    use crate::archive::SnapshotHeader;
    use crate::disk::RealDisk;
    use crate::restore;
    use crate::testing::Scratch;
    use crate::types::log_id;

    #[tokio::test]
    async fn events_are_made_only_for_who_can_hear_them() {
        let folder = Scratch::new("heard");
        let disk = Arc::new(RealDisk::default());
        let (snapshots, _) = Snapshots::open(disk, &folder.0, CommandSet::CURRENT).unwrap();
        let published = Arc::new(Published::new(Applied::default()));
        let mut events = published.events.subscribe();
        let machine = Machine::start(Arc::clone(&published), Arc::new(snapshots), Clock::manual(), true).unwrap();
        for (index, audience) in [(1, Audience::Nobody), (2, Audience::Anybody)] {
            let node = Arc::new(Node { id: NodeId([index; 16]), ..Node::default() });
            let command = Command::NodeRegister(NodeRegister { node, ..NodeRegister::default() });
            let stored = encode(Time(1), &command).unwrap();
            let payload = EntryPayload::Normal(Proposal::stored(stored.into()));
            let entry = Entry { log_id: log_id(1, index.into()), payload };
            machine.replay(vec![entry], audience).await.unwrap();
        }
        assert_eq!(published.applied.load().state.node_count(), 2);
        assert_eq!(events.try_recv().unwrap().index, 2);
    }

    #[test]
    fn a_restore_that_is_given_up_hinders_no_snapshot() {
        let folder = Scratch::new("given-up");
        let disk = Arc::new(RealDisk::default());
        let (snapshots, _) = Snapshots::open(disk, &folder.0, CommandSet::CURRENT).unwrap();
        let published = Arc::new(Published::new(Applied::default()));
        let mut thread = Thread {
            state: State::new(),
            published: Arc::clone(&published),
            restore: Spool::new(&snapshots),
            commands: CommandSet::CURRENT,
        };
        let mut large = State::new();
        // What no compression brings down to a single piece.
        let name: String = (0..100_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()).collect();
        let node = Arc::new(Node { id: NodeId([1; 16]), name: name.into(), ..Node::default() });
        large.apply(1, Time(1), Command::NodeRegister(NodeRegister { node, ..NodeRegister::default() }));
        let mut saved = Vec::new();
        crate::archive::write(&large, &SnapshotHeader::default(), &mut saved).unwrap();
        let pieces: Vec<Piece> = restore::pieces(7, &saved).collect();
        let mut take = |piece: &Piece| {
            let stored = piece.stored(Time(1)).unwrap();
            let is_taken = thread.read(1, &Proposal::stored(stored.into())).unwrap().is_some();
            (is_taken, thread.restore.has_begun())
        };
        assert_eq!(take(&pieces[0]), (true, true));
        assert_eq!(take(&Piece::last_word(7)), (false, false));
        assert_eq!(take(&pieces[1]), (false, false), "it is over");
        assert!(pieces.iter().all(|piece| take(piece).0));
        assert_eq!((thread.restore.has_begun(), thread.state.node_count()), (false, 1));
    }
}
