//! Moves an allocation's ports to the host's new address after DHCP or a provider has changed it. The servers store the
//! address that the host had when the port was assigned.

use std::net::IpAddr;
use std::sync::Arc;

use nomadd_model::{AllocatedResources, Node, NodeNetworkAddress};
use nomadd_network::PortMapping;
use nomadd_rpc::AssignedAllocation;

use super::DEFAULT_HOST_NETWORK;
use crate::context::Context;
use crate::fingerprint;

/// The allocation's resources, with its ports at the host's current addresses.
pub fn current_resources(context: &Context, assignment: &AssignedAllocation) -> Arc<AllocatedResources> {
    let (stored, node) = (&assignment.allocation.allocated_resources, context.node());
    let group_ips = stored.shared.ports.iter().map(|port| port.host_ip.as_str());
    let task_ips = stored.tasks.values().flat_map(|task| &task.networks).map(|network| network.ip.as_str());
    if group_ips.chain(task_ips).all(|ip| ip.is_empty() || is_node_address(&node, ip)) {
        return Arc::clone(stored);
    }
    // The last fingerprint may predate the DHCP lease.
    match fingerprint::current_addresses(context) {
        Some((node, host_addresses)) => Arc::new(with_current_addresses(stored, &node, &host_addresses)),
        None => Arc::clone(stored),
    }
}

/// Whether an existing container network maps a port from the wrong address, such as a former one. It is not outdated
/// if the node lacks the desired address, or if it has other ports: after a job version reorders its tasks, it belongs
/// to another, running task.
pub fn are_mappings_outdated(existing: &[PortMapping], desired: &[PortMapping], node: &Node) -> bool {
    let has_moved = |(existing, desired): (&PortMapping, &PortMapping)| {
        existing.host_port == desired.host_port
            && existing.host_ip != desired.host_ip
            && is_node_address(node, &desired.host_ip)
    };
    existing.iter().zip(desired).any(has_moved)
}

/// The node's addresses on which ports are assigned.
fn node_addresses(node: &Node) -> impl Iterator<Item = &NodeNetworkAddress> {
    node.node_resources.node_networks.iter().flat_map(|network| &network.addresses)
}

fn is_node_address(node: &Node, ip: &str) -> bool {
    node_addresses(node).any(|entry| entry.address == ip)
}

/// Replaces addresses that the host has lost with the node's current ones. `host_addresses` has all of the host's.
fn with_current_addresses(stored: &AllocatedResources, node: &Node, host_addresses: &[IpAddr]) -> AllocatedResources {
    let mut resources = stored.clone();
    let requested = stored.shared.networks.iter();
    let requested: Vec<_> =
        requested.flat_map(|network| network.reserved_ports.iter().chain(&network.dynamic_ports)).collect();
    for port in &mut resources.shared.ports {
        let request = requested.iter().find(|candidate| *candidate.label == *port.label);
        let host_network = request.map_or("", |request| request.host_network.as_str());
        if let Some(ip) = replacement_address(&port.host_ip, host_network, node, host_addresses) {
            port.host_ip = ip.into();
        }
    }
    for network in resources.tasks.values_mut().flat_map(|task| &mut task.networks) {
        let first = network.reserved_ports.iter().chain(&network.dynamic_ports).next();
        let host_network = first.map_or("", |port| port.host_network.as_str());
        if let Some(ip) = replacement_address(&network.ip, host_network, node, host_addresses) {
            network.ip = ip.to_owned();
        }
    }
    resources
}

/// The replacement for a lost address: same host network (a node address's `alias`) and family, and never a public
/// address for a private one, so that the port is not exposed more widely.
fn replacement_address<'a>(
    stored: &str,
    host_network: &str,
    node: &'a Node,
    host_addresses: &[IpAddr],
) -> Option<&'a str> {
    let stored: IpAddr = stored.parse().ok()?;
    if host_addresses.contains(&stored) {
        return None;
    }
    let alias = if host_network.is_empty() { DEFAULT_HOST_NETWORK } else { host_network };
    let is_private = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    };
    let is_safe_replacement = |ip: IpAddr| ip.is_ipv4() == stored.is_ipv4() && (is_private(ip) || !is_private(stored));
    let is_compatible = |ip: &str| ip.parse::<IpAddr>().is_ok_and(is_safe_replacement);
    let found = node_addresses(node).find(|entry| entry.alias == alias && is_compatible(&entry.address))?;
    Some(&found.address)
}

