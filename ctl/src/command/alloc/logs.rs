//! `alloc logs`: prints or follows the logs of a task.

use std::sync::Once;

use nomadd_api::{ApiError, Request};
use nomadd_model::{ClientStatus, TaskStatus};

use super::select::{self, AllocationSelector, SelectedAllocation};
use super::stream::{self, Destination, START_POLL_INTERVAL, StreamOptions};
use crate::context::Context;
use crate::failure::{self, CommandResult, Failure};
use crate::text::IdLength;

/// Arguments of `alloc logs`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Allocation ID or prefix (with -job, a job ID), followed by the task name if there are several tasks
    #[arg(value_name = "ALLOCATION [TASK]")]
    positionals: Vec<String>,
    /// Show standard output [default; with -f, both streams]
    #[arg(long)]
    stdout: bool,
    /// Show standard error
    #[arg(long)]
    stderr: bool,
    /// Follow the output, and wait for it if the task is still pending
    #[arg(short = 'f')]
    follow: bool,
    /// Show only the end: the last 10 lines, or as set by -n or -c
    #[arg(long)]
    tail: bool,
    /// Show the last LINES lines
    #[arg(short = 'n', value_name = "LINES")]
    lines: Option<usize>,
    /// Show the last BYTES bytes
    #[arg(short = 'c', value_name = "BYTES")]
    bytes: Option<u64>,
    /// Task name
    #[arg(long, value_name = "TASK")]
    task: Option<String>,
    /// With -job, select only among allocations of this group
    #[arg(long, value_name = "GROUP", default_value = "", hide_default_value = true)]
    group: String,
    /// Treat the argument as a job ID and use its newest running allocation
    #[arg(long)]
    job: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let (prefix, task) = match args.positionals.as_slice() {
        [prefix] => (prefix, None),
        [prefix, task] => (prefix, Some(task.clone())),
        [] if args.job => return Err(Failure::usage("A job ID is required", "alloc logs")),
        [] => return Err(Failure::usage("An allocation ID is required", "alloc logs")),
        _ => return Err(Failure::usage("This command takes one or two arguments: <allocation> <task>", "alloc logs")),
    };
    let range =
        stream::parse_range(args.tail, args.lines, args.bytes).map_err(|text| Failure::usage(text, "alloc logs"))?;
    let task = args.task.clone().or(task);
    let requested_task = task.as_deref().unwrap_or_default();
    let selector =
        AllocationSelector { prefix, by_job: args.job, group: &args.group, task: requested_task, wait: args.follow };
    let selected = select::select(&context, selector, IdLength::from_verbose(args.verbose)).await?;
    let task = match task {
        Some(task) => task,
        None => selected
            .only_task()
            .await
            .map_err(|failure| Failure::new(format!("Failed to validate task: {}", failure.message)))?,
    };
    // Without -stdout or -stderr, only -f shows both streams.
    let (show_stdout, show_stderr) = match (args.stdout, args.stderr) {
        (false, false) => (true, args.follow),
        requested => requested,
    };
    let show_both = show_stdout && show_stderr;
    let wait_notice = Once::new();
    let print_stream = |log_type: &'static str, destination: Destination| {
        let options = StreamOptions { range, follow: args.follow, destination };
        print_log(&selected, &task, log_type, options, &wait_notice)
    };
    let stderr_destination = if show_both { Destination::Stderr } else { Destination::Stdout };
    let streams = async {
        match (show_stdout, show_stderr) {
            (true, true) if args.follow => tokio::try_join!(
                print_stream("stdout", Destination::Stdout),
                print_stream("stderr", stderr_destination)
            )
            .map(|_| ()),
            (true, true) => {
                print_stream("stdout", Destination::Stdout).await?;
                print_stream("stderr", stderr_destination).await
            }
            (false, true) => print_stream("stderr", stderr_destination).await,
            _ => print_stream("stdout", Destination::Stdout).await,
        }
    };
    tokio::select! {
        result = streams => result.map(|()| 0),
        // Ctrl-C is the normal way to stop following.
        _ = tokio::signal::ctrl_c() => Ok(0),
    }
}

/// Prints one log. With `-f` it waits for a pending task. Both logs share `wait_notice`, so the wait is reported once.
async fn print_log(
    selected: &SelectedAllocation,
    task: &str,
    log_type: &'static str,
    options: StreamOptions,
    wait_notice: &Once,
) -> Result<(), Failure> {
    let request =
        Request::get(format!("/v1/client/fs/logs/{}", selected.id)).query("task", task).query("type", log_type);
    let mut may_start = options.follow;
    loop {
        match stream::print_stream(&selected.client, request.clone(), options).await {
            // The task may start between the two requests, so retry once more after it is no longer pending.
            Err(error) if error.is_not_found() && may_start => {
                selected.require_task(task).await?;
                let allocation = selected.fetch_state().await?;
                may_start = matches!(allocation.client_status, ClientStatus::Pending | ClientStatus::Running)
                    && allocation.task_states.get(task).is_none_or(|state| state.state == TaskStatus::Pending);
                if let Some(reason) = select::not_running_reason(&allocation, task).filter(|_| may_start) {
                    wait_notice.call_once(|| eprintln!("Waiting for the task to start. {reason}"));
                }
                tokio::time::sleep(START_POLL_INTERVAL).await;
            }
            Err(error) => return Err(selected.append_not_running_reason(task, read_failure(log_type, &error)).await),
            Ok(write_result) => return write_result,
        }
    }
}

fn read_failure(log_type: &str, error: &ApiError) -> Failure {
    Failure::new(format!("Failed to read {log_type} file: error reading file: {}", failure::format_error_chain(error)))
}
