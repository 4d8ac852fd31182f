//! Enables a newer Raft command set once every server can apply it, which completes a rolling upgrade.
//!
//! Each server is queried with `ServerHello`, and an unreachable one counts as not upgraded. Until all are upgraded,
//! `Server::commit` rejects commands of the newer set with an error that names the outdated servers.

use std::time::Duration;

use nomadd_rpc::connection::call;
use nomadd_rpc::{Method, RpcError, ServerHelloRequest, ServerHelloResponse};
use nomadd_state::{Command, CommandSet, CommandSetRaise};

use crate::autopilot::{GossipStatus, ServerStatus};
use crate::peers::within;
use crate::server::Server;

/// How often the servers are queried while one of them is outdated.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a `ServerHello` call.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the cluster's command set as high as all servers allow. Never returns.
pub(super) async fn raise(server: Server) {
    let mut replaced = server.replaced();
    loop {
        let own = server.raft().commands();
        if server.state().command_set() >= own {
            server.set_outdated_servers(Vec::new());
            // Only a restore can lower the set, because the snapshot may come from an older release.
            if replaced.changed().await.is_err() {
                return;
            }
            continue;
        }
        if !try_raise(&server).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Raises the set if every server can apply this server's; returns whether the cluster uses it now.
pub(super) async fn try_raise(server: &Server) -> bool {
    let own = server.raft().commands();
    if server.state().command_set() >= own {
        return true;
    }
    let behind = outdated_servers(server, own).await;
    let all = behind.is_empty();
    server.set_outdated_servers(behind);
    if !all {
        return false;
    }
    let raised = server.raft().propose(Command::CommandSetRaise(CommandSetRaise { set: own.number() })).await;
    match &raised {
        Ok(_) => tracing::info!(set = %own, "all servers support this Raft command set; enabled it"),
        Err(error) => tracing::warn!(%error, "failed to enable the newer Raft command set; retrying"),
    }
    raised.is_ok()
}

/// Describes each server that cannot apply a command set.
async fn outdated_servers(server: &Server, set: CommandSet) -> Vec<String> {
    let mut behind = Vec::new();
    for other in server.peer_servers() {
        match known(server, &other.address).await {
            Ok(known) if known >= set => {}
            Ok(known) => behind.push(format!("{} supports command sets up to {known}", other.name)),
            Err(error) => behind.push(format!("{} does not respond: {error}", other.name)),
        }
    }
    // A down server that Autopilot removed may return with its old release.
    let servers = server.cluster().map(|cluster| cluster.known()).unwrap_or_default();
    behind.extend(servers.into_values().filter(is_removed_and_down).map(|away| {
        let name = away.server.name;
        format!("{name} is down (if it is permanently gone: nomadctl server force-leave {name})")
    }));
    behind
}

/// Whether a server is down and no longer in the Raft configuration.
fn is_removed_and_down(known: &ServerStatus) -> bool {
    known.raft_member.is_none() && known.presence == Some(GossipStatus::Failed)
}

async fn known(server: &Server, address: &str) -> Result<CommandSet, RpcError> {
    let connection = server.dial(address)?;
    let region = server.config().region.clone();
    let request = ServerHelloRequest { id: server.raft().id().0, region, bootstrap: false };
    let answer: ServerHelloResponse = within(RPC_TIMEOUT, call(&*connection, Method::ServerHello, &request)).await?;
    Ok(CommandSet::of(answer.commands))
}
