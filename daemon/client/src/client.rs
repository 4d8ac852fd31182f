//! The handle on a running client, and the set of its allocations.

mod assigned;
mod job_table;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_model::{AllocCheckStatus, AllocationId, ClientStatus, Node, NodeId, Redacted, SecretId, Time};
use nomadd_rpc::AssignedAllocation;
use nomadd_runtime::TaskKind;
use tokio::sync::{oneshot, watch};

pub(crate) use self::assigned::predecessors;
use crate::allocation::runner;
use crate::allocation::shared::{RequestError, RestartRequest, RunnerMessage, SharedAllocState};
use crate::context::{Context, TaskApiHandler};
use crate::host_usage::HostCpuSampler;
use crate::identity::StateDirectoryLock;
use crate::metadata::{Metadata, MetadataChanges, MetadataError};
use crate::server_contact::ServerContact;

/// How long a metadata change waits for the node to register again.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);

/// A running client. Clones share it.
#[derive(Clone, Debug)]
pub struct Client(pub(crate) Arc<ClientInner>);

/// The state of a client.
#[derive(Debug)]
pub struct ClientInner {
    /// The dependencies that all parts share.
    pub context: Arc<Context>,
    /// Counts the node's registrations. It is 0 before the first, and while another agent is registered under this
    /// node's ID.
    pub registration_count: watch::Sender<u64>,
    /// When a server last responded, in Unix nanoseconds.
    pub last_contact: AtomicI64,
    /// The same on a monotonic clock that spans agent restarts.
    pub server_contact: ServerContact,
    /// How long servers wait for the next heartbeat, in nanoseconds; 0 before the node is registered.
    pub heartbeat_ttl: AtomicI64,
    /// Triggers an immediate heartbeat.
    pub heartbeat_now: tokio::sync::Notify,
    /// The previous CPU usage sample.
    pub host_usage: HostCpuSampler,
    /// Whether the host or a `-dev` agent is shutting down, so that new assignments are not started.
    pub(crate) host_shutdown: AtomicBool,
    /// Counts reloads of the host volume configuration.
    pub(crate) volume_reloads: watch::Sender<u64>,
    allocations: Mutex<BTreeMap<AllocationId, Arc<SharedAllocState>>>,
    /// Allocations that the servers have deleted and whose tasks are still stopping. Successors wait for them.
    deleted_allocations: Mutex<Vec<Arc<SharedAllocState>>>,
    /// Maps each allocation that was lost before it started to the predecessor that still has the files.
    never_started: Mutex<BTreeMap<AllocationId, AllocationId>>,
    _lock: StateDirectoryLock,
}

impl Client {
    /// The node's ID.
    pub fn node_id(&self) -> NodeId {
        self.0.context.identity.id
    }
    /// The secret that authenticates the node to the servers.
    pub fn secret(&self) -> SecretId {
        SecretId(self.0.context.identity.secret.0)
    }

    /// The credential of the node's own requests to the HTTP API. It must reach no other client.
    pub fn api_token(&self) -> Redacted<String> {
        self.0.context.node.api_token()
    }

    /// Sets the handler of Task API connections. Until then they wait.
    pub fn serve_task_api(&self, handler: TaskApiHandler) {
        self.0.context.task_api.send_replace(Some(handler));
    }

    /// One allocation of this node with its job, as servers last sent it.
    pub fn allocation(&self, id: AllocationId) -> Option<Arc<AssignedAllocation>> {
        Some(self.0.shared_alloc(id).ok()?.assignment())
    }

