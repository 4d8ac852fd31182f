//! `job allocs`: lists the allocations of a job.

use nomadd_api::Request;
use serde_json::Value;

use super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::CommandResult;
use crate::output::OutputFlags;
use crate::show::allocations;
use crate::text;

/// Arguments of `job allocs`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Include allocations of earlier jobs with the same ID
    #[arg(long)]
    all: bool,
    /// Show full IDs and timestamps
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job allocs")?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    if args.output.is_machine_readable() {
        let request = Request::get(resolved.api_path("/allocations")).query("all", if args.all { "true" } else { "" });
        let mut value: Value = requests::call(&context, request, "retrieving allocations").await?;
        allocations::sort_json_newest_first(&mut value);
        print!("{}", args.output.render(&value)?.unwrap_or_default());
        return Ok(0);
    }
    let list = requests::fetch_allocations(&resolved, &context, args.all).await?;
    println!("{}", allocations::table(&list, args.verbose, text::now()));
    Ok(0)
}
