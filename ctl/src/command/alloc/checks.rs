//! `alloc checks`: shows the results of an allocation's Nomad service checks.

use std::collections::BTreeMap;

use nomadd_api::Request;
use nomadd_model::{AllocCheckStatus, Time};
use serde_json::Value;

use super::select;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::text::{self, IdLength};

/// Arguments of `alloc checks`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Allocation ID or prefix
    allocation: Vec<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.allocation, "<allocation>", "alloc checks")?;
    let selected = select::allocation(&context, prefix, IdLength::from_verbose(args.verbose)).await?;
    let request = Request::get(format!("/v1/client/allocation/{}/checks", selected.id));
    let response = selected.client.call::<Value>(request).await;
    let value = match response {
        Ok(response) => response.value,
        Err(error) => {
            return Err(selected
                .append_not_running_reason("", Failure::from_api_error("querying allocation checks", &error))
                .await);
        }
    };
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let checks: Option<BTreeMap<String, AllocCheckStatus>> = serde_json::from_value(value)
        .map_err(|error| Failure::from_api_error("querying allocation checks", &nomadd_api::ApiError::Decode(error)))?;
    println!("{}", format_checks(&checks.unwrap_or_default()));
    Ok(0)
}

/// Formats one block per check.
fn format_checks(checks: &BTreeMap<String, AllocCheckStatus>) -> String {
    if checks.is_empty() {
        return "No Nomad Service Checks".to_owned();
    }
    let mut out = format!("Status of {} Nomad Service Checks\n", checks.len());
    for check in checks.values() {
        let task = if check.task.is_empty() { "(group)" } else { &check.task };
        let rows = [
            ("ID", check.id.clone()),
            ("Name", check.check.clone()),
            ("Group", check.group.clone()),
            ("Task", task.to_owned()),
            ("Service", check.service.clone()),
            ("Status", check.status.clone()),
            ("StatusCode", if check.status_code == 0 { String::new() } else { check.status_code.to_string() }),
            ("Mode", check.mode.clone()),
            ("Timestamp", text::local_time(Time(check.timestamp.saturating_mul(1_000_000_000)))),
        ];
        let output = check.output.lines().map(text::printable).collect::<Vec<_>>().join("\n");
        let rows = [&rows.map(|(key, value)| (key, text::printable(&value)))[..], &[("Output", output)]].concat();
        for (key, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
            out.push_str(&format!("\n{key:<11} =  {value}"));
        }
        out.push('\n');
    }
    out
}
