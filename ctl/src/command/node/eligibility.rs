//! `node eligibility`: sets whether a node accepts new allocations.

use nomadd_api::{ApiError, Request};
use nomadd_model::NodeUpdateEligibilityRequest;

use crate::command::find;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text::IdLength;

/// Arguments of `node eligibility`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Node ID or prefix
    node: Vec<String>,
    /// Mark the node as ineligible for new allocations
    #[arg(long)]
    disable: bool,
    /// Mark the node as eligible for new allocations
    #[arg(long)]
    enable: bool,
    /// Use the node of the local agent
    #[arg(long = "self")]
    local_node: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    if args.enable == args.disable {
        return Err(Failure::usage("Either the '-enable' or '-disable' flag must be set", "node eligibility"));
    }
    let id = resolve_node(&args.node, args.local_node, "node eligibility", "updating scheduling eligibility", &context)
        .await?;
    let (eligibility, text) = match args.enable {
        true => ("eligible", "eligible for scheduling"),
        false => ("ineligible", "ineligible for scheduling"),
    };
    let body = NodeUpdateEligibilityRequest { eligibility: eligibility.to_owned(), node_id: id.clone() };
    let to_failure = |error: ApiError| Failure::from_api_error("updating scheduling eligibility", &error);
    let request = Request::put(format!("/v1/node/{id}/eligibility")).json(&body).map_err(to_failure)?;
    context.client.bytes(request).await.map_err(to_failure)?;
    println!("Node {id:?} scheduling eligibility set: {text}");
    Ok(0)
}

/// Resolves the node argument or `-self` to a node ID. `action` names the operation in errors.
pub async fn resolve_node(
    args: &[String],
    local_node: bool,
    command: &str,
    action: &str,
    context: &Context,
) -> Result<String, Failure> {
    match (args, local_node) {
        ([], true) => find::local_node_id(context).await,
        ([prefix], false) => {
            Ok(find::node(context, prefix, IdLength::Full, action, "prefix or id").await?.id.to_string())
        }
        _ => Err(Failure::usage("Node ID must be specified if -self isn't being used", command)),
    }
}
