//! `job restart`: restarts or reschedules a job's allocations in batches. A batch starts when the tasks of the previous
//! one are running again.

use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use nomadd_api::Request;
use nomadd_model::{
    AllocStopResponse, AllocationListStub, AllocationRestartRequest, ClientStatus, DesiredStatus, Evaluation,
    EvaluationStatus, Job, TaskStatus,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::requests;
use super::resolve::ResolvedJob;
use crate::command::{arguments, confirm};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, suggested_command};
use crate::monitor;
use crate::text::IdLength;

/// The number of failed starts after which the command stops waiting for a task. A task with a stricter restart policy
/// has already failed by then.
const MAX_START_ATTEMPTS: u64 = 3;
/// The number of concurrent restarts within a batch. An agent accepts 100 connections per address.
const MAX_CONCURRENT_RESTARTS: usize = 50;

/// Arguments of `job restart`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Also restart tasks that have exited
    #[arg(long)]
    all_tasks: bool,
    /// Allocations per batch: a number, or a percentage such as 25%
    #[arg(long, value_name = "NUMBER", default_value = "1")]
    batch_size: String,
    /// Time to wait between batches, such as 30s, or "ask" to prompt
    #[arg(long, value_name = "TIME", default_value = "0s")]
    batch_wait: String,
    /// Restart only this group; can be repeated
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// With -reschedule, skip the shutdown_delay of groups and tasks
    #[arg(long)]
    no_shutdown_delay: bool,
    /// What to do when an allocation cannot be restarted: ask or fail
    #[arg(long, value_name = "WHAT", default_value = "ask", value_parser = ["ask", "fail"])]
    on_error: String,
    /// Stop the allocations so that they are rescheduled, instead of restarting them in place
    #[arg(long, conflicts_with_all = ["tasks", "all_tasks"])]
    reschedule: bool,
    /// Restart only this task; can be repeated
    #[arg(long = "task", value_name = "TASK", conflicts_with = "all_tasks")]
    tasks: Vec<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    /// Skip the confirmation prompt
    #[arg(long, short = 'y')]
    yes: bool,
}

/// The value of `-batch-wait`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchWait {
    Prompt,
    Delay(Duration),
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job restart")?;
    let wait = match args.batch_wait.as_str() {
        "ask" => BatchWait::Prompt,
        text => BatchWait::Delay(
            nomadd_model::Duration::parse(text)
                .map_err(|_| {
                    Failure::new(format!(
                        "Invalid -batch-wait value {text:?}: a duration such as 30s or \"ask\" is expected"
                    ))
                })?
                .to_std(),
        ),
    };
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let mut allocations = requests::fetch_allocations(&resolved, &context, false).await?;
    if !args.groups.is_empty() || !args.tasks.is_empty() {
        let job: Job = requests::call(&context, Request::get(resolved.api_path("")), "retrieving job").await?;
        let [groups, tasks] = [&args.groups, &args.tasks].map(|names| Vec::from_iter(names.iter().map(String::as_str)));
        super::group_task_flags::validate(&job, &allocations, &groups, &tasks)?;
    }
    for allocation in allocations.iter().filter(|allocation| is_skipped(allocation, &args)) {
        let id = IdLength::from_verbose(args.verbose).format(allocation.id);
        eprintln!("Skipping allocation {id:?}: it is {}, not running", allocation.client_status);
    }
    allocations.retain(|allocation| is_selected(allocation, &args));
    allocations.reverse();
    let Some(size) = batch_size(&args.batch_size, allocations.len()) else {
        return Err(Failure::new(format!(
            "Invalid -batch-size value {:?}: a number or a percentage such as 25% is expected",
            args.batch_size
        )));
    };
    if allocations.is_empty() {
        println!("No allocations to restart");
        return Ok(0);
    }
    let noun = if allocations.len() == 1 { "allocation" } else { "allocations" };
    monitor::print_heading(&context, &format!("Restarting {} {noun}", allocations.len()));
    let mut failures = 0;
    let batch_count = allocations.chunks(size).count();
    for (batch_index, batch) in allocations.chunks(size).enumerate() {
        let mut restarted = Vec::new();
        // Restart concurrently, because each request returns only after the old processes have exited.
        let in_flight = batch.iter().map(|allocation| restart_allocation(allocation, &args, &resolved, &context));
        for outcome in stream::iter(in_flight).buffered(MAX_CONCURRENT_RESTARTS).collect::<Vec<_>>().await {
            match outcome {
                Ok(previous_state) => restarted.extend(previous_state),
                Err(failure) => failures += handle_error(&failure, &args)?,
            }
        }
        for previous_state in restarted {
            if let Err(failure) = wait_until_restarted(&previous_state, &args, &context).await {
                failures += handle_error(&failure, &args)?;
            }
        }
        if batch_index + 1 < batch_count {
            match wait {
                BatchWait::Prompt if !args.yes && !confirm::prompt("Proceed with the next batch?")? => {
                    println!("\nJob restart canceled.");
                    return Ok(0);
                }
                BatchWait::Delay(delay) if !delay.is_zero() => {
                    monitor::print_detail(&format!("Waiting {} before restarting the next batch", args.batch_wait));
                    tokio::time::sleep(delay).await;
                }
                _ => {}
            }
        }
    }
    monitor::print_heading(&context, "Job restart finished");
    println!();
    if failures > 0 {
        return Err(Failure::new(format!("{failures} of {} allocations could not be restarted", allocations.len())));
    }
    println!("Job restarted successfully!");
    Ok(0)
}

