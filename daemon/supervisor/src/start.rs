//! Task start errors, built from the failed step and errno that the executor (the task's monitor process) reports.

use std::io;
use std::path::PathBuf;

use nomadd_executor::report::{StartFailure, StartStage};

use crate::cgroup::CgroupError;
use crate::spec::ProcessSpec;
use crate::systemd::BusError;
use crate::users::UserError;

/// An error in starting a task.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The program does not exist.
    #[error("command {} not found", .0.display())]
    NotFound(PathBuf),
    /// The program exists; its interpreter or loader does not.
    #[error("{} cannot be executed: the interpreter or loader it names does not exist", .0.display())]
    NoInterpreter(PathBuf),
    /// The program may not be executed by this user.
    #[error("{} is not executable by the task's user", .0.display())]
    NotExecutable(PathBuf),
    /// The file is not an executable for this platform.
    #[error("{} is not an executable for this platform", .0.display())]
    ExecFormat(PathBuf),
    /// The arguments and environment exceed the kernel's limit.
    #[error("the arguments and environment of {} exceed the kernel's limit", .0.display())]
    ArgumentsTooLong(PathBuf),
    /// The program could not be executed for another reason.
    #[error("cannot execute {}", program.display())]
    Exec {
        /// The program.
        program: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The user cannot be resolved.
    #[error("cannot run as the task's user")]
    User(#[from] UserError),
    /// A dynamic user ID was taken concurrently.
    #[error("cannot run as {user}: another process has taken that user ID")]
    UserIdInUse {
        /// The user ID.
        user: String,
    },
    /// The agent cannot switch user because it is not root.
    #[error("cannot run as user {user:?}: the agent is not root")]
    NotRoot {
        /// The user as written in the job.
        user: String,
    },
    /// The working directory cannot be entered.
    #[error("cannot enter the working directory {}", directory.display())]
    WorkingDirectory {
        /// The directory.
        directory: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The task's cgroups cannot be determined: a configured cgroup or core list is invalid, or a parent cgroup cannot
    /// be created.
    #[error("cannot apply the task's resource limits")]
    CgroupPlan(#[from] CgroupError),
    /// A cgroup cannot be created, configured or joined.
    #[error("cannot set up the task's cgroup {setting}")]
    Cgroup {
        /// The file and value.
        setting: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The log files cannot be opened.
    #[error("cannot open the log files in {}", directory.display())]
    Log {
        /// Their directory.
        directory: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The state directory cannot be used.
    #[error("cannot use the state directory {}", directory.display())]
    StateDirectory {
        /// The directory.
        directory: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The executor cannot be started.
    #[error("cannot start the executor {}", executor.display())]
    Executor {
        /// Its binary.
        executor: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The launcher, the helper program that creates containers, was not found at any of these paths.
    #[error("{}", nomadd_runtime::helper_binary::not_found_message(nomadd_executor::LAUNCHER_NAME, .0))]
    NoLauncher(Vec<PathBuf>),
    /// The launcher could not be started, or died.
    #[error("nomadd-launcher failed: {0}")]
    Launcher(String),
    /// libcontainer rejected the container or failed to create it.
    #[error("cannot create the container: {0}")]
    Libcontainer(String),
    /// systemd was unreachable or rejected the unit.
    #[error("cannot start the task as systemd unit {unit}")]
    Systemd {
        /// The unit.
        unit: String,
        /// The underlying error.
        #[source]
        source: BusError,
    },
    /// The unit exited before the task started.
    #[error("systemd unit {unit} exited before the task started; see `journalctl -u {unit}`")]
    UnitExited {
        /// The unit.
        unit: String,
    },
    /// A unit of that name exists and belongs to something else.
    #[error("systemd unit {unit} exists and belongs to another task; stop it, or rename this task")]
    UnitNameInUse {
        /// The unit.
        unit: String,
    },
    /// The allocation's network namespace cannot be joined.
    #[error("cannot join the network namespace {path}")]
    Network {
        /// The namespace's path.
        path: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The container or the task's private mounts cannot be created.
    #[error("cannot {step}")]
    Container {
        /// The step.
        step: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The container has no such program.
    #[error("{0}")]
    NoProgramInContainer(String),
    /// The host cannot create another process.
    #[error("the host cannot create another process ({step})")]
    Fork {
        /// The step.
        step: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A resource limit cannot be set.
    #[error("cannot set {0}")]
    Rlimit(String),
    /// The agent is root, but the kernel rejects the user or its groups.
    #[error("cannot run as {user}")]
    SetUser {
        /// The user and group IDs.
        user: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A name or value cannot be passed to a process.
    #[error("the executor rejected the task: {0}")]
    Refused(String),
    /// A driver-specific error, such as the mock driver's `start_error`.
    #[error("{message}")]
    Driver {
        /// The message.
        message: String,
        /// Whether a restart may succeed.
        recoverable: bool,
    },
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

impl StartError {
    /// Whether a restart may succeed.
    pub fn is_recoverable(&self) -> bool {
        match self {
            Self::Fork { .. }
            | Self::Executor { .. }
            | Self::Launcher(_)
            | Self::Systemd { .. }
            | Self::UnitExited { .. }
            | Self::UnitNameInUse { .. }
            | Self::UserIdInUse { .. }
            | Self::StateDirectory { .. }
            | Self::Log { .. }
            | Self::ShuttingDown => true,
            Self::Driver { recoverable, .. } => *recoverable,
            _ => false,
        }
    }

    /// Formats this error and its causes as one line for a task event.
    pub fn error_chain(&self) -> String {
        nomadd_text::error_chain(self)
    }

    pub(crate) fn from_report(failure: StartFailure, spec: &ProcessSpec) -> Self {
        let StartFailure { stage, errno, context } = failure;
        let source = error_from_errno(errno);
        let is_container = spec.container.is_some();
        let program =
            if is_container && stage == StartStage::Exec { PathBuf::from(&context) } else { spec.program.clone() };
        match (stage, errno) {
            (StartStage::Container, _) => Self::Container { step: context, source },
            (StartStage::ProgramLookup, _) => Self::NoProgramInContainer(context),
            (StartStage::Exec, libc::ENOENT) if is_container => Self::NoInterpreter(program),
            (StartStage::Exec, libc::ENOENT) if program.exists() => Self::NoInterpreter(program),
            (StartStage::Exec, libc::ENOENT | libc::ENOTDIR) => Self::NotFound(program),
            (StartStage::Exec, libc::EACCES | libc::EPERM) => Self::NotExecutable(program),
            (StartStage::Exec, libc::ENOEXEC) => Self::ExecFormat(program),
            (StartStage::Exec, libc::E2BIG) => Self::ArgumentsTooLong(program),
            (StartStage::Exec | StartStage::Terminal, _) => Self::Exec { program, source },
            (StartStage::User, libc::EBUSY) => Self::UserIdInUse { user: context },
            (StartStage::User, _) if crate::sys::effective_uid() == 0 => Self::SetUser { user: context, source },
            (StartStage::User, _) => Self::NotRoot { user: spec.user.clone().unwrap_or_default() },
            (StartStage::WorkingDirectory, _) => {
                Self::WorkingDirectory { directory: spec.working_directory.clone(), source }
            }
            (StartStage::Cgroup, _) => Self::Cgroup { setting: context, source },
            (StartStage::Log, _) => Self::Log { directory: spec.log.directory.clone(), source },
            (StartStage::State, _) => Self::StateDirectory { directory: spec.state_directory.clone(), source },
            (StartStage::Rlimit, _) => Self::Rlimit(context),
            (StartStage::Fork, _) => Self::Fork { step: context, source },
            (StartStage::Network, _) => Self::Network { path: context, source },
            (StartStage::Launcher, _) => Self::Launcher(context),
            (StartStage::ContainerRuntime, _) => Self::Libcontainer(context),
            (StartStage::Spec, _) => Self::Refused(context),
        }
    }
}

/// Converts the `errno` of an executor's report. Zero means that there is none, and would be displayed as "Success".
pub(crate) fn error_from_errno(errno: i32) -> io::Error {
    if errno == 0 { io::ErrorKind::InvalidInput.into() } else { io::Error::from_raw_os_error(errno) }
}
