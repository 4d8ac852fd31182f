//! `monitor`: streams the log of an agent.

use nomadd_api::Request;

use super::alloc::stream::{self, Destination};
use super::find;
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::text::IdLength;

/// Arguments of `monitor`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Log level: trace, debug, info, warn or error
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    log_level: String,
    /// Stream the log of this node's agent
    #[arg(long, value_name = "ID")]
    node_id: Option<String>,
    /// Stream the log of this server
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    server_id: String,
    /// Print log lines as JSON
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", value_name = "BOOL", action = clap::ArgAction::Set)]
    json: bool,
}

/// Prints the log until Ctrl-C.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let to_failure =
        |error: nomadd_api::ApiError| Failure::new(format!("error starting monitor: {}", format_error_chain(&error)));
    let node_id = match &args.node_id {
        None => String::new(),
        Some(prefix) => {
            let found = find::node(&context, prefix, IdLength::Short, "querying node", "prefix or id").await?;
            found.id.to_string()
        }
    };
    let request = Request::get("/v1/agent/monitor")
        .query("log_level", &args.log_level)
        .query("node_id", node_id)
        .query("server_id", &args.server_id)
        .query("log_json", if args.json { "true" } else { "" });
    let follow = async {
        let mut frames = context.client.frames(request).await.map_err(to_failure)?;
        while let Some(frame) = frames.next().await.map_err(to_failure)? {
            stream::write_output(Destination::Stdout, &frame.data.0)?;
        }
        Ok(0)
    };
    tokio::select! {
        result = follow => result,
        _ = tokio::signal::ctrl_c() => Ok(0),
    }
}
