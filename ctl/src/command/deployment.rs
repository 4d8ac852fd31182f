//! The `deployment` command group.

pub mod change;
pub mod list;
pub mod promote;
pub mod status;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;
use change::Change;

/// The `deployment` subcommands.
#[derive(Debug, Subcommand)]
pub enum Deployment {
    /// Mark a deployment as failed
    Fail(change::Args),
    /// List deployments
    List(list::Args),
    /// Pause a deployment
    Pause(change::Args),
    /// Promote the canaries of a deployment
    Promote(promote::Args),
    /// Resume a paused deployment
    Resume(change::Args),
    /// Show the status of a deployment
    Status(status::Args),
    /// Unblock a deployment that waits for other regions
    Unblock(change::Args),
}

impl Deployment {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Fail(args) => change::run(args, Change::Fail, context).await,
            Self::List(args) => list::run(args, context).await,
            Self::Pause(args) => change::run(args, Change::Pause, context).await,
            Self::Promote(args) => promote::run(args, context).await,
            Self::Resume(args) => change::run(args, Change::Resume, context).await,
            Self::Status(args) => status::run(args, context).await,
            Self::Unblock(args) => change::run(args, Change::Unblock, context).await,
        }
    }
}
