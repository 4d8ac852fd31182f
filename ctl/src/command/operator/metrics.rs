//! `operator metrics`: prints the agent's metrics.

use nomadd_api::{ApiError, Request};
use serde_json::Value;

use crate::command::alloc::stream::{self, Destination};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;

/// Arguments of `operator metrics`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Indent the JSON
    #[arg(long)]
    pretty: bool,
    /// Use the Prometheus text format
    #[arg(long)]
    prometheus: bool,
    /// Output format; "prometheus" is the same as -prometheus
    #[arg(long = "format", value_name = "FORMAT", default_value = "", hide_default_value = true)]
    metrics_format: String,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("querying metrics", &error);
    if args.output.is_machine_readable() {
        let value = context.client.call::<Value>(Request::get("/v1/metrics")).await.map_err(to_failure)?.value;
        print!("{}", args.output.render(&value)?.unwrap_or_default());
        return Ok(0);
    }
    let request = Request::get("/v1/metrics")
        .query("format", if args.prometheus { "prometheus" } else { &args.metrics_format })
        .query("pretty", if args.pretty { "true" } else { "" });
    let response = context.client.bytes(request).await.map_err(to_failure)?.value;
    stream::write_output(Destination::Stdout, &response)?;
    if !response.ends_with(b"\n") {
        stream::write_output(Destination::Stdout, b"\n")?;
    }
    Ok(0)
}
