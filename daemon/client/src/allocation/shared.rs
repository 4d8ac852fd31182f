//! What others may see of an allocation while its runner works, and how they speak to the runner.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nomadd_driver::docker::Notice;
use nomadd_model::{
    AllocationId, DesiredStatus, Duration, EphemeralDisk, Job, SmallMap, Task, TaskEvent, TaskEventKind, TaskGroup,
    TaskStatus, Text, Time, detail,
};
use nomadd_rpc::{AllocationUpdate, AssignedAllocation};
use nomadd_supervisor::{Handle, Usage};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc, oneshot, watch};

pub use crate::allocation::assignment::{group_of, is_canary, task_of};
use crate::allocation::task::{Exit, RestartWish, StartFailure};
use crate::directory::AllocationDirectory;
use crate::environment::Credentials;
use crate::services::registry::Registry;

/// How many may need an allocation's files at a time.
const MOST_HOLDS: u32 = 1024;

/// Keeps an allocation's files where they are until it is dropped.
pub type Hold = OwnedSemaphorePermit;

/// An allocation as others see it.
#[derive(Debug)]
pub struct Shared {
    /// Which one.
    pub id: AllocationId,
    /// Its files.
    pub directory: AllocationDirectory,
    /// The way to its runner; closed when it is over.
    pub runner: mpsc::Sender<Message>,
    view: Mutex<View>,
    hook_data: Mutex<HookData>,
    services: Mutex<Registry>,
    settled: watch::Sender<bool>,
    /// One for each who needs the files, and all for who removes them.
    holds: Arc<Semaphore>,
}

/// What hooks have added to an allocation. It is not persisted.
#[derive(Default)]
pub struct HookData {
    /// Environment variables by task and hook.
    pub environment: BTreeMap<Text, BTreeMap<&'static str, BTreeMap<String, String>>>,
    /// Tokens and secrets by task.
    pub credentials: BTreeMap<Text, Credentials>,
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

/// How an allocation is.
#[derive(Clone, Debug)]
pub struct View {
    /// What servers said last of it; its runner may learn so later.
    pub assigned: Arc<AssignedAllocation>,
    /// What the client says of it.
    pub said: AllocationUpdate,
    /// The processes that run.
    pub running: SmallMap<Text, Running>,
    /// When everything was over.
    pub over: Option<Time>,
    /// Whether its directories were made. One without them never began, and took over no files: they are where they were.
    pub built: bool,
}

/// A process that runs.
#[derive(Clone, Debug)]
pub struct Running {
    /// The process.
    pub handle: Handle,
    /// What it used when it was last asked: percentages are between two readings.
    pub usage: Option<Usage>,
}

/// What is said to a runner.
#[derive(Debug)]
pub enum Message {
    /// Servers assigned it again: the view has what they said.
    Assigned(Occasion),
    /// A task runs.
    Started(Text, Handle, Vec<String>),
    /// A task did not start.
    Failed(Text, StartFailure),
    /// A task's process ended.
    Exited(Text, Exit),
    /// Something is to be told of a task that starts.
    Told(Text, Notice),
    /// The start of a task was cancelled.
    Cancelled(Text),
    /// A hook records an event on one task, or on all.
    Event(Option<Text>, TaskEvent),
    /// A hook restarts one task, or all, for a reason.
    HookRestart(Option<Text>, String, RestartWish),
    /// A hook fails a task for a reason.
    HookKill(Text, String),
    /// The registry of services has changed.
    ServicesChanged,
    /// Servers did not store the services.
    ResendServices,
    /// Restart tasks.
    Restart(Restart, Reply),
    /// The group's services are deregistered and its shutdown delay is over: restart the tasks now.
    RestartNow(Restart, Reply),
    /// A restart of all tasks has ended their old processes.
    RestartedAll,
    /// Send a signal to the running tasks, or to one.
    Signal(Option<Text>, String, Reply),
    /// The servers are out of reach for longer than the job allows.
    OutOfContact,
    /// The agent goes and leaves nothing behind (`-dev`).
    End,
    /// The host shuts down: end it in order, and begin again when the host is back.
    HostStops,
    /// Servers no longer have it: end it and remove everything.
    Remove,
}

/// Which tasks are restarted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restart {
    /// Those that run.
    Running,
    /// One that runs.
    Task(Text),
    /// The running ones, for a reason that a hook gives.
    ByHook(String, RestartWish),
    /// All, also those that have ended.
    All,
}

/// On what occasion servers sent an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// It changed.
    Change,
    /// They sent everything: what they believe of it can be older than what the node last said.
    Resync,
}

/// Where the answer goes.
pub type Reply = oneshot::Sender<Result<(), RequestError>>;