/// Reports a failed restart. If the user chooses to continue, returns 1 to add to the failure count. With `-yes` there
/// is no prompt, so it aborts.
fn handle_error(failure: &Failure, args: &Args) -> Result<usize, Failure> {
    eprintln!("{}", failure.message);
    if args.on_error == "fail" || args.yes || !confirm::prompt("Proceed with the next allocations?")? {
        return Err(Failure::new("Job restart stopped after an error"));
    }
    Ok(1)
}

/// Whether an allocation is skipped with a warning: it should be running but is not.
fn is_skipped(allocation: &AllocationListStub, args: &Args) -> bool {
    allocation.desired_status == DesiredStatus::Run
        && matches!(allocation.client_status, ClientStatus::Pending | ClientStatus::Unknown)
        && (args.groups.is_empty() || args.groups.iter().any(|group| **group == *allocation.task_group))
}

/// Whether an allocation is running and matches `-group` and `-task`.
fn is_selected(allocation: &AllocationListStub, args: &Args) -> bool {
    allocation.desired_status == DesiredStatus::Run
        && allocation.client_status == ClientStatus::Running
        && (args.groups.is_empty() || args.groups.iter().any(|group| **group == *allocation.task_group))
        && (args.tasks.is_empty() || args.tasks.iter().any(|task| allocation.task_states.contains_key(task.as_str())))
}

/// Parses a number or a percentage of `count`. The result is at least 1.
fn batch_size(text: &str, count: usize) -> Option<usize> {
    let size = match text.strip_suffix('%') {
        Some(percent) => {
            let percent: usize = percent.parse().ok().filter(|percent| (1..=100).contains(percent))?;
            (count * percent).div_ceil(100)
        }
        None => text.parse().ok().filter(|size| *size > 0)?,
    };
    Some(size.max(1))
}

/// Restarts an allocation and returns its previous state. With `-reschedule` it waits for the replacement and returns
/// `None`.
async fn restart_allocation(
    allocation: &AllocationListStub,
    args: &Args,
    resolved: &ResolvedJob,
    context: &Context,
) -> Result<Option<AllocationListStub>, Failure> {
    let id_length = IdLength::from_verbose(args.verbose);
    let description =
        format!("allocation {:?} for group {:?}", id_length.format(allocation.id), &*allocation.task_group);
    if args.reschedule {
        monitor::print_detail(&format!("Rescheduling {description}"));
        return reschedule(allocation, args, resolved, context, id_length).await.map(|()| None);
    }
    // Read it again, because its tasks may have restarted since the list was fetched.
    let previous_state = blocking_query(&allocation_path(allocation), context, &mut 0).await?;
    let request = || Request::put(format!("/v1/client/allocation/{}/restart", allocation.id));
    let action = format!("restarting {description}");
    if args.tasks.is_empty() {
        monitor::print_detail(&format!(
            "Restarting {} in {description}",
            if args.all_tasks { "all tasks" } else { "running tasks" }
        ));
        let body = AllocationRestartRequest { all_tasks: args.all_tasks, ..AllocationRestartRequest::default() };
        let _: Value = requests::call_with_body(context, request(), &body, &action).await?;
        return Ok(Some(previous_state));
    }
    for task in args.tasks.iter().filter(|task| allocation.task_states.contains_key(task.as_str())) {
        monitor::print_detail(&format!("Restarting task {task:?} in {description}"));
        let body = AllocationRestartRequest { task_name: task.clone(), ..AllocationRestartRequest::default() };
        let _: Value = requests::call_with_body(context, request(), &body, &action).await?;
    }
    Ok(Some(previous_state))
}

