//! `deployment promote`: promotes the canaries of all or some groups.

use nomadd_api::{ApiError, Request};
use nomadd_model::{DeploymentPromoteRequest, DeploymentUpdateResponse};

use super::change;
use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text::IdLength;

/// Arguments of `deployment promote`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Deployment ID or prefix
    deployment: Vec<String>,
    /// Promote only this group; can be repeated
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.deployment, "<deployment id>", "deployment promote")?;
    let id_length = IdLength::from_verbose(args.verbose);
    let deployment = find::deployment(&context, prefix, id_length).await?;
    let context = find::with_namespace(&context, &deployment.namespace);
    let id = deployment.id.to_string();
    let to_failure = |error: ApiError| Failure::from_api_error("promoting deployment", &error);
    let body = DeploymentPromoteRequest { deployment_id: id.clone(), all: args.group.is_empty(), groups: args.group };
    let request = Request::put(format!("/v1/deployment/promote/{id}")).json(&body).map_err(to_failure)?;
    let response = context.client.call::<DeploymentUpdateResponse>(request).await.map_err(to_failure)?.value;
    change::monitor_evaluation(&response, args.detach, id_length, &context).await
}
