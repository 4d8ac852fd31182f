//! `nomadd-executor`: one process per task. The supervisor starts it with a connection to the agent on descriptor 3, or
//! on standard input under systemd. It reads a specification from there, starts the task, writes its logs, forwards
//! signals and records the exit status. It outlives the agent; see `run.rs`.
//!
//! As an exec helper, it joins a task's cgroups and executes a command. With the argument `netns`, it creates a network
//! namespace and exits. `nomadd-launcher` creates containers (see `launcher.rs`), and `enter.rs` joins them for exec
//! sessions.
//!
//! `direct.rs` in `nomadd-supervisor` has the measurements behind using a separate binary instead of re-executing
//! nomadd.

mod control;
mod enter;
mod journal;
mod launch;
mod launcher;
mod output;
mod run;
mod seal;
mod streams;
mod unit;

use std::io;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use nomadd_executor::record::Record;
use nomadd_executor::report::{Failed, Stage};
use nomadd_executor::spec::{ExecSpec, TaskSpec};
use nomadd_executor::{CONTROL_FD, UNIT_ARGUMENT, netns, sys};

fn main() -> ExitCode {
    let argument = std::env::args_os().nth(1);
    if argument.as_ref().is_some_and(|word| word == netns::ARGUMENT) {
        return make_namespace();
    }
    // Re-execute from a read-only mount first, before anything has been read from the agent.
    let sealed = seal::seal();
    let as_unit = argument.is_some_and(|word| word == UNIT_ARGUMENT);
    let control = if as_unit { sys::take_standard_input().ok() } else { sys::inherited(CONTROL_FD) };
    let Some(control) = control.map(UnixStream::from) else {
        eprintln!("nomadd-executor {} is started by nomadd, not by hand", env!("CARGO_PKG_VERSION"));
        return ExitCode::from(2);
    };
    sys::close_from(CONTROL_FD + 1);
    let record = match Record::receive(&control) {
        Ok(record) => record,
        // The agent died before sending a specification.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return ExitCode::SUCCESS,
        Err(error) => return reject(&control, &error.to_string()),
    };
    if let Err(error) = sealed {
        return reject(&control, &format!("cannot protect its own binary from containers: {error}"));
    }
    match record.kind().as_str() {
        "task" => match TaskSpec::from_record(&record) {
            Ok(spec) => run::run(spec, control),
            Err(error) => reject(&control, &error.to_string()),
        },
        "exec" => match ExecSpec::from_record(&record) {
            Ok(spec) => {
                let failed = match &spec.inside {
                    None => launch::exec(&spec),
                    Some(inside) => match enter::exec(&spec, inside) {
                        Ok(enter::Outcome::Ended(code)) => sys::exit_now(code),
                        Ok(enter::Outcome::Child(failed)) | Err(failed) => failed,
                    },
                };
                drop(failed.to_record().send(&control));
                ExitCode::from(127)
            }
            Err(error) => reject(&control, &error.to_string()),
        },
        kind => reject(&control, &format!("unknown kind {kind:?}")),
    }
}

/// Creates a network namespace, which the multi-threaded agent cannot do itself.
fn make_namespace() -> ExitCode {
    let created = match std::env::args_os().nth(2) {
        Some(path) => netns::make(path.as_ref()),
        None => Err("the path is missing".to_owned()),
    };
    match created {
        Ok(()) => ExitCode::SUCCESS,
        Err(step) => {
            eprintln!("{step}");
            ExitCode::FAILURE
        }
    }
}

fn reject(control: &UnixStream, what: &str) -> ExitCode {
    let failed = Failed { stage: Stage::Spec, errno: 0, what: what.to_owned() };
    drop(failed.to_record().send(control));
    ExitCode::from(2)
}
