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

pub(crate) use self::assigned::line;
use crate::allocation::runner;
use crate::allocation::shared::{Message, RequestError, Restart, Shared};
use crate::contact::Contact;
use crate::context::{Context, TaskApiHandler};
use crate::host_usage::HostUsage;
use crate::identity::StateLock;
use crate::metadata::{Changes, Metadata, MetadataError};

/// How long a change of metadata waits for servers to know it.
const REGISTERED_WITHIN: Duration = Duration::from_secs(3);

/// A running client; a clone is the same one.
#[derive(Clone, Debug)]
pub struct Client(pub(crate) Arc<Inner>);

/// What a client consists of.
#[derive(Debug)]
pub struct Inner {
    /// What all parts share.
    pub context: Arc<Context>,
    /// Counts the node's registrations: 0 before the first, and while servers take another agent for this node.
    pub registered: watch::Sender<u64>,
    /// When a server last answered, in nanoseconds.
    pub last_contact: AtomicI64,
    /// The same on a clock that nobody sets, and over restarts of the agent.
    pub contact: Contact,
    /// How long servers wait for the next heartbeat, in nanoseconds; 0 before the node is registered.
    pub heartbeat_ttl: AtomicI64,
    /// Asks for a heartbeat now.
    pub beat: tokio::sync::Notify,
    /// What the host used when it was last asked.
    pub host_usage: HostUsage,
    /// Whether the host shuts down, or all tasks end with the agent: what servers assign now begins when it is back, if at all.
    pub(crate) host_stops: AtomicBool,
    /// How often the configuration of volumes was read again.
    pub(crate) volumes_read: watch::Sender<u64>,
    allocations: Mutex<BTreeMap<AllocationId, Arc<Shared>>>,
    /// Those that servers have forgotten, while their tasks end: who takes their place waits for that.
    forgotten: Mutex<Vec<Arc<Shared>>>,
    /// By allocations that were lost with this host before they began, those whose files they were to take over.
    unbegun: Mutex<BTreeMap<AllocationId, AllocationId>>,
    _lock: StateLock,
}

impl Client {
    /// Who the node is.
    pub fn node_id(&self) -> NodeId {
        self.0.context.identity.id
    }
    /// What the node proves its identity to servers with.
    pub fn secret(&self) -> SecretId {
        SecretId(self.0.context.identity.secret.0)
    }

    /// The credential of the node's own requests to the HTTP API. It must reach no other client.
    pub fn api_token(&self) -> Redacted<String> {
        self.0.context.node.api_token()
    }

    /// Sets what serves the connections to the tasks' API sockets. Until then they wait.
    pub fn serve_task_api(&self, handler: TaskApiHandler) {
        self.0.context.task_api.send_replace(Some(handler));
    }

    /// One allocation of this node with its job, as servers last sent it.
    pub fn allocation(&self, id: AllocationId) -> Option<Arc<AssignedAllocation>> {
        Some(self.0.shared(id).ok()?.assigned())
    }

