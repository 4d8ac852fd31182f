//! `job promote`: promotes the canaries of a job's latest deployment.

use nomadd_api::Request;
use nomadd_model::{Deployment, DeploymentPromoteRequest, DeploymentUpdateResponse};

use super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `job promote`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Promote only this group; can be repeated
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job id>", "job promote")?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let request = Request::get(resolved.api_path("/deployment"));
    let newest: Option<Deployment> = requests::call(&context, request, "retrieving deployments").await?;
    let newest = newest.ok_or_else(|| Failure::new(format!("Job {:?} has no deployment to promote", resolved.id)))?;
    let body = DeploymentPromoteRequest {
        deployment_id: newest.id.to_string(),
        all: args.groups.is_empty(),
        groups: args.groups.clone(),
    };
    let request = Request::put(format!("/v1/deployment/promote/{}", newest.id));
    let action = format!("promoting deployment \"{}\" for job {:?}", newest.id, resolved.id);
    let response: DeploymentUpdateResponse = requests::call_with_body(&context, request, &body, &action).await?;
    if args.detach {
        println!("Evaluation ID: {}", response.eval_id);
        return Ok(0);
    }
    monitor::follow_evaluation(&context, &response.eval_id.to_string(), IdLength::from_verbose(args.verbose)).await
}
