//! `eval status`: shows the status of one evaluation.

use nomadd_api::{ApiError, Request};
use nomadd_model::{AllocationListStub, Evaluation, EvaluationStub, Time};
use serde_json::Value;

use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::show::evaluations::placement_failures_cell;
use crate::show::placement;
use crate::table::{KeyValueBlock, Table};
use crate::text::{self, IdLength, or_none};
use crate::{hint, monitor};

/// Arguments of `eval status`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Evaluation ID or prefix
    evaluation: Vec<String>,
    /// Monitor it until it finishes
    #[arg(long)]
    monitor: bool,
    /// Show full IDs and timestamps
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// An evaluation with the related data that its status shows.
#[derive(Debug, Default)]
pub struct EvaluationView {
    /// The evaluation.
    pub evaluation: Evaluation,
    /// The previous, next and blocked evaluations.
    pub related_evals: Vec<EvaluationStub>,
    /// The allocations that it placed or updated.
    pub allocations: Vec<AllocationListStub>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = match args.evaluation.as_slice() {
        [prefix] => prefix,
        _ => return Err(Failure::usage("This command takes one argument", "eval status")),
    };
    show(&args, prefix, &context).await
}

/// Shows the object for the top-level `status` command, which passes only an ID.
pub async fn show_by_id(prefix: &str, verbose: bool, output: OutputFlags, context: &Context) -> CommandResult {
    let args = Args { evaluation: Vec::new(), monitor: false, verbose, output };
    show(&args, arguments::exactly_one(&[prefix.to_owned()], "<evaluation>", "status")?, context).await
}

async fn show(args: &Args, prefix: &str, context: &Context) -> CommandResult {
    let id_length = IdLength::from_verbose(args.verbose);
    let found = find::evaluation(context, prefix, id_length).await?;
    let context = &find::with_namespace(context, &found.namespace);
    let id = found.id.to_string();
    if args.monitor {
        return monitor::follow_evaluation(context, &id, id_length).await;
    }
    let to_failure = |error: ApiError| Failure::from_api_error("querying evaluation", &error);
    let request = Request::get(format!("/v1/evaluation/{id}")).query("related", "true");
    let value = context.client.call::<Value>(request).await.map_err(to_failure)?.value;
    if let Some(text) = args.output.render_with_omitted_fields(&value, Evaluation::complete)? {
        print!("{text}");
        return Ok(0);
    }
    let related = serde_json::from_value::<Option<Vec<EvaluationStub>>>(value["RelatedEvals"].clone());
    let related = related.map_err(|error| to_failure(ApiError::Decode(error)))?.unwrap_or_default();
    let evaluation = serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    let request = Request::get(format!("/v1/evaluation/{id}/allocations"));
    let response = context.client.call::<Option<_>>(request).await;
    let response = response.map_err(|error| Failure::from_api_error("querying related allocations", &error))?;
    let view = EvaluationView { evaluation, related_evals: related, allocations: response.value.unwrap_or_default() };
    println!("{}", format_status(&view, args.verbose, context, text::now()));
    hint::print_web_ui_link(context, "evaluation details", &format!("/evaluations?currentEval={id}")).await;
    Ok(0)
}

/// Formats all sections, separated by empty lines.
fn format_status(view: &EvaluationView, verbose: bool, context: &Context, now: Time) -> String {
    let section = |title: &str, text: String| format!("{}\n{text}", context.bold(title));
    let mut parts = vec![format_summary(view, verbose, now)];
    parts.extend(format_related(view, verbose).map(|table| section("Related Evaluations", table)));
    parts.extend(format_annotations(view, verbose).map(|table| section("Plan Annotations", table)));
    if !view.evaluation.failed_tg_allocs.is_empty() {
        let groups = view.evaluation.failed_tg_allocs.iter().map(|(group, metric)| {
            format!(
                "{}\n{}",
                placement::summary_line(group, metric),
                placement::failure_reasons(metric, "  ").join("\n")
            )
        });
        parts.push(section("Failed Placements", groups.collect::<Vec<_>>().join("\n\n")));
    }
    if !view.allocations.is_empty() {
        parts.push(section("Placed Allocations", format_placed_allocations(&view.allocations, verbose, now)));
    }
    parts.join("\n\n")
}

