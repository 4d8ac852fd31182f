//! The handles through which hooks see and act on their allocation and task. A hook is one lifecycle step, such as
//! rendering templates. The *runner* is the allocation's event loop, and its *inbox* is its message channel.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use nomadd_driver::docker::DriverEvent;
use nomadd_model::{AllocationId, Node, Redacted, SecretMap, SharedStr, Task, TaskEvent, TaskEventKind, detail};
use nomadd_network::NetworkAttachment;
use nomadd_rpc::{AssignedAllocation, RpcError};
use nomadd_runtime::{BlockingPool, Runtime, TaskKind};
use nomadd_supervisor::exec::{ExecOutput, ExecSession};
use nomadd_supervisor::{ExecError, Handle};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

pub use crate::allocation::shared::MountedVolume;
use crate::allocation::shared::{RequestError, RunnerMessage, SharedAllocState};
use crate::allocation::task::RestartMode;
use crate::allocation::{network, task_env};
use crate::context::Context;
use crate::directory::{AllocationDirectory, TaskDirectory};
use crate::environment::{Environment, port_map};
use crate::services::address::{AddressSources, NamespaceAddresses};
use crate::services::registry::ServiceRegistry;
use crate::services::spec::ServiceOwner;
use crate::store::{HookKey, StoreError};

/// How many bytes of each output stream of a script are kept.
const MAX_SCRIPT_OUTPUT: u64 = 4096;
/// How long the output of a script is read after its exit. A child that it left behind may hold the pipes open.
const OUTPUT_GRACE: Duration = Duration::from_millis(100);

/// Background work of a hook. Dropping it cancels the work.
#[derive(Debug)]
#[must_use = "the work is cancelled when this is dropped"]
pub struct BackgroundTask(AbortHandle);

impl Drop for BackgroundTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Whether a restart counts against the task's restart policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartKind {
    /// It does not count and has no delay, as after a template change.
    Planned,
    /// It counts, as after a failed check.
    Failure,
}

impl From<RestartKind> for RestartMode {
    fn from(kind: RestartKind) -> Self {
        match kind {
            RestartKind::Planned => Self::Requested,
            RestartKind::Failure => Self::Failure,
        }
    }
}

/// The result of a script that ran inside a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptOutput {
    /// The exit code, or 128 plus the signal that killed it.
    pub exit_code: i32,
    /// The start of its standard output, followed by the start of its standard error.
    pub output: String,
}

/// Why a script has no result.
#[derive(Debug, thiserror::Error)]
pub enum ScriptError {
    /// The task has no process.
    #[error("the task is not running")]
    NotRunning,
    /// The command could not be started.
    #[error(transparent)]
    Start(#[from] ExecError),
    /// The command was killed at its timeout.
    #[error("the script did not exit within {0:?}")]
    Timeout(Duration),
}

/// An allocation as one hook sees it. Clones are cheap.
#[derive(Clone, Debug)]
pub struct AllocHandle {
    context: Arc<Context>,
    shared_state: Arc<SharedAllocState>,
    hook_name: &'static str,
}

impl AllocHandle {
    pub(crate) fn new(context: &Arc<Context>, shared_state: &Arc<SharedAllocState>, hook_name: &'static str) -> Self {
        Self { context: Arc::clone(context), shared_state: Arc::clone(shared_state), hook_name }
    }

    /// The allocation's ID.
    pub fn id(&self) -> AllocationId {
        self.shared_state.id
    }
    /// The allocation and its job as servers last sent them. `allocation::shared::job_and_group` finds the group.
    pub fn assignment(&self) -> Arc<AssignedAllocation> {
        self.shared_state.assignment()
    }
    /// The allocation's directories on the host.
    pub fn directory(&self) -> &AllocationDirectory {
        &self.shared_state.directory
    }
    /// The node as it is now.
    pub fn node(&self) -> Arc<Node> {
        self.context.node()
    }
    /// The clock and the source of jitter.
    pub fn runtime(&self) -> &Runtime {
        &self.context.runtime
    }
    /// Threads for blocking file work.
    pub fn file_io_pool(&self) -> &BlockingPool {
        &self.context.file_io_pool
    }
    /// The environment of the group, without task-specific variables.
    pub fn environment(&self) -> Environment {
        task_env::for_group(&self.context, &self.shared_state.directory, &self.assignment()).unwrap_or_default()
    }
    /// Whether any task of the allocation has a process now.
    pub fn has_running_tasks(&self) -> bool {
        !self.shared_state.lock().running.is_empty()
    }
    /// The handle on one of the allocation's tasks.
    pub fn task(&self, name: &str) -> TaskHandle {
        TaskHandle { alloc: self.clone(), name: name.into() }
    }

