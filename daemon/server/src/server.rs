//! The server handle, shared by the endpoints, the leader's loops and the HTTP layer.
//!
//! It owns the queues that batch Raft writes, the evaluation queue, node liveness and the keystore.
//!
//! A command set is a numbered version of the Raft commands; see `leader::feature_gate`. A node's *inbox* holds the IDs
//! of changed allocations that it has yet to be sent.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use nomadd_model::{NodeId, Time};
use nomadd_raft::{CommitResult, ProposeError, Raft, Watcher};
use nomadd_runtime::{Runtime, TaskKind, Tasks};
use nomadd_state::{Command, CommandSet, State, WatchKey};
use tokio::sync::{Notify, RwLock, watch};

use crate::acl::AclState;
use crate::applier::PlanWriter;
use crate::batch::BatchQueue;
use crate::config::Config;
use crate::error::{EndpointError, EndpointResult};
use crate::events::{self, EventBuffer};
use crate::jobs::DispatchWriter;
use crate::keyring::signing_key::SigningKeyDemand;
use crate::keyring::{self, Keystore, KeystoreError};
use crate::leader;
use crate::liveness::{Liveness, OutageTracker};
use crate::nodes::event_batch::NodeEventWriter;
use crate::nodes::inbox::{self, Inboxes};
use crate::nodes::keepalive;
use crate::nodes::updates::ClientUpdateWriter;
use crate::peers::Peers;
use crate::queue::Queue;
use crate::streams::ControlStreams;
use crate::variables::locks::LockRenewals;
use crate::volumes::VolumeCoordinator;
use crate::worker::pool::WorkerConfig;
use crate::worker::{self, EvaluationWriter};

/// The number of writes of each kind that may be queued.
const BATCH_QUEUE_CAPACITY: usize = 4096;

/// The interval between a write's checks of whether the command set was raised. It gives up after `COMMAND_SET_CHECKS`
/// of them.
const COMMAND_SET_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);
const COMMAND_SET_CHECKS: usize = 1200;

/// An error that prevents a server from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its keystore cannot be used.
    #[error(transparent)]
    Keystore(#[from] KeystoreError),
}

/// A server. Clones share the same state.
#[derive(Clone)]
pub struct Server(Arc<ServerInner>);

struct ServerInner {
    config: Config,
    raft: Raft,
    runtime: Runtime,
    eval_queue: Queue,
    worker_config: watch::Sender<WorkerConfig>,
    plan_queue: BatchQueue<PlanWriter>,
    evaluation_write_queue: BatchQueue<EvaluationWriter>,
    client_updates: BatchQueue<ClientUpdateWriter>,
    node_events: BatchQueue<NodeEventWriter>,
    dispatches: BatchQueue<DispatchWriter>,
    liveness: Mutex<Liveness>,
    outage_tracker: Mutex<OutageTracker>,
    /// Wakes the heartbeat loop.
    liveness_wake: Notify,
    keystore: Keystore,
    signing_key_demand: SigningKeyDemand,
    acl: AclState,
    events: EventBuffer,
    peers: Peers,
    control_streams: ControlStreams,
    inboxes: Inboxes,
    lock_renewals: LockRenewals,
    volumes: VolumeCoordinator,
    leader_tasks: ArcSwap<Tasks>,
    /// Held shared while a plan is computed and committed, and exclusively by a worker whose plan was rejected.
    plan_retry_lock: RwLock<()>,
    /// The servers that do not support this server's command set, as of the leader's last check.
    outdated_servers: ArcSwap<Vec<String>>,
    /// Counts how often the whole state was replaced, as by a snapshot restore.
    state_replacements: watch::Sender<u64>,
}

