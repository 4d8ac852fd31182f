//! Monitors a drain: prints changes of the node and its allocations, with Nomad's wording, until the drain is complete
//! and the allocations have stopped.

use std::collections::BTreeMap;

use nomadd_api::{ApiError, Request};
use nomadd_model::{ClientStatus, DesiredStatus, DesiredTransition, DrainStrategy, JobType, Node, NodeStatus};
use serde::Deserialize;

use crate::context::Context;
use crate::failure::{CommandResult, Failure, program};
use crate::text;

/// The wait time of blocking queries.
const WAIT: &str = "60s";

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
    Count,
    /// They keep running.
    Ignore,
}

/// The allocations of a node at an index.
#[derive(Clone, Debug, Default)]
pub struct AllocationList {
    index: u64,
    allocations: Vec<AllocationState>,
}

/// Prints a line with a timestamp.
pub fn line(text: &str) {
    println!("{}: {text}", text::local(text::now()));
}

/// Lists the current allocations of a node.
pub async fn list_allocations(id: &str, context: &Context) -> Result<AllocationList, Failure> {
    next_allocations(id, 0, context).await
}

async fn next_allocations(id: &str, index: u64, context: &Context) -> Result<AllocationList, Failure> {
    let mut request = Request::get(format!("/v1/node/{id}/allocations")).query("namespace", "*");
    if index > 0 {
        request = request.query("index", index).query("wait", WAIT);
    }
    let failed = |error: ApiError| Failure::request("monitoring allocations", &error);
    let response = context.client.call::<Option<Vec<AllocationState>>>(request).await.map_err(failed)?;
    Ok(AllocationList { index: response.meta.index, allocations: response.value.unwrap_or_default() })
}

/// Monitors the drain from now on. Ctrl-C stops monitoring but not the drain.
pub async fn watch(id: &str, system: SystemJobs, context: &Context) -> CommandResult {
    watch_from(list_allocations(id, context).await?, id, system, context).await
}

/// Monitors the drain, and reports changes relative to `initial`.
pub async fn watch_from(first: AllocationList, id: &str, system: SystemJobs, context: &Context) -> CommandResult {
    let both = async { tokio::try_join!(follow_node(id, context), follow_allocations(first, id, system, context)) };
    tokio::select! {
        result = both => result.map(|_| 0),
        _ = tokio::signal::ctrl_c() => Ok(0),
    }
}

/// Runs a blocking query for the node, and returns the new index with it. Index 0 does not block.
async fn next_node(id: &str, index: u64, context: &Context) -> Result<(u64, Node), Failure> {
    let mut request = Request::get(format!("/v1/node/{id}"));
    if index > 0 {
        request = request.query("index", index).query("wait", WAIT);
    }
    let failed = |error: ApiError| Failure::request("monitoring node", &error);
    let response = context.client.call::<Node>(request).await.map_err(failed)?;
    Ok((response.meta.index, response.value))
}

async fn follow_node(id: &str, context: &Context) -> Result<(), Failure> {
    let (mut index, mut last, mut status) = (0, None::<DrainStrategy>, NodeStatus::Ready);
    loop {
        let (next_index, node) = next_node(id, index, context).await?;
        index = next_index;
        let Some(strategy) = node.drain_strategy else {
            line(&format!("Drain complete for node {id}"));
            return Ok(());
        };
        if node.status != status && is_out_of_contact(node.status) {
            eprintln!("{}: Node {id:?} {}", text::local(text::now()), node.status);
        }
        status = node.status;
        if last.as_ref().is_some_and(|last| *last != strategy) {
            line(&format!("Node {id:?} drain updated: {}", describe_deadline(&strategy)));
        }
        last = Some(strategy);
    }
}

fn describe_deadline(strategy: &DrainStrategy) -> String {
    match strategy.deadline.0 {
        0 => "no deadline".to_owned(),
        deadline if deadline < 0 => "force drain".to_owned(),
        _ => format!("deadline at {}", text::local(strategy.force_deadline)),
    }
}

