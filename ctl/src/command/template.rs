//! The group `template`: try a template against the live cluster. An addition to Nomad's commands.

pub mod render;
mod source;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::Outcome;

/// A command about templates.
#[derive(Debug, Subcommand)]
pub enum Template {
    /// Print a template as a task would get it
    Render(render::Args),
}

impl Template {
    /// Runs the command.
    pub async fn run(self, context: Context) -> Outcome {
        match self {
            Self::Render(args) => render::run(args, context).await,
        }
    }
}
