//! The state of an allocation that its runner shares with the rest of the client, and the messages to the runner.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nomadd_driver::PrepareError;
use nomadd_driver::docker::DriverEvent;
use nomadd_model::{
    AllocationId, DesiredStatus, Duration, EphemeralDisk, Job, SharedStr, SmallMap, Task, TaskEvent, TaskEventKind,
    TaskGroup, TaskStatus, Time, detail,
};
use nomadd_rpc::{AllocationUpdate, AssignedAllocation};
use nomadd_supervisor::{Handle, Usage};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc, oneshot, watch};

pub use crate::allocation::assignment::{find_task, is_canary, job_and_group};
use crate::allocation::task::{RestartMode, StartFailure, TaskExit};
use crate::directory::AllocationDirectory;
use crate::environment::Credentials;
use crate::services::registry::ServiceRegistry;

/// The maximum number of concurrent holds on an allocation's files. A hold is a [`FileAccessGuard`].
const MAX_HOLDS: u32 = 1024;

/// Prevents the removal of an allocation's files until it is dropped.
pub type FileAccessGuard = OwnedSemaphorePermit;

/// The shared state of an allocation, and the channel to its runner.
#[derive(Debug)]
pub struct SharedAllocState {
    /// The allocation's ID.
    pub id: AllocationId,
    /// The allocation's directory.
    pub directory: AllocationDirectory,
    /// The runner's inbox. It is closed once the allocation is terminal.
    pub runner_inbox: mpsc::Sender<RunnerMessage>,
    view: Mutex<LockedAllocState>,
    hook_data: Mutex<HookData>,
    services: Mutex<ServiceRegistry>,
    adoption_finished: watch::Sender<bool>,
    /// A read-write lock on the files: a reader takes one permit, a removal takes all.
    file_holds: Arc<Semaphore>,
}

/// What hooks have added to an allocation. It is not persisted.
#[derive(Default)]
pub struct HookData {
    /// Environment variables by task and hook.
    pub environment: BTreeMap<SharedStr, BTreeMap<&'static str, BTreeMap<String, String>>>,
    /// Tokens and secrets by task.
    pub credentials: BTreeMap<SharedStr, Credentials>,
    /// Volumes by their name in the job.
    pub volumes: BTreeMap<String, MountedVolume>,
}

/// The environment may hold secrets, so it is not shown.
impl std::fmt::Debug for HookData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HookData").field("volumes", &self.volumes).finish_non_exhaustive()
    }
}

/// A volume that is ready on the host for the tasks of an allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountedVolume {
    /// Where it is on the host.
    pub path: PathBuf,
    /// Whether it may only be read.
    pub read_only: bool,
}

/// The current state of an allocation.
#[derive(Clone, Debug)]
pub struct LockedAllocState {
    /// The latest assignment from the servers. The runner may not have processed it yet.
    pub assignment: Arc<AssignedAllocation>,
    /// The state that the client reports.
    pub client_state: AllocationUpdate,
    /// The running processes by task.
    pub running: SmallMap<SharedStr, RunningTask>,
    /// When the allocation became terminal.
    pub terminated_at: Option<Time>,
    /// Whether its directories were created. If not, it never started and took over no files.
    pub has_directories: bool,
}

/// A running process.
#[derive(Clone, Debug)]
pub struct RunningTask {
    /// The process.
    pub handle: Handle,
    /// The previous usage sample, for computing percentages.
    pub previous_usage: Option<Usage>,
}

