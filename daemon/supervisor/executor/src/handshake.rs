//! The handshake between the executor (the per-task monitor process) and the task's process, over a close-on-exec
//! socket. The launcher is the helper program that creates a container.
//!
//! 1. The executor sends the launcher the task's specification.
//! 2. The launcher responds with `created` and the task's process ID, or with `failed`.
//! 3. The executor sends `start` once the launcher has exited, so a launcher that crashes never leaves a running task.
//! 4. The task's process executes the program, which closes the socket, or responds with `failed`.
//!
//! A task that needs no launcher takes only the last step.

use std::io;
use std::os::unix::net::UnixStream;

use crate::record::KeyValueRecord;
use crate::report::{StartFailure, StartStage};
use crate::sys;

const CREATED: &str = "created";
const START: &str = "start";

/// Reports the ID of the task's process.
pub fn send_created(socket: &UnixStream, pid: i32) -> Result<(), StartFailure> {
    let mut record = KeyValueRecord::new(CREATED);
    record.push("pid", pid);
    record.send(socket).map_err(socket_error)
}

/// Reads the launcher's response; `None` if it has sent none.
pub fn receive_created(socket: &UnixStream) -> Result<Option<i32>, StartFailure> {
    match KeyValueRecord::receive(socket) {
        Ok(record) if record.kind() == CREATED => Ok(record.get("pid").ok().flatten()),
        Ok(record) => Err(parse_failure(&record)),
        Err(_) => Ok(None),
    }
}

/// Sends `start`, which lets the task's process continue.
pub fn send_start(socket: &UnixStream) -> Result<(), StartFailure> {
    KeyValueRecord::new(START).send(socket).map_err(|_| {
        StartFailure::from_message(StartStage::Launcher, "the new process died before it started the task")
    })
}

/// Waits for the executor's `start` message.
pub fn await_start(socket: &UnixStream) -> Result<(), StartFailure> {
    KeyValueRecord::receive(socket).map(drop).map_err(socket_error)
}

/// Waits until the program runs.
pub fn await_exec(socket: &UnixStream) -> Result<(), StartFailure> {
    match KeyValueRecord::receive(socket) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        Err(error) => Err(socket_error(error)),
        Ok(record) => Err(parse_failure(&record)),
    }
}

/// Has the kernel kill this process when the executor, its parent, dies. A change of user clears the setting.
pub fn die_with_executor(socket: &UnixStream) -> Result<(), StartFailure> {
    sys::die_with_parent().map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "parent death signal"))?;
    if sys::is_peer_closed(socket) {
        sys::exit_now(137);
    }
    Ok(())
}

/// Reports a start failure and exits.
pub fn report_and_exit(socket: &UnixStream, failure: &StartFailure) -> ! {
    drop(failure.to_record().send(socket));
    sys::exit_now(127)
}

fn parse_failure(record: &KeyValueRecord) -> StartFailure {
    StartFailure::from_record(record).unwrap_or_else(|error| StartFailure::from_message(StartStage::Spec, error))
}

fn socket_error(error: io::Error) -> StartFailure {
    StartFailure::from_io(StartStage::Fork, &error, "start report")
}