/// Why a request to an allocation fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The node does not have it.
    #[error("Unknown allocation \"{0}\"")]
    UnknownAllocation(AllocationId),
    /// It has no such task.
    #[error("Could not find task \"{0}\" in the allocation")]
    UnknownTask(String),
    /// It has ended or is to end.
    #[error("restart of an alloc that should not run")]
    ShouldNotRun,
    /// It is not over.
    #[error("Could not collect alloc \"{0}\", because it is still running")]
    StillRuns(AllocationId),
    /// Another one may take over its files once servers know that it has ended.
    #[error(
        "Could not collect alloc \"{0}\", because its files are for the one that replaces it, which servers place when they know that it has ended: try again when they can be reached and have room"
    )]
    Untold(AllocationId),
    /// Nothing of it runs.
    #[error("Task not running")]
    NotRunning,
    /// Some tasks could not be told.
    #[error("{}", list(.0))]
    Tasks(Vec<(String, String)>),
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

/// The form in which people know several errors.
fn list(errors: &[(String, String)]) -> String {
    let count =
        if errors.len() == 1 { "1 error occurred:".to_owned() } else { format!("{} errors occurred:", errors.len()) };
    let lines = errors.iter().map(|(task, error)| format!("\n\t* Failed to signal task: {task}, err: {error}"));
    format!("{count}{}", lines.collect::<String>())
}