/// A message to an allocation's runner.
#[derive(Debug)]
pub enum RunnerMessage {
    /// The servers sent a new assignment, which is in [`LockedAllocState::assignment`].
    Assigned(AssignmentReason),
    /// A task started, with its process and any warnings from the driver.
    TaskStarted(SharedStr, Handle, Vec<String>),
    /// A task failed to start.
    StartFailed(SharedStr, StartFailure),
    /// A task's process exited.
    TaskExited(SharedStr, TaskExit),
    /// A driver message for a task.
    DriverEvent(SharedStr, DriverEvent),
    /// The start of a task was cancelled.
    StartCancelled(SharedStr),
    /// A hook records an event on one task, or on all.
    Event(Option<SharedStr>, TaskEvent),
    /// A hook restarts one task, or all, for a reason.
    HookRestart(Option<SharedStr>, String, RestartMode),
    /// A hook fails a task for a reason.
    HookKill(SharedStr, String),
    /// The registry of services has changed.
    ServicesChanged,
    /// The servers did not store the services: send them again.
    ResendServices,
    /// Restart tasks.
    RestartRequest(RestartRequest, ReplySender),
    /// The group's services are deregistered and its shutdown delay has passed: restart the tasks now.
    RestartNow(RestartRequest, ReplySender),
    /// The old processes of a restart of all tasks have exited.
    RestartFinished,
    /// Send a signal to the running tasks, or to one.
    Signal(Option<SharedStr>, String, ReplySender),
    /// The servers have been unreachable for longer than `stop_on_client_after`.
    DisconnectTimeout,
    /// The agent is exiting and removes everything (`-dev`).
    AgentShutdown,
    /// The host is shutting down: stop gracefully and resume after the boot.
    HostShutdown,
    /// The servers have deleted the allocation: stop it and remove its files and state.
    Remove,
}

/// Which tasks are restarted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestartRequest {
    /// All running tasks.
    RunningTasks,
    /// One running task.
    Task(SharedStr),
    /// All running tasks, for a reason that a hook gives.
    ByHook(String, RestartMode),
    /// All tasks, including finished ones.
    AllTasks,
}

/// Why the servers sent an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AssignmentReason {
    /// The allocation changed.
    Change,
    /// A full resync. Its client status can be older than the node's last report.
    Resync,
}

/// The channel for the result of a request.
pub type ReplySender = oneshot::Sender<Result<(), RequestError>>;

/// Why a request to an allocation fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The node does not have it.
    #[error("Unknown allocation \"{0}\"")]
    UnknownAllocation(AllocationId),
    /// It has no such task.
    #[error("Could not find task \"{0}\" in the allocation")]
    UnknownTask(String),
    /// The allocation is stopping or terminal.
    #[error("restart of an alloc that should not run")]
    ShouldNotRun,
    /// The allocation is not terminal.
    #[error("Could not collect alloc \"{0}\", because it is still running")]
    StillRunning(AllocationId),
    /// A replacement may take over its files once the servers know that it has stopped.
    #[error(
        "Could not collect alloc \"{0}\", because its replacement needs its files and the servers do not know yet \
         that it has stopped: retry when they are reachable and have disk space"
    )]
    TerminalStateNotReported(AllocationId),
    /// The task is not running.
    #[error("Task not running")]
    NotRunning,
    /// Some tasks could not be signalled.
    #[error("{}", format_errors(.0))]
    SignalFailed(Vec<(String, String)>),
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

/// Formats several errors as Nomad does.
fn format_errors(errors: &[(String, String)]) -> String {
    let heading =
        if errors.len() == 1 { "1 error occurred:".to_owned() } else { format!("{} errors occurred:", errors.len()) };
    let lines = errors.iter().map(|(task, error)| format!("\n\t* Failed to signal task: {task}, err: {error}"));
    format!("{heading}{}", lines.collect::<String>())
}

