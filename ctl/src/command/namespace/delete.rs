//! `namespace delete`: deletes an unused namespace.

use nomadd_api::Request;

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `namespace delete`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The namespace's name
    #[arg(value_name = "NAMESPACE")]
    name: Vec<String>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let name = arguments::exactly_one(&args.name, "<namespace>", "namespace delete")?;
    let request = Request::delete(format!("/v1/namespace/{}", nomadd_api::encode_path_segment(name)));
    let response = context.client.bytes(request).await;
    response.map_err(|error| Failure::from_api_error("deleting namespace", &error))?;
    println!("Successfully deleted namespace {name:?}!");
    Ok(0)
}
