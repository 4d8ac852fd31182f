//! Lets the cluster use a newer set of commands once every server can apply it: the end of a rolling upgrade.
//!
//! Each server is asked itself (`ServerHello`); one that is not reached counts as not upgraded. While some are behind, what
//! needs the newer set is refused (`Server::commit`), and the refusal names them.

use std::time::Duration;

use nomadd_rpc::connection::call;
use nomadd_rpc::{Method, RpcError, ServerHelloRequest, ServerHelloResponse};
use nomadd_state::{Command, CommandSet, CommandSetRaise};

use crate::autopilot::{Known, Presence};
use crate::peers::within;
use crate::server::Server;

/// How often the servers are asked while one of them is behind.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a server may take to answer.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Raises the set of the cluster, for ever.
pub(super) async fn raise(server: Server) {
    let mut replaced = server.replaced();
    loop {
        let own = server.raft().commands();
        if server.state().command_set() >= own {
            server.set_outdated_servers(Vec::new());
            // Nothing else lowers it: a restored state may be of an older release.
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

/// The servers that cannot apply a set, with what they know of it.
async fn outdated_servers(server: &Server, set: CommandSet) -> Vec<String> {
    let mut behind = Vec::new();
    for other in server.others() {
        match known(server, &other.address).await {
            Ok(known) if known >= set => {}
            Ok(known) => behind.push(format!("{} supports command sets up to {known}", other.name)),
            Err(error) => behind.push(format!("{} does not respond: {error}", other.name)),
        }
    }
    // One that autopilot removed because it is down may come back with the release that it had.
    let servers = server.cluster().map(|cluster| cluster.known()).unwrap_or_default();
    behind.extend(servers.into_values().filter(is_removed_and_down).map(|away| {
        let name = away.server.name;
        format!("{name} is down (if it is permanently gone: nomadctl server force-leave {name})")
    }));
    behind
}

/// Whether a server is down that the raft configuration does not have any more.
fn is_removed_and_down(known: &Known) -> bool {
    known.seat.is_none() && known.presence == Some(Presence::Failed)
}

async fn known(server: &Server, address: &str) -> Result<CommandSet, RpcError> {
    let connection = server.dial(address)?;
    let region = server.config().region.clone();
    let request = ServerHelloRequest { id: server.raft().id().0, region, bootstrap: false };
    let answer: ServerHelloResponse = within(RPC_TIMEOUT, call(&*connection, Method::ServerHello, &request)).await?;
    Ok(CommandSet::of(answer.commands))
}
