//! What all parts of the helper share: its limits, what it says to the daemon, and why something came to nothing.

use std::error::Error;
use std::io::{self, Write as _};

use nomadd_oci::wire::{Event, Recoverability};
use nomadd_text::{error_chain, without_errno};
use rustix::process::{Resource, Rlimit, setrlimit};
use serde::Serialize;

/// How much memory a helper may use, in bytes: a registry or an archive that sends without end meets it.
pub const MAX_MEMORY_BYTES: u64 = 512 << 20;

/// Why something came to nothing: a clause for people, and whether trying again can help.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The clause.
    pub reason: String,
    /// Whether trying again can help.
    pub recoverability: Recoverability,
}

impl Failure {
    /// For ever.
    pub fn unrecoverable(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), recoverability: Recoverability::Unrecoverable }
    }

    /// For now.
    pub fn recoverable(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), recoverability: Recoverability::Recoverable }
    }

    /// Of this host: another try may find it better.
    pub fn host(error: impl Error) -> Self {
        Self::recoverable(error_chain(&error))
    }
}

/// Bounds what this process may use.
pub fn limit() -> io::Result<()> {
    let exactly = |max| Rlimit { current: Some(max), maximum: Some(max) };
    setrlimit(Resource::Data, exactly(MAX_MEMORY_BYTES))?;
    // A host without memory ends this process before any task: what fills it here is a stranger's, and the agent's own score is low.
    drop(std::fs::write("/proc/self/oom_score_adj", "1000"));
    // Copies hold a file open for each folder on the way down.
    let hard = rustix::process::getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit { current: hard.map_or(Some(4096), |hard| Some(hard.min(4096))), maximum: hard },
    )?;
    Ok(setrlimit(Resource::Core, exactly(0))?)
}

/// Says one line.
pub fn emit(line: &impl Serialize) {
    let mut text = serde_json::to_vec(line).unwrap_or_default();
    text.push(b'\n');
    let mut stdout = io::stdout().lock();
    // Nobody listens any more: the work is not wanted.
    if stdout.write_all(&text).and_then(|()| stdout.flush()).is_err() {
        std::process::exit(1);
    }
}

/// Tells the daemon that nothing came of it.
pub fn fail(Failure { reason, recoverability }: Failure) {
    // One line of bounded length, whatever a stranger wrote into it.
    let reason: String = without_errno(&reason)
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .take(2000)
        .collect();
    emit(&Event::Failed { reason, recoverability });
}

/// The beginning of what a server has said, as one line.
pub fn excerpt(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(200).collect()
}
