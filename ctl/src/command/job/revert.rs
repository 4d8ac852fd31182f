//! `job revert`: reverts a job to an earlier version.

use nomadd_api::Request;
use nomadd_model::{JobRegisterResponse, JobRevertRequest, JobVersionsResponse};

use super::{requests, run};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `job revert`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix, followed by a version number or tag
    #[arg(value_name = "JOB VERSION")]
    positionals: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let [prefix, version] = args.positionals.as_slice() else {
        return Err(Failure::usage("This command takes two arguments: <job> <version|tag>", "job revert"));
    };
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let job_version = match version.parse() {
        Ok(number) => number,
        Err(_) => {
            let request = Request::get(resolved.api_path("/versions"));
            let history: JobVersionsResponse = requests::call(&context, request, "retrieving job versions").await?;
            let tagged =
                history.versions.iter().find(|job| job.version_tag.as_ref().is_some_and(|tag| tag.name == *version));
            let unknown_tag = || {
                Failure::new(format!(
                    "Error retrieving job versions: job {:?} has no version with the tag {version:?}",
                    resolved.id
                ))
            };
            tagged.ok_or_else(unknown_tag)?.version
        }
    };
    let body = JobRevertRequest { job_id: resolved.id.clone(), job_version, ..JobRevertRequest::default() };
    let request = Request::put(resolved.api_path("/revert"));
    // Nomad uses this wording for a failed revert.
    let response: JobRegisterResponse =
        requests::call_with_body(&context, request, &body, "retrieving job versions").await?;
    run::print_server_warnings(&response.warnings, &context);
    if response.eval_id.is_none() {
        return Ok(0);
    }
    if args.detach {
        println!("Evaluation ID: {}", response.eval_id);
        return Ok(0);
    }
    monitor::follow_evaluation(&context, &response.eval_id.to_string(), IdLength::from_verbose(args.verbose)).await
}
