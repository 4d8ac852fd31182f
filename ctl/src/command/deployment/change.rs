//! `deployment fail`, `pause`, `resume` and `unblock`: change the state of one deployment.

use nomadd_api::{ApiError, Request};
use nomadd_model::{DeploymentPauseRequest, DeploymentStatus, DeploymentUpdateResponse};
use serde_json::json;

use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::monitor;
use crate::text::IdLength;

/// Arguments of the commands that change a deployment's state.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Deployment ID or prefix
    deployment: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// The state change to request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Marks the deployment as failed.
    Fail,
    /// Pauses the deployment.
    Pause,
    /// Resumes a paused deployment.
    Resume,
    /// Continues without waiting for other regions.
    Unblock,
}

impl Change {
    /// Returns the command's name, the phrase for error messages, and the past tense for the confirmation.
    fn wording(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Fail => ("deployment fail", "failing deployment", "failed"),
            Self::Pause => ("deployment pause", "pausing deployment", "paused"),
            Self::Resume => ("deployment resume", "resuming deployment", "resumed"),
            Self::Unblock => ("deployment unblock", "unblocking deployment", "unblocked"),
        }
    }
}

/// Applies the change.
pub async fn run(args: Args, change: Change, context: Context) -> CommandResult {
    let (command, action, past_tense) = change.wording();
    let prefix = arguments::exactly_one(&args.deployment, "<deployment id>", command)?;
    let id_length = IdLength::from_verbose(args.verbose);
    let deployment = find::deployment(&context, prefix, id_length).await?;
    let context = find::with_namespace(&context, &deployment.namespace);
    let id = deployment.id.to_string();
    let to_failure = |error: ApiError| Failure::from_api_error(action, &error);
    let put = |route: &str| Request::put(format!("/v1/deployment/{route}/{id}"));
    let request = match change {
        Change::Fail => put("fail").json(&json!({ "DeploymentID": id })),
        Change::Unblock => put("unblock").json(&json!({ "DeploymentID": id })),
        Change::Pause | Change::Resume => {
            let body = DeploymentPauseRequest { deployment_id: id.clone(), pause: change == Change::Pause };
            put("pause").json(&body)
        }
    };
    let response =
        context.client.call::<DeploymentUpdateResponse>(request.map_err(to_failure)?).await.map_err(to_failure)?.value;
    match response.reverted_job_version {
        Some(version) => println!("Deployment {id:?} {past_tense}. Auto-reverted to job version {version}."),
        None => println!("Deployment {id:?} {past_tense}"),
    }
    monitor_evaluation(&response, args.detach, id_length, &context).await
}

/// Monitors the evaluation that a change created, if any.
pub async fn monitor_evaluation(
    response: &DeploymentUpdateResponse,
    detach: bool,
    id_length: IdLength,
    context: &Context,
) -> CommandResult {
    if response.eval_id.is_none() {
        return Ok(0);
    }
    let eval_id = response.eval_id.to_string();
    if detach {
        println!("Evaluation ID: {eval_id}");
        return Ok(0);
    }
    println!();
    let result = monitor::follow_evaluation_with_result(context, &eval_id, id_length).await?;
    // After a deliberate failure with auto-revert, the exit code reflects the rollback.
    match result
        .deployment
        .and_then(|outcome| outcome.rollback_status)
        .filter(|_| response.reverted_job_version.is_some())
    {
        Some(status) => Ok(u8::from(status != DeploymentStatus::Successful)),
        None => Ok(result.exit_code()),
    }
}