    /// The node with its current fingerprint.
    pub fn node(&self) -> Arc<Node> {
        self.0.context.node()
    }
    /// The cache of services and variables that templates, DNS and the catalog API share.
    pub fn catalog(&self) -> nomadd_discovery::Cache {
        self.0.context.catalog.clone()
    }
    /// The node's metadata, and where it comes from.
    pub fn metadata(&self) -> Metadata {
        self.0.context.node_meta.read(&self.0.context.config)
    }
    /// Changes the node's metadata. Returns when it is persisted and, unless the servers are unreachable, registered.
    pub async fn change_metadata(&self, changes: MetadataChanges) -> Result<Metadata, MetadataError> {
        let mut registrations = self.0.registration_count.subscribe();
        let previous_count = *registrations.borrow_and_update();
        let context = Arc::clone(&self.0.context);
        let change = move || context.node_meta.change(&context.config, &context.store, &context.node, changes);
        let changed = self.0.context.file_io_pool.run(change).await;
        let changed = changed.unwrap_or(Err(MetadataError::ShuttingDown))?;
        // An unreachable server gets it with the next registration.
        drop(tokio::time::timeout(REGISTRATION_TIMEOUT, registrations.wait_for(|count| *count > previous_count)).await);
        Ok(changed)
    }
    /// Resolves when the node is registered.
    pub async fn wait_until_registered(&self) {
        let mut registrations = self.0.registration_count.subscribe();
        // The sender lives as long as the client.
        drop(registrations.wait_for(|count| *count > 0).await);
    }
    /// When a server last responded.
    pub fn last_contact(&self) -> Time {
        Time(self.0.last_contact.load(Ordering::Relaxed))
    }
    /// How long servers wait for this node's next heartbeat; zero before they know the node.
    pub fn heartbeat_ttl(&self) -> nomadd_model::Duration {
        nomadd_model::Duration(self.0.heartbeat_ttl.load(Ordering::Relaxed))
    }
    /// The IDs of this node's allocations, including terminal ones.
    pub fn allocations(&self) -> Vec<AllocationId> {
        self.0.lock_allocations().keys().copied().collect()
    }
    /// The latest assignment of each allocation. Terminal ones have no resources.
    pub fn assignments(&self) -> Vec<Arc<AssignedAllocation>> {
        self.0.lock_allocations().values().map(|shared_state| Arc::clone(&shared_state.lock().assignment)).collect()
    }
    /// The client status of an allocation.
    pub fn allocation_status(&self, id: AllocationId) -> Result<ClientStatus, RequestError> {
        Ok(self.0.shared_alloc(id)?.lock().client_state.client_status)
    }

    /// The latest result of each check of an allocation that is registered now, by the check's ID.
    pub fn allocation_checks(&self, id: AllocationId) -> Result<BTreeMap<String, AllocCheckStatus>, RequestError> {
        let shared_state = self.0.shared_alloc(id)?;
        let assignment = shared_state.assignment();
        let statuses = shared_state.services().statuses(&assignment.allocation.name);
        Ok(statuses)
    }

    /// Restarts the running tasks of an allocation, or one task. Returns when the old processes have exited, as
    /// `restart_all` does.
    pub async fn restart(&self, id: AllocationId, task: Option<&str>) -> Result<(), RequestError> {
        let request = task.map_or(RestartRequest::RunningTasks, |task| RestartRequest::Task(task.into()));
        self.request(id, |reply| RunnerMessage::RestartRequest(request, reply), RequestError::ShouldNotRun).await
    }

    /// Restarts all tasks of an allocation in lifecycle order, including finished ones.
    pub async fn restart_all(&self, id: AllocationId) -> Result<(), RequestError> {
        self.request(
            id,
            |reply| RunnerMessage::RestartRequest(RestartRequest::AllTasks, reply),
            RequestError::ShouldNotRun,
        )
        .await
    }

    /// Sends a signal by name to the running tasks of an allocation, or to one task.
    pub async fn signal(&self, id: AllocationId, task: Option<&str>, signal: &str) -> Result<(), RequestError> {
        let message = |reply| RunnerMessage::Signal(task.map(Into::into), signal.to_owned(), reply);
        match self.request(id, message, RequestError::NotRunning).await {
            Err(RequestError::NotRunning) => Err(self.not_running_error(id, task)?),
            result => result,
        }
    }

    /// The "not running" error for each task that the request targets, in Nomad's format.
    fn not_running_error(&self, id: AllocationId, task: Option<&str>) -> Result<RequestError, RequestError> {
        let shared_state = self.0.shared_alloc(id)?;
        let view = shared_state.lock();
        let tasks = view.job_and_group().map(|(_, tasks)| tasks.tasks.as_slice()).unwrap_or_default();
        let targeted = tasks.iter().filter(|candidate| task.is_none_or(|task| task == &*candidate.name));
        let message = RequestError::NotRunning.to_string();
        let errors: Vec<_> = targeted.map(|candidate| (candidate.name.to_string(), message.clone())).collect();
        Ok(match (errors.is_empty(), task) {
            (false, _) => RequestError::SignalFailed(errors),
            (true, Some(task)) => RequestError::UnknownTask(task.to_owned()),
            (true, None) => RequestError::NotRunning,
        })
    }

    /// Announces that the agent is stopping, so that tasks which still start, as during a drain, do not wait for its
    /// exit.
    pub fn begin_shutdown(&self) {
        self.0.context.supervisor.begin_shutdown();
    }

    /// Stops all tasks without their shutdown delay and removes all files, for a `-dev` agent that exits.
    pub async fn destroy_allocations(&self) {
        // The servers would otherwise place the allocations here again.
        self.0.host_shutdown.store(true, Ordering::Release);
        for phase in self.0.shutdown_phases() {
            self.destroy_all(phase).await;
        }
        self.0.context.storage.release_base_dirs().await;
    }

