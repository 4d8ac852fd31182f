//! `operator raft`: lists and removes Raft peers, and transfers leadership.

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use nomadd_model::{RaftConfiguration, RaftServer};

use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::output::OutputFlags;
use crate::table::Table;

/// The `operator raft` subcommands.
#[derive(Debug, Subcommand)]
pub enum Raft {
    /// List the Raft peers
    ListPeers(List),
    /// Remove a permanently failed server from the Raft configuration
    RemovePeer(Peer),
    /// Transfer leadership to another server
    TransferLeadership(Peer),
}

/// Arguments of `operator raft list-peers`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// Allow any server to respond, even without a leader
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// The flags that select a peer.
#[derive(Debug, clap::Args)]
pub struct Peer {
    /// Raft address of the server, such as 10.0.0.1:4647
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    peer_address: String,
    /// Raft ID of the server
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    peer_id: String,
}

impl Raft {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::ListPeers(args) => list(args, &context).await,
            Self::RemovePeer(args) => remove(args, &context).await,
            Self::TransferLeadership(args) => transfer(args, &context).await,
        }
    }
}

async fn list(args: List, context: &Context) -> CommandResult {
    let to_failure = |error: ApiError| {
        let advice = if crate::failure::is_no_leader(&error) { "\nUse -stale to let any server respond" } else { "" };
        Failure::new(format!("Failed to retrieve raft configuration: {}{advice}", format_error_chain(&error)))
    };
    let request = Request::get("/v1/operator/raft/configuration").query("stale", if args.stale { "true" } else { "" });
    let value = context.client.call::<serde_json::Value>(request).await.map_err(to_failure)?.value;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let configuration: RaftConfiguration =
        serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    println!("{}", format_table(&configuration.servers));
    Ok(0)
}

fn format_table(servers: &[RaftServer]) -> String {
    let mut table = Table::new(&["Node", "ID", "Address", "State", "Voter", "RaftProtocol"]);
    for server in servers {
        let state = if server.leader { "leader" } else { "follower" };
        let protocol = if server.raft_protocol.is_empty() { "unknown" } else { &server.raft_protocol };
        let voter = server.voter.to_string();
        table.add_row([&server.node, &server.id, &server.address, state, &voter, protocol]);
    }
    table.render()
}

/// Returns the name and value of the query parameter that selects the peer.
fn peer_parameter<'a>(args: &'a Peer, command: &str) -> Result<(&'static str, &'a str), Failure> {
    match (args.peer_id.as_str(), args.peer_address.as_str()) {
        ("", "") => Err(Failure::usage("Either '-peer-address' or '-peer-id' must be given", command)),
        (id, "") => Ok(("id", id)),
        ("", address) => Ok(("address", address)),
        _ => Err(Failure::usage("Only one of '-peer-address' and '-peer-id' may be given", command)),
    }
}

async fn remove(args: Peer, context: &Context) -> CommandResult {
    let (name, value) = peer_parameter(&args, "operator raft remove-peer")?;
    let request = Request::delete("/v1/operator/raft/peer").query(name, value);
    let result = context.client.bytes(request).await;
    result.map_err(|error| Failure::from_api_error("removing raft peer", &error))?;
    println!("Removed peer with {name} {value:?}");
    Ok(0)
}

async fn transfer(args: Peer, context: &Context) -> CommandResult {
    let (name, value) = peer_parameter(&args, "operator raft transfer-leadership")?;
    let request = Request::put("/v1/operator/raft/transfer-leadership").query(name, value);
    let result = context.client.bytes(request).await;
    result.map_err(|error| Failure::from_api_error("transferring leadership", &error))?;
    println!("Transferred leadership to peer with {name} {value:?}");
    Ok(0)
}