    /// Runs work until the result is dropped or the agent exits.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> BackgroundTask {
        BackgroundTask(self.context.runtime.tasks.spawn(TaskKind::Background, work).abort_handle())
    }

    /// Records an event with a message on every task that is not dead.
    pub async fn emit(&self, kind: TaskEventKind, message: impl Into<String>) {
        self.send(RunnerMessage::Event(None, self.new_event(kind, message.into()))).await;
    }
    /// Reports what the allocation is waiting for. Call it when the reason changes, not at each retry.
    pub async fn report_waiting(&self, message: impl Into<String>) {
        self.emit(TaskEventKind::Setup, message).await;
    }
    /// Restarts all running tasks.
    pub async fn restart(&self, reason: impl Into<String>, kind: RestartKind) {
        self.send(RunnerMessage::HookRestart(None, reason.into(), kind.into())).await;
    }

    /// Makes a volume of the group available to the tasks' `volume_mount` blocks, by its name in the job.
    pub fn set_volume(&self, name: &str, volume: MountedVolume) {
        self.shared_state.hook_data().volumes.insert(name.to_owned(), volume);
    }
    /// A volume that a hook has made available with `set_volume`.
    pub fn volume(&self, name: &str) -> Option<MountedVolume> {
        self.shared_state.hook_data().volumes.get(name).cloned()
    }

    /// The state that this hook last saved for the allocation, possibly before an agent restart.
    pub async fn load_state<T: DeserializeOwned + Send + 'static>(&self) -> Result<Option<T>, StoreError> {
        self.load(None).await
    }
    /// Saves this hook's state, which must hold no secrets. It survives a crash of the agent, but not always a power
    /// loss.
    pub async fn save_state<T: Serialize + Send + 'static>(&self, state: T) -> Result<(), StoreError> {
        self.save(None, state).await
    }

    /// Records an event on a task, or on all, without waiting. It is dropped if the runner's inbox is full.
    pub(crate) fn try_emit(&self, task: ServiceOwner, kind: TaskEventKind, message: String) {
        drop(self.shared_state.runner_inbox.try_send(RunnerMessage::Event(task, self.new_event(kind, message))));
    }
    /// The allocation's services and checks, locked.
    pub(crate) fn services(&self) -> MutexGuard<'_, ServiceRegistry> {
        self.shared_state.services()
    }
    /// Wakes the runner to report the services. A runner whose inbox is full is about to do so anyway.
    pub(crate) fn services_changed(&self) {
        drop(self.shared_state.runner_inbox.try_send(RunnerMessage::ServicesChanged));
    }
    /// The addresses and ports of the task `owner`, or of the group if it is `None`.
    pub(crate) fn addresses(&self, owner: &ServiceOwner) -> AddressSources {
        let assignment = self.assignment();
        let namespace_addresses = |current: Option<Arc<NetworkAttachment>>| {
            let attachment = current.filter(|current| current.namespace.is_some())?;
            Some(NamespaceAddresses { v4: attachment.address.clone(), v6: attachment.address6.clone() })
        };
        AddressSources {
            resources: network::current_resources(&self.context, &assignment),
            task: owner.clone(),
            alloc: namespace_addresses(network::current_attachment(&self.context, &assignment)),
            container: namespace_addresses(
                owner.as_ref().and_then(|task| network::current_container_attachment(&self.context, &assignment, task)),
            ),
            port_map: owner.as_ref().map(|task| port_map(&self.task(task).driver_config())).unwrap_or_default(),
        }
    }

    async fn load<T: DeserializeOwned + Send + 'static>(
        &self,
        task: Option<SharedStr>,
    ) -> Result<Option<T>, StoreError> {
        let (store, key) = (self.context.store.clone(), HookKey { allocation: self.id(), task, hook: self.hook_name });
        self.context.file_io_pool.run(move || store.hook_state(&key)).await.unwrap_or(Err(StoreError::ShuttingDown))
    }

    async fn save<T: Serialize + Send + 'static>(&self, task: Option<SharedStr>, state: T) -> Result<(), StoreError> {
        let (store, key) = (self.context.store.clone(), HookKey { allocation: self.id(), task, hook: self.hook_name });
        self.context
            .file_io_pool
            .run(move || store.put_hook_state(&key, &state))
            .await
            .unwrap_or(Err(StoreError::ShuttingDown))
    }

    fn new_event(&self, kind: TaskEventKind, message: String) -> TaskEvent {
        TaskEvent::new(kind, self.context.runtime.clock.now()).with_detail(detail::MESSAGE, message)
    }

    async fn send(&self, message: RunnerMessage) {
        // The runner is gone only when the allocation is terminal, and then there is nothing left to act on.
        drop(self.shared_state.runner_inbox.send(message).await);
    }
}

