//! Formats the sections of `job status`: summary, evaluations, placement failures, deployment, allocations and child
//! jobs.

use std::collections::BTreeMap;

use nomadd_model::{AllocationListStub, Evaluation, EvaluationStatus, Time};

use super::JobView;
use crate::context::Context;
use crate::failure::suggested_command;
use crate::show::{allocations, dependencies, deployment, evaluations, placement};
use crate::table::{KeyValueBlock, Table};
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
pub fn format_details(view: &JobView, options: Options, context: &Context, now: Time) -> String {
    let section = |title: &str, text: String| format!("{}\n{text}", context.bold(title));
    if super::header::is_parameterized(&view.job) {
        return parameterized_sections(view, context).join("\n\n");
    }
    if view.job.periodic.is_some() {
        return periodic_sections(view, context).join("\n\n");
    }
    let id_length = IdLength::from_verbose(options.verbose);
    let mut parts = vec![section("Summary", format_summary(view))];
    if !view.dependencies.is_empty() {
        parts.push(section("Dependencies", dependencies::table(&view.dependencies)));
    }
    if options.evaluations {
        parts.push(section("Evaluations", evaluations::job_table(&view.evaluations, id_length)));
    }
    let is_blocked = view.evaluations.iter().any(|evaluation| {
        evaluation.status == EvaluationStatus::Blocked
            && (evaluation.waiting_groups.is_empty() || !evaluation.failed_tg_allocs.is_empty())
    });
    let failed_evals = view.evaluations.iter().filter(|evaluation| !evaluation.failed_tg_allocs.is_empty());
    if let (true, Some(latest_failure)) = (is_blocked, failed_evals.max_by_key(|evaluation| evaluation.create_index)) {
        parts.push(section("Placement Failure", format_placement_failures(latest_failure)));
    }
    if let Some(table) = format_rescheduling(view, id_length, now) {
        parts.push(section("Future Rescheduling Attempts", table));
    }
    if let Some(newest) = &view.deployment {
        parts.push(section("Latest Deployment", deployment::job_status_details(newest, id_length, context)));
    }
    parts.push(section("Allocations", allocations::table(&view.allocations, options.verbose, now)));
    parts.join("\n\n")
}

fn format_summary(view: &JobView) -> String {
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
        table.add_row(row);
    }
    table.render()
}

fn format_placement_failures(evaluation: &Evaluation) -> String {
    let groups = evaluation.failed_tg_allocs.iter().take(MAX_FAILED_GROUPS).map(|(group, metric)| {
        format!("Task Group {:?}:\n{}", &**group, placement::failure_reasons(metric, "  ").join("\n"))
    });
    let mut text = groups.collect::<Vec<_>>().join("\n\n");
    if evaluation.failed_tg_allocs.len() > MAX_FAILED_GROUPS {
        text.push_str(&format!(
            "\n\nPlacement failures truncated. To see remainder run:\n{}",
            suggested_command("eval status", &evaluation.namespace, &evaluation.id.to_string())
        ));
    }
    text
}

/// Formats the next rescheduling attempt of each group.
fn format_rescheduling(view: &JobView, id_length: IdLength, now: Time) -> Option<String> {
    let mut newest: BTreeMap<&str, &AllocationListStub> = BTreeMap::new();
    for allocation in &view.allocations {
        let current = newest.entry(&allocation.task_group).or_insert(allocation);
        if allocation.modify_time > current.modify_time {
            *current = allocation;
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
            table.add_row([
                group.to_owned(),
                id_length.format(evaluation.id),
                text::relative_time(evaluation.wait_until, now),
            ]);
        }
    }
    (!table.is_empty()).then(|| table.render())
}

fn format_children_summary(view: &JobView) -> String {
    let children = view.summary.children.clone().unwrap_or_default();
    let mut table = Table::new(&["Pending", "Running", "Dead"]);
    table.add_row([children.pending, children.running, children.dead]);
    table.render()
}

fn format_children(view: &JobView) -> String {
    let mut table = Table::new(&["ID", "Status"]);
    for child in &view.children {
        table.add_row([child.id.to_string(), child.status.to_string()]);
    }
    table.render()
}

fn periodic_sections(view: &JobView, context: &Context) -> Vec<String> {
    let mut parts = vec![format!("{}\n{}", context.bold("Children Job Summary"), format_children_summary(view))];
    parts.push(match view.children.is_empty() {
        true => "No instances of periodic job found".to_owned(),
        false => format!("{}\n{}", context.bold("Previously Launched Jobs"), format_children(view)),
    });
    parts
}

fn parameterized_sections(view: &JobView, context: &Context) -> Vec<String> {
    let mut parts = Vec::new();
    if let Some(parameters) = &view.job.parameterized_job {
        let join_names = |names: &Option<Vec<String>>| names.clone().unwrap_or_default().join(", ");
        let payload = parameters.payload.clone();
        let block = KeyValueBlock::new()
            .with("Payload", payload)
            .with("Required Metadata", join_names(&parameters.meta_required))
            .with("Optional Metadata", join_names(&parameters.meta_optional));
        parts.push(format!("{}\n{}", context.bold("Parameterized Job"), block.render()));
    }
    parts.push(format!("{}\n{}", context.bold("Parameterized Job Summary"), format_children_summary(view)));
    parts.push(match view.children.is_empty() {
        true => "No dispatched instances of parameterized job found".to_owned(),
        false => format!("{}\n{}", context.bold("Dispatched Jobs"), format_children(view)),
    });
    parts
}
