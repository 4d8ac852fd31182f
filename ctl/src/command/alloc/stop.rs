//! `alloc stop`: stops an allocation and monitors its replacement.

use nomadd_api::Request;
use nomadd_model::AllocStopResponse;

use super::select;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `alloc stop`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Allocation ID or prefix
    allocation: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Skip the shutdown_delay of groups and tasks
    #[arg(long)]
    no_shutdown_delay: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.allocation, "<alloc-id>", "alloc stop")?;
    let id_length = IdLength::from_verbose(args.verbose);
    let selected = select::allocation(&context, prefix, id_length).await?;
    let request = Request::post(format!("/v1/allocation/{}/stop", selected.id))
        .query("no_shutdown_delay", if args.no_shutdown_delay { "true" } else { "" });
    let response = selected.client.call::<AllocStopResponse>(request).await;
    let response = response.map_err(|error| Failure::from_api_error("stopping allocation", &error))?.value;
    let eval_id = response.eval_id.to_string();
    if args.detach {
        println!("{eval_id}");
        return Ok(0);
    }
    let context = Context { client: selected.client, ..context };
    monitor::follow_evaluation(&context, &eval_id, id_length).await
}
