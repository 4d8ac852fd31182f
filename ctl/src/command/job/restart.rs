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

use super::read;
use super::resolve::ResolvedJob;
use crate::command::{arguments, confirm};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, command};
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
enum Wait {
    Ask,
    For(Duration),
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::one(&args.job, "<job>", "job restart")?;
    let wait = match args.batch_wait.as_str() {
        "ask" => Wait::Ask,
        text => Wait::For(
            nomadd_model::Duration::parse(text)
                .map_err(|_| {
                    Failure::new(format!(
                        "Invalid -batch-wait value {text:?}: a duration such as 30s or \"ask\" is expected"
                    ))
                })?
                .to_std(),
        ),
    };
    let (resolved, context) = read::job(prefix, &context).await?;
    let mut allocations = read::allocations(&resolved, &context, false).await?;
    if !args.groups.is_empty() || !args.tasks.is_empty() {
        let job: Job = read::get(&context, Request::get(resolved.path("")), "retrieving job").await?;
        let [groups, tasks] = [&args.groups, &args.tasks].map(|names| Vec::from_iter(names.iter().map(String::as_str)));
        super::names::check(&job, &allocations, &groups, &tasks)?;
    }
    for allocation in allocations.iter().filter(|allocation| is_skipped(allocation, &args)) {
        let id = IdLength::of(args.verbose).id(allocation.id);
        eprintln!("Skipping allocation {id:?}: it is {}, not running", allocation.client_status);
    }
    allocations.retain(|allocation| is_wanted(allocation, &args));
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
    monitor::head(&context, &format!("Restarting {} {noun}", allocations.len()));
    let mut failures = 0;
    let batches = allocations.chunks(size).count();
    for (number, batch) in allocations.chunks(size).enumerate() {
        let mut restarted = Vec::new();
        // Restart concurrently, because each request returns only after the old processes have exited.
        let in_flight = batch.iter().map(|allocation| restart_allocation(allocation, &args, &resolved, &context));
        for outcome in stream::iter(in_flight).buffered(MAX_CONCURRENT_RESTARTS).collect::<Vec<_>>().await {
            match outcome {
                Ok(before) => restarted.extend(before),
                Err(failure) => failures += handle_error(&failure, &args)?,
            }
        }
        for before in restarted {
            if let Err(failure) = wait_until_restarted(&before, &args, &context).await {
                failures += handle_error(&failure, &args)?;
            }
        }
        if number + 1 < batches {
            match wait {
                Wait::Ask if !args.yes && !confirm::ask("Proceed with the next batch?")? => {
                    println!("\nJob restart canceled.");
                    return Ok(0);
                }
                Wait::For(time) if !time.is_zero() => {
                    monitor::detail(&format!("Waiting {} before restarting the next batch", args.batch_wait));
                    tokio::time::sleep(time).await;
                }
                _ => {}
            }
        }
    }
    monitor::head(&context, "Job restart finished");
    println!();
    if failures > 0 {
        return Err(Failure::new(format!("{failures} of {} allocations could not be restarted", allocations.len())));
    }
    println!("Job restarted successfully!");
    Ok(0)
}

