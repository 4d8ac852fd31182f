//! The public [`Raft`] handle: propose, read, watch and snapshot. It exposes no openraft types.
//!
//! Futures that reach deep into openraft are boxed, because otherwise every crate that awaits one would compile
//! openraft's generic code again.
//!
//! The "core" is the running openraft instance and its log; there is none while the log is being reopened. A state
//! index is the index that the API shows: the Raft index plus an offset that a snapshot restore can raise. With an
//! inline blocking pool (deterministic tests), Raft runs on the caller's runtime instead of its own threads.

mod restore;

use std::future::Future;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nomadd_model::string_enum;
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_state::{Command, CommandSet, Response, State, WatchKey};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResponse;
use openraft::{LinearizerOption, ReadPolicy, ServerState};
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot, watch};

use crate::archive::{self, SnapshotHeader};
use crate::async_runtime;
use crate::config::{Config, Limits};
use crate::data_dir::{DataDir, LockMode};
use crate::disk_space::{ByteSize, SpaceMonitor, WritePriority};
use crate::error::{Leader, OpenError, ProposeError, SnapshotError};
use crate::fsm::{AppliedEntry, Fsm, PublishedState, encode_command};
use crate::membership::{Configuration, Member, Server, ServerId};
use crate::node::{NodeRequest, RaftNode};
use crate::shared::{Core, NodeShared};
use crate::snapshots::{self, Snapshots};
use crate::types::{Proposal, RaftTypes};
use crate::watch::Watcher;

/// The bytes per in-flight permit. Each command takes at least one, so small commands are limited in number too.
const PERMIT_BYTES: usize = 1 << 10;
/// The maximum number of attempts of a write while the leader's quorum lease keeps expiring.
const MAX_ATTEMPTS: usize = 16;
/// After this long without contact, the leader counts as unknown. A leader waits equally long for its quorum.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// This server's replicated log. Clones share it. It stops on `shutdown`, or when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Raft(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    shared: Arc<NodeShared>,
    free_space_monitor: SpaceMonitor,
    in_flight: Arc<Semaphore>,
    limits: Limits,
    command_set: CommandSet,
    runtime: Runtime,
    requests: mpsc::Sender<NodeRequest>,
    /// Serializes restores.
    restore_lock: tokio::sync::Mutex<()>,
}

/// A command that is durable and applied.
#[derive(Clone, Debug, PartialEq)]
pub struct CommitResult {
    /// The index of its log entry.
    pub index: u64,
    /// The state machine's response.
    pub response: Response,
}

/// What was recovered from disk at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryInfo {
    /// The index of the last applied entry.
    pub index: u64,
    /// The index of the snapshot it started from.
    pub snapshot_index: Option<u64>,
    /// Entries applied since that snapshot, the entries of the new term among them.
    pub replayed: u64,
    /// Bytes of a torn write that were truncated from the log. Nothing in them had been acknowledged.
    pub torn_bytes: u64,
}

/// The leadership as this server knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The newest term.
    pub term: u64,
    /// The leader.
    pub leader: Option<ServerId>,
    /// Whether this server is the leader and has applied all entries of earlier terms.
    pub is_leader: bool,
}

string_enum! {
    /// A server's Raft role.
    pub enum Role { #[default] Follower = "Follower", Candidate = "Candidate", Leader = "Leader", Learner = "Learner", Stopped = "Shutdown" }
}

/// Statistics for `agent-info` and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// This server's role.
    pub role: Role,
    /// The newest term.
    pub term: u64,
    /// The last entry of the log.
    pub last_log_index: u64,
    /// The term of the last applied entry.
    pub last_log_term: u64,
    /// The last entry known to be committed.
    pub commit_index: u64,
    /// The last entry applied.
    pub applied_index: u64,
    /// Committed entries that wait to be applied.
    pub fsm_pending: u64,
    /// The last entry in the newest snapshot.
    pub last_snapshot_index: u64,
    /// Its term.
    pub last_snapshot_term: u64,
    /// Other voters.
    pub num_peers: u64,
    /// How often the log was reopened after a disk failure.
    pub restarts: u64,
}