    async fn destroy_all(&self, allocations: Vec<Arc<SharedAllocState>>) {
        for shared_state in &allocations {
            // A terminal allocation has no runner.
            drop(shared_state.runner_inbox.send(RunnerMessage::AgentShutdown).await);
        }
        let mut removals = Vec::new();
        for shared_state in allocations {
            let context = Arc::clone(&self.0.context);
            let removal = async move {
                shared_state.runner_inbox.closed().await;
                runner::remove_allocation(&context, &shared_state).await;
            };
            removals.push(self.0.context.runtime.tasks.spawn(TaskKind::Background, removal));
        }
        for removal in removals {
            drop(removal.await);
        }
    }

    async fn request(
        &self,
        id: AllocationId,
        message: impl FnOnce(oneshot::Sender<Result<(), RequestError>>) -> RunnerMessage,
        terminal_error: RequestError,
    ) -> Result<(), RequestError> {
        let runner = self.0.shared_alloc(id)?.runner_inbox.clone();
        let (reply, response) = oneshot::channel();
        if runner.send(message(reply)).await.is_err() {
            return Err(terminal_error);
        }
        response.await.unwrap_or(Err(terminal_error))
    }
}

impl ClientInner {
    pub(crate) fn new(context: Arc<Context>, server_contact: ServerContact, lock: StateDirectoryLock) -> Self {
        let now = context.runtime.clock.now();
        Self {
            context,
            registration_count: watch::Sender::new(0),
            last_contact: AtomicI64::new(now.0),
            server_contact,
            heartbeat_ttl: AtomicI64::new(0),
            heartbeat_now: tokio::sync::Notify::new(),
            host_usage: HostCpuSampler::new(),
            host_shutdown: AtomicBool::new(false),
            volume_reloads: watch::Sender::new(0),
            allocations: Mutex::default(),
            deleted_allocations: Mutex::default(),
            never_started: Mutex::default(),
            _lock: lock,
        }
    }

    pub(crate) fn lock_allocations(&self) -> MutexGuard<'_, BTreeMap<AllocationId, Arc<SharedAllocState>>> {
        self.allocations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_deleted(&self) -> MutexGuard<'_, Vec<Arc<SharedAllocState>>> {
        self.deleted_allocations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_never_started(&self) -> MutexGuard<'_, BTreeMap<AllocationId, AllocationId>> {
        self.never_started.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The allocations in the order of a shutdown. CSI plugins come last, because the others need them to unmount their
    /// volumes.
    pub(crate) fn shutdown_phases(&self) -> [Vec<Arc<SharedAllocState>>; 2] {
        let allocations: Vec<Arc<SharedAllocState>> = self.lock_allocations().values().cloned().collect();
        let (plugins, others) =
            allocations.into_iter().partition(|shared_state| shared_state.lock().is_active_csi_plugin());
        [others, plugins]
    }

    /// An allocation of this node.
    pub fn shared_alloc(&self, id: AllocationId) -> Result<Arc<SharedAllocState>, RequestError> {
        self.lock_allocations().get(&id).cloned().ok_or(RequestError::UnknownAllocation(id))
    }

    /// The allocations that have `stop_on_client_after`, with that duration.
    pub fn allocations_with_disconnect_limit(&self) -> Vec<(Arc<SharedAllocState>, Duration)> {
        let allocations: Vec<Arc<SharedAllocState>> = self.lock_allocations().values().cloned().collect();
        let mut limited = Vec::new();
        for shared_state in allocations.into_iter().filter(|shared_state| !shared_state.runner_inbox.is_closed()) {
            let limit = shared_state.lock().job_and_group().and_then(|(_, group)| group.disconnect_rules().stop_after);
            if let Some(limit) = limit {
                limited.push((shared_state, limit.to_std()));
            }
        }
        limited
    }

    /// Stops allocations whose `stop_on_client_after` has expired.
    pub fn enforce_disconnect_limits(&self) {
        let mut is_near_limit = false;
        for (shared_state, limit) in self.allocations_with_disconnect_limit() {
            if self.server_contact.is_disconnect_limit_exceeded(limit) {
                // If the inbox is full, the next check repeats the message.
                drop(shared_state.runner_inbox.try_send(RunnerMessage::DisconnectTimeout));
            }
            is_near_limit |= self.server_contact.time_since_contact() * 3 >= limit;
        }
        if is_near_limit {
            // In a large cluster the next regular heartbeat may come after the limit.
            self.heartbeat_now.notify_one();
        }
    }
}
