//! The `server` command group.

pub mod force_leave;
pub mod join;
pub mod members;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `server` subcommands.
#[derive(Debug, Subcommand)]
pub enum Server {
    /// Force a failed server into the left state
    ForceLeave(force_leave::Args),
    /// Join this server to other servers
    Join(join::Args),
    /// List the servers
    Members(members::Args),
}

impl Server {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::ForceLeave(args) => force_leave::run(args, context).await,
            Self::Join(args) => join::run(args, context).await,
            Self::Members(args) => members::run(args, context).await,
        }
    }
}