impl Raft {
    /// Opens or creates the data directory and starts Raft. On return a single voter is the leader and has applied
    /// everything. One of several voters has applied what it knew to be committed, and does not wait for a leader.
    pub fn open(config: Config) -> BoxFuture<'static, Result<(Self, RecoveryInfo), OpenError>> {
        Box::pin(async move {
            let (limits, runtime) = (config.limits.clone(), config.runtime.clone());
            let command_set = config.command_set;
            let free_space_monitor =
                SpaceMonitor::new(Arc::clone(&config.disk), config.directory.clone(), limits.min_free_bytes);
            let (requests, request_receiver) = mpsc::channel(8);
            let (ready_tx, ready_rx) = oneshot::channel();
            let (shared_tx, shared_rx) = oneshot::channel();
            let (exit_tx, exit_rx) = oneshot::channel();
            let restore_lock = tokio::sync::Mutex::default();
            let in_flight = Arc::new(Semaphore::new((limits.max_in_flight_bytes / PERMIT_BYTES).max(1)));
            if runtime.blocking_pool.is_inline() {
                let (shared, node) = {
                    let (shared, build) = open(&config, request_receiver)?;
                    (shared, build(config))
                };
                let node = async_runtime::with_random_source(runtime.random.clone(), node.run(ready_tx));
                runtime.tasks.spawn(TaskKind::Background, node);
                let cancelled_error = |_| OpenError::Start("the Raft task was cancelled".to_owned());
                let recovered = ready_rx.await.map_err(cancelled_error)??;
                let inner = Inner {
                    shared,
                    free_space_monitor,
                    in_flight,
                    limits,
                    command_set,
                    runtime,
                    requests,
                    restore_lock,
                };
                return Ok((Self(Arc::new(inner)), recovered));
            }
            let directory = config.directory.clone();
            let thread = std::thread::Builder::new().name("raft".into()).spawn(move || {
                run_raft_thread(config, request_receiver, shared_tx, ready_tx);
                let _ignored = exit_tx.send(());
            });
            let io_error =
                |operation: &'static str, source| OpenError::Io { operation, path: directory.clone(), source };
            drop(thread.map_err(|source| io_error("start the raft thread for", source))?);
            let exited_error = || io_error("open", std::io::Error::other("the raft thread exited unexpectedly"));
            let shared = shared_rx.await.map_err(|_| exited_error())??;
            let recovered = ready_rx.await.map_err(|_| exited_error())??;
            // A panic of the Raft thread is fatal to the agent. An orderly exit is not.
            runtime.tasks.spawn(TaskKind::Raft, async move {
                if exit_rx.await.is_ok() {
                    std::future::pending::<()>().await;
                }
            });
            let inner =
                Inner { shared, free_space_monitor, in_flight, limits, command_set, runtime, requests, restore_lock };
            Ok((Self(Arc::new(inner)), recovered))
        })
    }

    pub(crate) fn shared(&self) -> &Arc<NodeShared> {
        &self.0.shared
    }
    /// This server's id, from its data directory.
    pub fn id(&self) -> ServerId {
        self.0.shared.id
    }

    /// The newest command set (a numbered group of Raft commands) that this server can apply.
    pub fn command_set(&self) -> CommandSet {
        self.0.command_set
    }

    /// Writes a command to the log. When this returns it is durable, applied, and its change published.
    pub async fn propose(&self, command: Command) -> Result<CommitResult, ProposeError> {
        let proposal = self.build_proposal(command)?;
        metrics::counter!("nomad.raft.apply").increment(1);
        let (started, histogram) = (std::time::Instant::now(), metrics::histogram!("nomad.raft.commitTime"));
        for _ in 0..MAX_ATTEMPTS {
            match self.submit(proposal.clone()).await?.await {
                // On a busy host the quorum lease occasionally expires. Nothing was written, so retry once a quorum has
                // responded.
                Err(ProposeError::NoQuorum) if self.is_leader() => {
                    self.read_barrier().await?;
                }
                Err(ProposeError::NoQuorum) => break,
                other => return other.inspect(|_| histogram.record(started.elapsed().as_secs_f64() * 1e3)),
            }
        }
        Err(ProposeError::NotLeader { leader: None })
    }

    /// Validates and encodes a command for the log.
    fn build_proposal(&self, command: Command) -> Result<Proposal, ProposeError> {
        let inner = &self.0;
        let now = inner.runtime.clock.now();
        let enabled = inner.shared.published_state.applied.load().state.command_set();
        // The command that enables a newer command set is logged before that set is used. Servers that cannot apply the
        // set halt at that entry.
        let enables_newer_set = matches!(command, Command::CommandSetRaise(_));
        let needed = command.required_set();
        if needed > enabled && !enables_newer_set || needed > inner.command_set {
            return Err(ProposeError::CommandSetNotEnabled { needed, enabled });
        }
        inner.free_space_monitor.require_space(WritePriority::for_command(&command), now)?;
        let encoded =
            encode_command(now, &command).map_err(|error| ProposeError::Encode { reason: error.to_string().into() })?;
        if encoded.len() as u64 > inner.limits.max_entry_bytes {
            let (size, max) = (ByteSize(encoded.len() as u64), ByteSize(inner.limits.max_entry_bytes));
            return Err(ProposeError::TooLarge { size, max });
        }
        Ok(Proposal::new(encoded.into(), now, command))
    }

    /// Submits a proposal. The returned future resolves when it has been applied.
    async fn submit(
        &self,
        proposal: Proposal,
    ) -> Result<impl Future<Output = Result<CommitResult, ProposeError>> + use<>, ProposeError> {
        let inner = &self.0;
        let permits = (1 + proposal.encoded.len() / PERMIT_BYTES)
            .min(inner.limits.max_in_flight_bytes / PERMIT_BYTES)
            .max(1) as u32;
        let permit = match Arc::clone(&inner.in_flight).try_acquire_many_owned(permits) {
            Ok(permit) => permit,
            Err(_) => {
                let wait = Arc::clone(&inner.in_flight).acquire_many_owned(permits);
                let acquired = tokio::time::timeout(inner.limits.queue_timeout, wait).await;
                acquired.map_err(|_| ProposeError::Busy)?.map_err(|_| ProposeError::Stopped)?
            }
        };
        let core = self.core()?;
        let (responder, response) = OneshotResponder::new_pair();
        let sent = core.raft.client_write_ff(proposal, Some(responder)).await;
        let shared = Arc::clone(&inner.shared);
        Ok(async move {
            let _permit = permit;
            sent.map_err(|_| stopped_error(&shared))?;
            let response = shared.while_leading(response).await.ok_or(ProposeError::Uncertain)?;
            match response {
                Ok(Ok(ClientWriteResponse { log_id, data, .. })) => {
                    Ok(CommitResult { index: shared.published_state.to_state_index(log_id.index), response: data })
                }
                Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(not_leader(forward)),
                Ok(Err(_)) => Err(ProposeError::Uncertain),
                Err(_) => Err(stopped_error(&shared)),
            }
        })
    }

    pub(crate) fn core(&self) -> Result<Arc<Core>, ProposeError> {
        match self.0.shared.core.load_full() {
            Some(core) => Ok(core),
            None => Err(ProposeError::clone(&self.0.shared.unavailable_reason.load())),
        }
    }

    /// The newest published state.
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.0.shared.published_state.applied.load().state)
    }
    /// The index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        *self.0.shared.published_state.index.borrow()
    }
    /// The state once the entry at `index` is applied; waits as long as that takes.
    pub async fn wait_for_index(&self, index: u64) -> Arc<State> {
        let mut applied = self.0.shared.published_state.index.subscribe();
        // The sender lives as long as this handle, so this returns only once the index is applied.
        let _ignored = applied.wait_for(|applied| *applied >= index).await;
        self.state()
    }
    /// Starts watching keys. To miss no change, watch first, then read the state, then wait.
    pub fn watch(&self, keys: impl IntoIterator<Item = WatchKey>) -> Watcher {
        self.0.shared.published_state.watchers.watch(keys)
    }
    /// Subscribes to leadership changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.shared.leadership.subscribe()
    }
    /// Whether this server is the leader and has applied all entries of earlier terms. False during a leadership
    /// transfer, so that writes wait for the new leader.
    pub fn is_leader(&self) -> bool {
        self.0.shared.is_leader()
    }
    /// The time since the last contact with the leader: zero on the leader, and the huge `NEVER_CONTACTED` before the
    /// first contact.
    pub fn last_contact(&self) -> Duration {
        self.0.shared.last_contact()
    }
    /// Whether there is a leader that this server is in contact with.
    pub fn has_leader(&self) -> bool {
        self.leader_in_contact().is_some()
    }
    /// The leader, unless contact was lost. Without a quorum for an election, a server keeps its vote for the old
    /// leader.
    fn leader_in_contact(&self) -> Option<ServerId> {
        let leader = self.0.shared.leadership.borrow().leader;
        leader.filter(|_| self.last_contact() < CONTACT_TIMEOUT)
    }
    /// The leader and its address, unless contact was lost.
    pub fn leader(&self) -> Option<(ServerId, Server)> {
        let leader = self.leader_in_contact()?;
        let server = self.0.shared.server(leader)?;
        Some((leader, server))
    }
    /// Subscribes to the events of applied entries. A receiver that lags gets an error with the number that it missed.
    pub fn events(&self) -> broadcast::Receiver<AppliedEntry> {
        self.0.shared.published_state.events.subscribe()
    }
    /// Confirms that this server is still the leader, and returns an index that covers every write acknowledged before
    /// the call.
    pub fn read_barrier(&self) -> BoxFuture<'_, Result<u64, ProposeError>> {
        Box::pin(async move {
            let core = self.core()?;
            let options = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(CONTACT_TIMEOUT);
            match core.raft.ensure_linearizable(options).await {
                Ok(id) => Ok(self.0.shared.published_state.to_state_index(id.index())),
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => Err(not_leader(forward)),
                Err(RaftError::APIError(_)) => Err(ProposeError::NotLeader { leader: None }),
                Err(RaftError::Fatal(_)) => Err(stopped_error(&self.0.shared)),
            }
        })
    }

    /// The servers of the cluster.
    pub fn configuration(&self) -> Configuration {
        let stored = match self.core() {
            Ok(core) => core.raft.server_metrics().borrow_watched().membership_config.as_ref().clone(),
            Err(_) => self.0.shared.published_state.applied.load().membership.clone(),
        };
        let leader = self.leader_in_contact();
        let voters: Vec<ServerId> = stored.membership().voter_ids().collect();
        let members = stored.membership().nodes().map(|(id, server)| Member {
            id: *id,
            server: server.clone(),
            voter: voters.contains(id),
            leader: leader == Some(*id),
        });
        Configuration {
            index: stored.log_id().map_or(0, |id| id.index),
            members: members.collect(),
            is_joint: stored.membership().get_joint_config().len() > 1,
        }
    }

    /// Raft statistics.
    pub fn stats(&self) -> Stats {
        let shared = &self.0.shared;
        let applied = shared.published_state.applied.load();
        let snapshot_log_id = shared.snapshots.newest().and_then(|file| file.meta.last_log_id);
        let mut stats = Stats {
            role: Role::Stopped,
            term: shared.leadership.borrow().term,
            last_log_term: applied.last_log_id.map_or(0, |id| id.leader_id.term),
            applied_index: applied.last_log_id.map_or(0, |id| id.index),
            last_snapshot_index: snapshot_log_id.map_or(0, |id| id.index),
            last_snapshot_term: snapshot_log_id.map_or(0, |id| id.leader_id.term),
            restarts: shared.restarts.load(Ordering::Relaxed),
            ..Stats::default()
        };
        if let Ok(core) = self.core() {
            let metrics = core.raft.metrics();
            let metrics = metrics.borrow_watched();
            stats.role = match metrics.state {
                ServerState::Leader => Role::Leader,
                ServerState::Candidate => Role::Candidate,
                ServerState::Learner => Role::Learner,
                ServerState::Shutdown => Role::Stopped,
                _ => Role::Follower,
            };
            stats.term = metrics.current_term;
            stats.last_log_index = metrics.last_log_index.unwrap_or(0).max(stats.applied_index);
            stats.commit_index = metrics.local_committed.map_or(0, |id| id.index).max(stats.applied_index);
            stats.fsm_pending = stats.commit_index - stats.applied_index;
            stats.num_peers = metrics.membership_config.voter_ids().filter(|id| *id != shared.id).count() as u64;
        }
        stats
    }

    /// Writes a snapshot of the latest state to `out` and returns its header.
    pub async fn snapshot_save(&self, mut out: impl Write + Send + 'static) -> Result<SnapshotHeader, SnapshotError> {
        let applied = self.0.shared.published_state.applied.load_full();
        let header = snapshots::header(&applied, self.0.runtime.clock.now());
        let written = self.0.runtime.blocking_pool.run(move || {
            archive::write(&applied.state, &header, &mut out)?;
            Ok(header)
        });
        written.await.map_err(|error| SnapshotError::Interrupted(error.to_string()))?
    }

    /// Writes a snapshot into the data directory and returns its index.
    pub async fn snapshot_now(&self) -> Result<u64, SnapshotError> {
        self.request(|done| NodeRequest::Snapshot { done }).await?
    }

    /// Stops Raft. On return all acknowledged writes are on disk and the data directory is unlocked.
    pub async fn shutdown(&self) {
        let _already_stopped = self.request(|done| NodeRequest::Stop { done }).await;
    }

    async fn request<T>(
        &self,
        build_request: impl FnOnce(oneshot::Sender<T>) -> NodeRequest,
    ) -> Result<T, ProposeError> {
        let (done, result) = oneshot::channel();
        self.0.requests.send(build_request(done)).await.map_err(|_| ProposeError::Stopped)?;
        result.await.map_err(|_| ProposeError::Stopped)
    }
}

