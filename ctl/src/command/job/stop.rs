//! `job stop`: stops jobs and monitors their evaluations.

use nomadd_api::Request;
use nomadd_model::JobDeregisterResponse;

use super::resolve::{self, ResolvedJob};
use crate::command::confirm;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `job stop`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job IDs or prefixes
    jobs: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Override the priority of the evaluation
    #[arg(long, value_name = "PRIORITY", default_value_t = 0, hide_default_value = true)]
    eval_priority: i64,
    /// Stop the job in all its regions
    #[arg(long)]
    global: bool,
    /// Skip the shutdown_delay of groups and tasks
    #[arg(long)]
    no_shutdown_delay: bool,
    /// Also purge the job from the cluster's state
    #[arg(long)]
    purge: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    /// Skip the confirmation prompt
    #[arg(long, short = 'y')]
    yes: bool,
}

/// Stops the jobs one after another. The last failure determines the exit code.
pub async fn run(args: Args, context: Context) -> CommandResult {
    if args.jobs.is_empty() {
        return Err(Failure::usage("This command takes at least one argument: <job>", "job stop"));
    }
    let mut code = 0;
    for prefix in &args.jobs {
        let result = match resolve::job(&context.client, prefix.trim()).await {
            Ok(resolved) => stop(&args, prefix.trim(), &resolved, &context).await,
            Err(failure) => Err(failure),
        };
        match result {
            Ok(0) => {}
            Ok(job_code) => code = job_code,
            Err(failure) if args.jobs.len() == 1 => return Err(failure),
            Err(failure) => {
                eprintln!("{}", failure.message);
                code = failure.code;
            }
        }
    }
    Ok(code)
}

async fn stop(args: &Args, prefix: &str, resolved: &ResolvedJob, context: &Context) -> CommandResult {
    let context = Context { client: resolved.client.clone(), ..context.clone() };
    if resolved.id != prefix && !args.yes {
        let question = format!("Are you sure you want to stop job {:?}?", resolved.id);
        if !confirm::prompt(&question)? {
            println!("Cancelling job stop");
            return Ok(0);
        }
    }
    let flag = |enabled: bool| if enabled { "true" } else { "" };
    let priority = if args.eval_priority == 0 { String::new() } else { args.eval_priority.to_string() };
    let request = Request::delete(resolved.api_path(""))
        .query("purge", flag(args.purge))
        .query("global", flag(args.global))
        .query("no_shutdown_delay", flag(args.no_shutdown_delay))
        .query("eval_priority", priority);
    let response = context.client.call::<JobDeregisterResponse>(request).await;
    let response = response.map_err(|error| Failure::from_api_error("deregistering job", &error))?.value;
    if response.eval_id.is_none() {
        // Periodic and parameterized jobs have nothing to evaluate.
        return Ok(0);
    }
    if args.detach {
        println!("{}", response.eval_id);
        return Ok(0);
    }
    // Stopping cancels a running deployment, which is not a failure of this command.
    monitor::follow_evaluation_with_result(
        &context,
        &response.eval_id.to_string(),
        IdLength::from_verbose(args.verbose),
    )
    .await
    .map(|_| 0)
}
