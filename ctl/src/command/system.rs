//! The `system` command group: garbage collection and reconciliation on demand.

use clap::Subcommand;
use nomadd_api::Request;

use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// The `system` subcommands.
#[derive(Debug, Subcommand)]
pub enum System {
    /// Run garbage collection
    Gc,
    /// Reconcile derived state
    #[command(subcommand)]
    Reconcile(Reconcile),
}

/// The `system reconcile` subcommands.
#[derive(Debug, Subcommand)]
pub enum Reconcile {
    /// Recompute the summaries of all jobs
    Summaries,
}

impl System {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        let (path, action) = match self {
            Self::Gc => ("/v1/system/gc", "running system garbage-collection"),
            Self::Reconcile(Reconcile::Summaries) => {
                ("/v1/system/reconcile/summaries", "running system summary reconciliation")
            }
        };
        context.client.bytes(Request::put(path)).await.map_err(|error| Failure::from_api_error(action, &error))?;
        Ok(0)
    }
}
