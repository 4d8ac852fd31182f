//! `node pool delete`: removes a pool that no node and no running job uses.

use nomadd_api::Request;

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `node pool delete`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The pool's name
    #[arg(value_name = "NODE-POOL")]
    name: Vec<String>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let name = arguments::exactly_one(&args.name, "<node-pool>", "node pool delete")?;
    let request = Request::delete(format!("/v1/node/pool/{}", nomadd_api::encode_path_segment(name)));
    let response = context.client.bytes(request).await;
    response.map_err(|error| Failure::from_api_error("deleting node pool", &error))?;
    println!("Successfully deleted node pool {name:?}!");
    Ok(0)
}
