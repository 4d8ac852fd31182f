//! Starts a process from a specification: forks into the task's cgroups, then executes the program or the launcher (the
//! helper program that creates a container).
//!
//! The executor (the per-task monitor process) calls this once for its task. For `alloc exec`, a helper process calls
//! it to replace itself with the command.

use std::convert::Infallible;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::{CgroupOwner, ExecSpec, TaskSpec, Terminal};
use nomadd_executor::{cgroup, handshake, program, sys};

use crate::launcher::Launcher;

/// Starts the task with the given standard streams; `None` is `/dev/null`.
pub fn start(spec: &TaskSpec, streams: [Option<OwnedFd>; 3]) -> Result<i32, StartFailure> {
    let launcher = Launcher::for_task(spec)?;
    let (parent_socket, child_socket) =
        UnixStream::pair().map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "socket"))?;
    let clone_target = cgroup::cgroup_to_clone_into(&spec.cgroups);
    let (fork, initial_cgroup) = match &clone_target {
        Some((directory, descriptor)) => match sys::fork(Some(descriptor.as_fd())) {
            // An old kernel, a seccomp filter or a cgroup may reject `CLONE_INTO_CGROUP`. The child then moves itself.
            Err(_) => (sys::fork(None), None),
            forked => (forked, Some(*directory)),
        },
        None => (sys::fork(None), None),
    };
    match fork.map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "fork"))? {
        sys::Fork::Parent(child) => {
            drop((child_socket, streams));
            match launcher {
                Some(launcher) => launcher.complete_handshake(child, spec, &parent_socket),
                None => handshake::await_exec(&parent_socket).map(|()| child),
            }
        }
        sys::Fork::Child => {
            // Only the executor may hold the other end, so that the child notices its death.
            drop(parent_socket);
            let Err(failure) = become_task(spec, launcher.as_ref(), initial_cgroup, &streams, &child_socket);
            handshake::report_and_exit(&child_socket, &failure)
        }
    }
}

/// Executes an exec session's command. Returns only on an error.
pub fn exec(spec: &ExecSpec) -> StartFailure {
    let prepare = || {
        sys::start_session();
        cgroup::join(spec.cgroups.iter().map(PathBuf::as_path))?;
        if spec.terminal == Terminal::Pty {
            sys::set_controlling_terminal()
                .map_err(|error| StartFailure::from_io(StartStage::Terminal, &error, "controlling terminal"))?;
        }
        program::apply_limits(&spec.command)?;
        program::switch_user(&spec.command)
    };
    match prepare() {
        Err(failure) => failure,
        Ok(()) => program::execute(&spec.command, None),
    }
}

fn become_task(
    spec: &TaskSpec,
    launcher: Option<&Launcher>,
    initial_cgroup: Option<&Path>,
    streams: &[Option<OwnedFd>; 3],
    socket: &UnixStream,
) -> Result<Infallible, StartFailure> {
    sys::start_session();
    // A child inherits the cgroups of the executor's systemd unit.
    let cgroups_to_join =
        spec.cgroups.iter().filter(|cgroup| cgroup.owner != CgroupOwner::Unit).map(|cgroup| &*cgroup.directory);
    cgroup::join(cgroups_to_join.filter(|directory| Some(*directory) != initial_cgroup))?;
    // The executor's standard streams are /dev/null, which streams without a pipe inherit.
    for (target_fd, stream) in (0..).zip(streams) {
        if let Some(stream) = stream {
            sys::duplicate_to(stream, target_fd)
                .map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "standard streams"))?;
        }
    }
    // Close the executor's directories, or the task's working directory could reach them through /proc/self/fd.
    sys::close_all_but(socket);
    if let Some(launcher) = launcher {
        // The launcher must not keep the executor's protection from the OOM killer.
        drop(program::set_oom_score(spec.command.oom_score_adj));
        handshake::die_with_executor(socket)?;
        return Err(launcher.execute(socket));
    }
    program::apply_limits(&spec.command)?;
    program::switch_user(&spec.command)?;
    handshake::die_with_executor(socket)?;
    Err(program::execute(&spec.command, None))
}