/// The error that explains why Raft has stopped.
fn stopped_error(shared: &NodeShared) -> ProposeError {
    let Some(core) = shared.core.load_full() else { return ProposeError::clone(&shared.unavailable_reason.load()) };
    let reason = core.log.watch_failure().borrow().clone();
    ProposeError::Storage { reason: reason.unwrap_or_else(|| "Raft has stopped".into()) }
}

fn not_leader(forward: ForwardToLeader<RaftTypes>) -> ProposeError {
    match forward.reason {
        ForwardReason::LeaseExpired => ProposeError::NoQuorum,
        _ => ProposeError::NotLeader { leader: leader_of(forward) },
    }
}
pub(crate) fn leader_of(forward: ForwardToLeader<RaftTypes>) -> Option<Leader> {
    forward.leader_id.map(|id| Leader { id, server: forward.leader_node.unwrap_or_default() })
}

/// The Raft thread: opens everything that can fail before openraft starts, then runs the [`RaftNode`].
fn run_raft_thread(
    config: Config,
    requests: mpsc::Receiver<NodeRequest>,
    shared_tx: oneshot::Sender<Result<Arc<NodeShared>, OpenError>>,
    ready_tx: oneshot::Sender<Result<RecoveryInfo, OpenError>>,
) {
    // This runtime drives the connections to other servers, isolated from the agent's other load.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(source) => {
            let (operation, path) = ("start the Raft runtime for", config.directory);
            return drop(shared_tx.send(Err(OpenError::Io { operation, path, source })));
        }
    };
    let opened = open(&config, requests);
    let (shared, build) = match opened {
        Ok((shared, build)) => (shared, build),
        Err(error) => return drop(shared_tx.send(Err(error))),
    };
    let random_source = config.runtime.random.clone();
    let node = build(config);
    if shared_tx.send(Ok(shared)).is_ok() {
        runtime.block_on(async_runtime::with_random_source(random_source, node.run(ready_tx)));
    }
}