/// A task as one hook sees it. Clones are cheap.
#[derive(Clone, Debug)]
pub struct TaskHandle {
    alloc: AllocHandle,
    name: SharedStr,
}

impl TaskHandle {
    /// The task's allocation.
    pub fn alloc(&self) -> &AllocHandle {
        &self.alloc
    }
    /// The task's name.
    pub fn name(&self) -> &SharedStr {
        &self.name
    }
    /// A copy of the task's definition in the current version of the job.
    pub fn definition(&self) -> Task {
        self.alloc.shared_state.lock().task(&self.name).cloned().unwrap_or_default()
    }
    /// The task's directories on the host.
    pub fn directory(&self) -> TaskDirectory {
        self.alloc.directory().task(&self.name)
    }
    /// Whether the task has a process now.
    pub fn is_running(&self) -> bool {
        self.process().is_some()
    }
    /// The task's `user`, interpolated.
    pub fn user(&self) -> Option<String> {
        task_env::task_user(&self.alloc.context, &self.alloc.shared_state, &self.name)
    }
    /// The task's environment, including what hooks have set. Its paths are those that the task sees.
    pub fn environment(&self) -> Environment {
        task_env::for_task(&self.alloc.context, &self.alloc.shared_state, &self.name).unwrap_or_default()
    }
    /// The task's environment without what hooks have set.
    pub fn base_environment(&self) -> Environment {
        task_env::without_hooks(&self.alloc.context, &self.alloc.shared_state, &self.name).unwrap_or_default()
    }
    /// Replaces the variables that this hook adds. They override the task's `env`, and reach the next start, the
    /// interpolation of the driver's configuration, scripts and `alloc exec`. They are not persisted: set them again
    /// after an agent restart.
    pub fn set_environment(&self, variables: BTreeMap<String, String>) {
        let mut data = self.alloc.shared_state.hook_data();
        data.environment.entry(self.name.clone()).or_default().insert(self.alloc.hook_name, variables);
    }
    /// Sets a variable that holds a token. The task's `env` may refer to it or override it. It is not persisted.
    pub fn set_credential_variable(&self, name: &str, value: &str) {
        let mut data = self.alloc.shared_state.hook_data();
        data.credentials.entry(self.name.clone()).or_default().variables.insert(name.to_owned(), value.to_owned());
    }

    /// Sets the values of the references `${secret.NAME.KEY}`. They are not persisted.
    pub fn set_secrets(&self, secrets: SecretMap) {
        self.alloc.shared_state.hook_data().credentials.entry(self.name.clone()).or_default().secrets = secrets;
    }

    /// Requests the task's signed identity of this name from a server.
    pub async fn sign_identity(&self, name: &str) -> Result<Redacted<String>, RpcError> {
        self.alloc.context.node.sign_identity(self.alloc.id(), &self.name, name).await
    }

    /// The task's `config` block, interpolated.
    pub fn driver_config(&self) -> Value {
        self.environment().interpolate_json(&Value::Object(self.definition().config))
    }
    /// The host paths that the containers of the allocation bind-mount. A file among them must be rewritten in place,
    /// because a container keeps the old file after a rename.
    pub fn bind_sources(&self) -> Vec<PathBuf> {
        task_env::bind_sources(&self.alloc.context, &self.alloc.shared_state)
    }

    /// Records an event with a message.
    pub async fn emit(&self, kind: TaskEventKind, message: impl Into<String>) {
        self.emit_event(self.alloc.new_event(kind, self.alloc.shared_state.redact(&self.name, message.into()))).await;
    }