    /// What the node is and has.
    pub fn node(&self) -> Arc<Node> {
        self.0.context.node()
    }
    /// The cache of services and variables that templates, DNS and the catalog API share.
    pub fn catalog(&self) -> nomadd_discovery::Cache {
        self.0.context.catalog.clone()
    }
    /// The node's metadata, and where it comes from.
    pub fn metadata(&self) -> Metadata {
        self.0.context.metadata.read(&self.0.context.config)
    }
    /// Changes the node's metadata. Returns when that is on disk and, unless servers are out of reach, known to them.
    pub async fn change_metadata(&self, changes: Changes) -> Result<Metadata, MetadataError> {
        let mut registered = self.0.registered.subscribe();
        let before = *registered.borrow_and_update();
        let context = Arc::clone(&self.0.context);
        let change = move || context.metadata.change(&context.config, &context.store, &context.node, changes);
        let changed = self.0.context.pool.run(change).await;
        let changed = changed.unwrap_or(Err(MetadataError::Stopping))?;
        // A server that is out of reach learns it with the next registration.
        drop(tokio::time::timeout(REGISTERED_WITHIN, registered.wait_for(|count| *count > before)).await);
        Ok(changed)
    }
    /// Resolves when servers have taken the node's registration.
    pub async fn registered(&self) {
        let mut registered = self.0.registered.subscribe();
        // The sender lives as long as the client.
        drop(registered.wait_for(|count| *count > 0).await);
    }
    /// When a server last answered.
    pub fn last_contact(&self) -> Time {
        Time(self.0.last_contact.load(Ordering::Relaxed))
    }
    /// How long servers wait for this node's next heartbeat; zero before they know the node.
    pub fn heartbeat_ttl(&self) -> nomadd_model::Duration {
        nomadd_model::Duration(self.0.heartbeat_ttl.load(Ordering::Relaxed))
    }
    /// The allocations on this node, running and over.
    pub fn allocations(&self) -> Vec<AllocationId> {
        self.0.lock().keys().copied().collect()
    }
    /// The same, as servers assigned them last; of those that are over without the resources.
    pub fn assigned(&self) -> Vec<Arc<AssignedAllocation>> {
        self.0.lock().values().map(|shared| Arc::clone(&shared.lock().assigned)).collect()
    }
    /// How an allocation is.
    pub fn allocation_status(&self, id: AllocationId) -> Result<ClientStatus, RequestError> {
        Ok(self.0.shared(id)?.lock().said.client_status)
    }

    /// The latest result of each check of an allocation that is registered now, by the check's ID.
    pub fn allocation_checks(&self, id: AllocationId) -> Result<BTreeMap<String, AllocCheckStatus>, RequestError> {
        let shared = self.0.shared(id)?;
        let assigned = shared.assigned();
        let statuses = shared.services().statuses(&assigned.allocation.name);
        Ok(statuses)
    }

    /// Restarts the running tasks of an allocation, or one task. Returns when the old processes have ended, as `restart_all` does.
    pub async fn restart(&self, id: AllocationId, task: Option<&str>) -> Result<(), RequestError> {
        let which = task.map_or(Restart::Running, |task| Restart::Task(task.into()));
        self.ask(id, |reply| Message::Restart(which, reply), RequestError::ShouldNotRun).await
    }

    /// Runs all tasks of an allocation anew, also those that have ended, in their order.
    pub async fn restart_all(&self, id: AllocationId) -> Result<(), RequestError> {
        self.ask(id, |reply| Message::Restart(Restart::All, reply), RequestError::ShouldNotRun).await
    }

    /// Sends a signal by name to the running tasks of an allocation, or to one task.
    pub async fn signal(&self, id: AllocationId, task: Option<&str>, signal: &str) -> Result<(), RequestError> {
        let message = |reply| Message::Signal(task.map(Into::into), signal.to_owned(), reply);
        match self.ask(id, message, RequestError::NotRunning).await {
            Err(RequestError::NotRunning) => Err(self.none_runs(id, task)?),
            done => done,
        }
    }

    /// The same said of each task that was meant, as people know it.
    fn none_runs(&self, id: AllocationId, task: Option<&str>) -> Result<RequestError, RequestError> {
        let shared = self.0.shared(id)?;
        let view = shared.lock();
        let group = view.group().map(|(_, group)| group.tasks.as_slice()).unwrap_or_default();
        let meant = group.iter().filter(|one| task.is_none_or(|task| task == &*one.name));
        let told = RequestError::NotRunning.to_string();
        let errors: Vec<_> = meant.map(|one| (one.name.to_string(), told.clone())).collect();
        Ok(match (errors.is_empty(), task) {
            (false, _) => RequestError::Tasks(errors),
            (true, Some(task)) => RequestError::UnknownTask(task.to_owned()),
            (true, None) => RequestError::NotRunning,
        })
    }

    /// The agent is being stopped. Tasks that begin until it has gone, such as those of a drain, must not wait for that.
    pub fn agent_ends(&self) {
        self.0.context.supervisor.agent_ends();
    }

