//! Reads a job's task output from the systemd journal, for the HTTP API. The `supervisor` crate, which runs task
//! processes, implements both the reading and the writing.

pub use nomadd_supervisor::journal::{FollowMode, JournalError, JournalReader, Query};

use crate::client::Client;

impl Client {
    /// The lines of a job's tasks that ran on this node, whether its allocations are still known or not.
    pub fn journal(&self, query: Query) -> Result<JournalReader, JournalError> {
        match self.0.context.config.journal {
            nomadd_supervisor::JournalMode::FilesAndJournal => JournalReader::open(query),
            nomadd_supervisor::JournalMode::FilesOnly => Err(JournalError::Disabled),
        }
    }
}
