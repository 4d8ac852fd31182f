//! The crate's main interface: the supervisor trait and the handle of a running task. Each real task has a monitor
//! process, its executor, which outlives the agent. Mock tasks and those of simulation tests share the handle, so the
//! client treats them alike.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_model::Time;
use tokio::sync::watch;

use crate::cgroup::EnforcedLimits;
use crate::exec::{ExecError, ExecRequest, ExecSession};
use crate::logs::LogLoss;
use crate::signals;
use crate::spec::{ProcessSpec, TaskHandleId};
use crate::start::StartError;
use crate::usage::{StatsError, Usage};

/// Starts and adopts tasks.
#[async_trait]
pub trait Supervisor: Send + Sync {
    /// Starts a process; resolves when it runs, or with the step that failed.
    async fn start(&self, spec: ProcessSpec) -> Result<Handle, StartError>;

    /// Adopts a task that an earlier agent started, given its state directory.
    async fn adopt(&self, id: &TaskHandleId, state_directory: &Path) -> Result<AdoptOutcome, AdoptError>;

    /// Stops a task whose executor is unresponsive. Signals its main process, unless `signal` is `None` because it was
    /// already sent, and kills the task after `timeout`. Resolves when no process remains, however long a disk blocks
    /// one.
    async fn stop_without_executor(&self, state_directory: &Path, signal: Option<i32>, timeout: Duration);

    /// Kills whatever runs under this id and removes its cgroups and state directory. For allocations that no longer
    /// exist.
    async fn remove_leftovers(&self, id: &TaskHandleId, state_directory: &Path);

    /// Kills this node's tasks that belong to none of the known allocations, as after a loss of local state. Does
    /// nothing if tasks cannot be found without that state.
    async fn remove_orphans(&self, _node: &str, _known_alloc_ids: &BTreeSet<String>) {}

    /// Returns the limits that this host enforces.
    fn enforced_limits(&self) -> &EnforcedLimits;

    /// Notifies the supervisor that the agent is stopping, so that later task starts do not wait for the agent's stop
    /// to finish.
    fn begin_shutdown(&self) {}
}

/// The state of a task after an agent restart.
#[derive(Debug)]
pub enum AdoptOutcome {
    /// The task is running, or was killed after its executor died and is stuck in the kernel.
    Running(Handle),
    /// The task has exited.
    Exited(ExitStatus),
    /// The task is gone and its exit status is unknown.
    Lost(LossReason),
}

/// The reason that a task's exit status is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LossReason {
    /// The state directory is empty, so the task never started.
    NeverStarted,
    /// The host was rebooted since.
    Rebooted,
    /// The executor died, and the task's processes were killed.
    ExecutorDied,
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NeverStarted => "the task was not started before the agent went down",
            Self::Rebooted => "the host was rebooted while the task ran",
            Self::ExecutorDied => "the task's executor died while the agent was down, so the task was killed",
        })
    }
}

/// An error in adopting a task.
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    /// The executor's files cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// The executor uses a newer protocol version.
    #[error("{} was written by a later release", path.display())]
    NewerVersion {
        /// The file.
        path: PathBuf,
        /// The parse error.
        #[source]
        source: nomadd_executor::record::RecordError,
    },
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

/// The exit status of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExitStatus {
    /// The exit code; 128 + signal if a signal terminated it, as in shells and Nomad.
    pub exit_code: i32,
    /// The signal that terminated it, or 0.
    pub signal: i32,
    /// Whether the task failed because of an OOM kill.
    pub oom_killed: bool,
    /// Whether the task was killed because a stop timed out.
    pub timed_out: bool,
    /// When it exited.
    pub finished_at: Time,
    /// An additional error, such as a dead executor or processes that could not be killed.
    pub error: Option<String>,
    /// The peak memory use in bytes, or 0 if unknown.
    pub memory_peak: u64,
    /// The CPU time, in nanoseconds.
    pub cpu_ns: u64,
    /// Output that could not be written to its log files.
    pub log_loss: LogLoss,
}

impl ExitStatus {
    /// Whether it counts as success.
    pub fn is_success(&self) -> bool {
        self.exit_code == 0 && self.signal == 0 && self.error.is_none()
    }
}

/// Abnormal conditions of a running task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskWarnings {
    /// Output that could not be written to the log files.
    pub log_loss: LogLoss,
    /// Whether the main process has exited while other processes survive SIGKILL.
    pub has_stuck_processes: bool,
    /// Whether the task has hit its process limit.
    pub pids_exhausted: bool,
}

/// An error in signalling, stopping or killing a task.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignalError {
    /// The task has exited.
    #[error("the task has ended")]
    TaskExited,
    /// The kernel knows no such signal.
    #[error("signal {0} does not exist")]
    UnknownSignal(i32),
    /// The driver rejected the request.
    #[error("{0}")]
    Refused(String),
    /// The executor does not respond.
    #[error("the task's executor does not respond")]
    NoResponse,
}

