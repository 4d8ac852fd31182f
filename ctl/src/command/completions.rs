//! `completions SHELL`: generates the shell completions that packages install.

use clap_complete::Shell;

use crate::failure::CommandResult;

/// Arguments of `completions`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// bash, elvish, fish, powershell or zsh
    shell: Shell,
}

/// Writes the completions to standard output.
pub fn run(args: Args) -> CommandResult {
    clap_complete::generate(args.shell, &mut crate::cli::command_tree(), "nomadctl", &mut std::io::stdout());
    Ok(0)
}