#[cfg(test)]
mod tests {
    use nomadd_model::{
        AllocatedTaskResources, NetworkResource, NodeNetworkResource, Port, PortMapping as AllocatedPort,
    };

    use super::*;

    fn node_with(entries: &[(&str, &str)]) -> Node {
        let entry = |(alias, address): &(&str, &str)| NodeNetworkAddress {
            address: (*address).to_owned(),
            alias: (*alias).to_owned(),
            ..NodeNetworkAddress::default()
        };
        let addresses = entries.iter().map(entry).collect();
        let mut node = Node::default();
        node.node_resources.node_networks = vec![NodeNetworkResource { addresses, ..NodeNetworkResource::default() }];
        node
    }

    #[test]
    fn ports_move_only_to_a_compatible_address_in_the_same_host_network() {
        let mut stored = AllocatedResources::default();
        let (mut dynamic_ports, mut expected) = (Vec::new(), Vec::new());
        for (label, host_network, ip, current) in [
            ("http", "", "10.0.0.1", "10.0.0.2"),
            ("admin", "private", "192.168.0.1", "192.168.0.2"),
            // No address of that family or network is left.
            ("six", "", "fd00::1", "fd00::1"),
            ("tunnel", "vpn", "10.8.0.1", "10.8.0.1"),
            // The only remaining address is public.
            ("db", "uplink", "10.9.0.1", "10.9.0.1"),
            ("web", "uplink", "203.0.113.1", "203.0.113.2"),
            // The host still has it, although ports are assigned on another address.
            ("local", "", "127.0.0.1", "127.0.0.1"),
        ] {
            let (label, host_network) = (label.to_owned(), host_network.to_owned());
            stored.shared.ports.push(AllocatedPort {
                host_ip: ip.into(),
                label: label.as_str().into(),
                to: 8080,
                value: 80,
            });
            dynamic_ports.push(Port { label, host_network, ..Port::default() });
            expected.push(current);
        }
        stored.shared.networks = vec![NetworkResource { dynamic_ports, ..NetworkResource::default() }];
        let networks = vec![NetworkResource { ip: "10.0.0.1".to_owned(), ..NetworkResource::default() }];
        stored.tasks.insert("t".into(), AllocatedTaskResources { networks, ..AllocatedTaskResources::default() });
        let node = node_with(&[("private", "192.168.0.2"), ("default", "10.0.0.2"), ("uplink", "203.0.113.2")]);
        let host_addresses =
            ["127.0.0.1", "192.168.0.2", "10.0.0.2", "203.0.113.2"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let resources = with_current_addresses(&stored, &node, &host_addresses);
        let current: Vec<&str> = resources.shared.ports.iter().map(|port| port.host_ip.as_str()).collect();
        assert_eq!(current, expected);
        assert_eq!(resources.tasks["t"].networks[0].ip, "10.0.0.2");
    }

    #[test]
    fn a_containers_network_is_outdated_when_its_ports_are_mapped_on_the_wrong_address() {
        let port = |host_port: u16, host_ip: &str| {
            let (protocol, host_ip) = ("tcp".to_owned(), host_ip.to_owned());
            [PortMapping { host_port, container_port: 8080, protocol, host_ip }]
        };
        let node = node_with(&[("default", "10.0.0.2")]);
        for (existing, desired, expected) in
            [("10.0.0.1", "10.0.0.2", true), ("10.0.0.2", "10.0.0.2", false), ("10.0.0.2", "10.0.0.1", false)]
        {
            assert_eq!(
                are_mappings_outdated(&port(80, existing), &port(80, desired), &node),
                expected,
                "{existing} {desired}"
            );
        }
        let desired = port(80, "10.0.0.2");
        assert!(!are_mappings_outdated(&port(81, "10.0.0.1"), &desired, &node), "the network of another task");
        assert!(!are_mappings_outdated(&[], &desired, &node), "the network of a task without ports");
    }
}
