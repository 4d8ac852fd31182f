//! Captures the cause of a failure for the task event. libcontainer returns only the outermost error of the container's
//! process, such as "failed to prepare rootfs", and logs the details.

use std::fmt::{self, Write as _};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use libcontainer::error::LibcontainerError;
use nomadd_executor::handshake;
use nomadd_executor::report::{StartFailure, StartStage};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

/// Reports a panic to the executor (the per-task monitor process) instead of writing it to the task's log.
pub fn report_panics(socket: &UnixStream) {
    let Ok(socket) = socket.try_clone() else { return };
    std::panic::set_hook(Box::new(move |panic| {
        handshake::report_and_exit(&socket, &StartFailure::from_message(StartStage::Launcher, panic))
    }));
}

/// The errors that libcontainer logs in the descendants of this process, the launcher.
pub struct ErrorLog(PathBuf);

impl ErrorLog {
    /// Starts collecting them in a new file.
    pub fn install(path: &Path) -> io::Result<Self> {
        let file = File::options().append(true).create_new(true).open(path)?;
        tracing::subscriber::set_global_default(Collector { file, launcher_pid: std::process::id() })
            .map_err(io::Error::other)?;
        Ok(Self(path.to_owned()))
    }

    /// Returns the failure to report. The first logged error is the innermost one.
    pub fn to_start_failure(&self, error: &LibcontainerError) -> StartFailure {
        match (fs::read_to_string(&self.0).unwrap_or_default().lines().next(), error) {
            (Some(cause), _) => StartFailure::from_message(StartStage::ContainerRuntime, cause),
            (None, LibcontainerError::InvalidSpec(error)) => {
                StartFailure::from_message(StartStage::ContainerRuntime, error)
            }
            // A process could not be created or was killed, so another attempt may succeed.
            (None, error) => StartFailure::from_message(StartStage::Launcher, error),
        }
    }
}

/// Replaces each `Os { code: 2, kind: NotFound, message: "…" }`, the debug form of an I/O error, with its message.
fn simplify_os_errors(line: &str) -> String {
    let mut parts = line.split("Os { code: ");
    let mut simplified = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let message = part.split_once("message: \"").and_then(|(_, rest)| rest.split_once("\" }"));
        simplified.extend(message.map_or([part, ""], <[&str; 2]>::from));
    }
    simplified
}

struct Collector {
    file: File,
    launcher_pid: u32,
}

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::ERROR
    }

    fn event(&self, event: &Event<'_>) {
        if std::process::id() == self.launcher_pid {
            return;
        }
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _ = match field.name() {
                "message" => write!(line, "{value:?}"),
                name => write!(line, ", {name}: {value:?}"),
            };
        });
        drop((&self.file).write_all(format!("{}\n", simplify_os_errors(&line).replace('\n', " ")).as_bytes()));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_io_errors_are_reduced_to_their_message() {
        let line = format!("mount failed, err: Io({:?})", io::Error::from_raw_os_error(2));
        assert_eq!(simplify_os_errors(&line), "mount failed, err: Io(No such file or directory)");
    }
}
