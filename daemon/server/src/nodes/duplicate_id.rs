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
    let Some(known) = server.state().node(new.id).cloned() else { return Ok(()) };
    if !seems_moved(&known, new) {
        return Ok(());
    }
    let mut probe_result = probe::probe_node(server, new.id).await;
    if probe_result == ProbeResult::Connected {
        tokio::time::sleep(LIVENESS_LAG).await;
        probe_result = probe::probe_node(server, new.id).await;
    }
    // An agent that responds at the registered address may be reconnecting to another server.
    for _ in 0..MAX_RECONNECT_SECONDS {
        if probe_result != ProbeResult::Answers
            || !has_other_address(&known, &new.http_addr)
            || !has_other_hardware(&known, new)
        {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        probe_result = probe::probe_node(server, new.id).await;
    }
    if probe_result == ProbeResult::Connected { Err(EndpointError::new(409, reason(&known, new))) } else { Ok(()) }
}

/// Whether this HTTP address differs from the one that the node registered.
pub(super) fn is_other_agent(state: &State, id: NodeId, address: &str) -> bool {
    state.node(id).is_some_and(|known| has_other_address(known, address))
}

/// Whether the registering agent's address or MAC addresses differ from the registered node's.
fn seems_moved(known: &Node, new: &Node) -> bool {
    has_other_address(known, &new.http_addr) || has_other_hardware(known, new)
}

/// An agent that reports no address counts as the registered one.
fn has_other_address(known: &Node, address: &str) -> bool {
    !known.http_addr.is_empty() && !address.is_empty() && known.http_addr != address
}

/// Whether both nodes have MAC addresses and share none. A cloned machine gets new ones.
fn has_other_hardware(known: &Node, new: &Node) -> bool {
    let (known, new) = (mac_addresses(known), mac_addresses(new));
    !known.is_empty() && !new.is_empty() && known.is_disjoint(&new)
}

fn mac_addresses(node: &Node) -> BTreeSet<&str> {
    let networks = node.node_resources.node_networks.iter();
    networks.map(|network| network.mac_address.as_str()).filter(|address| !address.is_empty()).collect()
}

fn reason(known: &Node, new: &Node) -> String {
    format!(
        "node {} is {} at {}, and {} at {} has the same identity: the data directory of one was copied to the \
         other; on the copy, stop the agent, remove the file DATA_DIR/client/node and start the agent, which then \
         registers as a new node",
        known.id, known.name, known.http_addr, new.name, new.http_addr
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
        let known = node("10.0.0.1:4646", "52:54:00:00:00:01");
        for (what, address, mac, moved) in [
            ("unchanged", "10.0.0.1:4646", "52:54:00:00:00:01", false),
            ("another address", "10.0.0.2:4646", "52:54:00:00:00:01", true),
            ("cloned machines with the same address behind different NATs", "10.0.0.1:4646", "52:54:00:00:00:02", true),
            ("no address", "", "52:54:00:00:00:01", false),
            ("no MAC address", "10.0.0.1:4646", "", false),
        ] {
            assert_eq!(seems_moved(&known, &node(address, mac)), moved, "{what}");
        }
    }
}
