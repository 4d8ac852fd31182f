//! `job restart`: restarts the tasks of a job's allocations in batches, or moves the allocations. The next batch begins when the tasks
//! of the one before run again.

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
use super::resolve::Found;
use crate::command::{arguments, confirm};
use crate::context::Context;
use crate::failure::{Failure, Outcome, command};
use crate::monitor;
use crate::text::Length;

/// How often a restarted task may fail before nobody waits for it any more; a service that may not fail as often has failed by then.
const TRIES: u64 = 3;
/// How many allocations of a batch are restarted at a time: an agent takes 100 connections of one address.
const AT_ONCE: usize = 50;

/// What to restart, and how.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The job's id or the beginning of it
    job: Vec<String>,
    /// Tasks that have ended, too
    #[arg(long)]
    all_tasks: bool,
    /// How many allocations at once: a number, or a share such as 25%
    #[arg(long, value_name = "NUMBER", default_value = "1")]
    batch_size: String,
    /// How long to wait between batches, such as 30s; "ask" asks
    #[arg(long, value_name = "TIME", default_value = "0s")]
    batch_wait: String,
    /// Only this group; can be repeated
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Do not wait for shutdown delays (with -reschedule)
    #[arg(long)]
    no_shutdown_delay: bool,
    /// What to do when an allocation cannot be restarted: ask or fail
    #[arg(long, value_name = "WHAT", default_value = "ask", value_parser = ["ask", "fail"])]
    on_error: String,
    /// Stop the allocations, so that others take their places
    #[arg(long, conflicts_with_all = ["tasks", "all_tasks"])]
    reschedule: bool,
    /// Only this task; can be repeated
    #[arg(long = "task", value_name = "TASK", conflicts_with = "all_tasks")]
    tasks: Vec<String>,
    /// Show whole ids
    #[arg(long)]
    verbose: bool,
    /// Do not ask
    #[arg(long, short = 'y')]
    yes: bool,
}

/// How long to wait between batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Ask,
    For(Duration),
}

