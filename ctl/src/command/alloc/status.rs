//! `alloc status`: shows the status of one allocation.

use std::collections::BTreeMap;

use nomadd_api::{ApiError, Client, Request};
use nomadd_model::{AllocCheckStatus, AllocResourceUsage, Allocation, Evaluation};
use serde_json::Value;

use super::select;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::hint;
use crate::output::OutputFlags;
use crate::show::allocations;
use crate::text::{self, IdLength};

pub mod details;
pub mod header;

/// Arguments of `alloc status`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Allocation ID or prefix
    allocation: Vec<String>,
    /// Show only the last event of each task
    #[arg(long)]
    short: bool,
    /// Show detailed resource usage statistics
    #[arg(long)]
    stats: bool,
    /// Show full IDs, timestamps and placement scores
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// An allocation with the related data that its status shows.
#[derive(Debug, Default)]
pub struct AllocationView {
    /// The allocation.
    pub allocation: Allocation,
    /// The job as the API returns it.
    pub job: Value,
    /// Resource usage, if the node reported it.
    pub resource_usage: Option<AllocResourceUsage>,
    /// The follow-up evaluation that will reschedule it.
    pub followup_eval: Option<Evaluation>,
    /// The results of its checks.
    pub check_results: BTreeMap<String, AllocCheckStatus>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = match args.allocation.as_slice() {
        [prefix] => prefix,
        [] if args.output.is_machine_readable() => return list(&args, &context).await,
        _ => {
            let message = "This command takes one of the following argument conditions:\n * A single <allocation>\n * No arguments, with output format specified";
            return Err(Failure::usage(message, "alloc status"));
        }
    };
    show(&args, prefix, &context).await
}

/// Shows the object for the top-level `status` command, which passes only an ID.
pub async fn show_by_id(prefix: &str, verbose: bool, output: OutputFlags, context: &Context) -> CommandResult {
    let args = Args { allocation: Vec::new(), short: false, stats: false, verbose, output };
    show(&args, prefix, context).await
}

async fn show(args: &Args, prefix: &str, context: &Context) -> CommandResult {
    let selected = select::allocation(context, prefix, IdLength::from_verbose(args.verbose)).await?;
    let value = selected.fetch_json().await?;
    if let Some(text) = args.output.render_with_omitted_fields(&value, Allocation::complete)? {
        print!("{text}");
        return Ok(0);
    }
    let mut view = decode(value)?;
    view.resource_usage = fetch_usage(&selected.client, &view.allocation).await;
    view.followup_eval = fetch_followup_eval(&selected.client, &view.allocation).await?;
    view.check_results = fetch_checks(&selected.client, &selected.id).await;
    let now = text::now();
    if args.short {
        println!("{}", header::format_short(&view, args.verbose, context, now));
    } else {
        let options = details::Options { verbose: args.verbose, stats: args.stats };
        println!("{}", details::format_details(&view, options, context, now));
    }
    hint::print_web_ui_link(context, "allocation details", &format!("/allocations/{}", selected.id)).await;
    Ok(0)
}

/// Prints the list of all allocations in the requested output format.
async fn list(args: &Args, context: &Context) -> CommandResult {
    let response = context.client.call::<Value>(Request::get("/v1/allocations")).await;
    let mut value = response.map_err(|error| Failure::from_api_error("querying allocations", &error))?.value;
    allocations::sort_json_newest_first(&mut value);
    print!("{}", args.output.render(&value)?.unwrap_or_default());
    Ok(0)
}

/// Decodes the allocation and its job.
fn decode(mut value: Value) -> Result<AllocationView, Failure> {
    let job = value.get_mut("Job").map(Value::take).unwrap_or_default();
    let allocation = serde_json::from_value(value)
        .map_err(|error| Failure::from_api_error("querying allocation", &ApiError::Decode(error)))?;
    Ok(AllocationView { allocation, job, ..AllocationView::default() })
}

/// Fetches resource usage from the node. Without it, only the limits are shown.
async fn fetch_usage(client: &Client, allocation: &Allocation) -> Option<AllocResourceUsage> {
    if allocation.client_status.is_terminal() {
        return None;
    }
    let request = Request::get(format!("/v1/client/allocation/{}/stats", allocation.id));
    client.call(request).await.ok().map(|response| response.value)
}

async fn fetch_followup_eval(client: &Client, allocation: &Allocation) -> Result<Option<Evaluation>, Failure> {
    if allocation.followup_eval_id.is_none() {
        return Ok(None);
    }
    let request = Request::get(format!("/v1/evaluation/{}", allocation.followup_eval_id));
    match client.call(request).await {
        Ok(response) => Ok(Some(response.value)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(Failure::from_api_error("querying evaluation", &error)),
    }
}

/// Fetches check results from the node. They are empty if the node does not respond.
async fn fetch_checks(client: &Client, id: &str) -> BTreeMap<String, AllocCheckStatus> {
    let request = Request::get(format!("/v1/client/allocation/{id}/checks"));
    let response = client.call::<Option<BTreeMap<String, AllocCheckStatus>>>(request).await;
    response.ok().and_then(|response| response.value).unwrap_or_default()
}
