//! `server force-leave`: forces a failed server into the left state.

use nomadd_api::Request;
use nomadd_model::ServerMembers;

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `server force-leave`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The server's name, such as srv1.global
    server: Vec<String>,
    /// Also remove it from the member list
    #[arg(long)]
    prune: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let name = arguments::exactly_one(&args.server, "<node>", "server force-leave")?;
    // List the members first, because pruning removes the server from the list.
    let members = context.client.call::<ServerMembers>(Request::get("/v1/agent/members")).await;
    let is_unknown = members.is_ok_and(|response| {
        let full_name = format!("{name}.{}", response.value.server_region);
        !response.value.members.iter().any(|member| member.name == *name || member.name == full_name)
    });
    let request =
        Request::put("/v1/agent/force-leave").query("node", name).query("prune", if args.prune { "true" } else { "" });
    let response = context.client.bytes(request).await;
    response.map_err(|error| Failure::from_api_error(&format!("force-leaving server {name}"), &error))?;
    // As in Nomad this is not a failure, because scripts may repeat the command.
    if is_unknown {
        eprintln!("No server is named {name:?}, so nothing was done; 'nomadctl server members' lists the names");
    }
    Ok(0)
}
