//! `nomadd-launcher`: creates one container with libcontainer and exits, or mounts the volumes of a task without a
//! container and executes that task. The executor (the per-task monitor process) starts it in the task's cgroups
//! (`nomadd_executor::handshake`).
//!
//! It is a separate binary because libcontainer forks and changes namespaces, which a multi-threaded process must not
//! do.

mod cgroup_guard;
mod config;
mod container;
mod diagnostics;
mod init;
mod mirror;
mod paths;
mod plan;
mod scratch;
mod volumes;

use std::convert::Infallible;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;

use nix::sched::{CloneFlags, unshare};
use nomadd_executor::record::KeyValueRecord;
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::TaskSpec;
use nomadd_executor::{CONTROL_FD, handshake, program, sys};

use crate::volumes::Volumes;

fn main() -> ExitCode {
    let Some(socket) =
        sys::take_inherited_fd(CONTROL_FD).map(UnixStream::from).filter(|stream| stream.local_addr().is_ok())
    else {
        eprintln!("nomadd-launcher {} is started by nomadd, not by hand", env!("CARGO_PKG_VERSION"));
        return ExitCode::from(2);
    };
    diagnostics::report_panics(&socket);
    let socket = Rc::new(socket);
    match launch(&socket) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => handshake::report_and_exit(&socket, &failure),
    }
}

fn launch(socket: &Rc<UnixStream>) -> Result<(), StartFailure> {
    let record =
        KeyValueRecord::receive(&**socket).map_err(|error| StartFailure::from_message(StartStage::Spec, error))?;
    let mut spec =
        TaskSpec::from_record(&record).map_err(|error| StartFailure::from_message(StartStage::Spec, error))?;
    // Every mount from here on is in this namespace, which the kernel removes with its last process.
    unshare(CloneFlags::CLONE_NEWNS)
        .map_err(Into::into)
        .map_err(StartFailure::in_container_step("create a mount namespace"))?;
    match spec.container.take() {
        Some(container) => handshake::send_created(socket, container::create(*container, spec, socket)?),
        None => exec_host_task(&spec, socket).map(|never| match never {}),
    }
}

/// Executes a task without a container, with mounts that only it and its children see.
fn exec_host_task(spec: &TaskSpec, socket: &UnixStream) -> Result<Infallible, StartFailure> {
    let open = |path| {
        paths::open_o_path(Path::new(path)).map_err(StartFailure::in_container_step(format_args!("open {path}")))
    };
    let proc = open("/proc")?;
    Volumes::prepare(plan::for_host_task(&spec.mounts))?.install(&open("/")?, &proc)?;
    drop(proc);
    handshake::send_created(socket, nix::unistd::getpid().as_raw())?;
    handshake::await_start(socket)?;
    program::apply_limits(&spec.command)?;
    program::switch_user(&spec.command)?;
    handshake::die_with_executor(socket)?;
    Err(program::execute(&spec.command, None))
}
