//! `node config`: shows or updates the client's list of servers.

use nomadd_api::Request;

use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `node config`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// List the known servers
    #[arg(long)]
    servers: bool,
    /// Replace the known servers with the given addresses
    #[arg(long)]
    update_servers: bool,
    /// Server addresses
    addresses: Vec<String>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    if args.update_servers {
        if args.addresses.is_empty() {
            return Err(Failure::usage("One or more server addresses must be given", "node config"));
        }
        let request = args
            .addresses
            .iter()
            .fold(Request::put("/v1/agent/servers"), |request, address| request.query("address", address));
        context.client.bytes(request).await.map_err(|error| Failure::from_api_error("updating server list", &error))?;
        return Ok(0);
    }
    if args.servers {
        let response = context.client.call::<Option<Vec<String>>>(Request::get("/v1/agent/servers")).await;
        let servers = response.map_err(|error| Failure::from_api_error("querying server list", &error))?.value;
        servers.unwrap_or_default().iter().for_each(|server| println!("{server}"));
        return Ok(0);
    }
    Err(Failure::usage("The '-servers' or '-update-servers' flag(s) must be set", "node config"))
}
