//! The `operator` command group.

pub mod api;
pub mod autopilot;
pub mod debug;
pub mod gossip;
pub mod keyring;
pub mod metrics;
pub mod raft;
pub mod scheduler;
pub mod snapshot;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `operator` subcommands.
#[derive(Debug, Subcommand)]
pub enum Operator {
    /// Send any request to the agent's HTTP API
    Api(api::Args),
    /// Inspect and configure Autopilot
    #[command(subcommand)]
    Autopilot(autopilot::Autopilot),
    /// Capture the state, metrics and logs of the cluster into one archive
    Debug(debug::Args),
    /// Manage the gossip encryption keys
    #[command(subcommand)]
    Gossip(gossip::Gossip),
    /// Show the agent's metrics
    Metrics(metrics::Args),
    /// Inspect and change the Raft configuration
    #[command(subcommand)]
    Raft(raft::Raft),
    /// Manage the root keys
    #[command(subcommand)]
    Root(keyring::Root),
    /// Inspect and configure the scheduler
    #[command(subcommand)]
    Scheduler(scheduler::Scheduler),
    /// Save and restore the cluster's state
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
}

impl Operator {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Api(args) => api::run(args, context).await,
            Self::Autopilot(command) => command.run(context).await,
            Self::Debug(args) => debug::run(args, context).await,
            Self::Gossip(command) => command.run(context).await,
            Self::Metrics(args) => metrics::run(args, context).await,
            Self::Raft(command) => command.run(context).await,
            Self::Root(command) => command.run(context).await,
            Self::Scheduler(command) => command.run(context).await,
            Self::Snapshot(command) => command.run(context).await,
        }
    }
}