impl Shared {
    /// Of an allocation that was just received or restored.
    pub fn new(
        directory: AllocationDirectory,
        assigned: Arc<AssignedAllocation>,
        runner: mpsc::Sender<Message>,
    ) -> Self {
        let (said, running) = (AllocationUpdate::default(), SmallMap::new());
        let (id, built) = (assigned.allocation.id, directory.shared().is_dir());
        let view = Mutex::new(View { assigned, said, running, over: None, built });
        let holds = Arc::new(Semaphore::new(MOST_HOLDS as usize));
        Self {
            id,
            directory,
            runner,
            view,
            hook_data: Mutex::default(),
            services: Mutex::default(),
            settled: watch::Sender::new(false),
            holds,
        }
    }
    /// Keeps the files where they are; `None` when they are being removed.
    pub fn hold(&self) -> Option<Hold> {
        Arc::clone(&self.holds).try_acquire_owned().ok()
    }
    /// Whether somebody does.
    pub fn is_held(&self) -> bool {
        self.holds.available_permits() < MOST_HOLDS as usize
    }
    /// Waits until nobody does; nobody can until the answer is dropped.
    pub async fn alone(&self) -> Option<SemaphorePermit<'_>> {
        self.holds.acquire_many(MOST_HOLDS).await.ok()
    }
    /// Notes what servers say of it now. Without a job it goes on with the one that it has.
    pub fn assign(&self, mut assigned: AssignedAllocation, occasion: Occasion) {
        let mut view = self.lock();
        if assigned.job.is_none() {
            assigned.job.clone_from(&view.assigned.job);
        }
        view.assigned = Arc::new(assigned);
        if view.over.is_some() {
            view.slim();
        }
        drop(view);
        // A runner that is over has nothing more to do, and one that has no room for messages looks when it comes to them: it must
        // not hold up the others.
        drop(self.runner.try_send(Message::Assigned(occasion)));
    }
    /// Servers have forgotten it: they do not want it any more, whatever they said last.
    pub fn forget(&self) {
        Arc::make_mut(&mut self.lock().assigned).allocation.desired_status = DesiredStatus::Stop;
    }
    /// It is over.
    pub fn end(&self, over: Time) {
        let mut view = self.lock();
        view.over = Some(over);
        view.slim();
        drop(view);
        *self.hook_data() = HookData::default();
    }
    /// Says that processes of an earlier agent were looked for.
    pub fn settle(&self) {
        self.settled.send_replace(true);
    }
    /// Whether they were.
    pub fn is_settled(&self) -> bool {
        *self.settled.borrow()
    }
    /// Waits until processes of an earlier agent were looked for: before that nobody knows what runs.
    pub async fn settled(&self) {
        let mut settled = self.settled.subscribe();
        drop(settled.wait_for(|settled| *settled).await);
    }
    /// The allocation as servers last sent it.
    pub fn assigned(&self) -> Arc<AssignedAllocation> {
        Arc::clone(&self.lock().assigned)
    }
    /// The registered services and their checks, locked.
    pub(crate) fn services(&self) -> MutexGuard<'_, Registry> {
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
    /// How it is, locked.
    pub fn lock(&self) -> MutexGuard<'_, View> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl View {
    /// Whether it ended less than `span` ago, and those files of it stay for the one that replaces it that `keeps` says.
    pub fn leaves(&self, keeps: impl Fn(&EphemeralDisk) -> bool, span: Duration, now: Time) -> bool {
        let ended = self.over.is_some_and(|over| now.since(over) < span);
        ended && self.group().is_some_and(|(_, group)| keeps(&group.ephemeral_disk))
    }
    /// Its job and group.
    pub fn group(&self) -> Option<(&Job, &TaskGroup)> {
        group_of(&self.assigned)
    }
    /// Whether a task has still to begin, or to begin again. After a boot their states are those of before.
    pub fn has_waiting(&self) -> bool {
        let mut tasks = self.said.task_states.iter();
        let is_last = |name: &Text| {
            let hook =
                self.task(name).and_then(|task| task.lifecycle.as_ref()).map(|lifecycle| lifecycle.hook.as_str());
            hook == Some("poststop")
        };
        // One without folders waits for others, or for room on the disk, which this may bring.
        self.over.is_none()
            && self.built
            && tasks.any(|(name, task)| {
                let mut events = task.events.iter().rev();
                let last =
                    events.find(|event| matches!(event.kind, TaskEventKind::Started | TaskEventKind::DriverFailure));
                let error = last.map_or("", |event| event.detail(detail::DRIVER_ERROR));
                // What did not get its image for want of room waits for that room.
                let lacks_image = ["Failed to pull ", "Failed to load "].iter().any(|begin| error.starts_with(begin));
                task.state != TaskStatus::Dead && !lacks_image && !is_last(name) && !self.running.contains_key(name)
            })
    }
    /// Whether all that runs of it hangs in the kernel, although it was killed.
    pub fn hangs(&self) -> bool {
        !self.running.is_empty() && self.running.values().all(|running| running.handle.trouble().borrow().remains)
    }
    /// Whether the allocation runs a CSI plugin and is not stopping.
    pub fn is_active_plugin(&self) -> bool {
        let mut tasks = self.group().into_iter().flat_map(|(_, group)| &group.tasks);
        !self.assigned.allocation.desired_status.is_terminal() && tasks.any(|task| task.csi_plugin_config.is_some())
    }
    /// A task of its group.
    pub fn task(&self, name: &str) -> Option<&Task> {
        task_of(&self.assigned, name)
    }
    /// Of what servers say of one that is over, nobody asks for its tasks and their resources any more.
    fn slim(&mut self) {
        let allocation = &mut Arc::make_mut(&mut self.assigned).allocation;
        allocation.task_states = SmallMap::new();
        allocation.allocated_resources = Arc::default();
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nomadd_driver::PrepareError;
    use nomadd_model::{Allocation, TaskEvent, TaskState};

    use super::*;

    fn shared(assigned: AssignedAllocation) -> Shared {
        let directory = AllocationDirectory::new(Path::new("/nowhere"), AllocationId::NONE);
        let shared = Shared::new(directory, Arc::new(assigned), mpsc::channel(1).0);
        shared.lock().built = true;
        shared
    }

    #[test]
    fn a_task_waits_that_has_not_ended_and_has_no_process() {
        let shared = shared(AssignedAllocation::default());
        let waits = |state| {
            let task = TaskState { state, ..TaskState::default() };
            shared.lock().said.task_states = [(Text::from("t"), task)].into();
            shared.lock().has_waiting()
        };
        // The power may have gone while it ran.
        let states = [TaskStatus::Pending, TaskStatus::Running, TaskStatus::Dead];
        assert_eq!(states.map(waits), [true, true, false]);
        shared.end(Time(1));
        assert!(!waits(TaskStatus::Pending));
    }

    #[test]
    fn a_task_that_did_not_get_its_image_waits_for_room_and_not_for_an_image_that_is_here() {
        let shared = shared(AssignedAllocation::default());
        for (what, waits) in [("pull", false), ("load", false), ("use", true)] {
            let (image, reason) = ("redis".to_owned(), "no space left on device".to_owned());
            let error = PrepareError::Image { what, image, reason, again: true };
            let event = TaskEvent::new(TaskEventKind::DriverFailure, Time(1)).with(detail::DRIVER_ERROR, error);
            let task = TaskState { state: TaskStatus::Pending, events: vec![event], ..TaskState::default() };
            shared.lock().said.task_states = [(Text::from("t"), task)].into();
            assert_eq!(shared.lock().has_waiting(), waits, "{what}");
        }
    }

    #[test]
    fn of_one_that_is_over_little_is_kept_whatever_servers_say_later() {
        let said = || {
            let task_states = SmallMap::from([(Text::from("t"), TaskState::default())]);
            AssignedAllocation { allocation: Allocation { task_states, ..Allocation::default() }, job: None }
        };
        let shared = shared(said());
        let tasks = || shared.lock().assigned.allocation.task_states.len();
        shared.assign(said(), Occasion::Change);
        assert_eq!(tasks(), 1);
        shared.end(Time(1));
        assert_eq!(tasks(), 0);
        shared.assign(said(), Occasion::Resync);
        assert_eq!(tasks(), 0);
    }
}