impl Server {
    /// Starts a server on an open Raft log. It starts the leader's loops when it is elected.
    pub fn start(config: Config, raft: Raft, runtime: Runtime) -> Result<Self, StartError> {
        let keystore = Keystore::open(&config.directory, config.id.clone())?;
        let plan_writer = PlanWriter { raft: raft.clone(), random: runtime.random.clone() };
        let (plan_queue, write_plans) = BatchQueue::new(plan_writer, raft.clone(), BATCH_QUEUE_CAPACITY);
        let (evaluation_write_queue, write_evaluations) =
            BatchQueue::new(EvaluationWriter, raft.clone(), BATCH_QUEUE_CAPACITY);
        let update_writer = ClientUpdateWriter { raft: raft.clone(), runtime: runtime.clone() };
        let (client_updates, write_updates) = BatchQueue::new(update_writer, raft.clone(), BATCH_QUEUE_CAPACITY);
        let (node_events, write_node_events) = BatchQueue::new(NodeEventWriter, raft.clone(), BATCH_QUEUE_CAPACITY);
        let (dispatches, write_dispatches) = BatchQueue::new(DispatchWriter, raft.clone(), BATCH_QUEUE_CAPACITY);
        let server = Self(Arc::new(ServerInner {
            eval_queue: Queue::new(config.broker, runtime.clock.clone()),
            worker_config: watch::Sender::new(WorkerConfig::new(&config)),
            plan_queue,
            evaluation_write_queue,
            client_updates,
            node_events,
            dispatches,
            liveness: Mutex::default(),
            outage_tracker: Mutex::default(),
            liveness_wake: Notify::new(),
            keystore,
            signing_key_demand: SigningKeyDemand::default(),
            acl: AclState::default(),
            peers: Peers::new(config.dialer.clone()),
            events: EventBuffer::default(),
            control_streams: ControlStreams::default(),
            inboxes: Inboxes::default(),
            lock_renewals: LockRenewals::default(),
            volumes: VolumeCoordinator::default(),
            plan_retry_lock: RwLock::new(()),
            outdated_servers: ArcSwap::default(),
            state_replacements: watch::Sender::new(0),
            leader_tasks: ArcSwap::from_pointee(runtime.tasks.child()),
            config,
            raft,
            runtime: runtime.clone(),
        }));
        runtime.tasks.spawn(TaskKind::PlanApplier, write_plans);
        runtime.tasks.spawn(TaskKind::PlanApplier, write_evaluations);
        runtime.tasks.spawn(TaskKind::PlanApplier, write_updates);
        runtime.tasks.spawn(TaskKind::PlanApplier, write_node_events);
        runtime.tasks.spawn(TaskKind::PlanApplier, write_dispatches);
        server.start_loop("event-buffer", events::ingest_loop);
        server.start_loop("node-inboxes", inbox::deliver_changes);
        runtime.tasks.spawn_critical(TaskKind::LeaderLoop, "leadership", leader::follow_leadership(server.clone()));
        if server.can_dial_peers() {
            server.start_loop("keepalive-watcher", keepalive::watch);
            server.start_loop("root-key-replication", keyring::replication::run);
            runtime.tasks.spawn_critical(
                TaskKind::Worker,
                "follower-workers",
                worker::run_follower_pool(server.clone()),
            );
        }
        Ok(server)
    }

