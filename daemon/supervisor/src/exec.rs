//! `alloc exec`: runs a command in a running task. A new helper process joins the task's cgroups and executes the
//! command, so no process relays its streams and the agent never forks. The helper is another instance of
//! `nomadd-executor`, the program that monitors each task.

mod session;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::path::{Path, PathBuf};

use nomadd_executor::READ_ONLY_REEXEC_ARGV0;
use nomadd_executor::record::KeyValueRecord;
use nomadd_executor::report::{StartFailure, StartReport, StartStage};
use nomadd_executor::spec::{Command, ExecSpec, ExecTarget, Terminal};
use nomadd_runtime::{BlockingPool, Runtime, TaskKind};
use tokio::net::unix::pipe;
use tokio::sync::{oneshot, watch};

use crate::program::{self, ProgramError};
use crate::users::{self, User, UserError};
use crate::{connection, container, sys, usage};

pub use session::{ExecControl, ExecExit, ExecInput, ExecOutput, ExecSession};

/// A command to run in a task.
#[derive(Clone, PartialEq, Eq)]
pub struct ExecRequest {
    /// The command and its arguments; the command is a path or in the environment's `PATH`.
    pub argv: Vec<String>,
    /// A terminal of this size instead of three pipes.
    pub terminal: Option<TerminalSize>,
    /// The whole environment, usually the task's.
    pub env: BTreeMap<String, String>,
    /// The working directory, usually the task's.
    pub working_directory: PathBuf,
    /// The user, usually the task's.
    pub user: Option<String>,
}

/// Omits the environment and arguments, which may hold secrets.
impl fmt::Debug for ExecRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExecRequest").field("terminal", &self.terminal).finish_non_exhaustive()
    }
}

/// Rows and columns of a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TerminalSize {
    /// The number of rows.
    pub rows: u16,
    /// The number of columns.
    pub columns: u16,
}

