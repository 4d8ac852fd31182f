//! System endpoints: garbage collection and reconciliation of job summaries.

use nomadd_state::Command;

use crate::caller::Caller;
use crate::error::EndpointResult;
use crate::leader::{AgePolicy, collect_all_garbage};
use crate::server::Server;

/// Collects all terminal objects, whatever their age.
pub async fn collect_garbage(server: &Server, _caller: &Caller) -> EndpointResult<()> {
    collect_all_garbage(server, AgePolicy::Any).await
}

/// Recomputes the summaries of all jobs.
pub async fn reconcile_summaries(server: &Server, _caller: &Caller) -> EndpointResult<u64> {
    Ok(server.commit(Command::JobSummariesReconcile).await?.index)
}
