//! `job periodic force`: launches a periodic job now.

use nomadd_api::Request;
use nomadd_model::PeriodicForceResponse;

use super::super::{requests, resolve};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::CommandResult;
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `job periodic force`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job id>", "job periodic force")?;
    let resolved = resolve::parent_job(&context.client, prefix, "periodic", |job| job.periodic).await?;
    let context = Context { client: resolved.client.clone(), ..context };
    let request = Request::put(resolved.api_path("/periodic/force"));
    let response: PeriodicForceResponse =
        requests::call(&context, request, &format!("forcing periodic job {:?}", resolved.id)).await?;
    if args.detach {
        println!("Force periodic successful\nEvaluation ID: {}", response.eval_id);
        return Ok(0);
    }
    monitor::follow_evaluation(&context, &response.eval_id.to_string(), IdLength::from_verbose(args.verbose)).await
}
