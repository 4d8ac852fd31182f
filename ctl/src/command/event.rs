//! The `event` command group, which Nomad does not have.

pub mod stream;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `event` subcommands.
#[derive(Debug, Subcommand)]
pub enum Event {
    /// Stream events, one per line
    Stream(stream::Args),
}

impl Event {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Stream(args) => stream::run(args, context).await,
        }
    }
}