    /// Ends every task at once and removes all files: the agent goes and leaves nothing behind (`-dev`).
    pub async fn end_everything(&self) {
        // Servers still want it all, and have it placed again.
        self.0.host_stops.store(true, Ordering::Release);
        for wave in self.0.shutdown_waves() {
            self.destroy_all(wave).await;
        }
        self.0.context.storage.release_base_dirs().await;
    }

    async fn destroy_all(&self, all: Vec<Arc<Shared>>) {
        for shared in &all {
            // One that is over needs no telling.
            drop(shared.runner.send(Message::End).await);
        }
        let mut removals = Vec::new();
        for shared in all {
            let context = Arc::clone(&self.0.context);
            let removal = async move {
                shared.runner.closed().await;
                runner::remove(&context, &shared).await;
            };
            removals.push(self.0.context.runtime.tasks.spawn(TaskKind::Background, removal));
        }
        for removal in removals {
            drop(removal.await);
        }
    }

    async fn ask(
        &self,
        id: AllocationId,
        message: impl FnOnce(oneshot::Sender<Result<(), RequestError>>) -> Message,
        when_over: RequestError,
    ) -> Result<(), RequestError> {
        let runner = self.0.shared(id)?.runner.clone();
        let (reply, answer) = oneshot::channel();
        if runner.send(message(reply)).await.is_err() {
            return Err(when_over);
        }
        answer.await.unwrap_or(Err(when_over))
    }
}

impl Inner {
    pub(crate) fn new(context: Arc<Context>, contact: Contact, lock: StateLock) -> Self {
        let now = context.runtime.clock.now();
        Self {
            context,
            registered: watch::Sender::new(0),
            last_contact: AtomicI64::new(now.0),
            contact,
            heartbeat_ttl: AtomicI64::new(0),
            beat: tokio::sync::Notify::new(),
            host_usage: HostUsage::begin(),
            host_stops: AtomicBool::new(false),
            volumes_read: watch::Sender::new(0),
            allocations: Mutex::default(),
            forgotten: Mutex::default(),
            unbegun: Mutex::default(),
            _lock: lock,
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<AllocationId, Arc<Shared>>> {
        self.allocations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn forgotten(&self) -> MutexGuard<'_, Vec<Arc<Shared>>> {
        self.forgotten.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unbegun(&self) -> MutexGuard<'_, BTreeMap<AllocationId, AllocationId>> {
        self.unbegun.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The allocations in the order of a shutdown. CSI plugins come last, because the others need them to unmount their volumes.
    pub(crate) fn shutdown_waves(&self) -> [Vec<Arc<Shared>>; 2] {
        let all: Vec<Arc<Shared>> = self.lock().values().cloned().collect();
        let (plugins, others) = all.into_iter().partition(|shared| shared.lock().is_active_plugin());
        [others, plugins]
    }

    /// An allocation of this node.
    pub fn shared(&self, id: AllocationId) -> Result<Arc<Shared>, RequestError> {
        self.lock().get(&id).cloned().ok_or(RequestError::UnknownAllocation(id))
    }

    /// The allocations whose job does not want them to run without contact for longer than a time, and that time.
    pub fn needing_contact(&self) -> Vec<(Arc<Shared>, Duration)> {
        let all: Vec<Arc<Shared>> = self.lock().values().cloned().collect();
        let mut needing = Vec::new();
        for shared in all.into_iter().filter(|shared| !shared.runner.is_closed()) {
            let limit = shared.lock().group().and_then(|(_, group)| group.disconnect_rules().stop_after);
            if let Some(limit) = limit {
                needing.push((shared, limit.to_std()));
            }
        }
        needing
    }

    /// Ends allocations that have been without contact for too long.
    pub fn check_contact(&self) {
        let mut short = false;
        for (shared, limit) in self.needing_contact() {
            if self.contact.is_lost_for(limit) {
                // It is told again in a second.
                drop(shared.runner.try_send(Message::OutOfContact));
            }
            short |= self.contact.silence() * 3 >= limit;
        }
        if short {
            // In a large cluster the next heartbeat may be due later than that.
            self.beat.notify_one();
        }
    }
}