    /// Records an event with a message without waiting. It is dropped if the runner's inbox is full.
    pub fn try_emit(&self, kind: TaskEventKind, message: String) {
        self.alloc.try_emit(Some(self.name.clone()), kind, self.alloc.shared_state.redact(&self.name, message));
    }
    /// Records an event.
    pub async fn emit_event(&self, event: TaskEvent) {
        self.alloc.send(RunnerMessage::Event(Some(self.name.clone()), event)).await;
    }
    /// Records a message of the task's driver. It is dropped if the runner's inbox is full.
    pub fn emit_driver_message(&self, event: DriverEvent) {
        drop(self.alloc.shared_state.runner_inbox.try_send(RunnerMessage::DriverEvent(self.name.clone(), event)));
    }
    /// Restarts the task if it is running. Returns without waiting for the restart.
    pub async fn restart(&self, reason: impl Into<String>, kind: RestartKind) {
        self.alloc.send(RunnerMessage::HookRestart(Some(self.name.clone()), reason.into(), kind.into())).await;
    }
    /// Stops the task permanently and marks it as failed.
    pub async fn kill(&self, reason: impl Into<String>) {
        self.alloc.send(RunnerMessage::HookKill(self.name.clone(), reason.into())).await;
    }
    /// Sends a signal, such as `SIGHUP`, to the task's process and records a `Signaling` event.
    pub async fn signal(&self, signal: &str) -> Result<(), RequestError> {
        let (reply, result) = oneshot::channel();
        self.alloc.send(RunnerMessage::Signal(Some(self.name.clone()), signal.to_owned(), reply)).await;
        result.await.unwrap_or(Err(RequestError::NotRunning))
    }

    /// Applies the `change_mode` of a token that was replaced. A task without a process gets the new one at its next
    /// start.
    pub async fn apply_change_mode(&self, mode: &str, signal: &str, reason: String) {
        match mode {
            "restart" if self.is_running() => self.restart(reason, RestartKind::Planned).await,
            "signal" if self.is_running() => {
                let outcome = self.signal(&signal.to_uppercase()).await;
                let failure = outcome.err().map(|error| format!(", but {signal} was not sent: {error}"));
                self.emit(TaskEventKind::HookMessage, reason + &failure.unwrap_or_default()).await;
            }
            _ => {}
        }
    }

    /// Runs a command inside the task, with its environment and user. The command is killed at the timeout or on
    /// cancellation.
    pub async fn exec(&self, argv: Vec<String>, timeout: Duration) -> Result<ScriptOutput, ScriptError> {
        let process = self.process().ok_or(ScriptError::NotRunning)?;
        let request = task_env::exec_request(&self.alloc.context, &self.alloc.shared_state, &self.name, argv);
        let request = request.ok_or(ScriptError::NotRunning)?;
        let run = async { Ok(collect_output(process.exec(request).await?).await) };
        tokio::time::timeout(timeout, run).await.unwrap_or(Err(ScriptError::Timeout(timeout)))
    }

    /// The state that this hook last saved for the task, possibly before an agent restart.
    pub async fn load_state<T: DeserializeOwned + Send + 'static>(&self) -> Result<Option<T>, StoreError> {
        self.alloc.load(Some(self.name.clone())).await
    }
    /// Saves this hook's state, which must hold no secrets. It survives a crash of the agent, but not always a power
    /// loss.
    pub async fn save_state<T: Serialize + Send + 'static>(&self, state: T) -> Result<(), StoreError> {
        self.alloc.save(Some(self.name.clone()), state).await
    }

    fn process(&self) -> Option<Handle> {
        self.alloc.shared_state.lock().running.get(&self.name).map(|running| running.handle.clone())
    }
}

/// Waits for a command to exit, and returns the start of its output.
async fn collect_output(session: ExecSession) -> ScriptOutput {
    let ExecSession { stdin, stdout, stderr, control } = session;
    drop(stdin);
    let (mut output, mut stderr_output) = (Vec::new(), Vec::new());
    let read = async { tokio::join!(read_prefix(stdout, &mut output), read_prefix(stderr, &mut stderr_output)) };
    let exited = async {
        control.wait().await;
        tokio::time::sleep(OUTPUT_GRACE).await;
    };
    tokio::select! {
        _ = read => {}
        () = exited => {}
    }
    output.append(&mut stderr_output);
    ScriptOutput { exit_code: control.wait().await.exit_code, output: String::from_utf8_lossy(&output).into_owned() }
}

/// Keeps the start of a stream and discards the rest, so that the writer never blocks. A read error ends the stream.
async fn read_prefix(mut stream: ExecOutput, prefix: &mut Vec<u8>) {
    drop((&mut stream).take(MAX_SCRIPT_OUTPUT).read_to_end(prefix).await);
    drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
}
