//! `version`: prints the version of nomadctl and the Nomad version it is compatible with.

use serde_json::json;

use crate::context::Context;
use crate::failure::CommandResult;
use crate::output::OutputFlags;

/// Arguments of `version`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, _: Context) -> CommandResult {
    let (version, nomad) = crate::cli::VERSION.split_once(' ').unwrap_or((crate::cli::VERSION, ""));
    let nomad = nomad.trim_start_matches("(compatible with Nomad v").trim_end_matches(')');
    match args.output.render(&json!({ "Name": format!("nomadctl v{version}"), "Version": version, "Nomad": nomad }))? {
        Some(rendered) => print!("{rendered}"),
        None => println!("nomadctl v{}", crate::cli::VERSION),
    }
    Ok(0)
}
