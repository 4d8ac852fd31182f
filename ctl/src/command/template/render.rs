//! `template render`: print a template with the cluster's services and variables.

use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// The arguments.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print it again whenever its data changes
    #[arg(long)]
    watch: bool,
    /// The template, or - for standard input
    #[arg(value_name = "FILE")]
    file: String,
}

/// Runs the command.
pub async fn run(args: Args, _context: Context) -> Outcome {
    let Args { watch: _watch, file } = args;
    Err(Failure::new(format!("Error rendering {file}: this build has no template engine")))
}