/// Reports a failed restart. Returns 1 if the user chooses to continue. With `-yes` there is no prompt, so it aborts.
fn handle_error(failure: &Failure, args: &Args) -> Result<usize, Failure> {
    eprintln!("{}", failure.message);
    if args.on_error == "fail" || args.yes || !confirm::ask("Proceed with the next allocations?")? {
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
fn is_wanted(allocation: &AllocationListStub, args: &Args) -> bool {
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
    let length = IdLength::of(args.verbose);
    let description = format!("allocation {:?} for group {:?}", length.id(allocation.id), &*allocation.task_group);
    if args.reschedule {
        monitor::detail(&format!("Rescheduling {description}"));
        return reschedule(allocation, args, resolved, context, length).await.map(|()| None);
    }
    // Read it again, because its tasks may have restarted since the list was fetched.
    let before = blocking_query(&path(allocation), context, &mut 0).await?;
    let request = || Request::put(format!("/v1/client/allocation/{}/restart", allocation.id));
    let action = format!("restarting {description}");
    if args.tasks.is_empty() {
        monitor::detail(&format!(
            "Restarting {} in {description}",
            if args.all_tasks { "all tasks" } else { "running tasks" }
        ));
        let body = AllocationRestartRequest { all_tasks: args.all_tasks, ..AllocationRestartRequest::default() };
        let _: Value = read::send(context, request(), &body, &action).await?;
        return Ok(Some(before));
    }
    for task in args.tasks.iter().filter(|task| allocation.task_states.contains_key(task.as_str())) {
        monitor::detail(&format!("Restarting task {task:?} in {description}"));
        let body = AllocationRestartRequest { task_name: task.clone(), ..AllocationRestartRequest::default() };
        let _: Value = read::send(context, request(), &body, &action).await?;
    }
    Ok(Some(before))
}

fn path(allocation: &AllocationListStub) -> String {
    format!("/v1/allocation/{}", allocation.id)
}

/// Runs a blocking query and advances `index`.
async fn blocking_query<T: DeserializeOwned>(path: &str, context: &Context, index: &mut u64) -> Result<T, Failure> {
    let request = Request::get(path).query("index", *index).query("wait", "10s");
    let response = context.client.call::<T>(request).await;
    let response = response.map_err(|error| Failure::request("retrieving allocations", &error))?;
    *index = response.meta.index;
    if *index == 0 {
        // A blocking query needs an index, so poll instead.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(response.value)
}

/// Waits until the tasks of a restarted allocation run again.
async fn wait_until_restarted(before: &AllocationListStub, args: &Args, context: &Context) -> Result<(), Failure> {
    let mut index = before.modify_index;
    loop {
        let now: AllocationListStub = blocking_query(&path(before), context, &mut index).await?;
        match has_restarted(before, &now, &args.tasks) {
            Some(true) => return Ok(()),
            Some(false) => {
                return Err(Failure::new(format!(
                    "Error restarting allocation: {:?} is {}, and its tasks did not start again",
                    IdLength::of(args.verbose).id(now.id),
                    now.client_status
                )));
            }
            None => {}
        }
    }
}

/// Whether the previously running tasks, or the named ones among them, have started again. Returns `None` while that is
/// undecided.
fn has_restarted(before: &AllocationListStub, now: &AllocationListStub, task_names: &[String]) -> Option<bool> {
    match now.client_status {
        ClientStatus::Failed | ClientStatus::Unknown => return Some(false),
        // It has completed, or was stopped in the meantime.
        ClientStatus::Complete | ClientStatus::Lost => return Some(true),
        ClientStatus::Pending | ClientStatus::Running => {}
    }
    let previously_running = before.task_states.iter().filter(|(_, previous)| previous.state == TaskStatus::Running);
    let selected =
        previously_running.filter(|(task, _)| task_names.is_empty() || task_names.iter().any(|name| **name == ***task));
    let tries = selected.filter_map(|(task, previous)| {
        let state = now.task_states.get(task)?;
        let is_waiting = match state.state {
            TaskStatus::Pending => true,
            TaskStatus::Running => state.started_at == previous.started_at,
            TaskStatus::Dead => false,
        };
        is_waiting.then(|| state.restarts.saturating_sub(previous.restarts))
    });
    match tries.max() {
        None => Some(true),
        // The requested restart is included in the count.
        Some(tries) => (tries > MAX_START_ATTEMPTS).then_some(false),
    }
}

/// Stops an allocation and waits until its replacement runs.
async fn reschedule(
    allocation: &AllocationListStub,
    args: &Args,
    resolved: &ResolvedJob,
    context: &Context,
    length: IdLength,
) -> Result<(), Failure> {
    let request = Request::put(format!("/v1/allocation/{}/stop", allocation.id))
        .query("no_shutdown_delay", if args.no_shutdown_delay { "true" } else { "" });
    let stopped: AllocStopResponse = read::send(context, request, &json!({}), "stopping allocation").await?;
    let evaluation = format!("/v1/evaluation/{}", stopped.eval_id);
    let mut index = 0;
    loop {
        // Read the evaluation first, so that the list below includes whatever it placed.
        let current = context.client.call::<Evaluation>(Request::get(&evaluation)).await;
        let is_decided = current.is_ok_and(|response| response.value.status == EvaluationStatus::Complete);
        let others: Option<Vec<AllocationListStub>> =
            blocking_query(&resolved.path("/allocations"), context, &mut index).await?;
        match replacement(allocation, &others.unwrap_or_default()) {
            // A short task may already have completed.
            Some(other) if matches!(other.client_status, ClientStatus::Running | ClientStatus::Complete) => {
                monitor::detail(&format!(
                    "Allocation {:?} replaced by {:?}",
                    length.id(allocation.id),
                    length.id(other.id)
                ));
                return Ok(());
            }
            Some(other) if other.client_status.is_terminal() => {
                return Err(Failure::new(format!(
                    "Error restarting allocation: its replacement {:?} is {}",
                    length.id(other.id),
                    other.client_status
                )));
            }
            None if is_decided => {
                return Err(Failure::new(format!(
                    "Error restarting allocation: {:?} is stopped, and no replacement could be placed: see '{}'",
                    length.id(allocation.id),
                    command("job why", &resolved.client.namespace, &crate::text::shell_word(&resolved.id))
                )));
            }
            _ => {}
        }
    }
}

/// Finds an allocation's replacement: a newer one with the same name. The allocations of a system job share one name,
/// so the node must match too.
fn replacement<'a>(stopped: &AllocationListStub, others: &'a [AllocationListStub]) -> Option<&'a AllocationListStub> {
    others.iter().find(|other| {
        other.name == stopped.name
            && other.create_index > stopped.create_index
            && (!stopped.job_type.is_system() || other.node_id == stopped.node_id)
    })
}

#[cfg(test)]
mod tests {
    use nomadd_model::{JobType, NodeId, TaskState, Time};

    use super::*;

    #[test]
    fn an_allocation_of_a_system_job_is_replaced_on_its_own_node() {
        let stub = |job_type, node, create_index| AllocationListStub {
            job_type,
            node_id: NodeId([node; 16]),
            create_index,
            name: "proxy.g[0]".into(),
            ..AllocationListStub::default()
        };
        for (kind, expected) in [(JobType::System, None), (JobType::Service, Some(20))] {
            let others = [stub(kind, 1, 20), stub(kind, 2, 10)];
            let found = |others: &[AllocationListStub]| replacement(&others[1], others).map(|found| found.create_index);
            assert_eq!(found(&others), expected);
            let [first, stopped] = others;
            assert_eq!(found(&[stub(kind, 2, 30), stopped, first]), Some(30));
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
        let before = stub(ClientStatus::Running, task(TaskStatus::Running, 5, 2));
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
            let now = stub(client_status, task(state, restarts, started));
            assert_eq!(has_restarted(&before, &now, &[]), expected, "{now:?}");
            assert_eq!(has_restarted(&before, &now, &["web".to_owned()]), expected, "{now:?}");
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
