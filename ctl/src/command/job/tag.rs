//! The `job tag` command group. A tag names a job version and protects it from garbage collection.

pub mod apply;
pub mod unset;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `job tag` subcommands.
#[derive(Debug, Subcommand)]
pub enum Tag {
    /// Tag a version of a job
    Apply(apply::Args),
    /// Remove a tag from a job version
    Unset(unset::Args),
}

impl Tag {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Apply(args) => apply::run(args, context).await,
            Self::Unset(args) => unset::run(args, context).await,
        }
    }
}