impl SharedAllocState {
    /// Creates the shared state of a new or restored allocation.
    pub fn new(
        directory: AllocationDirectory,
        assignment: Arc<AssignedAllocation>,
        runner_inbox: mpsc::Sender<RunnerMessage>,
    ) -> Self {
        let (client_state, running) = (AllocationUpdate::default(), SmallMap::new());
        let (id, has_directories) = (assignment.allocation.id, directory.shared_dir().is_dir());
        let view =
            Mutex::new(LockedAllocState { assignment, client_state, running, terminated_at: None, has_directories });
        let file_holds = Arc::new(Semaphore::new(MAX_HOLDS as usize));
        Self {
            id,
            directory,
            runner_inbox,
            view,
            hook_data: Mutex::default(),
            services: Mutex::default(),
            adoption_finished: watch::Sender::new(false),
            file_holds,
        }
    }
    /// Prevents the removal of the files; `None` if they are being removed.
    pub fn try_hold_files(&self) -> Option<FileAccessGuard> {
        Arc::clone(&self.file_holds).try_acquire_owned().ok()
    }
    /// Whether a hold on the files exists.
    pub fn has_file_holds(&self) -> bool {
        self.file_holds.available_permits() < MAX_HOLDS as usize
    }
    /// Waits until no hold exists, and blocks new holds until the permit is dropped.
    pub async fn lock_files(&self) -> Option<SemaphorePermit<'_>> {
        self.file_holds.acquire_many(MAX_HOLDS).await.ok()
    }
    /// Stores a new assignment. One without a job keeps the current job.
    pub fn set_assignment(&self, mut assignment: AssignedAllocation, reason: AssignmentReason) {
        let mut view = self.lock();
        if assignment.job.is_none() {
            assignment.job.clone_from(&view.assignment.job);
        }
        view.assignment = Arc::new(assignment);
        if view.terminated_at.is_some() {
            view.drop_unused_fields();
        }
        drop(view);
        // This must not block other allocations. A finished runner needs no message, and one with a full inbox checks
        // the view anyway.
        drop(self.runner_inbox.try_send(RunnerMessage::Assigned(reason)));
    }
    /// Marks the allocation as stopped, because the servers have deleted it.
    pub fn mark_deleted(&self) {
        Arc::make_mut(&mut self.lock().assignment).allocation.desired_status = DesiredStatus::Stop;
    }
    /// Marks the allocation as terminal.
    pub fn mark_terminal(&self, terminated_at: Time) {
        let mut view = self.lock();
        view.terminated_at = Some(terminated_at);
        view.drop_unused_fields();
        drop(view);
        *self.hook_data() = HookData::default();
    }
    /// Signals that adoption has finished: the agent has reattached to the processes that were started before it
    /// restarted.
    pub fn finish_adoption(&self) {
        self.adoption_finished.send_replace(true);
    }
    /// Whether the adoption has finished.
    pub fn is_adoption_finished(&self) -> bool {
        *self.adoption_finished.borrow()
    }
    /// Waits until the adoption has finished. Before that, the set of running processes is unknown.
    pub async fn wait_for_adoption(&self) {
        let mut adoption_finished = self.adoption_finished.subscribe();
        drop(adoption_finished.wait_for(|is_finished| *is_finished).await);
    }
    /// The allocation as servers last sent it.
    pub fn assignment(&self) -> Arc<AssignedAllocation> {
        Arc::clone(&self.lock().assignment)
    }
    /// The registered services and their checks, locked.
    pub(crate) fn services(&self) -> MutexGuard<'_, ServiceRegistry> {
        self.services.lock().unwrap_or_else(PoisonError::into_inner)
    }
    /// Removes the tokens and secrets of a task from the message of one of its events.
    pub fn redact(&self, task: &str, message: String) -> String {
        match self.hook_data().credentials.get(task) {
            Some(credentials) => credentials.redact(message),
            None => message,
        }
    }

    /// What hooks have added, locked.
    pub fn hook_data(&self) -> MutexGuard<'_, HookData> {
        self.hook_data.lock().unwrap_or_else(PoisonError::into_inner)
    }
    /// Locks the current state.
    pub fn lock(&self) -> MutexGuard<'_, LockedAllocState> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LockedAllocState {
    /// Whether it became terminal less than `max_age` ago and `is_retained` accepts its ephemeral disk.
    pub fn has_recently_retained_disk(
        &self,
        is_retained: impl Fn(&EphemeralDisk) -> bool,
        max_age: Duration,
        now: Time,
    ) -> bool {
        let is_recent = self.terminated_at.is_some_and(|terminated_at| now.since(terminated_at) < max_age);
        is_recent && self.job_and_group().is_some_and(|(_, group)| is_retained(&group.ephemeral_disk))
    }
    /// The allocation's job and task group.
    pub fn job_and_group(&self) -> Option<(&Job, &TaskGroup)> {
        job_and_group(&self.assignment)
    }
    /// Whether a task has yet to start or restart. After a boot the task states are still those from before it.
    pub fn has_unstarted_task(&self) -> bool {
        let mut tasks = self.client_state.task_states.iter();
        let is_poststop = |name: &SharedStr| {
            let hook =
                self.task(name).and_then(|task| task.lifecycle.as_ref()).map(|lifecycle| lifecycle.hook.as_str());
            hook == Some("poststop")
        };
        // An allocation without directories waits for others or for disk space, which collecting images may free.
        self.terminated_at.is_none()
            && self.has_directories
            && tasks.any(|(name, task)| {
                let mut events = task.events.iter().rev();
                let last =
                    events.find(|event| matches!(event.kind, TaskEventKind::Started | TaskEventKind::DriverFailure));
                let error = last.map_or("", |event| event.detail(detail::DRIVER_ERROR));
                // A task whose image pull failed may need that disk space.
                let lacks_image = PrepareError::is_image_fetch_message(error);
                task.state != TaskStatus::Dead && !lacks_image && !is_poststop(name) && !self.running.contains_key(name)
            })
    }
    /// Whether all its processes were killed but are blocked in the kernel.
    pub fn is_stuck(&self) -> bool {
        !self.running.is_empty()
            && self.running.values().all(|running| running.handle.warnings().borrow().has_stuck_processes)
    }
    /// Whether the allocation runs a CSI plugin and is not stopping.
    pub fn is_active_csi_plugin(&self) -> bool {
        let mut tasks = self.job_and_group().into_iter().flat_map(|(_, group)| &group.tasks);
        !self.assignment.allocation.desired_status.is_terminal() && tasks.any(|task| task.csi_plugin_config.is_some())
    }
    /// A task of its group.
    pub fn task(&self, name: &str) -> Option<&Task> {
        find_task(&self.assignment, name)
    }
    /// Drops the task states and resources of a terminal allocation's assignment, to save memory.
    fn drop_unused_fields(&mut self) {
        let allocation = &mut Arc::make_mut(&mut self.assignment).allocation;
        allocation.task_states = SmallMap::new();
        allocation.allocated_resources = Arc::default();
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nomadd_model::{Allocation, TaskEvent, TaskState};

    use super::*;

    fn shared(assignment: AssignedAllocation) -> SharedAllocState {
        let directory = AllocationDirectory::new(Path::new("/nowhere"), AllocationId::NONE);
        let shared_state = SharedAllocState::new(directory, Arc::new(assignment), mpsc::channel(1).0);
        shared_state.lock().has_directories = true;
        shared_state
    }

    #[test]
    fn task_is_unstarted_if_it_is_not_dead_and_has_no_process() {
        let shared_state = shared(AssignedAllocation::default());
        let is_unstarted = |state| {
            let task = TaskState { state, ..TaskState::default() };
            shared_state.lock().client_state.task_states = [(SharedStr::from("t"), task)].into();
            shared_state.lock().has_unstarted_task()
        };
        // A task can be recorded as running after a power loss.
        let states = [TaskStatus::Pending, TaskStatus::Running, TaskStatus::Dead];
        assert_eq!(states.map(is_unstarted), [true, true, false]);
        shared_state.mark_terminal(Time(1));
        assert!(!is_unstarted(TaskStatus::Pending));
    }

    #[test]
    fn a_failed_image_pull_does_not_block_image_collection() {
        let shared_state = shared(AssignedAllocation::default());
        for (operation, is_unstarted) in [("pull", false), ("load", false), ("use", true)] {
            let error = PrepareError::Image {
                operation,
                image: "redis".into(),
                reason: "no space left on device".into(),
                recoverable: true,
            }
            .to_string();
            let event = TaskEvent::new(TaskEventKind::DriverFailure, Time(1)).with_detail(detail::DRIVER_ERROR, error);
            let task = TaskState { state: TaskStatus::Pending, events: vec![event], ..TaskState::default() };
            shared_state.lock().client_state.task_states = [(SharedStr::from("t"), task)].into();
            assert_eq!(shared_state.lock().has_unstarted_task(), is_unstarted, "{operation}");
        }
    }

    #[test]
    fn terminal_allocation_drops_task_states_of_later_assignments() {
        let assignment = || {
            let task_states = SmallMap::from([(SharedStr::from("t"), TaskState::default())]);
            AssignedAllocation { allocation: Allocation { task_states, ..Allocation::default() }, job: None }
        };
        let shared_state = shared(assignment());
        let task_state_count = || shared_state.lock().assignment.allocation.task_states.len();
        shared_state.set_assignment(assignment(), AssignmentReason::Change);
        assert_eq!(task_state_count(), 1);
        shared_state.mark_terminal(Time(1));
        assert_eq!(task_state_count(), 0);
        shared_state.set_assignment(assignment(), AssignmentReason::Resync);
        assert_eq!(task_state_count(), 0);
    }
}
