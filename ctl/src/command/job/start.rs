//! `job start`: starts a stopped job by registering its latest version that was not stopped.

use nomadd_api::Request;
use nomadd_model::{Job, JobRegisterResponse};
use serde_json::{Value, json};

use super::{requests, run};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `job start`.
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
    let prefix = arguments::exactly_one(&args.job, "<job>", "job start")?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let job: Job = requests::call(&context, Request::get(resolved.api_path("")), "querying job").await?;
    if !job.stop {
        return Err(Failure::new(format!("Job {:?} has not been stopped", resolved.id)));
    }
    let mut response: Value =
        requests::call(&context, Request::get(resolved.api_path("/versions")), "retrieving job versions").await?;
    let versions = response["Versions"].as_array_mut().map(std::mem::take).unwrap_or_default();
    let last_not_stopped = versions.into_iter().find(|version| version["Stop"] != true);
    // If no such version is retained, the stopped version is used.
    let mut job_to_start = match last_not_stopped {
        Some(version) => version,
        None => requests::call(&context, Request::get(resolved.api_path("")), "querying job").await?,
    };
    let request = Request::get(resolved.api_path("/submission")).query("version", job_to_start["Version"].to_string());
    let submission = context.client.call::<Value>(request).await.map(|response| response.value).unwrap_or_default();
    job_to_start["Stop"] = json!(false);
    let body = json!({ "Job": job_to_start, "Submission": submission });
    let response: JobRegisterResponse =
        requests::call_with_body(&context, Request::put("/v1/jobs"), &body, "submitting job").await?;
    run::print_server_warnings(&response.warnings, &context);
    if args.detach || response.eval_id.is_none() {
        println!("Job registration successful");
        if response.eval_id.is_some() {
            println!("Evaluation ID: {}", response.eval_id);
        }
        return Ok(0);
    }
    monitor::follow_evaluation(&context, &response.eval_id.to_string(), IdLength::from_verbose(args.verbose)).await
}
