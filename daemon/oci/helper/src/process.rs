//! Code shared by all subcommands of the image helper, a child process of the agent: resource limits, output to the
//! agent, and the error type.

use std::error::Error;
use std::io::{self, Write as _};

use nomadd_oci::wire::{HelperEvent, Recoverability};
use nomadd_text::{error_chain, without_errno};
use rustix::process::{Resource, Rlimit, setrlimit};
use serde::Serialize;

/// The helper's memory limit in bytes, which bounds endless input from a registry or an archive.
pub const MAX_MEMORY_BYTES: u64 = 512 << 20;

/// An error with a message for the user and its recoverability.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The message.
    pub reason: String,
    /// Whether a retry can succeed.
    pub recoverability: Recoverability,
}

impl Failure {
    /// Creates an error that a retry cannot fix.
    pub fn unrecoverable(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), recoverability: Recoverability::Unrecoverable }
    }

    /// Creates an error that a retry may fix.
    pub fn recoverable(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), recoverability: Recoverability::Recoverable }
    }

    /// Wraps a local error, such as an I/O error, which counts as recoverable.
    pub fn from_local_error(error: impl Error) -> Self {
        Self::recoverable(error_chain(&error))
    }
}

/// Sets this process's resource limits.
pub fn set_resource_limits() -> io::Result<()> {
    let fixed_limit = |max| Rlimit { current: Some(max), maximum: Some(max) };
    setrlimit(Resource::Data, fixed_limit(MAX_MEMORY_BYTES))?;
    // Make the OOM killer pick this process before any task: it handles untrusted input, and the score inherited from
    // the agent is low.
    drop(std::fs::write("/proc/self/oom_score_adj", "1000"));
    // The `copy` subcommand keeps a descriptor open for each directory level.
    let hard_limit = rustix::process::getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit { current: hard_limit.map_or(Some(4096), |hard_limit| Some(hard_limit.min(4096))), maximum: hard_limit },
    )?;
    Ok(setrlimit(Resource::Core, fixed_limit(0))?)
}

/// Writes one JSON line to standard output.
pub fn print_json_line(line: &impl Serialize) {
    let mut text = serde_json::to_vec(line).unwrap_or_default();
    text.push(b'\n');
    let mut stdout = io::stdout().lock();
    // The agent has closed the pipe, so the result is no longer needed.
    if stdout.write_all(&text).and_then(|()| stdout.flush()).is_err() {
        std::process::exit(1);
    }
}

/// Reports a failure to the agent.
pub fn report_failure(Failure { reason, recoverability }: Failure) {
    // The reason may contain untrusted text, so reduce it to one line of bounded length.
    let reason: String =
        without_errno(&reason).chars().map(|c| if c.is_control() { ' ' } else { c }).take(2000).collect();
    print_json_line(&HelperEvent::Failed { reason, recoverability });
}

/// Returns the start of a server's message as one line.
pub fn excerpt(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(200).collect()
}
