//! `server force-leave`: counts a server as gone.

use nomadd_api::Request;
use nomadd_model::ServerMembers;

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// Which server.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The server's name, such as srv1.global
    server: Vec<String>,
    /// Forget it, too
    #[arg(long)]
    prune: bool,
}

/// Does it.
pub async fn run(args: Args, context: Context) -> Outcome {
    let name = arguments::one(&args.server, "<node>", "server force-leave")?;
    // Before, as one that is pruned is no member afterwards.
    let members = context.client.call::<ServerMembers>(Request::get("/v1/agent/members")).await;
    let is_unknown = members.is_ok_and(|answer| {
        let full = format!("{name}.{}", answer.value.server_region);
        !answer.value.members.iter().any(|member| member.name == *name || member.name == full)
    });
    let request =
        Request::put("/v1/agent/force-leave").query("node", name).query("prune", if args.prune { "true" } else { "" });
    let answer = context.client.bytes(request).await;
    answer.map_err(|error| Failure::request(&format!("force-leaving server {name}"), &error))?;
    // No failure, as in Nomad: scripts ask again for what is gone already.
    if is_unknown {
        eprintln!("No server is called {name:?}, so nothing was done; 'nomadctl server members' shows their names");
    }
    Ok(0)
}
