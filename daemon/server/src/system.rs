//! The system's housekeeping on demand: remove what is over, count the summaries anew.

use nomadd_state::Command;

use crate::caller::Caller;
use crate::error::EndpointResult;
use crate::leader::{AgePolicy, collect};
use crate::server::Server;

/// Removes everything that is over, whatever its age.
pub async fn collect_garbage(server: &Server, _caller: &Caller) -> EndpointResult<()> {
    collect(server, AgePolicy::Any).await
}

/// Counts the summaries of all jobs anew.
pub async fn reconcile_summaries(server: &Server, _caller: &Caller) -> EndpointResult<u64> {
    Ok(server.commit(Command::JobSummariesReconcile).await?.index)
}
