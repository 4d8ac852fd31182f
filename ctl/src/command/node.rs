//! The `node` command group.

pub mod config;
pub mod drain;
pub mod eligibility;
pub mod list;
pub mod meta;
pub mod pool;
pub mod status;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `node` subcommands.
#[derive(Debug, Subcommand)]
pub enum Node {
    /// Show or update the client's list of servers
    Config(config::Args),
    /// Enable or disable drain mode on a node
    Drain(drain::Args),
    /// Make a node eligible or ineligible for scheduling
    Eligibility(eligibility::Args),
    /// Show or change a node's metadata
    #[command(subcommand)]
    Meta(meta::Meta),
    /// Manage node pools
    #[command(subcommand)]
    Pool(pool::Pool),
    /// List nodes, or show the status of one
    Status(status::Args),
}

impl Node {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Config(args) => config::run(args, context).await,
            Self::Drain(args) => drain::run(args, context).await,
            Self::Eligibility(args) => eligibility::run(args, context).await,
            Self::Meta(command) => command.run(context).await,
            Self::Pool(command) => command.run(context).await,
            Self::Status(args) => status::run(args, context).await,
        }
    }
}