fn allocation_path(allocation: &AllocationListStub) -> String {
    format!("/v1/allocation/{}", allocation.id)
}

/// Runs a blocking query and advances `index`.
async fn blocking_query<T: DeserializeOwned>(path: &str, context: &Context, index: &mut u64) -> Result<T, Failure> {
    let request = Request::get(path).query("index", *index).query("wait", "10s");
    let response = context.client.call::<T>(request).await;
    let response = response.map_err(|error| Failure::from_api_error("retrieving allocations", &error))?;
    *index = response.meta.index;
    if *index == 0 {
        // A blocking query needs an index, so poll instead.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(response.value)
}

/// Waits until the tasks of a restarted allocation run again.
async fn wait_until_restarted(
    previous_state: &AllocationListStub,
    args: &Args,
    context: &Context,
) -> Result<(), Failure> {
    let mut index = previous_state.modify_index;
    loop {
        let current: AllocationListStub = blocking_query(&allocation_path(previous_state), context, &mut index).await?;
        match has_restarted(previous_state, &current, &args.tasks) {
            Some(true) => return Ok(()),
            Some(false) => {
                return Err(Failure::new(format!(
                    "Error restarting allocation: {:?} is {}, and its tasks did not start again",
                    IdLength::from_verbose(args.verbose).format(current.id),
                    current.client_status
                )));
            }
            None => {}
        }
    }
}

/// Whether the previously running tasks, or the named ones among them, have started again. Returns `None` while that is
/// undecided.
fn has_restarted(
    previous_state: &AllocationListStub,
    current: &AllocationListStub,
    task_names: &[String],
) -> Option<bool> {
    match current.client_status {
        ClientStatus::Failed | ClientStatus::Unknown => return Some(false),
        // It has completed, or was stopped in the meantime.
        ClientStatus::Complete | ClientStatus::Lost => return Some(true),
        ClientStatus::Pending | ClientStatus::Running => {}
    }
    let previously_running =
        previous_state.task_states.iter().filter(|(_, previous)| previous.state == TaskStatus::Running);
    let selected =
        previously_running.filter(|(task, _)| task_names.is_empty() || task_names.iter().any(|name| **name == ***task));
    let attempts = selected.filter_map(|(task, previous)| {
        let state = current.task_states.get(task)?;
        let is_waiting = match state.state {
            TaskStatus::Pending => true,
            TaskStatus::Running => state.started_at == previous.started_at,
            TaskStatus::Dead => false,
        };
        is_waiting.then(|| state.restarts.saturating_sub(previous.restarts))
    });
    match attempts.max() {
        None => Some(true),
        // The requested restart is included in the count.
        Some(attempts) => (attempts > MAX_START_ATTEMPTS).then_some(false),
    }
}

/// Stops an allocation and waits until its replacement runs.
async fn reschedule(
    allocation: &AllocationListStub,
    args: &Args,
    resolved: &ResolvedJob,
    context: &Context,
    id_length: IdLength,
) -> Result<(), Failure> {
    let request = Request::put(format!("/v1/allocation/{}/stop", allocation.id))
        .query("no_shutdown_delay", if args.no_shutdown_delay { "true" } else { "" });
    let stop_response: AllocStopResponse =
        requests::call_with_body(context, request, &json!({}), "stopping allocation").await?;
    let evaluation_path = format!("/v1/evaluation/{}", stop_response.eval_id);
    let mut index = 0;
    loop {
        // Read the evaluation first, so that the list below includes whatever it placed.
        let eval_response = context.client.call::<Evaluation>(Request::get(&evaluation_path)).await;
        let is_eval_complete = eval_response.is_ok_and(|response| response.value.status == EvaluationStatus::Complete);
        let allocations: Option<Vec<AllocationListStub>> =
            blocking_query(&resolved.api_path("/allocations"), context, &mut index).await?;
        match find_replacement(allocation, &allocations.unwrap_or_default()) {
            // A short task may already have completed.
            Some(candidate) if matches!(candidate.client_status, ClientStatus::Running | ClientStatus::Complete) => {
                monitor::print_detail(&format!(
                    "Allocation {:?} replaced by {:?}",
                    id_length.format(allocation.id),
                    id_length.format(candidate.id)
                ));
                return Ok(());
            }
            Some(candidate) if candidate.client_status.is_terminal() => {
                return Err(Failure::new(format!(
                    "Error restarting allocation: its replacement {:?} is {}",
                    id_length.format(candidate.id),
                    candidate.client_status
                )));
            }
            None if is_eval_complete => {
                return Err(Failure::new(format!(
                    "Error restarting allocation: {:?} is stopped, and no replacement could be placed: see '{}'",
                    id_length.format(allocation.id),
                    suggested_command("job why", &resolved.client.namespace, &crate::text::shell_quote(&resolved.id))
                )));
            }
            _ => {}
        }
    }
}

/// Finds an allocation's replacement: a newer one with the same name. The allocations of a system job share one name,
/// so the node must match too.
fn find_replacement<'a>(
    stopped: &AllocationListStub,
    allocations: &'a [AllocationListStub],
) -> Option<&'a AllocationListStub> {
    allocations.iter().find(|candidate| {
        candidate.name == stopped.name
            && candidate.create_index > stopped.create_index
            && (!stopped.job_type.is_system() || candidate.node_id == stopped.node_id)
    })
}

