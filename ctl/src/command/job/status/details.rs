//! Formats the sections of `job status`: summary, evaluations, placement failures, deployment, allocations and child
//! jobs.

use std::collections::BTreeMap;

use nomadd_model::{AllocationListStub, Evaluation, EvaluationStatus, Time};

use super::JobView;
use crate::context::Context;
use crate::failure::command;
use crate::show::{allocations, dependencies, deployment, evaluations, placement};
use crate::table::{Block, Table};
use crate::text::{self, IdLength};

/// The maximum number of groups whose placement failures are shown.
const MAX_FAILED_GROUPS: usize = 5;

/// Display options.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether to show full IDs and timestamps.
    pub verbose: bool,
    /// Whether to show the evaluations.
    pub evaluations: bool,
}

/// Formats all sections, separated by empty lines.
pub fn text(view: &JobView, options: Options, context: &Context, now: Time) -> String {
    let titled = |title: &str, text: String| format!("{}\n{text}", context.bold(title));
    if super::block::is_parameterized(&view.job) {
        return dispatched(view, context).join("\n\n");
    }
    if view.job.periodic.is_some() {
        return launched(view, context).join("\n\n");
    }
    let length = IdLength::of(options.verbose);
    let mut parts = vec![titled("Summary", summary(view))];
    if !view.dependencies.is_empty() {
        parts.push(titled("Dependencies", dependencies::table(&view.dependencies)));
    }
    if options.evaluations {
        parts.push(titled("Evaluations", evaluations::of_job(&view.evaluations, length)));
    }
    let blocked = view.evaluations.iter().any(|evaluation| {
        evaluation.status == EvaluationStatus::Blocked
            && (evaluation.waiting_groups.is_empty() || !evaluation.failed_tg_allocs.is_empty())
    });
    let failed = view.evaluations.iter().filter(|evaluation| !evaluation.failed_tg_allocs.is_empty());
    if let (true, Some(failed)) = (blocked, failed.max_by_key(|evaluation| evaluation.create_index)) {
        parts.push(titled("Placement Failure", failures(failed)));
    }
    if let Some(table) = rescheduling(view, length, now) {
        parts.push(titled("Future Rescheduling Attempts", table));
    }
    if let Some(newest) = &view.deployment {
        parts.push(titled("Latest Deployment", deployment::of_job(newest, length, context)));
    }
    parts.push(titled("Allocations", allocations::table(&view.allocations, options.verbose, now)));
    parts.join("\n\n")
}

fn summary(view: &JobView) -> String {
    let mut table =
        Table::new(&["Task Group", "Queued", "Starting", "Running", "Failed", "Complete", "Lost", "Unknown"]);
    for (group, counts) in &view.summary.summary {
        let mut row = vec![group.to_string()];
        let counts = [
            counts.queued,
            counts.starting,
            counts.running,
            counts.failed,
            counts.complete,
            counts.lost,
            counts.unknown,
        ];
        row.extend(counts.map(|count| count.to_string()));
        table.row(row);
    }
    table.text()
}

fn failures(failed: &Evaluation) -> String {
    let groups =
        failed.failed_tg_allocs.iter().take(MAX_FAILED_GROUPS).map(|(group, metric)| {
            format!("Task Group {:?}:\n{}", &**group, placement::reasons(metric, "  ").join("\n"))
        });
    let mut text = groups.collect::<Vec<_>>().join("\n\n");
    if failed.failed_tg_allocs.len() > MAX_FAILED_GROUPS {
        text.push_str(&format!(
            "\n\nPlacement failures truncated. To see remainder run:\n{}",
            command("eval status", &failed.namespace, &failed.id.to_string())
        ));
    }
    text
}

/// Formats the next rescheduling attempt of each group.
fn rescheduling(view: &JobView, length: IdLength, now: Time) -> Option<String> {
    let mut newest: BTreeMap<&str, &AllocationListStub> = BTreeMap::new();
    for allocation in &view.allocations {
        let known = newest.entry(&allocation.task_group).or_insert(allocation);
        if allocation.modify_time > known.modify_time {
            *known = allocation;
        }
    }
    let mut table = Table::new(&["Task Group", "Eval ID", "Eval Time"]);
    for (group, allocation) in newest {
        let followup = view.evaluations.iter().find(|evaluation| {
            evaluation.id == allocation.followup_eval_id
                && evaluation.status == EvaluationStatus::Pending
                && evaluation.wait_until.0 != 0
        });
        if let Some(evaluation) = followup.filter(|_| allocation.followup_eval_id.is_some()) {
            table.row([group.to_owned(), length.id(evaluation.id), text::ago(evaluation.wait_until, now)]);
        }
    }
    (!table.is_empty()).then(|| table.text())
}

fn children(view: &JobView) -> String {
    let children = view.summary.children.clone().unwrap_or_default();
    let mut table = Table::new(&["Pending", "Running", "Dead"]);
    table.row([children.pending, children.running, children.dead]);
    table.text()
}

fn list(view: &JobView) -> String {
    let mut table = Table::new(&["ID", "Status"]);
    for child in &view.children {
        table.row([child.id.to_string(), child.status.to_string()]);
    }
    table.text()
}

fn launched(view: &JobView, context: &Context) -> Vec<String> {
    let mut parts = vec![format!("{}\n{}", context.bold("Children Job Summary"), children(view))];
    parts.push(match view.children.is_empty() {
        true => "No instances of periodic job found".to_owned(),
        false => format!("{}\n{}", context.bold("Previously Launched Jobs"), list(view)),
    });
    parts
}

fn dispatched(view: &JobView, context: &Context) -> Vec<String> {
    let mut parts = Vec::new();
    if let Some(parameters) = &view.job.parameterized_job {
        let list = |names: &Option<Vec<String>>| names.clone().unwrap_or_default().join(", ");
        let payload = parameters.payload.clone();
        let block = Block::new()
            .with("Payload", payload)
            .with("Required Metadata", list(&parameters.meta_required))
            .with("Optional Metadata", list(&parameters.meta_optional));
        parts.push(format!("{}\n{}", context.bold("Parameterized Job"), block.text()));
    }
    parts.push(format!("{}\n{}", context.bold("Parameterized Job Summary"), children(view)));
    parts.push(match view.children.is_empty() {
        true => "No dispatched instances of parameterized job found".to_owned(),
        false => format!("{}\n{}", context.bold("Dispatched Jobs"), list(view)),
    });
    parts
}
