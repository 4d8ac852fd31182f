//! `server join`: joins this server to other servers.

use nomadd_api::Request;
use serde_json::Value;

use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `server join`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Server addresses
    addresses: Vec<String>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    if args.addresses.is_empty() {
        return Err(Failure::usage("One or more node addresses must be given as arguments", "server join"));
    }
    let request = args
        .addresses
        .iter()
        .fold(Request::put("/v1/agent/join"), |request, address| request.query("address", address));
    let response = context.client.call::<Value>(request).await;
    let response = response.map_err(|error| Failure::from_api_error("joining", &error))?.value;
    if let Some(error) = response["error"].as_str().filter(|error| !error.is_empty()) {
        return Err(Failure::new(format!("Error joining: {error}")));
    }
    match response["num_joined"].as_u64().unwrap_or_default() {
        0 => Err(Failure::new("Error joining: the address is this agent's own: specify another server")),
        joined => {
            println!("Joined {joined} servers successfully");
            Ok(0)
        }
    }
}