#[cfg(test)]
mod tests {
    use nomadd_model::{JobType, NodeId, TaskState, Time};

    use super::*;

    #[test]
    fn system_job_replacement_must_be_on_the_same_node() {
        let stub = |job_type, node, create_index| AllocationListStub {
            job_type,
            node_id: NodeId([node; 16]),
            create_index,
            name: "proxy.g[0]".into(),
            ..AllocationListStub::default()
        };
        for (kind, expected) in [(JobType::System, None), (JobType::Service, Some(20))] {
            let allocations = [stub(kind, 1, 20), stub(kind, 2, 10)];
            let replacement_index = |allocations: &[AllocationListStub]| {
                find_replacement(&allocations[1], allocations).map(|found| found.create_index)
            };
            assert_eq!(replacement_index(&allocations), expected);
            let [first, stopped] = allocations;
            assert_eq!(replacement_index(&[stub(kind, 2, 30), stopped, first]), Some(30));
        }
    }

    #[test]
    fn a_restart_finishes_when_tasks_start_exit_or_fail_too_often() {
        let task =
            |state, restarts, started| TaskState { state, restarts, started_at: Time(started), ..TaskState::default() };
        let stub = |client_status, web| AllocationListStub {
            client_status,
            task_states: [("init".into(), task(TaskStatus::Dead, 0, 1)), ("web".into(), web)].into(),
            ..AllocationListStub::default()
        };
        let previous_state = stub(ClientStatus::Running, task(TaskStatus::Running, 5, 2));
        for (client_status, state, restarts, started, expected) in [
            (ClientStatus::Running, TaskStatus::Running, 5, 2, None),
            (ClientStatus::Pending, TaskStatus::Pending, 6, 2, None),
            (ClientStatus::Running, TaskStatus::Running, 6, 3, Some(true)),
            // The task had already exited, and -all-tasks started it again.
            (ClientStatus::Running, TaskStatus::Running, 5, 3, Some(true)),
            // The task had already exited, and other tasks keep running.
            (ClientStatus::Running, TaskStatus::Dead, 5, 2, Some(true)),
            (ClientStatus::Complete, TaskStatus::Dead, 6, 3, Some(true)),
            (ClientStatus::Pending, TaskStatus::Pending, 8, 3, None),
            (ClientStatus::Pending, TaskStatus::Pending, 9, 3, Some(false)),
            (ClientStatus::Failed, TaskStatus::Dead, 8, 3, Some(false)),
            (ClientStatus::Unknown, TaskStatus::Running, 5, 2, Some(false)),
        ] {
            let current = stub(client_status, task(state, restarts, started));
            assert_eq!(has_restarted(&previous_state, &current, &[]), expected, "{current:?}");
            assert_eq!(has_restarted(&previous_state, &current, &["web".to_owned()]), expected, "{current:?}");
        }
    }

    #[test]
    fn batch_sizes_are_numbers_or_percentages_and_at_least_one() {
        for (text, count, size) in [
            ("1", 5, Some(1)),
            ("25%", 8, Some(2)),
            ("10%", 3, Some(1)),
            ("0", 3, None),
            ("x", 3, None),
            ("101%", 3, None),
        ] {
            assert_eq!(batch_size(text, count), size, "{text} of {count}");
        }
    }
}