/// An error in starting a command.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The task has exited.
    #[error("the task has ended")]
    TaskExited,
    /// The driver has no processes.
    #[error("the task's driver does not support exec")]
    Unsupported,
    /// The program cannot be found.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// The user does not exist.
    #[error(transparent)]
    User(#[from] UserError),
    /// A step of the start failed.
    #[error("cannot start the command: {step}")]
    Start {
        /// The step.
        step: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

fn start_error(step: &str) -> impl Fn(io::Error) -> ExecError + '_ {
    move |source| ExecError::Start { step: step.to_owned(), source }
}

/// The caller's ends of the streams.
enum CallerStreams {
    Pipes { stdin: OwnedFd, stdout: OwnedFd, stderr: OwnedFd },
    Terminal(OwnedFd),
}

/// The task in which a command runs.
pub(crate) struct TargetTask {
    /// The cgroups that the command joins.
    pub cgroups: Vec<PathBuf>,
    /// The PID and start time of its main process.
    pub start_report: StartReport,
    /// The state directory of the task's executor.
    pub state_directory: PathBuf,
}

struct SpawnedHelper {
    /// The helper, a child of this process.
    helper_pid: i32,
    /// The leader of the command's process group.
    command_pid: i32,
    streams: CallerStreams,
}

/// Starts the command; resolves when it runs.
pub(crate) async fn start(
    helper_path: PathBuf,
    task: TargetTask,
    request: ExecRequest,
    runtime: &Runtime,
    blocking_pool: &BlockingPool,
) -> Result<ExecSession, ExecError> {
    let (session_tx, session_rx) = oneshot::channel();
    let blocking_pool = blocking_pool.clone();
    // This Tokio task always reaps the helper, even if the start is cancelled or the session is dropped.
    runtime.tasks.spawn(TaskKind::Request, async move {
        let spawned = blocking_pool.run(move || spawn_helper(&helper_path, task, &request)).await;
        let SpawnedHelper { helper_pid, command_pid, streams } = match spawned.unwrap_or(Err(ExecError::ShuttingDown)) {
            Ok(spawned) => spawned,
            Err(error) => return drop(session_tx.send(Err(error))),
        };
        let (exit_tx, exit_rx) = watch::channel(None);
        // If the caller is gone, the session is dropped here, which kills the command.
        drop(session_tx.send(build_session(command_pid, streams, exit_rx)));
        let (exit_code, signal) = connection::reap(helper_pid).await.unwrap_or((-1, 0));
        let exit_code = if signal > 0 { 128 + signal } else { exit_code };
        exit_tx.send_replace(Some(ExecExit { exit_code, signal }));
    });
    session_rx.await.unwrap_or(Err(ExecError::ShuttingDown))
}

/// Builds the session for a running command.
fn build_session(
    pid: i32,
    streams: CallerStreams,
    exit_rx: watch::Receiver<Option<ExecExit>>,
) -> Result<ExecSession, ExecError> {
    match streams {
        CallerStreams::Pipes { stdin, stdout, stderr } => {
            let pipe_error = start_error("pipe");
            let stdin = pipe::Sender::from_owned_fd(stdin).map_err(&pipe_error)?;
            let stdout = pipe::Receiver::from_owned_fd(stdout).map_err(&pipe_error)?;
            let stderr = pipe::Receiver::from_owned_fd(stderr).map_err(&pipe_error)?;
            Ok(ExecSession::with_pipes(pid, exit_rx, stdin, stdout, stderr))
        }
        CallerStreams::Terminal(master) => {
            ExecSession::with_terminal(pid, exit_rx, master).map_err(start_error("terminal"))
        }
    }
}

/// The blocking part of a start: resolves the command, spawns the helper, and waits for its exec or its error.
fn spawn_helper(helper_path: &Path, task: TargetTask, request: &ExecRequest) -> Result<SpawnedHelper, ExecError> {
    let ExecRequest { argv, terminal, env, working_directory, user } = request;
    let TargetTask { cgroups, start_report, state_directory } = task;
    let namespaces = container::read_namespaces(&start_report, &state_directory)
        .map_err(start_error("look up the task's namespaces"))?;
    let (target, directory) = namespaces.unzip();
    let is_container = target.as_ref().is_some_and(|target| target.container.is_some());
    let command = argv.first().map(String::as_str).unwrap_or_default();
    // In a container, the helper looks up the program after entering, and the user is the container's.
    let (program, user) = if is_container {
        (PathBuf::from(command), None)
    } else {
        let program = program::find(command, working_directory, &[], env.get("PATH").map(String::as_str))?;
        (program, user.as_deref().map(users::lookup).transpose()?)
    };
    let mut env = env.clone();
    for (name, value) in
        user.clone().or_else(|| lookup_host_user(target.as_ref()?, request)).iter().flat_map(User::login_variables)
    {
        env.entry(name.to_owned()).or_insert(value);
    }
    let user = user
        .filter(|user| sys::effective_uid() == 0 || user.uid != sys::effective_uid())
        .map(|user| user.credentials());
    let container = target.as_ref().and_then(|target| target.container.as_ref());
    let uid = container.map(|container| container.user.uid).or(user.as_ref().map(|user| user.uid));
    let nofile_limit = sys::exec_nofile_limit(start_report.pid);
    let spec = ExecSpec {
        command: Command {
            program,
            argv: argv.iter().map(OsString::from).collect(),
            env: env.iter().map(|(name, value)| format!("{name}={value}").into()).collect(),
            working_directory: directory.filter(|_| is_container).unwrap_or_else(|| working_directory.clone()),
            user,
            oom_score_adj: 0,
            umask: 0o022,
            rlimits: nofile_limit.iter().map(|limit| (limit.resource, limit.soft, limit.hard)).collect(),
            // In a container, the helper joins the network namespace along with the others.
            network_namespace: if is_container { None } else { network_namespace_path(start_report.pid) },
            nice: 0,
        },
        target,
        cgroups,
        terminal: if terminal.is_some() { Terminal::Pty } else { Terminal::None },
    };
    let (agent_socket, helper_socket) = StdStream::pair().map_err(start_error("control socket"))?;
    // The task could stop the helper once it has joined, so the wait needs a timeout.
    agent_socket.set_read_timeout(Some(connection::RESPONSE_TIMEOUT)).map_err(start_error("control socket"))?;
    let helper_socket = OwnedFd::from(helper_socket);
    let arguments = [if is_container { READ_ONLY_REEXEC_ARGV0 } else { "nomadd-executor" }, "exec"];
    let (pid, streams) = match terminal {
        Some(TerminalSize { rows, columns }) => {
            let (master, slave) =
                sys::open_terminal(*rows, *columns, start_report.pid).map_err(start_error("terminal"))?;
            if let Some(uid) = uid {
                sys::chown_terminal(&slave, uid).map_err(start_error("terminal's owner"))?;
            }
            let descriptors = [Some(&slave), Some(&slave), Some(&slave), Some(&helper_socket)];
            let pid = sys::spawn(helper_path, &arguments, &descriptors).map_err(start_error("helper"))?;
            (pid, CallerStreams::Terminal(master))
        }
        None => {
            let pipe = || io::pipe().map_err(start_error("pipe"));
            let ((in_read, in_write), (out_read, out_write), (err_read, err_write)) = (pipe()?, pipe()?, pipe()?);
            let (stdin, stdout, stderr) = (in_read.into(), out_write.into(), err_write.into());
            let descriptors = [Some(&stdin), Some(&stdout), Some(&stderr), Some(&helper_socket)];
            let pid = sys::spawn(helper_path, &arguments, &descriptors).map_err(start_error("helper"))?;
            (pid, CallerStreams::Pipes { stdin: in_write.into(), stdout: out_read.into(), stderr: err_read.into() })
        }
    };
    drop(helper_socket);
    let send_result = spec.to_record().send(&agent_socket);
    let response = KeyValueRecord::receive(&agent_socket);
    match (send_result, response) {
        // Exec closed the helper's end of the socket, so the command is running.
        (Ok(()), Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            // With private namespaces the command is the helper's child, and its descendants can outlive the helper.
            let child = spec.target.as_ref().and_then(|_| usage::process_tree(pid).get(1).copied());
            Ok(SpawnedHelper { helper_pid: pid, command_pid: child.unwrap_or(pid), streams })
        }
        (_, Ok(record)) => {
            drop(sys::wait(pid));
            Err(error_from_report(&record, spec.command.program))
        }
        (Err(error), _) | (_, Err(error)) => {
            drop(nomadd_executor::process::kill(pid, libc::SIGKILL));
            drop(sys::wait(pid));
            Err(start_error("helper")(error))
        }
    }
}

/// Looks up the user of an exec or java task, whose root is its task directory and whose users are the host's.
///
/// Returns `None` for a container of an image, which has its own user database.
fn lookup_host_user(target: &ExecTarget, request: &ExecRequest) -> Option<User> {
    let container = target.container.as_ref().filter(|container| container.root == request.working_directory)?;
    let by_id = || format!("{}:{}", container.user.uid, container.user.gid);
    users::lookup(&request.user.clone().unwrap_or_else(by_id)).ok()
}

/// Returns a process's network namespace if it differs from the agent's.
fn network_namespace_path(pid: i32) -> Option<PathBuf> {
    let path = PathBuf::from(format!("/proc/{pid}/ns/net"));
    let (task_namespace, agent_namespace) =
        (std::fs::read_link(&path).ok()?, std::fs::read_link("/proc/self/ns/net").ok()?);
    (task_namespace != agent_namespace).then_some(path)
}

fn error_from_report(record: &KeyValueRecord, program: PathBuf) -> ExecError {
    let Ok(StartFailure { stage, errno, context: step }) = StartFailure::from_record(record) else {
        return start_error("helper")(io::ErrorKind::InvalidData.into());
    };
    if stage == StartStage::ProgramLookup {
        return ExecError::Program(ProgramError::InContainer(step));
    }
    let step = match stage {
        StartStage::Exec => format!("cannot execute {}", program.display()),
        StartStage::Container => format!("cannot {step}"),
        StartStage::Rlimit => format!("cannot set {step}"),
        StartStage::WorkingDirectory => format!("cannot enter {step}"),
        StartStage::Cgroup => format!("cannot join the task's cgroup through {step}"),
        StartStage::Network => format!("cannot join the task's network {step}"),
        _ => step,
    };
    ExecError::Start { step, source: crate::start::error_from_errno(errno) }
}