    /// Starts a loop that every server runs; it is restarted if it ends.
    fn start_loop<F: Future<Output = ()> + Send + 'static>(&self, name: &'static str, run: fn(Self) -> F) {
        let server = self.clone();
        self.0.runtime.tasks.spawn_restarting(TaskKind::Background, name, move || run(server.clone()));
    }

    /// An immutable snapshot of the newest state.
    pub fn state(&self) -> Arc<State> {
        self.0.raft.state()
    }

    /// Watches keys for changes. Create the watcher first, then read the state, then wait.
    pub fn watch(&self, keys: impl IntoIterator<Item = WatchKey>) -> Watcher {
        self.0.raft.watch(keys)
    }

    /// The Raft node.
    pub fn raft(&self) -> &Raft {
        &self.0.raft
    }

    /// The server's configuration.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// The control streams (long-lived RPC streams) of the nodes connected to this server.
    pub fn control_streams(&self) -> &ControlStreams {
        &self.0.control_streams
    }

    pub(crate) fn inboxes(&self) -> &Inboxes {
        &self.0.inboxes
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.0.peers
    }

    /// The runtime: clock, random source, async tasks and thread pool.
    pub fn runtime(&self) -> &Runtime {
        &self.0.runtime
    }

    /// The lengths of the evaluation queue.
    pub fn queue_stats(&self) -> crate::queue::Stats {
        self.0.eval_queue.stats()
    }

    /// The buffer of the event stream.
    pub fn events(&self) -> &EventBuffer {
        &self.0.events
    }

    /// Whether this server is the leader and accepts writes, which it does not during a leadership transfer.
    pub fn is_leader(&self) -> bool {
        self.0.raft.is_leader()
    }
    /// Whether this server is the leader, including during a leadership transfer, which may fail.
    pub(crate) fn is_leader_or_transferring(&self) -> bool {
        self.0.raft.leadership().borrow().is_leader
    }
    /// The wall clock time.
    pub(crate) fn now(&self) -> Time {
        self.0.runtime.clock.now()
    }

    /// The monotonic time, for timers.
    pub(crate) fn monotonic_now(&self) -> Time {
        self.0.runtime.clock.monotonic_now()
    }

    /// Commits a command. A rejection by `State::apply` becomes an error with Nomad's message.
    pub(crate) async fn commit(&self, command: Command) -> EndpointResult<CommitResult> {
        let committed = self.propose(command).await?;
        match committed.response.refused() {
            Some(rejection) => Err(rejection.clone().into()),
            None => Ok(committed),
        }
    }

    /// Commits a command, and leaves a rejection by `State::apply` in the response.
    pub(crate) async fn propose(&self, command: Command) -> EndpointResult<CommitResult> {
        self.await_command_set(command.required_set()).await;
        self.0.raft.propose(command).await.map_err(|error| self.explain_command_set_error(error))
    }

    /// Waits while the leader is about to raise the command set: in a new cluster, and when `needed` is not enabled yet
    /// although no server is known to be outdated. After the timeout the caller continues, and its write is rejected
    /// with the reason.
    pub(crate) async fn await_command_set(&self, needed: CommandSet) {
        let is_pending = || {
            let (state, local_set) = (self.state(), self.0.raft.command_set());
            state.command_set() < local_set
                && (state.cluster_id().is_none() || (state.command_set() < needed && needed <= local_set))
                && self.0.outdated_servers.load().is_empty()
                && self.is_leader()
        };
        for _ in 0..COMMAND_SET_CHECKS {
            if !is_pending() {
                return;
            }
            tokio::time::sleep(COMMAND_SET_CHECK_INTERVAL).await;
        }
    }

    /// Names the servers that have to be upgraded before a command can be used.
    fn explain_command_set_error(&self, error: ProposeError) -> EndpointError {
        let outdated_servers = self.0.outdated_servers.load();
        match error {
            ProposeError::CommandSetNotEnabled { .. } if !outdated_servers.is_empty() => EndpointError::new(
                503,
                format!("{error}: upgrade the servers that do not ({}), then retry", outdated_servers.join("; ")),
            ),
            other => other.into(),
        }
    }
    /// Records the servers that do not support this server's command set.
    pub(crate) fn set_outdated_servers(&self, outdated_servers: Vec<String>) {
        self.0.outdated_servers.store(Arc::new(outdated_servers));
    }

    /// Waits until everything that was committed before is applied here.
    pub(crate) async fn read_barrier(&self) -> EndpointResult<u64> {
        Ok(self.0.raft.read_barrier().await?)
    }

    pub(crate) fn eval_queue(&self) -> &Queue {
        &self.0.eval_queue
    }
    pub(crate) fn worker_config_sender(&self) -> &watch::Sender<WorkerConfig> {
        &self.0.worker_config
    }
    pub(crate) fn plan_queue(&self) -> &BatchQueue<PlanWriter> {
        &self.0.plan_queue
    }
    pub(crate) fn evaluation_write_queue(&self) -> &BatchQueue<EvaluationWriter> {
        &self.0.evaluation_write_queue
    }
    pub(crate) fn client_update_queue(&self) -> &BatchQueue<ClientUpdateWriter> {
        &self.0.client_updates
    }
    pub(crate) fn node_events(&self) -> &BatchQueue<NodeEventWriter> {
        &self.0.node_events
    }
    pub(crate) fn dispatch_queue(&self) -> &BatchQueue<DispatchWriter> {
        &self.0.dispatches
    }
    pub(crate) fn lock_renewals(&self) -> &LockRenewals {
        &self.0.lock_renewals
    }
    pub(crate) fn volumes(&self) -> &VolumeCoordinator {
        &self.0.volumes
    }
    pub(crate) fn acl(&self) -> &AclState {
        &self.0.acl
    }
    pub(crate) fn signing_key_demand(&self) -> &SigningKeyDemand {
        &self.0.signing_key_demand
    }
    pub(crate) fn keystore(&self) -> &Keystore {
        &self.0.keystore
    }
    pub(crate) fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.0.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub(crate) fn outage_tracker(&self) -> MutexGuard<'_, OutageTracker> {
        self.0.outage_tracker.lock().unwrap_or_else(PoisonError::into_inner)
    }
    /// Records that the cluster has a leader.
    pub(crate) fn record_leader_seen(&self) {
        let (index, now) = (self.state().index(), self.monotonic_now());
        self.outage_tracker().record_leader_seen(index, now);
    }
    /// The modify index up to which an unresponsive node may still be returning from an outage (a period without a
    /// leader); see `liveness::OutageTracker`.
    pub(crate) fn outage_grace_index(&self) -> u64 {
        self.outage_tracker().outage_grace_index(self.0.config.heartbeats.failover_ttl, self.monotonic_now())
    }
    pub(crate) fn liveness_wake(&self) -> &Notify {
        &self.0.liveness_wake
    }
    pub(crate) fn restore_liveness(&self) {
        let (state, now) = (self.state(), self.monotonic_now());
        self.liveness().restore(&state, &self.0.config.heartbeats, now);
    }
    /// Records a node's heartbeat and returns its next TTL.
    pub(crate) fn record_heartbeat(&self, id: NodeId) -> nomadd_model::Duration {
        let jitter = (self.0.runtime.random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
        self.liveness().record_heartbeat(id, &self.0.config.heartbeats, jitter, self.monotonic_now())
    }
    /// Notifies the leader's loops that the state was replaced.
    pub(crate) fn notify_state_replaced(&self) {
        self.0.state_replacements.send_modify(|count| *count += 1);
    }
    pub(crate) fn plan_retry_lock(&self) -> &RwLock<()> {
        &self.0.plan_retry_lock
    }
    pub(crate) fn watch_state_replaced(&self) -> watch::Receiver<u64> {
        self.0.state_replacements.subscribe()
    }
    /// The leader's async tasks of the current term.
    pub(crate) fn leader_tasks(&self) -> Arc<Tasks> {
        self.0.leader_tasks.load_full()
    }
    pub(crate) fn new_leader_tasks(&self) -> Tasks {
        let leader_tasks = self.0.runtime.tasks.child();
        self.0.leader_tasks.store(Arc::new(leader_tasks.clone()));
        leader_tasks
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("config", &self.0.config).finish_non_exhaustive()
    }
}

impl From<ProposeError> for EndpointError {
    fn from(error: ProposeError) -> Self {
        let status = match &error {
            ProposeError::NotLeader { .. } => return Self::no_leader(),
            ProposeError::DiskFull { .. } | ProposeError::CommandSetNotEnabled { .. } | ProposeError::Stopped => 503,
            ProposeError::TooLarge { .. } => 413,
            ProposeError::Busy => 429,
            _ => 500,
        };
        Self::new(status, error.to_string())
    }
}
