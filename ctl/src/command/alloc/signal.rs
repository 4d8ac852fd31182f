//! `alloc signal`: sends a signal to tasks.

use nomadd_api::Request;
use nomadd_model::AllocSignalRequest;

use super::select;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text::IdLength;

/// Arguments of `alloc signal`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Allocation ID or prefix, optionally followed by a task name
    #[arg(value_name = "ALLOCATION [TASK]")]
    positionals: Vec<String>,
    /// The signal, such as SIGHUP
    #[arg(short = 's', value_name = "SIGNAL", default_value = "SIGKILL")]
    signal: String,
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
            let message = "This command takes up to two arguments: <alloc-id> <task>";
            return Err(Failure::usage(message, "alloc signal"));
        }
    };
    let selected = select::allocation(&context, prefix, IdLength::from_verbose(args.verbose)).await?;
    let task = args.task.or(task).unwrap_or_default();
    if !task.is_empty() {
        selected.require_task(&task).await?;
    }
    let body = AllocSignalRequest { signal: args.signal, task: task.clone() };
    let request = Request::put(format!("/v1/client/allocation/{}/signal", selected.id)).json(&body);
    let result = match request {
        Ok(request) => selected.client.bytes(request).await.map(|_| ()),
        Err(error) => Err(error),
    };
    let Err(error) = result else { return Ok(0) };
    Err(selected.append_not_running_reason(&task, Failure::from_api_error("signalling allocation", &error)).await)
}
