//! `job scaling-events`: lists the scaling events of a job's groups.

use nomadd_api::Request;
use nomadd_model::{JobScaleStatusResponse, Time};
use serde_json::Value;

use super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::Table;
use crate::text::{self, IdLength};

/// Arguments of `job scaling-events`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Also show errors, messages and evaluation IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Lists the events, newest first.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job scaling-events")?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let value: Value =
        requests::call(&context, Request::get(resolved.api_path("/scale")), "listing scaling events").await?;
    if args.output.is_machine_readable() {
        let events: Vec<&Value> = value["TaskGroups"]
            .as_object()
            .into_iter()
            .flat_map(|groups| groups.values())
            .filter_map(|group| group["Events"].as_array())
            .flatten()
            .collect();
        print!("{}", args.output.render(&serde_json::json!(events))?.unwrap_or_default());
        return Ok(0);
    }
    let status: JobScaleStatusResponse = serde_json::from_value(value)
        .map_err(|error| Failure::from_api_error("listing scaling events", &nomadd_api::ApiError::Decode(error)))?;
    let mut events: Vec<_> = status
        .task_groups
        .iter()
        .flat_map(|(group, status)| status.events.iter().map(move |event| (group, event)))
        .collect();
    events.sort_by_key(|(_, event)| std::cmp::Reverse(event.time));
    if events.is_empty() {
        println!("No events found");
        return Ok(0);
    }
    let header: &[&str] = if args.verbose {
        &["Task Group", "Count", "PrevCount", "Error", "Message", "Eval ID", "Date"]
    } else {
        &["Task Group", "Count", "PrevCount", "Date"]
    };
    let mut table = Table::new(header);
    for (group, event) in events {
        let count = event.count.map(|count| count.to_string()).unwrap_or_default();
        let mut row = vec![group.clone(), count, event.previous_count.to_string()];
        if args.verbose {
            let eval_id = event.eval_id.map(|id| IdLength::Full.format(id)).unwrap_or_default();
            row.extend([event.error.to_string(), event.message.clone(), eval_id]);
        }
        row.push(text::local_time(Time(event.time)));
        table.add_row(row);
    }
    println!("{}", table.render());
    Ok(0)
}