/// Restarts them.
pub async fn run(args: Args, context: Context) -> Outcome {
    let prefix = arguments::one(&args.job, "<job>", "job restart")?;
    let wait = match args.batch_wait.as_str() {
        "ask" => Wait::Ask,
        text => Wait::For(
            nomadd_model::Duration::parse(text)
                .map_err(|_| {
                    Failure::new(format!(
                        "Invalid -batch-wait value {text:?}: a time such as 30s or \"ask\" is expected"
                    ))
                })?
                .to_std(),
        ),
    };
    let (found, context) = read::job(prefix, &context).await?;
    let mut allocations = read::allocations(&found, &context, false).await?;
    if !args.groups.is_empty() || !args.tasks.is_empty() {
        let job: Job = read::get(&context, Request::get(found.path("")), "retrieving job").await?;
        let [groups, tasks] = [&args.groups, &args.tasks].map(|names| Vec::from_iter(names.iter().map(String::as_str)));
        super::names::check(&job, &allocations, &groups, &tasks)?;
    }
    for allocation in allocations.iter().filter(|allocation| is_skipped(allocation, &args)) {
        let id = Length::of(args.verbose).id(allocation.id);
        eprintln!("Skipping allocation {id:?}: it is {}, not running", allocation.client_status);
    }
    allocations.retain(|allocation| is_wanted(allocation, &args));
    allocations.reverse();
    let Some(size) = batch_size(&args.batch_size, allocations.len()) else {
        return Err(Failure::new(format!(
            "Invalid -batch-size value {:?}: a number or a share such as 25% is expected",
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
        // At the same time: each answers when what ran has ended.
        let under_way = batch.iter().map(|allocation| one(allocation, &args, &found, &context));
        for outcome in stream::iter(under_way).buffered(AT_ONCE).collect::<Vec<_>>().await {
            match outcome {
                Ok(before) => restarted.extend(before),
                Err(failure) => failures += failed(&failure, &args)?,
            }
        }
        for before in restarted {
            if let Err(failure) = until_back(&before, &args, &context).await {
                failures += failed(&failure, &args)?;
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

/// Tells of an allocation that could not be restarted, and counts it when the others shall be all the same. With `-yes` nobody is there
/// to say so.
fn failed(failure: &Failure, args: &Args) -> Result<usize, Failure> {
    eprintln!("{}", failure.message);
    if args.on_error == "fail" || args.yes || !confirm::ask("Proceed with the next allocations?")? {
        return Err(Failure::new("Job restart stopped after an error"));
    }
    Ok(1)
}

/// Whether an allocation should be running but is not, so that the user expects its restart.
fn is_skipped(allocation: &AllocationListStub, args: &Args) -> bool {
    allocation.desired_status == DesiredStatus::Run
        && matches!(allocation.client_status, ClientStatus::Pending | ClientStatus::Unknown)
        && (args.groups.is_empty() || args.groups.iter().any(|group| **group == *allocation.task_group))
}

/// Whether an allocation runs, and is of the groups and has the tasks that were named.
fn is_wanted(allocation: &AllocationListStub, args: &Args) -> bool {
    allocation.desired_status == DesiredStatus::Run
        && allocation.client_status == ClientStatus::Running
        && (args.groups.is_empty() || args.groups.iter().any(|group| **group == *allocation.task_group))
        && (args.tasks.is_empty() || args.tasks.iter().any(|task| allocation.task_states.contains_key(task.as_str())))
}

/// A number, or a share of all, at least one.
fn batch_size(text: &str, count: usize) -> Option<usize> {
    let size = match text.strip_suffix('%') {
        Some(share) => {
            let share: usize = share.parse().ok().filter(|share| (1..=100).contains(share))?;
            (count * share).div_ceil(100)
        }
        None => text.parse().ok().filter(|size| *size > 0)?,
    };
    Some(size.max(1))
}

/// Restarts an allocation, and answers how it was before. One that moves has been waited for, and needs no answer.
async fn one(
    allocation: &AllocationListStub,
    args: &Args,
    found: &Found,
    context: &Context,
) -> Result<Option<AllocationListStub>, Failure> {
    let length = Length::of(args.verbose);
    let what = format!("allocation {:?} for group {:?}", length.id(allocation.id), &*allocation.task_group);
    if args.reschedule {
        monitor::detail(&format!("Rescheduling {what}"));
        return reschedule(allocation, args, found, context, length).await.map(|()| None);
    }
    // Its tasks may have restarted by themselves since all were listed.
    let before = news(&path(allocation), context, &mut 0).await?;
    let request = || Request::put(format!("/v1/client/allocation/{}/restart", allocation.id));
    let doing = format!("restarting {what}");
    if args.tasks.is_empty() {
        monitor::detail(&format!(
            "Restarting {} in {what}",
            if args.all_tasks { "all tasks" } else { "running tasks" }
        ));
        let body = AllocationRestartRequest { all_tasks: args.all_tasks, ..AllocationRestartRequest::default() };
        let _: Value = read::send(context, request(), &body, &doing).await?;
        return Ok(Some(before));
    }
    for task in args.tasks.iter().filter(|task| allocation.task_states.contains_key(task.as_str())) {
        monitor::detail(&format!("Restarting task {task:?} in {what}"));
        let body = AllocationRestartRequest { task_name: task.clone(), ..AllocationRestartRequest::default() };
        let _: Value = read::send(context, request(), &body, &doing).await?;
    }
    Ok(Some(before))
}

fn path(allocation: &AllocationListStub) -> String {
    format!("/v1/allocation/{}", allocation.id)
}

/// What a path answers once that has changed since `index`, which becomes that of the answer.
async fn news<T: DeserializeOwned>(path: &str, context: &Context, index: &mut u64) -> Result<T, Failure> {
    let request = Request::get(path).query("index", *index).query("wait", "10s");
    let answer = context.client.call::<T>(request).await;
    let answer = answer.map_err(|error| Failure::request("retrieving allocations", &error))?;
    *index = answer.meta.index;
    if *index == 0 {
        // An answer without an index cannot be waited for.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(answer.value)
}

/// Waits until the tasks of a restarted allocation run again.
async fn until_back(before: &AllocationListStub, args: &Args, context: &Context) -> Result<(), Failure> {
    let mut index = before.modify_index;
    loop {
        let now: AllocationListStub = news(&path(before), context, &mut index).await?;
        match is_back(before, &now, &args.tasks) {
            Some(true) => return Ok(()),
            Some(false) => {
                return Err(Failure::new(format!(
                    "Error restarting allocation: {:?} is {}, and its tasks do not run again",
                    Length::of(args.verbose).id(now.id),
                    now.client_status
                )));
            }
            None => {}
        }
    }
}

/// Whether the tasks of an allocation that ran before, or those of them that are named, have begun anew; `None` while they may.
fn is_back(before: &AllocationListStub, now: &AllocationListStub, named: &[String]) -> Option<bool> {
    match now.client_status {
        ClientStatus::Failed | ClientStatus::Unknown => return Some(false),
        // Its work is done, or it was stopped meanwhile.
        ClientStatus::Complete | ClientStatus::Lost => return Some(true),
        ClientStatus::Pending | ClientStatus::Running => {}
    }
    let ran = before.task_states.iter().filter(|(_, then)| then.state == TaskStatus::Running);
    let meant = ran.filter(|(task, _)| named.is_empty() || named.iter().any(|name| **name == ***task));
    let tries = meant.filter_map(|(task, then)| {
        let state = now.task_states.get(task)?;
        let waits = match state.state {
            TaskStatus::Pending => true,
            TaskStatus::Running => state.started_at == then.started_at,
            TaskStatus::Dead => false,
        };
        waits.then(|| state.restarts.saturating_sub(then.restarts))
    });
    match tries.max() {
        None => Some(true),
        // The restart that was asked for counts, too.
        Some(tries) => (tries > TRIES).then_some(false),
    }
}

/// Stops an allocation and waits until another one runs in its stead.
async fn reschedule(
    allocation: &AllocationListStub,
    args: &Args,
    found: &Found,
    context: &Context,
    length: Length,
) -> Result<(), Failure> {
    let request = Request::put(format!("/v1/allocation/{}/stop", allocation.id))
        .query("no_shutdown_delay", if args.no_shutdown_delay { "true" } else { "" });
    let stopped: AllocStopResponse = read::send(context, request, &json!({}), "stopping allocation").await?;
    let evaluation = format!("/v1/evaluation/{}", stopped.eval_id);
    let mut index = 0;
    loop {
        // Before the allocations: what it has placed is among them.
        let looked = context.client.call::<Evaluation>(Request::get(&evaluation)).await;
        let is_decided = looked.is_ok_and(|answer| answer.value.status == EvaluationStatus::Complete);
        let others: Option<Vec<AllocationListStub>> = news(&found.path("/allocations"), context, &mut index).await?;
        match replacement(allocation, &others.unwrap_or_default()) {
            // Short work may be done already.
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
                    "Error restarting allocation: {:?} is stopped, and none could take its place: see '{}'",
                    length.id(allocation.id),
                    command("job why", &found.client.namespace, &crate::text::shell_word(&found.id))
                )));
            }
            _ => {}
        }
    }
}

/// What runs in the stead of an allocation: a newer one of its name. Those of a system job share one name, and each node has its own.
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
        let of = |job_type, node, create_index| AllocationListStub {
            job_type,
            node_id: NodeId([node; 16]),
            create_index,
            name: "proxy.g[0]".into(),
            ..AllocationListStub::default()
        };
        for (kind, expected) in [(JobType::System, None), (JobType::Service, Some(20))] {
            let others = [of(kind, 1, 20), of(kind, 2, 10)];
            let found = |others: &[AllocationListStub]| replacement(&others[1], others).map(|found| found.create_index);
            assert_eq!(found(&others), expected);
            let [first, stopped] = others;
            assert_eq!(found(&[of(kind, 2, 30), stopped, first]), Some(30));
        }
    }

    #[test]
    fn a_restart_is_over_when_tasks_have_begun_anew_or_ended_or_failed_too_often() {
        let task =
            |state, restarts, started| TaskState { state, restarts, started_at: Time(started), ..TaskState::default() };
        let of = |client_status, web| AllocationListStub {
            client_status,
            task_states: [("init".into(), task(TaskStatus::Dead, 0, 1)), ("web".into(), web)].into(),
            ..AllocationListStub::default()
        };
        let before = of(ClientStatus::Running, task(TaskStatus::Running, 5, 2));
        for (client_status, state, restarts, started, expected) in [
            (ClientStatus::Running, TaskStatus::Running, 5, 2, None),
            (ClientStatus::Pending, TaskStatus::Pending, 6, 2, None),
            (ClientStatus::Running, TaskStatus::Running, 6, 3, Some(true)),
            // It had ended by itself before, and ran anew with all tasks.
            (ClientStatus::Running, TaskStatus::Running, 5, 3, Some(true)),
            // It had ended by itself before, and others go on.
            (ClientStatus::Running, TaskStatus::Dead, 5, 2, Some(true)),
            (ClientStatus::Complete, TaskStatus::Dead, 6, 3, Some(true)),
            (ClientStatus::Pending, TaskStatus::Pending, 8, 3, None),
            (ClientStatus::Pending, TaskStatus::Pending, 9, 3, Some(false)),
            (ClientStatus::Failed, TaskStatus::Dead, 8, 3, Some(false)),
            (ClientStatus::Unknown, TaskStatus::Running, 5, 2, Some(false)),
        ] {
            let now = of(client_status, task(state, restarts, started));
            assert_eq!(is_back(&before, &now, &[]), expected, "{now:?}");
            assert_eq!(is_back(&before, &now, &["web".to_owned()]), expected, "{now:?}");
        }
    }

    #[test]
    fn batches_are_numbers_or_shares_of_at_least_one() {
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
