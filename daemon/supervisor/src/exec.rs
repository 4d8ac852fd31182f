//! `alloc exec`: runs a command in a running task. A new helper process joins the task's cgroups and executes the
//! command, so no process relays its streams and the agent never forks.

mod session;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::path::{Path, PathBuf};

use nomadd_executor::SEALED_NAME;
use nomadd_executor::record::Record;
use nomadd_executor::report::{Failed, Stage, Started};
use nomadd_executor::spec::{Command, ExecSpec, Inside, Terminal};
use nomadd_runtime::{Pool, Runtime, TaskKind};
use tokio::net::unix::pipe;
use tokio::sync::{oneshot, watch};

use crate::program::{self, ProgramError};
use crate::users::{self, User, UserError};
use crate::{connection, container, sys, usage};

pub use session::{ExecControl, ExecExit, ExecSession, Input, Output};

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
    Ended,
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
    #[error("cannot start the command: {what}")]
    Start {
        /// The step.
        what: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

fn failed(what: &str) -> impl Fn(io::Error) -> ExecError + '_ {
    move |source| ExecError::Start { what: what.to_owned(), source }
}

/// The caller's ends of the streams.
enum Streams {
    Pipes { stdin: OwnedFd, stdout: OwnedFd, stderr: OwnedFd },
    Terminal(OwnedFd),
}

/// The task in which a command runs.
pub(crate) struct Task {
    /// The cgroups that the command joins.
    pub cgroups: Vec<PathBuf>,
    /// Its process.
    pub started: Started,
    /// Its executor's directory.
    pub state: PathBuf,
}

struct Spawned {
    /// The helper, a child of this process.
    pid: i32,
    /// The leader of the command's process group.
    command: i32,
    streams: Streams,
}

/// Starts the command; resolves when it runs.
pub(crate) async fn start(
    helper: PathBuf,
    task: Task,
    request: ExecRequest,
    runtime: &Runtime,
    pool: &Pool,
) -> Result<ExecSession, ExecError> {
    let (answer, started) = oneshot::channel();
    let pool = pool.clone();
    // This task always reaps the helper, even if the start is cancelled or the session is dropped.
    runtime.tasks.spawn(TaskKind::Request, async move {
        let spawned = pool.run(move || spawn(&helper, task, &request)).await;
        let Spawned { pid, command, streams } = match spawned.unwrap_or(Err(ExecError::ShuttingDown)) {
            Ok(spawned) => spawned,
            Err(error) => return drop(answer.send(Err(error))),
        };
        let (exit, ended) = watch::channel(None);
        // If the caller is gone, the session is dropped here, which kills the command.
        drop(answer.send(session_of(command, streams, ended)));
        let (exit_code, signal) = connection::reap(pid).await.unwrap_or((-1, 0));
        let exit_code = if signal > 0 { 128 + signal } else { exit_code };
        exit.send_replace(Some(ExecExit { exit_code, signal }));
    });
    started.await.unwrap_or(Err(ExecError::ShuttingDown))
}

/// Builds the session for a running command.
fn session_of(pid: i32, streams: Streams, ended: watch::Receiver<Option<ExecExit>>) -> Result<ExecSession, ExecError> {
    match streams {
        Streams::Pipes { stdin, stdout, stderr } => {
            let pipe = failed("pipe");
            let stdin = pipe::Sender::from_owned_fd(stdin).map_err(&pipe)?;
            let stdout = pipe::Receiver::from_owned_fd(stdout).map_err(&pipe)?;
            let stderr = pipe::Receiver::from_owned_fd(stderr).map_err(&pipe)?;
            Ok(ExecSession::piped(pid, ended, stdin, stdout, stderr))
        }
        Streams::Terminal(master) => ExecSession::with_terminal(pid, ended, master).map_err(failed("terminal")),
    }
}

