//! `agent-info`: shows the agent's statistics.

use nomadd_api::{ApiError, Request};
use nomadd_model::AgentSelf;
use serde_json::{Value, json};

use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;

/// Arguments of `agent-info`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("querying agent info", &error);
    let value = context.client.call::<Value>(Request::get("/v1/agent/self")).await.map_err(to_failure)?.value;
    // These keys are lower case only in the JSON. Templates use the Go field names.
    let value = match args.output.template {
        Some(_) => json!({ "Config": value["config"], "Member": value["member"], "Stats": value["stats"] }),
        None => value,
    };
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let agent: AgentSelf = serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    for (section, stats) in &agent.stats {
        println!("{section}");
        for (name, value) in stats {
            println!("  {name} = {}", crate::text::printable(value));
        }
    }
    Ok(0)
}
