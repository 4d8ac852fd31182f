//! Formats the header block of `alloc status`, and the output of `-short`.

use nomadd_model::{EvaluationStatus, Time};
use serde_json::Value;

use super::AllocationView;
use crate::context::Context;
use crate::table::{KeyValueBlock, Table};
use crate::text::{self, IdLength};

/// Formats the IDs, names and statuses.
pub fn format_summary(view: &AllocationView, verbose: bool, now: Time) -> String {
    let allocation = &view.allocation;
    let id_length = IdLength::from_verbose(verbose);
    let format_time = |nanoseconds: i64| match verbose {
        true => text::local_time(Time(nanoseconds)),
        false => text::relative_time(Time(nanoseconds), now),
    };
    let mut block = KeyValueBlock::new()
        .with("ID", allocation.id)
        .with("Eval ID", id_length.format(allocation.eval_id))
        .with("Name", &allocation.name)
        .with("Node ID", id_length.format(allocation.node_id))
        .with("Node Name", &allocation.node_name)
        .with("Job ID", &allocation.job_id)
        .with("Job Version", allocation.job_version)
        .with("Client Status", allocation.client_status)
        .with("Client Description", &allocation.client_description)
        .with("Desired Status", allocation.desired_status)
        .with("Desired Description", &allocation.desired_description)
        .with("Created", format_time(allocation.create_time))
        .with("Modified", format_time(allocation.modify_time));
    if allocation.deployment_id.is_some() {
        let status = allocation.deployment_status.as_ref();
        let health = match status.and_then(|status| status.healthy) {
            Some(true) => "healthy",
            Some(false) => "unhealthy",
            None => "unset",
        };
        block.add("Deployment ID", id_length.format(allocation.deployment_id));
        block.add("Deployment Health", health);
        if status.is_some_and(|status| status.canary) {
            block.add("Canary", "true");
        }
    }
    if allocation.next_allocation.is_some() {
        block.add("Replacement Alloc ID", id_length.format(allocation.next_allocation));
    }
    if allocation.preempted_by_allocation.is_some() {
        block.add("Preempted By", id_length.format(allocation.preempted_by_allocation));
    }
    let pending_followup = view.followup_eval.as_ref().filter(|evaluation| {
        evaluation.status == EvaluationStatus::Pending && evaluation.wait_until != Time::default()
    });
    if let Some(evaluation) = pending_followup.filter(|_| allocation.next_allocation.is_none()) {
        block.add("Reschedule Eligibility", text::relative_time(evaluation.wait_until, now));
    }
    if let Some(metrics) = allocation.metrics.as_ref().filter(|_| verbose) {
        block.add("Evaluated Nodes", metrics.nodes_evaluated);
        block.add("Filtered Nodes", metrics.nodes_filtered);
        block.add("Exhausted Nodes", metrics.nodes_exhausted);
        block.add("Allocation Time", metrics.allocation_time);
        block.add("Failures", metrics.coalesced_failures);
    }
    block.render()
}

/// Formats the short form: a brief header and the last event of each task.
pub fn format_short(view: &AllocationView, verbose: bool, context: &Context, now: Time) -> String {
    let allocation = &view.allocation;
    let format_time = |nanoseconds: i64| match verbose {
        true => text::local_time(Time(nanoseconds)),
        false => text::relative_time(Time(nanoseconds), now),
    };
    let block = KeyValueBlock::new()
        .with("ID", allocation.id)
        .with("Name", &allocation.name)
        .with("Created", format_time(allocation.create_time))
        .with("Modified", format_time(allocation.modify_time));
    let mut table = Table::new(&["Name", "State", "Last Event", "Time", "Lifecycle"]);
    for name in ordered_tasks(view) {
        let Some(state) = allocation.task_states.get(name.as_str()) else { continue };
        let (kind, time) = match state.events.last() {
            Some(event) => (event.kind.to_string(), text::local_time(event.time)),
            None => ("<none>".to_owned(), "N/A".to_owned()),
        };
        let lifecycle = lifecycle_hook(view, &name);
        let lifecycle = if lifecycle.is_empty() { "main".to_owned() } else { lifecycle };
        table.add_row([name.clone(), state.state.to_string(), kind, time, lifecycle]);
    }
    format!("{}\n\n{}\n{}", block.render(), context.bold("Tasks"), table.render())
}

/// Returns the tasks that have a state, sorted by lifecycle hook and name, with main tasks last.
pub fn ordered_tasks(view: &AllocationView) -> Vec<String> {
    let mut names: Vec<(bool, String, String)> = view
        .allocation
        .task_states
        .keys()
        .map(|name| {
            let hook = lifecycle_hook(view, name);
            (hook.is_empty(), hook, name.to_string())
        })
        .collect();
    names.sort();
    names.into_iter().map(|(_, _, name)| name).collect()
}

/// Returns a task's lifecycle hook, such as `prestart sidecar`, or "" for a main task.
pub fn lifecycle_hook(view: &AllocationView, task: &str) -> String {
    let groups = view.job["TaskGroups"].as_array().map(Vec::as_slice).unwrap_or_default();
    let group = groups.iter().find(|group| group["Name"] == view.allocation.task_group.as_str());
    let tasks = group.and_then(|group| group["Tasks"].as_array()).map(Vec::as_slice).unwrap_or_default();
    let found = tasks.iter().find(|candidate| candidate["Name"] == task);
    let Some(Value::Object(lifecycle)) = found.map(|task| &task["Lifecycle"]) else { return String::new() };
    let hook = lifecycle.get("Hook").and_then(Value::as_str).unwrap_or_default();
    let sidecar = lifecycle.get("Sidecar").and_then(Value::as_bool).unwrap_or_default();
    if sidecar { format!("{hook} sidecar") } else { hook.to_owned() }
}
