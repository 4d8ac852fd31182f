//! `man DIRECTORY`: generates the man pages that packages install, one per command.

use std::path::PathBuf;

use crate::failure::{CommandResult, Failure};

/// Arguments of `man`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Output directory, which must exist
    directory: PathBuf,
}

/// Runs the command.
pub fn run(args: Args) -> CommandResult {
    clap_mangen::generate_to(crate::cli::command_tree(), &args.directory)
        .map_err(|error| Failure::new(format!("Error writing man pages to {}: {error}", args.directory.display())))?;
    Ok(0)
}
