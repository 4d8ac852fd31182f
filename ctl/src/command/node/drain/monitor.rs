//! Monitors a drain: prints changes of the node and its allocations, with Nomad's wording, until the drain is complete
//! and the allocations have stopped.

use std::collections::BTreeMap;

use nomadd_api::{ApiError, Request};
use nomadd_model::{ClientStatus, DesiredStatus, DesiredTransition, DrainStrategy, JobType, Node, NodeStatus};
use serde::Deserialize;

use crate::context::Context;
use crate::failure::{CommandResult, Failure, program_name};
use crate::text;

/// The wait time of blocking queries.
const BLOCKING_QUERY_WAIT: &str = "60s";

/// The fields of an allocation that the monitor needs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AllocationState {
    #[serde(rename = "ID")]
    id: String,
    client_status: ClientStatus,
    desired_status: DesiredStatus,
    desired_transition: DesiredTransition,
    job: Option<JobKind>,
}

/// The field of the job that the monitor needs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct JobKind {
    #[serde(rename = "Type")]
    kind: JobType,
}

/// Whether the monitor waits for system jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemJobs {
    /// The monitor waits for them to stop.
    WaitFor,
    /// They keep running.
    Ignore,
}

/// The allocations of a node, with the Raft index for the next blocking query.
#[derive(Clone, Debug, Default)]
pub struct AllocationList {
    index: u64,
    allocations: Vec<AllocationState>,
}

/// Prints a line with a timestamp.
pub fn print_timestamped(text: &str) {
    println!("{}: {text}", text::local_time(text::now()));
}

/// Lists the current allocations of a node.
pub async fn list_allocations(id: &str, context: &Context) -> Result<AllocationList, Failure> {
    next_allocations(id, 0, context).await
}

async fn next_allocations(id: &str, index: u64, context: &Context) -> Result<AllocationList, Failure> {
    let mut request = Request::get(format!("/v1/node/{id}/allocations")).query("namespace", "*");
    if index > 0 {
        request = request.query("index", index).query("wait", BLOCKING_QUERY_WAIT);
    }
    let to_failure = |error: ApiError| Failure::from_api_error("monitoring allocations", &error);
    let response = context.client.call::<Option<Vec<AllocationState>>>(request).await.map_err(to_failure)?;
    Ok(AllocationList { index: response.meta.index, allocations: response.value.unwrap_or_default() })
}

/// Monitors the drain from now on. Ctrl-C stops monitoring but not the drain.
pub async fn follow_drain(id: &str, system_jobs: SystemJobs, context: &Context) -> CommandResult {
    follow_drain_from(list_allocations(id, context).await?, id, system_jobs, context).await
}

/// Monitors the drain, and reports changes relative to `initial`.
pub async fn follow_drain_from(
    initial: AllocationList,
    id: &str,
    system_jobs: SystemJobs,
    context: &Context,
) -> CommandResult {
    let monitors =
        async { tokio::try_join!(follow_node(id, context), follow_allocations(initial, id, system_jobs, context)) };
    tokio::select! {
        result = monitors => result.map(|_| 0),
        _ = tokio::signal::ctrl_c() => Ok(0),
    }
}

/// Runs a blocking query for the node, and returns the new index with it. Index 0 does not block.
async fn next_node(id: &str, index: u64, context: &Context) -> Result<(u64, Node), Failure> {
    let mut request = Request::get(format!("/v1/node/{id}"));
    if index > 0 {
        request = request.query("index", index).query("wait", BLOCKING_QUERY_WAIT);
    }
    let to_failure = |error: ApiError| Failure::from_api_error("monitoring node", &error);
    let response = context.client.call::<Node>(request).await.map_err(to_failure)?;
    Ok((response.meta.index, response.value))
}

