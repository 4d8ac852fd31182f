//! The `eval` command group.

pub mod delete;
pub mod list;
pub mod status;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `eval` subcommands.
#[derive(Debug, Subcommand)]
pub enum Eval {
    /// Delete evaluations
    Delete(delete::Args),
    /// List evaluations
    List(list::Args),
    /// Show the status of an evaluation
    Status(status::Args),
}

impl Eval {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Delete(args) => delete::run(args, context).await,
            Self::List(args) => list::run(args, context).await,
            Self::Status(args) => status::run(args, context).await,
        }
    }
}
