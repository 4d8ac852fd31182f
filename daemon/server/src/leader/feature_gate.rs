//! Enables a newer Raft command set once every server can apply it, which completes a rolling upgrade.
//!
//! A command set is a numbered version of the Raft commands; a release that adds commands adds a set.
//!
//! Each server is queried with `ServerHello`, and an unreachable one counts as not upgraded. Until all are upgraded,
//! `Server::commit` rejects commands of the newer set with an error that names the outdated servers.

use std::time::Duration;

use nomadd_rpc::connection::call;
use nomadd_rpc::{Method, RpcError, ServerHelloRequest, ServerHelloResponse};
use nomadd_state::{Command, CommandSet, CommandSetRaise};

use crate::autopilot::{GossipStatus, ServerStatus};
use crate::peers::with_timeout;
use crate::server::Server;

/// How often the servers are queried while one of them is outdated.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a `ServerHello` call.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the cluster's command set as high as all servers allow. Never returns.
pub(super) async fn upgrade_command_set(server: Server) {
    let mut state_replaced = server.watch_state_replaced();
    loop {
        let local_set = server.raft().command_set();
        if server.state().command_set() >= local_set {
            server.set_outdated_servers(Vec::new());
            // Only a snapshot restore can lower the set, because the snapshot may come from an older release.
            if state_replaced.changed().await.is_err() {
                return;
            }
            continue;
        }
        if !try_upgrade_command_set(&server).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Raises the set if every server can apply this server's; returns whether the cluster uses it now.
pub(super) async fn try_upgrade_command_set(server: &Server) -> bool {
    let local_set = server.raft().command_set();
    if server.state().command_set() >= local_set {
        return true;
    }
    let outdated = outdated_servers(server, local_set).await;
    let all_upgraded = outdated.is_empty();
    server.set_outdated_servers(outdated);
    if !all_upgraded {
        return false;
    }
    let result = server.raft().propose(Command::CommandSetRaise(CommandSetRaise { set: local_set.number() })).await;
    match &result {
        Ok(_) => tracing::info!(set = %local_set, "all servers support this Raft command set; enabled it"),
        Err(error) => tracing::warn!(%error, "failed to enable the newer Raft command set; retrying"),
    }
    result.is_ok()
}

/// Describes each server that cannot apply a command set.
async fn outdated_servers(server: &Server, set: CommandSet) -> Vec<String> {
    let mut outdated = Vec::new();
    for peer in server.peer_servers() {
        match supported_command_set(server, &peer.address).await {
            Ok(supported) if supported >= set => {}
            Ok(supported) => outdated.push(format!("{} supports command sets up to {supported}", peer.name)),
            Err(error) => outdated.push(format!("{} does not respond: {error}", peer.name)),
        }
    }
    // A down server that Autopilot removed may return with its old release.
    let servers = server.cluster().map(|cluster| cluster.server_statuses()).unwrap_or_default();
    outdated.extend(servers.into_values().filter(is_removed_and_down).map(|status| {
        let name = status.server.name;
        format!("{name} is down (if it is permanently gone: nomadctl server force-leave {name})")
    }));
    outdated
}

/// Whether a server is down and no longer in the Raft configuration.
fn is_removed_and_down(status: &ServerStatus) -> bool {
    status.raft_member.is_none() && status.gossip_status == Some(GossipStatus::Failed)
}

async fn supported_command_set(server: &Server, address: &str) -> Result<CommandSet, RpcError> {
    let connection = server.dial(address)?;
    let region = server.config().region.clone();
    let request = ServerHelloRequest { id: server.raft().id().0, region, bootstrap: false };
    let response: ServerHelloResponse =
        with_timeout(RPC_TIMEOUT, call(&*connection, Method::ServerHello, &request)).await?;
    Ok(CommandSet::from_number(response.command_set))
}