async fn follow_node(id: &str, context: &Context) -> Result<(), Failure> {
    let (mut index, mut previous_strategy, mut status) = (0, None::<DrainStrategy>, NodeStatus::Ready);
    loop {
        let (next_index, node) = next_node(id, index, context).await?;
        index = next_index;
        let Some(strategy) = node.drain_strategy else {
            print_timestamped(&format!("Drain complete for node {id}"));
            return Ok(());
        };
        if node.status != status && is_unreachable(node.status) {
            eprintln!("{}: Node {id:?} {}", text::local_time(text::now()), node.status);
        }
        status = node.status;
        if previous_strategy.as_ref().is_some_and(|previous_strategy| *previous_strategy != strategy) {
            print_timestamped(&format!("Node {id:?} drain updated: {}", describe_deadline(&strategy)));
        }
        previous_strategy = Some(strategy);
    }
}

fn describe_deadline(strategy: &DrainStrategy) -> String {
    match strategy.deadline.0 {
        0 => "no deadline".to_owned(),
        deadline if deadline < 0 => "force drain".to_owned(),
        _ => format!("deadline at {}", text::local_time(strategy.force_deadline)),
    }
}

async fn follow_allocations(
    initial: AllocationList,
    id: &str,
    system_jobs: SystemJobs,
    context: &Context,
) -> Result<(), Failure> {
    let mut previous_states: BTreeMap<String, AllocationState> =
        initial.allocations.into_iter().map(|allocation| (allocation.id.clone(), allocation)).collect();
    let mut index = 0;
    loop {
        let list = next_allocations(id, index, context).await?;
        index = list.index;
        // Read the node after its allocations: by the time servers mark them lost, the node is already down or
        // disconnected.
        let (_, node) = next_node(id, 0, context).await?;
        let progress = drain_progress(&list.allocations, system_jobs, node.status);
        for allocation in list.allocations {
            describe_changes(previous_states.get(&allocation.id), &allocation)
                .iter()
                .for_each(|text| print_timestamped(text));
            previous_states.insert(allocation.id.clone(), allocation);
        }
        match progress {
            DrainProgress::InProgress => {}
            DrainProgress::Complete => {
                print_timestamped(&format!("All allocations on node {id:?} have stopped"));
                return Ok(());
            }
            DrainProgress::Unreachable => return Err(node_unreachable(id, node.status)),
        }
    }
}

/// The state of a node's allocations during a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainProgress {
    /// Some are running, or may be.
    InProgress,
    /// All have stopped.
    Complete,
    /// The node is down or disconnected, so allocations that are lost or unknown may still be running.
    Unreachable,
}

fn drain_progress(allocations: &[AllocationState], system_jobs: SystemJobs, node_status: NodeStatus) -> DrainProgress {
    let is_drained =
        |allocation: &AllocationState| is_reported_terminal(allocation) || is_ignored(allocation, system_jobs);
    if is_unreachable(node_status) && !allocations.iter().all(is_drained) {
        DrainProgress::Unreachable
    } else if allocations.iter().any(|allocation| blocks_drain(allocation, system_jobs)) {
        DrainProgress::InProgress
    } else {
        DrainProgress::Complete
    }
}

fn is_unreachable(node_status: NodeStatus) -> bool {
    matches!(node_status, NodeStatus::Down | NodeStatus::Disconnected)
}

fn node_unreachable(id: &str, status: NodeStatus) -> Failure {
    Failure::new(format!(
        "Node {id:?} is {status}: its tasks may still run. Make sure that its host is off, or wait until it \
         reconnects: see '{} node status {id}'",
        program_name()
    ))
}

/// Whether the client reported the allocation as terminal. The statuses lost and unknown are set by servers.
fn is_reported_terminal(allocation: &AllocationState) -> bool {
    matches!(allocation.client_status, ClientStatus::Complete | ClientStatus::Failed)
}

fn is_ignored(allocation: &AllocationState, system_jobs: SystemJobs) -> bool {
    system_jobs == SystemJobs::Ignore && allocation.job.as_ref().is_some_and(|job| job.kind == JobType::System)
}

/// Whether the allocation keeps the drain from completing. An unknown allocation on a reconnected node may be running
/// until its client reports.
fn blocks_drain(allocation: &AllocationState, system_jobs: SystemJobs) -> bool {
    let may_run =
        matches!(allocation.client_status, ClientStatus::Pending | ClientStatus::Running | ClientStatus::Unknown);
    may_run && !is_ignored(allocation, system_jobs)
}