fn format_summary(view: &EvaluationView, verbose: bool, now: Time) -> String {
    let evaluation = &view.evaluation;
    let id_length = IdLength::from_verbose(verbose);
    let format_time = |nanoseconds: i64| match verbose {
        true => text::local_time(Time(nanoseconds)),
        false => text::relative_time(Time(nanoseconds), now),
    };
    let description = match evaluation.status_description.as_str() {
        "" => evaluation.status.to_string(),
        text => text.to_owned(),
    };
    let mut block = KeyValueBlock::new()
        .with("ID", id_length.format(evaluation.id))
        .with("Create Time", format_time(evaluation.create_time))
        .with("Modify Time", format_time(evaluation.modify_time))
        .with("Status", evaluation.status)
        .with("Status Description", description)
        .with("Type", &evaluation.kind)
        .with("TriggeredBy", evaluation.triggered_by)
        .with("Job ID", &evaluation.job_id)
        .with("Namespace", &evaluation.namespace);
    if evaluation.node_id.is_some() {
        block.add("Node ID", id_length.format(evaluation.node_id));
    }
    block.add("Priority", evaluation.priority);
    block.add("Placement Failures", placement_failures_cell(evaluation));
    if evaluation.wait_until != Time::default() {
        block.add("Wait Until", format_time(evaluation.wait_until.0));
    }
    block.add("Previous Eval", id_length.format(evaluation.previous_eval));
    block.add("Next Eval", id_length.format(evaluation.next_eval));
    block.add("Blocked Eval", id_length.format(evaluation.blocked_eval));
    block.render()
}

fn format_related(view: &EvaluationView, verbose: bool) -> Option<String> {
    let id_length = IdLength::from_verbose(verbose);
    let mut table = Table::new(&["ID", "Priority", "Triggered By", "Node ID", "Status", "Description"]);
    for evaluation in &view.related_evals {
        table.add_row([
            id_length.format(evaluation.id),
            evaluation.priority.to_string(),
            evaluation.triggered_by.to_string(),
            or_none(&id_length.format(evaluation.node_id)).to_owned(),
            evaluation.status.to_string(),
            or_none(&evaluation.status_description).to_owned(),
        ]);
    }
    (!table.is_empty()).then(|| table.render())
}

fn format_annotations(view: &EvaluationView, verbose: bool) -> Option<String> {
    let updates = &view.evaluation.plan_annotations.as_ref()?.desired_tg_updates;
    let mut header = vec!["Task Group", "Ignore", "Place", "Stop", "InPlace", "Destructive"];
    if verbose {
        header.extend([
            "Migrate",
            "Canary",
            "Preemptions",
            "Reschedule Now",
            "Reschedule Later",
            "Disconnect",
            "Reconnect",
        ]);
    }
    let mut table = Table::new(&header);
    for (group, update) in updates {
        let counts = [update.ignore, update.place, update.stop, update.in_place_update, update.destructive_update];
        let verbose_counts = [
            update.migrate,
            update.canary,
            update.preemptions,
            update.reschedule_now,
            update.reschedule_later,
            update.disconnect,
            update.reconnect,
        ];
        let mut row = vec![group.clone()];
        row.extend(counts.iter().chain(verbose_counts.iter().filter(|_| verbose)).map(u64::to_string));
        table.add_row(row);
    }
    (!table.is_empty()).then(|| table.render())
}

/// Formats the placed allocations. Times are relative even with `verbose`.
fn format_placed_allocations(allocations: &[AllocationListStub], verbose: bool, now: Time) -> String {
    let id_length = IdLength::from_verbose(verbose);
    let mut table = Table::new(&["ID", "Node ID", "Task Group", "Version", "Desired", "Status", "Created", "Modified"]);
    for allocation in allocations {
        table.add_row([
            id_length.format(allocation.id),
            id_length.format(allocation.node_id),
            allocation.task_group.to_string(),
            allocation.job_version.to_string(),
            allocation.desired_status.to_string(),
            allocation.client_status.to_string(),
            text::relative_time(Time(allocation.create_time), now),
            text::relative_time(Time(allocation.modify_time), now),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests;