/// The blocking part of a start: resolves the command, spawns the helper, and waits for its exec or its error.
fn spawn(helper: &Path, task: Task, request: &ExecRequest) -> Result<Spawned, ExecError> {
    let ExecRequest { argv, terminal, env, working_directory, user } = request;
    let Task { cgroups, started, state } = task;
    let found = container::read_namespaces(&started, &state).map_err(failed("look up the task's namespaces"))?;
    let (inside, directory) = found.unzip();
    let is_container = inside.as_ref().is_some_and(|inside| inside.container.is_some());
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
        user.clone().or_else(|| host_user_of(inside.as_ref()?, request)).iter().flat_map(User::login_variables)
    {
        env.entry(name.to_owned()).or_insert(value);
    }
    let user = user.filter(|user| sys::user_id() == 0 || user.uid != sys::user_id()).map(|user| user.credentials());
    let container = inside.as_ref().and_then(|inside| inside.container.as_ref());
    let uid = container.map(|container| container.user.uid).or(user.as_ref().map(|user| user.uid));
    let files = sys::exec_nofile_limit(started.pid);
    let spec = ExecSpec {
        command: Command {
            program,
            argv: argv.iter().map(OsString::from).collect(),
            env: env.iter().map(|(name, value)| format!("{name}={value}").into()).collect(),
            working_directory: directory.filter(|_| is_container).unwrap_or_else(|| working_directory.clone()),
            user,
            oom_score_adj: 0,
            umask: 0o022,
            rlimits: files.iter().map(|limit| (limit.number, limit.soft, limit.hard)).collect(),
            // In a container, the helper joins the network namespace along with the others.
            network: if is_container { None } else { network_of(started.pid) },
            nice: 0,
        },
        inside,
        cgroups,
        terminal: if terminal.is_some() { Terminal::Pty } else { Terminal::None },
    };
    let (agent_socket, helper_socket) = StdStream::pair().map_err(failed("control socket"))?;
    // The task could stop the helper once it has joined, so the wait needs a timeout.
    agent_socket.set_read_timeout(Some(connection::RESPONSE_TIMEOUT)).map_err(failed("control socket"))?;
    let helper_socket = OwnedFd::from(helper_socket);
    let arguments = [if is_container { SEALED_NAME } else { "nomadd-executor" }, "exec"];
    let (pid, streams) = match terminal {
        Some(TerminalSize { rows, columns }) => {
            let (master, slave) = sys::open_terminal(*rows, *columns, started.pid).map_err(failed("terminal"))?;
            if let Some(uid) = uid {
                sys::chown_terminal(&slave, uid).map_err(failed("terminal's owner"))?;
            }
            let descriptors = [Some(&slave), Some(&slave), Some(&slave), Some(&helper_socket)];
            let pid = sys::spawn(helper, &arguments, &descriptors).map_err(failed("helper"))?;
            (pid, Streams::Terminal(master))
        }
        None => {
            let pipe = || io::pipe().map_err(failed("pipe"));
            let ((in_read, in_write), (out_read, out_write), (err_read, err_write)) = (pipe()?, pipe()?, pipe()?);
            let (stdin, stdout, stderr) = (in_read.into(), out_write.into(), err_write.into());
            let descriptors = [Some(&stdin), Some(&stdout), Some(&stderr), Some(&helper_socket)];
            let pid = sys::spawn(helper, &arguments, &descriptors).map_err(failed("helper"))?;
            (pid, Streams::Pipes { stdin: in_write.into(), stdout: out_read.into(), stderr: err_read.into() })
        }
    };
    drop(helper_socket);
    let sent = spec.to_record().send(&agent_socket);
    let response = Record::receive(&agent_socket);
    match (sent, response) {
        // Exec closed the helper's end of the socket, so the command is running.
        (Ok(()), Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            // With private namespaces the command is the helper's child, and its descendants can outlive the helper.
            let child = spec.inside.as_ref().and_then(|_| usage::process_tree(pid).get(1).copied());
            Ok(Spawned { pid, command: child.unwrap_or(pid), streams })
        }
        (_, Ok(record)) => {
            drop(sys::wait(pid));
            Err(from_report(&record, spec.command.program))
        }
        (Err(error), _) | (_, Err(error)) => {
            drop(nomadd_executor::process::kill(pid, libc::SIGKILL));
            drop(sys::wait(pid));
            Err(failed("helper")(error))
        }
    }
}

/// Looks up the user of an exec or java task, whose root is its task directory and whose users are the host's.
///
/// Returns `None` for a container of an image, which has its own user database.
fn host_user_of(inside: &Inside, request: &ExecRequest) -> Option<User> {
    let container = inside.container.as_ref().filter(|container| container.root == request.working_directory)?;
    let by_id = || format!("{}:{}", container.user.uid, container.user.gid);
    users::lookup(&request.user.clone().unwrap_or_else(by_id)).ok()
}

/// Returns a process's network namespace if it differs from the agent's.
fn network_of(pid: i32) -> Option<PathBuf> {
    let path = PathBuf::from(format!("/proc/{pid}/ns/net"));
    let (task_namespace, agent_namespace) =
        (std::fs::read_link(&path).ok()?, std::fs::read_link("/proc/self/ns/net").ok()?);
    (task_namespace != agent_namespace).then_some(path)
}

fn from_report(record: &Record, program: PathBuf) -> ExecError {
    let Ok(Failed { stage, errno, what }) = Failed::from_record(record) else {
        return failed("helper")(io::ErrorKind::InvalidData.into());
    };
    if stage == Stage::Program {
        return ExecError::Program(ProgramError::Inside(what));
    }
    let what = match stage {
        Stage::Exec => format!("cannot execute {}", program.display()),
        Stage::Container => format!("cannot {what}"),
        Stage::Rlimit => format!("cannot set {what}"),
        Stage::WorkingDirectory => format!("cannot enter {what}"),
        Stage::Cgroup => format!("cannot join the task's cgroup through {what}"),
        Stage::Network => format!("cannot join the task's network {what}"),
        _ => what,
    };
    ExecError::Start { what, source: crate::start::reported_error(errno) }
}
