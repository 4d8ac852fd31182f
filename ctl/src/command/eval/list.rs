//! `eval list`: lists evaluations, optionally filtered by job or status.

use nomadd_api::{ApiError, Request};
use nomadd_model::Evaluation;
use serde_json::Value;

use crate::command::page::{self, PageFlags};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::hint;
use crate::output::OutputFlags;
use crate::show::evaluations::placement_failures_cell;
use crate::table::Table;
use crate::text::{IdLength, or_none};

/// Arguments of `eval list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// List only the evaluations of this job
    #[arg(long, value_name = "JOB", default_value = "", hide_default_value = true)]
    job: String,
    /// List only evaluations with this status
    #[arg(long, value_name = "STATUS", default_value = "", hide_default_value = true)]
    status: String,
    /// Filter the results with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    #[command(flatten)]
    page: PageFlags,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let request = Request::get("/v1/evaluations")
        .query("reverse", "true")
        .query("job", &args.job)
        .query("status", &args.status)
        .query("filter", &args.filter);
    let request = args.page.apply_to(request);
    let to_failure = |error: ApiError| Failure::from_api_error("querying evaluations", &error);
    let response = context.client.call::<Value>(request).await.map_err(to_failure)?;
    if let Some(text) = args.output.render_with_omitted_fields(&response.value, Evaluation::complete)? {
        print!("{text}");
        return Ok(0);
    }
    let evaluations: Option<Vec<Evaluation>> =
        serde_json::from_value(response.value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    let evaluations = evaluations.unwrap_or_default();
    match evaluations.is_empty() {
        true => println!("No evals found"),
        false => println!("{}", format_table(&evaluations, IdLength::from_verbose(args.verbose))),
    }
    let flags = [("job", args.job.as_str()), ("status", &args.status), ("filter", &args.filter)];
    page::print_next_page_command("eval list", &flags, args.page.per_page, &response.meta.next_token, &context);
    hint::print_web_ui_link(&context, "evaluations", "/evaluations").await;
    Ok(0)
}

/// Formats evaluations as a table, in the given order.
pub fn format_table(evaluations: &[Evaluation], id_length: IdLength) -> String {
    let mut table = Table::new(&[
        "ID",
        "Priority",
        "Triggered By",
        "Job ID",
        "Namespace",
        "Node ID",
        "Status",
        "Placement Failures",
    ]);
    for evaluation in evaluations {
        table.add_row([
            id_length.format(evaluation.id),
            evaluation.priority.to_string(),
            evaluation.triggered_by.to_string(),
            evaluation.job_id.to_string(),
            evaluation.namespace.to_string(),
            or_none(&id_length.format(evaluation.node_id)).to_owned(),
            evaluation.status.to_string(),
            placement_failures_cell(evaluation).to_owned(),
        ]);
    }
    table.render()
}