async fn follow_allocations(
    first: AllocationList,
    id: &str,
    system: SystemJobs,
    context: &Context,
) -> Result<(), Failure> {
    let mut known: BTreeMap<String, AllocationState> =
        first.allocations.into_iter().map(|allocation| (allocation.id.clone(), allocation)).collect();
    let mut index = 0;
    loop {
        let listed = next_allocations(id, index, context).await?;
        index = listed.index;
        // Read the node after its allocations: by the time servers mark them lost, the node is already down or
        // disconnected.
        let (_, node) = next_node(id, 0, context).await?;
        let progress = drain_progress(&listed.allocations, system, node.status);
        for allocation in listed.allocations {
            describe_changes(known.get(&allocation.id), &allocation).iter().for_each(|text| line(text));
            known.insert(allocation.id.clone(), allocation);
        }
        match progress {
            DrainProgress::Busy => {}
            DrainProgress::Empty => {
                line(&format!("All allocations on node {id:?} have stopped"));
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
    Busy,
    /// All have stopped.
    Empty,
    /// The node is down or disconnected, so allocations that are lost or unknown may still be running.
    Unreachable,
}

fn drain_progress(allocations: &[AllocationState], system: SystemJobs, node: NodeStatus) -> DrainProgress {
    let is_over = |allocation: &AllocationState| has_ended(allocation) || is_ignored(allocation, system);
    if is_out_of_contact(node) && !allocations.iter().all(is_over) {
        DrainProgress::Unreachable
    } else if allocations.iter().any(|allocation| blocks_drain(allocation, system)) {
        DrainProgress::Busy
    } else {
        DrainProgress::Empty
    }
}

fn is_out_of_contact(node: NodeStatus) -> bool {
    matches!(node, NodeStatus::Down | NodeStatus::Disconnected)
}

fn node_unreachable(id: &str, status: NodeStatus) -> Failure {
    Failure::new(format!(
        "Node {id:?} is {status}: its tasks may still run. Make sure that its host is off, or wait until it \
         reconnects: see '{} node status {id}'",
        program()
    ))
}

/// Whether the client reported the allocation as terminal. The statuses lost and unknown are set by servers.
fn has_ended(allocation: &AllocationState) -> bool {
    matches!(allocation.client_status, ClientStatus::Complete | ClientStatus::Failed)
}

fn is_ignored(allocation: &AllocationState, system: SystemJobs) -> bool {
    system == SystemJobs::Ignore && allocation.job.as_ref().is_some_and(|job| job.kind == JobType::System)
}

/// Whether the allocation keeps the drain from completing. An unknown allocation on a reconnected node may be running
/// until its client reports.
fn blocks_drain(allocation: &AllocationState, system: SystemJobs) -> bool {
    let may_run =
        matches!(allocation.client_status, ClientStatus::Pending | ClientStatus::Running | ClientStatus::Unknown);
    may_run && !is_ignored(allocation, system)
}

/// Describes an allocation's changes since the previous query. There may be several.
fn describe_changes(before: Option<&AllocationState>, now: &AllocationState) -> Vec<String> {
    let Some(before) = before else { return Vec::new() };
    let migrates = |state: &AllocationState| state.desired_transition.migrate == Some(true);
    let id = &now.id;
    let mut lines = Vec::new();
    if migrates(now) && !migrates(before) {
        lines.push(format!("Alloc {id:?} marked for migration"));
    }
    if migrates(now) && before.desired_status != now.desired_status && now.desired_status == DesiredStatus::Stop {
        lines.push(format!("Alloc {id:?} draining"));
    }
    if before.client_status != now.client_status {
        lines.push(format!("Alloc {id:?} status {} -> {}", before.client_status, now.client_status));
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
        let runs = parse_state(r#"{"ID":"a","ClientStatus":"running","DesiredStatus":"run","Job":{"Type":"service"}}"#);
        let marked = parse_state(r#"{"ID":"a","ClientStatus":"running","DesiredTransition":{"Migrate":true}}"#);
        let over = parse_state(
            r#"{"ID":"a","ClientStatus":"complete","DesiredStatus":"stop","DesiredTransition":{"Migrate":true}}"#,
        );
        assert!(describe_changes(None, &over).is_empty(), "an allocation that was not seen before has no changes");
        assert_eq!(describe_changes(Some(&runs), &marked), ["Alloc \"a\" marked for migration"]);
        assert_eq!(
            describe_changes(Some(&marked), &over),
            ["Alloc \"a\" draining", "Alloc \"a\" status running -> complete"]
        );
        assert_eq!(describe_changes(Some(&runs), &over).len(), 3);
        assert!(describe_changes(Some(&over), &over).is_empty());
    }

    #[test]
    fn ignored_system_jobs_do_not_hold_up_the_monitor() {
        let system = parse_state(r#"{"ID":"a","ClientStatus":"running","Job":{"Type":"system"}}"#);
        assert!(blocks_drain(&system, SystemJobs::Count) && !blocks_drain(&system, SystemJobs::Ignore));
        assert!(!blocks_drain(&parse_state(r#"{"ID":"a","ClientStatus":"lost"}"#), SystemJobs::Count));
        let lost = [parse_state(r#"{"ID":"a","ClientStatus":"lost","Job":{"Type":"system"}}"#)];
        assert_eq!(drain_progress(&lost, SystemJobs::Ignore, NodeStatus::Down), DrainProgress::Empty);
        assert_eq!(drain_progress(&lost, SystemJobs::Count, NodeStatus::Down), DrainProgress::Unreachable);
    }

    #[test]
    fn an_unreachable_node_is_not_reported_as_drained() {
        for (allocation, node, expected) in [
            ("running", NodeStatus::Ready, DrainProgress::Busy),
            ("complete", NodeStatus::Ready, DrainProgress::Empty),
            ("lost", NodeStatus::Down, DrainProgress::Unreachable),
            ("running", NodeStatus::Down, DrainProgress::Unreachable),
            // Nothing was running when the node went down.
            ("complete", NodeStatus::Down, DrainProgress::Empty),
            ("failed", NodeStatus::Disconnected, DrainProgress::Empty),
            ("unknown", NodeStatus::Disconnected, DrainProgress::Unreachable),
            ("unknown", NodeStatus::Ready, DrainProgress::Busy),
        ] {
            let state = parse_state(&format!(r#"{{"ID":"a","ClientStatus":"{allocation}"}}"#));
            assert_eq!(
                drain_progress(&[state], SystemJobs::Count, node),
                expected,
                "{allocation} on a node that is {node}"
            );
        }
    }
}
