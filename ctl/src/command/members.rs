//! `members`: lists every host that the agent knows through gossip. It needs no leader.

use nomadd_api::Request;
use nomadd_model::Host;

use super::job::requests;
use crate::context::Context;
use crate::failure::CommandResult;
use crate::output::OutputFlags;
use crate::table::Table;
use crate::text::{IdLength, or_none};

/// Arguments of `members`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only hosts with this role
    #[arg(long, value_parser = ["server", "client"])]
    role: Option<String>,
    /// Only hosts in this state
    #[arg(long, value_parser = ["alive", "suspect", "failed", "left"])]
    status: Option<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let hosts: Option<Vec<Host>> =
        requests::call(&context, Request::get("/v1/agent/hosts"), "querying members").await?;
    let mut hosts = hosts.unwrap_or_default();
    hosts.retain(|host| args.role.as_ref().is_none_or(|role| host.role.split('+').any(|host_role| host_role == role)));
    hosts.retain(|host| args.status.as_ref().is_none_or(|status| host.status == *status));
    hosts.sort_by(|a, b| (a.role == "client", &a.name).cmp(&(b.role == "client", &b.name)));
    if args.output.print_if_formatted(&hosts)? {
        return Ok(0);
    }
    let mut table = Table::new(&["Name", "Address", "Role", "Status", "Datacenter", "Version", "ID"]);
    for Host { id, name, address, role, status, datacenter, version } in &hosts {
        table.add_row(
            [name, address, role, status, datacenter, version, &IdLength::from_verbose(args.verbose).format(id)]
                .map(|cell| or_none(cell)),
        );
    }
    println!("{}", if table.is_empty() { "No members found".to_owned() } else { table.render() });
    Ok(0)
}
