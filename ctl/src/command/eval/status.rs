//! `eval status`: shows the status of one evaluation.

use nomadd_api::{ApiError, Request};
use nomadd_model::{AllocationListStub, Evaluation, EvaluationStub, Time};
use serde_json::Value;

use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::Output;
use crate::show::evaluations::failures;
use crate::show::placement;
use crate::table::{Block, Table};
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
    output: Output,
}

/// An evaluation with the related data that its status shows.
#[derive(Debug, Default)]
pub struct EvaluationView {
    /// The evaluation.
    pub evaluation: Evaluation,
    /// The previous, next and blocked evaluations.
    pub related: Vec<EvaluationStub>,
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
pub async fn show_by_id(prefix: &str, verbose: bool, output: Output, context: &Context) -> CommandResult {
    let args = Args { evaluation: Vec::new(), monitor: false, verbose, output };
    show(&args, arguments::one(&[prefix.to_owned()], "<evaluation>", "status")?, context).await
}

async fn show(args: &Args, prefix: &str, context: &Context) -> CommandResult {
    let length = IdLength::of(args.verbose);
    let found = find::evaluation(context, prefix, length).await?;
    let context = &find::with_namespace(context, &found.namespace);
    let id = found.id.to_string();
    if args.monitor {
        return monitor::evaluation(context, &id, length).await;
    }
    let failed = |error: ApiError| Failure::request("querying evaluation", &error);
    let request = Request::get(format!("/v1/evaluation/{id}")).query("related", "true");
    let value = context.client.call::<Value>(request).await.map_err(failed)?.value;
    if let Some(text) = args.output.render_complete(&value, Evaluation::complete)? {
        print!("{text}");
        return Ok(0);
    }
    let related = serde_json::from_value::<Option<Vec<EvaluationStub>>>(value["RelatedEvals"].clone());
    let related = related.map_err(|error| failed(ApiError::Decode(error)))?.unwrap_or_default();
    let evaluation = serde_json::from_value(value).map_err(|error| failed(ApiError::Decode(error)))?;
    let request = Request::get(format!("/v1/evaluation/{id}/allocations"));
    let response = context.client.call::<Option<_>>(request).await;
    let response = response.map_err(|error| Failure::request("querying related allocations", &error))?;
    let view = EvaluationView { evaluation, related, allocations: response.value.unwrap_or_default() };
    println!("{}", text(&view, args.verbose, context, text::now()));
    hint::web_ui(context, "evaluation details", &format!("/evaluations?currentEval={id}")).await;
    Ok(0)
}

/// Formats all sections, separated by empty lines.
fn text(view: &EvaluationView, verbose: bool, context: &Context, now: Time) -> String {
    let titled = |title: &str, text: String| format!("{}\n{text}", context.bold(title));
    let mut parts = vec![block(view, verbose, now)];
    parts.extend(related(view, verbose).map(|table| titled("Related Evaluations", table)));
    parts.extend(annotations(view, verbose).map(|table| titled("Plan Annotations", table)));
    if !view.evaluation.failed_tg_allocs.is_empty() {
        let groups = view.evaluation.failed_tg_allocs.iter().map(|(group, metric)| {
            format!("{}\n{}", placement::headline(group, metric), placement::reasons(metric, "  ").join("\n"))
        });
        parts.push(titled("Failed Placements", groups.collect::<Vec<_>>().join("\n\n")));
    }
    if !view.allocations.is_empty() {
        parts.push(titled("Placed Allocations", placed(&view.allocations, verbose, now)));
    }
    parts.join("\n\n")
}

fn block(view: &EvaluationView, verbose: bool, now: Time) -> String {
    let evaluation = &view.evaluation;
    let length = IdLength::of(verbose);
    let format_time = |nanoseconds: i64| match verbose {
        true => text::local(Time(nanoseconds)),
        false => text::ago(Time(nanoseconds), now),
    };
    let description = match evaluation.status_description.as_str() {
        "" => evaluation.status.to_string(),
        text => text.to_owned(),
    };
    let mut block = Block::new()
        .with("ID", length.id(evaluation.id))
        .with("Create Time", format_time(evaluation.create_time))
        .with("Modify Time", format_time(evaluation.modify_time))
        .with("Status", evaluation.status)
        .with("Status Description", description)
        .with("Type", &evaluation.kind)
        .with("TriggeredBy", evaluation.triggered_by)
        .with("Job ID", &evaluation.job_id)
        .with("Namespace", &evaluation.namespace);
    if evaluation.node_id.is_some() {
        block.put("Node ID", length.id(evaluation.node_id));
    }
    block.put("Priority", evaluation.priority);
    block.put("Placement Failures", failures(evaluation));
    if evaluation.wait_until != Time::default() {
        block.put("Wait Until", format_time(evaluation.wait_until.0));
    }
    block.put("Previous Eval", length.id(evaluation.previous_eval));
    block.put("Next Eval", length.id(evaluation.next_eval));
    block.put("Blocked Eval", length.id(evaluation.blocked_eval));
    block.text()
}

fn related(view: &EvaluationView, verbose: bool) -> Option<String> {
    let length = IdLength::of(verbose);
    let mut table = Table::new(&["ID", "Priority", "Triggered By", "Node ID", "Status", "Description"]);
    for evaluation in &view.related {
        table.row([
            length.id(evaluation.id),
            evaluation.priority.to_string(),
            evaluation.triggered_by.to_string(),
            or_none(&length.id(evaluation.node_id)).to_owned(),
            evaluation.status.to_string(),
            or_none(&evaluation.status_description).to_owned(),
        ]);
    }
    (!table.is_empty()).then(|| table.text())
}

fn annotations(view: &EvaluationView, verbose: bool) -> Option<String> {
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
        table.row(row);
    }
    (!table.is_empty()).then(|| table.text())
}

/// Formats the placed allocations. Times are relative even with `verbose`.
fn placed(allocations: &[AllocationListStub], verbose: bool, now: Time) -> String {
    let length = IdLength::of(verbose);
    let mut table = Table::new(&["ID", "Node ID", "Task Group", "Version", "Desired", "Status", "Created", "Modified"]);
    for allocation in allocations {
        table.row([
            length.id(allocation.id),
            length.id(allocation.node_id),
            allocation.task_group.to_string(),
            allocation.job_version.to_string(),
            allocation.desired_status.to_string(),
            allocation.client_status.to_string(),
            text::ago(Time(allocation.create_time), now),
            text::ago(Time(allocation.modify_time), now),
        ]);
    }
    table.text()
}

#[cfg(test)]
mod tests;
