//! `job periodic force`: launches a periodic job now.

use nomadd_api::Request;
use nomadd_model::PeriodicForceResponse;

use super::super::{read, resolve};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::Outcome;
use crate::monitor;
use crate::text::Length;

/// Which job.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The job's id or the beginning of it
    job: Vec<String>,
    /// Return at once, do not monitor
    #[arg(long)]
    detach: bool,
    /// Show whole ids
    #[arg(long)]
    verbose: bool,
}

/// Launches it.
pub async fn run(args: Args, context: Context) -> Outcome {
    let prefix = arguments::one(&args.job, "<job id>", "job periodic force")?;
    let found = resolve::parent(&context.client, prefix, "periodic", |job| job.periodic).await?;
    let context = Context { client: found.client.clone(), ..context };
    let request = Request::put(found.path("/periodic/force"));
    let answer: PeriodicForceResponse =
        read::get(&context, request, &format!("forcing periodic job {:?}", found.id)).await?;
    if args.detach {
        println!("Force periodic successful\nEvaluation ID: {}", answer.eval_id);
        return Ok(0);
    }
    monitor::evaluation(&context, &answer.eval_id.to_string(), Length::of(args.verbose)).await
}
