//! Top-level aliases that Nomad keeps for older commands, such as `logs`, `exec`, `alloc-status` and `server-members`.

use clap::Subcommand;

use super::{alloc, eval, node, operator, server};
use crate::context::Context;
use crate::failure::CommandResult;

/// Top-level aliases of subcommands.
#[derive(Debug, Subcommand)]
pub enum Alias {
    /// Run a command inside a task
    Exec(alloc::exec::Args),
    /// List and read the files of an allocation
    Fs(alloc::fs::Args),
    /// Show the logs of a task
    Logs(alloc::logs::Args),
    /// Show the status of an allocation
    #[command(hide = true)]
    AllocStatus(alloc::status::Args),
    /// Show or update the client's list of servers
    #[command(hide = true)]
    ClientConfig(node::config::Args),
    /// Capture the state, metrics and logs of the cluster into one archive
    #[command(hide = true)]
    Debug(operator::debug::Args),
    /// Show the status of an evaluation
    #[command(hide = true)]
    EvalStatus(eval::status::Args),
    /// Enable or disable drain mode on a node
    #[command(hide = true)]
    NodeDrain(node::drain::Args),
    /// List nodes, or show the status of one
    #[command(hide = true)]
    NodeStatus(node::status::Args),
    /// Force a failed server into the left state
    #[command(hide = true)]
    ServerForceLeave(server::force_leave::Args),
    /// Join this server to other servers
    #[command(hide = true)]
    ServerJoin(server::join::Args),
    /// List the servers
    #[command(hide = true)]
    ServerMembers(server::members::Args),
}

impl Alias {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Exec(args) => alloc::exec::run(args, context).await,
            Self::Fs(args) => alloc::fs::run(args, context).await,
            Self::Logs(args) => alloc::logs::run(args, context).await,
            Self::AllocStatus(args) => alloc::status::run(args, context).await,
            Self::ClientConfig(args) => node::config::run(args, context).await,
            Self::Debug(args) => operator::debug::run(args, context).await,
            Self::EvalStatus(args) => eval::status::run(args, context).await,
            Self::NodeDrain(args) => node::drain::run(args, context).await,
            Self::NodeStatus(args) => node::status::run(args, context).await,
            Self::ServerForceLeave(args) => server::force_leave::run(args, context).await,
            Self::ServerJoin(args) => server::join::run(args, context).await,
            Self::ServerMembers(args) => server::members::run(args, context).await,
        }
    }
}