type NodeBuilder = Box<dyn FnOnce(Config) -> RaftNode>;

fn open(config: &Config, requests: mpsc::Receiver<NodeRequest>) -> Result<(Arc<NodeShared>, NodeBuilder), OpenError> {
    let io_error = |operation| move |source| OpenError::Io { operation, path: config.directory.clone(), source };
    let lock_mode = if config.runtime.blocking_pool.is_inline() { LockMode::Unlocked } else { LockMode::Flock };
    let data_dir = DataDir::open(&*config.disk, &config.directory, config.initial_id, lock_mode)?;
    let (snapshots, newest_snapshot) =
        Snapshots::open(Arc::clone(&config.disk), &data_dir.snapshots, config.command_set)?;
    let (snapshots, published) =
        (Arc::new(snapshots), Arc::new(PublishedState::new(newest_snapshot.unwrap_or_default())));
    let clock = config.runtime.clock.clone();
    let inline = config.runtime.blocking_pool.is_inline();
    let fsm = Fsm::start(Arc::clone(&published), Arc::clone(&snapshots), clock, inline)
        .map_err(io_error("start the apply thread for"))?;
    let shared = Arc::new(NodeShared::new(config, data_dir.server_id, published, snapshots));
    let node_shared = Arc::clone(&shared);
    let build = move |config| RaftNode::new(config, data_dir, node_shared, fsm, requests);
    Ok((shared, Box::new(build)))
}