/// Describes an allocation's changes since the previous query. There may be several.
fn describe_changes(previous: Option<&AllocationState>, current: &AllocationState) -> Vec<String> {
    let Some(previous) = previous else { return Vec::new() };
    let is_migrating = |state: &AllocationState| state.desired_transition.migrate == Some(true);
    let id = &current.id;
    let mut lines = Vec::new();
    if is_migrating(current) && !is_migrating(previous) {
        lines.push(format!("Alloc {id:?} marked for migration"));
    }
    if is_migrating(current)
        && previous.desired_status != current.desired_status
        && current.desired_status == DesiredStatus::Stop
    {
        lines.push(format!("Alloc {id:?} draining"));
    }
    if previous.client_status != current.client_status {
        lines.push(format!("Alloc {id:?} status {} -> {}", previous.client_status, current.client_status));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_state(text: &str) -> AllocationState {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn each_allocation_change_is_reported_once_and_in_order() {
        let running =
            parse_state(r#"{"ID":"a","ClientStatus":"running","DesiredStatus":"run","Job":{"Type":"service"}}"#);
        let marked = parse_state(r#"{"ID":"a","ClientStatus":"running","DesiredTransition":{"Migrate":true}}"#);
        let stopped = parse_state(
            r#"{"ID":"a","ClientStatus":"complete","DesiredStatus":"stop","DesiredTransition":{"Migrate":true}}"#,
        );
        assert!(describe_changes(None, &stopped).is_empty(), "an allocation that was not seen before has no changes");
        assert_eq!(describe_changes(Some(&running), &marked), ["Alloc \"a\" marked for migration"]);
        assert_eq!(
            describe_changes(Some(&marked), &stopped),
            ["Alloc \"a\" draining", "Alloc \"a\" status running -> complete"]
        );
        assert_eq!(describe_changes(Some(&running), &stopped).len(), 3);
        assert!(describe_changes(Some(&stopped), &stopped).is_empty());
    }

    #[test]
    fn ignored_system_jobs_do_not_block_the_drain() {
        let system_alloc = parse_state(r#"{"ID":"a","ClientStatus":"running","Job":{"Type":"system"}}"#);
        assert!(blocks_drain(&system_alloc, SystemJobs::WaitFor) && !blocks_drain(&system_alloc, SystemJobs::Ignore));
        assert!(!blocks_drain(&parse_state(r#"{"ID":"a","ClientStatus":"lost"}"#), SystemJobs::WaitFor));
        let lost = [parse_state(r#"{"ID":"a","ClientStatus":"lost","Job":{"Type":"system"}}"#)];
        assert_eq!(drain_progress(&lost, SystemJobs::Ignore, NodeStatus::Down), DrainProgress::Complete);
        assert_eq!(drain_progress(&lost, SystemJobs::WaitFor, NodeStatus::Down), DrainProgress::Unreachable);
    }

    #[test]
    fn an_unreachable_node_is_not_reported_as_drained() {
        for (client_status, node_status, expected) in [
            ("running", NodeStatus::Ready, DrainProgress::InProgress),
            ("complete", NodeStatus::Ready, DrainProgress::Complete),
            ("lost", NodeStatus::Down, DrainProgress::Unreachable),
            ("running", NodeStatus::Down, DrainProgress::Unreachable),
            // Nothing was running when the node went down.
            ("complete", NodeStatus::Down, DrainProgress::Complete),
            ("failed", NodeStatus::Disconnected, DrainProgress::Complete),
            ("unknown", NodeStatus::Disconnected, DrainProgress::Unreachable),
            ("unknown", NodeStatus::Ready, DrainProgress::InProgress),
        ] {
            let state = parse_state(&format!(r#"{{"ID":"a","ClientStatus":"{client_status}"}}"#));
            assert_eq!(
                drain_progress(&[state], SystemJobs::WaitFor, node_status),
                expected,
                "{client_status} on a node that is {node_status}"
            );
        }
    }
}
