//! `nomadd-executor`: the monitor process of one task. The agent starts it with a connection on descriptor 3, or on
//! standard input when it runs as a systemd unit. It reads a specification from there, starts the task, writes its
//! logs, forwards signals and records the exit status. It outlives the agent; see `run.rs`.
//!
//! As the helper for `alloc exec`, it joins a task's cgroups and executes a command. With the argument `netns`, it
//! creates a network namespace and exits. `nomadd-launcher` creates containers (see `launcher.rs`), and `enter.rs`
//! joins them for exec sessions.
//!
//! `direct.rs` in `nomadd-supervisor` has the measurements behind using a separate binary instead of re-executing
//! nomadd.

mod control;
mod enter;
mod journal;
mod launch;
mod launcher;
mod output;
mod read_only_exec;
mod run;
mod streams;
mod unit;

use std::io;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use nomadd_executor::record::KeyValueRecord;
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::{ExecSpec, TaskSpec};
use nomadd_executor::{CONTROL_FD, SYSTEMD_MODE_ARGUMENT, netns, sys};

fn main() -> ExitCode {
    let argument = std::env::args_os().nth(1);
    if argument.as_ref().is_some_and(|arg| arg == netns::ARGUMENT) {
        return create_network_namespace();
    }
    // Re-execute from a read-only mount first, before anything has been read from the agent.
    let reexec_result = read_only_exec::reexec_read_only();
    let is_systemd_unit = argument.is_some_and(|arg| arg == SYSTEMD_MODE_ARGUMENT);
    let control = if is_systemd_unit { sys::take_stdin_socket().ok() } else { sys::take_inherited_fd(CONTROL_FD) };
    let Some(control) = control.map(UnixStream::from) else {
        eprintln!("nomadd-executor {} is started by nomadd, not by hand", env!("CARGO_PKG_VERSION"));
        return ExitCode::from(2);
    };
    sys::close_from(CONTROL_FD + 1);
    let record = match KeyValueRecord::receive(&control) {
        Ok(record) => record,
        // The agent died before sending a specification.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return ExitCode::SUCCESS,
        Err(error) => return reject(&control, &error.to_string()),
    };
    if let Err(error) = reexec_result {
        return reject(&control, &format!("cannot protect its own binary from containers: {error}"));
    }
    match record.kind().as_str() {
        "task" => match TaskSpec::from_record(&record) {
            Ok(spec) => run::run(spec, control),
            Err(error) => reject(&control, &error.to_string()),
        },
        "exec" => match ExecSpec::from_record(&record) {
            Ok(spec) => {
                let failure = match &spec.target {
                    None => launch::exec(&spec),
                    Some(target) => match enter::exec(&spec, target) {
                        Ok(enter::ForkOutcome::Exited(code)) => sys::exit_now(code),
                        Ok(enter::ForkOutcome::ChildFailed(failure)) | Err(failure) => failure,
                    },
                };
                drop(failure.to_record().send(&control));
                ExitCode::from(127)
            }
            Err(error) => reject(&control, &error.to_string()),
        },
        kind => reject(&control, &format!("unknown kind {kind:?}")),
    }
}

/// Creates a network namespace, which the multi-threaded agent cannot do itself.
fn create_network_namespace() -> ExitCode {
    let result = match std::env::args_os().nth(2) {
        Some(path) => netns::create(path.as_ref()),
        None => Err("the path is missing".to_owned()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn reject(control: &UnixStream, reason: &str) -> ExitCode {
    let failure = StartFailure { stage: StartStage::Spec, errno: 0, context: reason.to_owned() };
    drop(failure.to_record().send(control));
    ExitCode::from(2)
}
