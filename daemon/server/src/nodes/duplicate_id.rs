//! Detects cloned node identities. Copying a data directory, usually with a virtual machine, gives two agents the same
//! node ID, and both would run the node's allocations.
//!
//! `registration` checks before a node changes its address. `service` and `subscription` check before they send
//! allocations.

use std::collections::BTreeSet;
use std::time::Duration;

use nomadd_model::{Node, NodeId};
use nomadd_state::State;

use super::probe;
use crate::error::{EndpointError, EndpointResult};
use crate::liveness::ProbeResult;
use crate::server::Server;

/// An agent that has just exited or changed its address still appears connected for at most this long.
const LIVENESS_LAG: Duration = Duration::from_secs(2);
/// How many seconds an agent may take to reconnect to another server.
const MAX_RECONNECT_SECONDS: u32 = 6;

/// Rejects a registration while another agent is connected as the same node. It probes only if the node seems to have
/// moved.
pub(super) async fn reject_duplicate(server: &Server, new: &Node) -> EndpointResult<()> {
    let Some(registered) = server.state().node(new.id).cloned() else { return Ok(()) };
    if !seems_moved(&registered, new) {
        return Ok(());
    }
    let mut probe_result = probe::probe_node(server, new.id).await;
    if probe_result == ProbeResult::Connected {
        tokio::time::sleep(LIVENESS_LAG).await;
        probe_result = probe::probe_node(server, new.id).await;
    }
    // `ProbeResult::Accepted` means that the HTTP port at the registered address accepts connections. That agent may be
    // reconnecting to another server.
    for _ in 0..MAX_RECONNECT_SECONDS {
        if probe_result != ProbeResult::Accepted
            || !address_differs(&registered, &new.http_addr)
            || !mac_addresses_differ(&registered, new)
        {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        probe_result = probe::probe_node(server, new.id).await;
    }
    if probe_result == ProbeResult::Connected {
        Err(EndpointError::new(409, duplicate_id_message(&registered, new)))
    } else {
        Ok(())
    }
}

/// Whether this HTTP address differs from the one that the node registered.
pub(super) fn is_other_agent(state: &State, id: NodeId, address: &str) -> bool {
    state.node(id).is_some_and(|registered| address_differs(registered, address))
}

/// Whether the registering agent's address or MAC addresses differ from the registered node's.
fn seems_moved(registered: &Node, new: &Node) -> bool {
    address_differs(registered, &new.http_addr) || mac_addresses_differ(registered, new)
}

/// An agent that reports no address counts as the registered one.
fn address_differs(registered: &Node, address: &str) -> bool {
    !registered.http_addr.is_empty() && !address.is_empty() && registered.http_addr != address
}

/// Whether both nodes have MAC addresses and share none. A cloned machine gets new ones.
fn mac_addresses_differ(registered: &Node, new: &Node) -> bool {
    let (registered, new) = (mac_addresses(registered), mac_addresses(new));
    !registered.is_empty() && !new.is_empty() && registered.is_disjoint(&new)
}

fn mac_addresses(node: &Node) -> BTreeSet<&str> {
    let networks = node.node_resources.node_networks.iter();
    networks.map(|network| network.mac_address.as_str()).filter(|address| !address.is_empty()).collect()
}

fn duplicate_id_message(registered: &Node, new: &Node) -> String {
    format!(
        "node {} is {} at {}, and {} at {} has the same identity: the data directory of one was copied to the \
         other; on the copy, stop the agent, remove the file DATA_DIR/client/node and start the agent, which then \
         registers as a new node",
        registered.id, registered.name, registered.http_addr, new.name, new.http_addr
    )
}

#[cfg(test)]
mod tests {
    use nomadd_model::NodeNetworkResource;

    use super::*;

    fn node(address: &str, mac: &str) -> Node {
        let mut node = Node { http_addr: address.to_owned(), ..Node::default() };
        let device = NodeNetworkResource { mac_address: mac.to_owned(), ..NodeNetworkResource::default() };
        node.node_resources.node_networks = vec![device];
        node
    }

    #[test]
    fn a_node_seems_moved_when_its_address_or_mac_addresses_differ() {
        let registered = node("10.0.0.1:4646", "52:54:00:00:00:01");
        for (case, address, mac, moved) in [
            ("unchanged", "10.0.0.1:4646", "52:54:00:00:00:01", false),
            ("another address", "10.0.0.2:4646", "52:54:00:00:00:01", true),
            ("cloned machines with the same address behind different NATs", "10.0.0.1:4646", "52:54:00:00:00:02", true),
            ("no address", "", "52:54:00:00:00:01", false),
            ("no MAC address", "10.0.0.1:4646", "", false),
        ] {
            assert_eq!(seems_moved(&registered, &node(address, mac)), moved, "{case}");
        }
    }
}
