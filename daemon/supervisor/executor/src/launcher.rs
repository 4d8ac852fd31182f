//! Runs `nomadd-launcher`, the helper program that sets up a task's container or volumes, and cleans up when that
//! fails.
//!
//! The launcher starts in the task's cgroups. libcontainer creates the container's first process as the launcher's
//! sibling, so the task is a child of the executor (the per-task monitor process) like any other.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use nomadd_executor::cgroup::{self, RaisedPidsLimits};
use nomadd_executor::process::child_pids;
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::TaskSpec;
use nomadd_executor::{CONTROL_FD, LAUNCHER_NAME, handshake, sys};

use crate::read_only_exec;

/// The number of processes during a start: the executor, the launcher, libcontainer's intermediate process and the
/// container's first process.
const PROCESSES_DURING_START: u64 = 4;

/// The launcher of one task.
pub struct Launcher {
    binary: PathBuf,
    limits: RaisedPidsLimits,
}

impl Launcher {
    /// Prepares the launcher for a task. Returns `None` if the task has no container and no mounts.
    pub fn for_task(spec: &TaskSpec) -> Result<Option<Self>, StartFailure> {
        if spec.container.is_none() && spec.mounts.is_empty() {
            return Ok(None);
        }
        let executor_path = read_only_exec::installed_path().map_err(|error| {
            StartFailure::from_message(StartStage::Launcher, format_args!("cannot locate it: {error}"))
        })?;
        let limits = RaisedPidsLimits::raise_to(PROCESSES_DURING_START, &spec.cgroups);
        Ok(Some(Self { binary: executor_path.with_file_name(LAUNCHER_NAME), limits }))
    }

    /// Executes the launcher in the forked child. Returns only on an error.
    pub fn execute(&self, socket: &UnixStream) -> StartFailure {
        // The executor's own connection occupies `CONTROL_FD`, so `socket` never has that descriptor number.
        let error = match sys::duplicate_to(socket, CONTROL_FD) {
            Ok(()) => read_only_exec::execute_read_only(&self.binary, &[c"nomadd-launcher".to_owned()], &[]),
            Err(error) => error,
        };
        StartFailure::from_message(
            StartStage::Launcher,
            format_args!("cannot execute {}: {error}", self.binary.display()),
        )
    }

    /// Completes the handshake in the executor and returns the task's process ID. A failure leaves no process behind.
    pub fn complete_handshake(
        self,
        launcher_pid: i32,
        spec: &TaskSpec,
        socket: &UnixStream,
    ) -> Result<i32, StartFailure> {
        let result = await_created(launcher_pid, spec, socket).and_then(|pid| {
            self.limits.restore()?;
            handshake::send_start(socket)?;
            handshake::await_exec(socket).map(|()| pid)
        });
        if result.is_err() {
            kill_children();
        }
        result
    }
}

/// Waits until the task's process exists and is the only child left.
fn await_created(launcher_pid: i32, spec: &TaskSpec, socket: &UnixStream) -> Result<i32, StartFailure> {
    // If this fails the launcher has exited, and its report or its exit status gives the reason.
    drop(spec.to_record().send(socket));
    if spec.container.is_none() {
        // The launcher itself becomes the task.
        return handshake::receive_created(socket)?.ok_or_else(|| launcher_exit_error(sys::wait_for(launcher_pid)));
    }
    // A partly created container keeps the socket open, so only the launcher's exit shows that no response will arrive.
    let exit = sys::wait_for(launcher_pid);
    let socket_error = |error| StartFailure::from_io(StartStage::Fork, &error, "start report");
    socket.set_nonblocking(true).map_err(socket_error)?;
    let pid = handshake::receive_created(socket)?.ok_or_else(|| launcher_exit_error(exit))?;
    socket.set_nonblocking(false).map_err(socket_error)?;
    // The intermediate process counts against the task's limit until it is reaped.
    for child in child_pids().into_iter().filter(|child| *child != pid) {
        sys::wait_for(child);
    }
    Ok(pid)
}

fn launcher_exit_error(exit: Option<sys::ChildExit>) -> StartFailure {
    let reason = match exit {
        Some(exit) if exit.signal > 0 => format!("it was killed by signal {}", exit.signal),
        Some(exit) => format!("it exited with code {}", exit.exit_code),
        None => "it has disappeared".to_owned(),
    };
    StartFailure::from_message(StartStage::Launcher, reason)
}

/// Kills and reaps all children, including newly orphaned ones. The container's mounts disappear with its last process.
fn kill_children() {
    loop {
        let children = child_pids();
        if cgroup::kill_all(children.clone()) != cgroup::KillOutcome::Signalled {
            return;
        }
        for child in children {
            sys::wait_for(child);
        }
    }
}
