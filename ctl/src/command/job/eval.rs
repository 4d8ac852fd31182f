//! `job eval`: forces a new evaluation of a job.

use nomadd_api::Request;
use nomadd_model::{EvalOptions, JobEvaluateRequest, JobRegisterResponse};

use super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::CommandResult;
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `job eval`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Reschedule failed allocations regardless of their reschedule policy
    #[arg(long)]
    force_reschedule: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job eval")?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let body = JobEvaluateRequest {
        eval_options: EvalOptions { force_reschedule: args.force_reschedule },
        job_id: resolved.id.clone(),
        ..JobEvaluateRequest::default()
    };
    let response: JobRegisterResponse =
        requests::call_with_body(&context, Request::put(resolved.api_path("/evaluate")), &body, "evaluating job")
            .await?;
    let id_length = IdLength::from_verbose(args.verbose);
    if args.detach {
        println!("Created eval ID: {:?} ", id_length.format(response.eval_id));
        return Ok(0);
    }
    monitor::follow_evaluation(&context, &response.eval_id.to_string(), id_length).await
}
