//! The `template` command group, which Nomad does not have. It renders templates with the cluster's data.

pub mod render;
mod source;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `template` subcommands.
#[derive(Debug, Subcommand)]
pub enum Template {
    /// Render a template as it would be rendered for a task
    Render(render::Args),
}

impl Template {
    /// Runs the command.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Render(args) => render::run(args, context).await,
        }
    }
}
