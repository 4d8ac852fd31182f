//! `job scale`: changes the count of a group.

use std::collections::BTreeMap;

use nomadd_api::Request;
use nomadd_model::{JobRegisterResponse, JobScaleStatusResponse, ScalingRequest};

use super::{requests, run};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `job scale`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix, the group (optional if there is only one) and the count
    #[arg(value_name = "JOB [GROUP] COUNT")]
    positionals: Vec<String>,
    /// Scale only if the job's modify index matches
    #[arg(long, value_name = "INDEX")]
    check_index: Option<u64>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let (prefix, group, count) = match args.positionals.as_slice() {
        [job, count] => (job, None, count),
        [job, group, count] => (job, Some(group.as_str()), count),
        _ => return Err(Failure::new("Command requires at least two arguments and no more than three")),
    };
    let not_a_number = |_| Failure::new(format!("Failed to convert count string to int: {count:?} is not an integer"));
    let count: i64 = count.parse().map_err(not_a_number)?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let status: JobScaleStatusResponse =
        requests::call(&context, Request::get(resolved.api_path("/scale")), "querying job").await?;
    let group = match group {
        Some(group) if status.task_groups.contains_key(group) => group.to_owned(),
        Some(group) => return Err(Failure::new(format!("Group {group} not found within job"))),
        None if status.task_groups.len() == 1 => status.task_groups.into_keys().next().unwrap_or_default(),
        None => {
            let groups: Vec<String> = status.task_groups.keys().map(|name| crate::text::printable(name)).collect();
            return Err(Failure::new(format!("Group name required: the job has the groups {}", groups.join(", "))));
        }
    };
    let target = [("Namespace", context.namespace().to_owned()), ("Job", resolved.id.clone()), ("Group", group)];
    let body = ScalingRequest {
        count: Some(count),
        job_modify_index: args.check_index.unwrap_or_default(),
        message: "submitted using the Nomad CLI".to_owned(),
        target: target.into_iter().map(|(key, value)| (key.to_owned(), value)).collect::<BTreeMap<_, _>>(),
        ..ScalingRequest::default()
    };
    let request = Request::put(resolved.api_path("/scale"));
    let response: JobRegisterResponse =
        requests::call_with_body(&context, request, &body, "submitting scaling request").await?;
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
