//! `alloc restart`: restarts tasks in place.

use nomadd_api::Request;
use nomadd_model::AllocationRestartRequest;

use super::select;
use crate::context::Context;
use crate::failure::{self, CommandResult, Failure};
use crate::text::IdLength;

/// Arguments of `alloc restart`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Allocation ID or prefix, optionally followed by a task name
    #[arg(value_name = "ALLOCATION [TASK]")]
    positionals: Vec<String>,
    /// Restart all tasks, including those that have exited
    #[arg(long)]
    all_tasks: bool,
    /// Task name
    #[arg(long, value_name = "TASK")]
    task: Option<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let (prefix, task) = match args.positionals.as_slice() {
        [prefix] => (prefix, None),
        [prefix, task] => (prefix, Some(task.clone())),
        _ => {
            let message = "This command takes one or two arguments: <alloc-id> <task-name>";
            return Err(Failure::usage(message, "alloc restart"));
        }
    };
    let task = args.task.or(task).unwrap_or_default();
    if args.all_tasks && !task.is_empty() {
        let message = "The -all-tasks option is not allowed when restarting a specific task";
        return Err(Failure::usage(message, "alloc restart"));
    }
    let selected = select::allocation(&context, prefix, IdLength::from_verbose(args.verbose)).await?;
    if !task.is_empty() {
        selected.require_task(&task).await?;
    }
    let body = AllocationRestartRequest { all_tasks: args.all_tasks, task_name: task.clone() };
    let request = Request::put(format!("/v1/client/allocation/{}/restart", selected.id)).json(&body);
    let result = match request {
        Ok(request) => selected.client.bytes(request).await.map(|_| ()),
        Err(error) => Err(error),
    };
    let Err(error) = result else { return Ok(0) };
    Err(selected
        .append_not_running_reason(
            &task,
            Failure::new(format!("Failed to restart allocation:\n\n{}", failure::format_error_chain(&error))),
        )
        .await)
}