/// A running task, as wrapped by a handle.
#[async_trait]
pub trait Process: Send + Sync {
    /// Returns a receiver for the exit status.
    fn watch_exit(&self) -> watch::Receiver<Option<ExitStatus>>;
    /// Sends a signal to its main process.
    async fn signal(&self, signal: i32) -> Result<(), SignalError>;
    /// Sends a signal and kills the task if it still runs after `timeout`. Resolves when the signal is sent. On
    /// `NoResponse` the signal was sent, but the caller must enforce the timeout.
    async fn stop(&self, signal: i32, timeout: Duration) -> Result<(), SignalError>;
    /// Kills all of the task's processes.
    async fn kill(&self) -> Result<(), SignalError>;
    /// Returns the current resource usage.
    async fn stats(&self) -> Result<Usage, StatsError>;
    /// Runs a command in the task's cgroups.
    async fn exec(&self, request: ExecRequest) -> Result<ExecSession, ExecError>;
    /// Returns the start time.
    fn started_at(&self) -> Time;
    /// Returns the main process's ID, if there is a real process.
    fn pid(&self) -> Option<i32>;
    /// Returns a receiver for the task's warnings. They never change for a task without an executor.
    fn warnings(&self) -> watch::Receiver<TaskWarnings>;
    /// Kills it if it runs, and removes its cgroups and state directory.
    async fn destroy(&self);
}

/// A handle to a running or exited task. Clones refer to the same task, and dropping one does not affect it.
#[derive(Clone)]
pub struct Handle(Arc<dyn Process>);

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("pid", &self.0.pid()).finish_non_exhaustive()
    }
}

impl Handle {
    /// Wraps a [`Process`] implementation.
    pub fn new(process: impl Process + 'static) -> Self {
        Self(Arc::new(process))
    }

    /// Returns a receiver for the exit status, for wrappers of this handle.
    pub fn watch_exit(&self) -> watch::Receiver<Option<ExitStatus>> {
        self.0.watch_exit()
    }

    /// Waits for the task to exit. Any number of callers may wait, also after the exit.
    pub async fn wait(&self) -> ExitStatus {
        let mut exit = self.0.watch_exit();
        let exit_status = exit.wait_for(Option::is_some).await.ok().and_then(|status| status.clone());
        // The sender lives as long as the process that this handle holds, so it closes only at agent shutdown.
        match exit_status {
            Some(status) => status,
            None => std::future::pending().await,
        }
    }

    /// Returns the exit status if the task has exited.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.0.watch_exit().borrow().clone()
    }

    /// Sends a signal to its main process.
    pub async fn signal(&self, signal: i32) -> Result<(), SignalError> {
        if !(1..=64).contains(&signal) {
            return Err(SignalError::UnknownSignal(signal));
        }
        self.0.signal(signal).await
    }

    /// Sends a signal by its name.
    pub async fn signal_by_name(&self, name: &str) -> Result<(), SignalError> {
        match signals::parse_signal(name) {
            Some(number) => self.0.signal(number).await,
            None => Err(SignalError::Refused(format!("unknown signal {name:?}"))),
        }
    }

    /// Sends a signal and kills the task if it still runs after `timeout`. Resolves when the signal is sent; the
    /// executor enforces the deadline even if the agent stops. On `NoResponse` the signal was sent, but the caller must
    /// enforce the timeout.
    pub async fn stop(&self, signal: i32, timeout: Duration) -> Result<(), SignalError> {
        if !(1..=64).contains(&signal) {
            return Err(SignalError::UnknownSignal(signal));
        }
        self.0.stop(signal, timeout).await
    }

    /// Kills all of the task's processes.
    pub async fn kill(&self) -> Result<(), SignalError> {
        self.0.kill().await
    }

    /// Returns the current resource usage.
    pub async fn stats(&self) -> Result<Usage, StatsError> {
        self.0.stats().await
    }

    /// Runs a command in the task's cgroups.
    pub async fn exec(&self, request: ExecRequest) -> Result<ExecSession, ExecError> {
        self.0.exec(request).await
    }

    /// Returns the start time.
    pub fn started_at(&self) -> Time {
        self.0.started_at()
    }

    /// Returns the main process's ID. Mock tasks have none.
    pub fn pid(&self) -> Option<i32> {
        self.0.pid()
    }

    /// Returns a receiver for the task's warnings.
    pub fn warnings(&self) -> watch::Receiver<TaskWarnings> {
        self.0.warnings()
    }

    /// Kills it if it runs, and removes its cgroups and state directory.
    pub async fn destroy(&self) {
        self.0.destroy().await;
    }
}
