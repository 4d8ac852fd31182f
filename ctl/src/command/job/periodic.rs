//! The `job periodic` command group.

pub mod force;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `job periodic` subcommands.
#[derive(Debug, Subcommand)]
pub enum Periodic {
    /// Launch a periodic job now
    Force(force::Args),
}

impl Periodic {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Force(args) => force::run(args, context).await,
        }
    }
}
