//! Port assignment on a node.
//!
//! Static ports go to the first address of their host network. Dynamic ports are drawn at random from the node's range.
//! The state machine repeats the collision check when it applies the plan.

use std::collections::BTreeSet;

use nomadd_model::{
    AllocatedResources, MAX_PORT, NetworkResource, Node, NodeNetworkAddress, Port, PortMapping, SharedStr,
};

use crate::ids::Random;

/// Nomad's default range for dynamic ports.
const DYNAMIC_RANGE: (i64, i64) = (20_000, 32_000);
const RANDOM_ATTEMPTS: usize = 20;

/// The ports of one node.
#[derive(Debug, Clone, Default)]
pub struct PortTable {
    addresses: Vec<Address>,
    /// The address that an allocation's network reports.
    first_host_address: String,
    dynamic_range: (i64, i64),
    reserved: Vec<(i64, i64)>,
}

#[derive(Debug, Clone, Default)]
struct Address {
    ip: SharedStr,
    host_network: String,
    device: String,
    reserved: Vec<(i64, i64)>,
    used: BTreeSet<i64>,
}

/// The reason that ports cannot be assigned. The message is Nomad's exhausted dimension without the `network: ` prefix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PortError {
    /// A static port is taken on every address.
    #[error("reserved port collision {label}={port}")]
    Collision {
        /// The port's label.
        label: String,
        /// Its number.
        port: i64,
    },
    /// The number is not a valid port.
    #[error("invalid port {0} (out of range)")]
    OutOfRange(i64),
    /// The node has no address of the host network.
    #[error("no addresses available for {0} network")]
    NoAddress(String),
    /// Every dynamic port is taken.
    #[error("dynamic port selection failed")]
    Exhausted,
}

impl PortTable {
    /// Builds the table from a node's addresses and reserved ports.
    pub fn new(node: &Node) -> Self {
        let resources = &node.node_resources;
        let mut addresses = Vec::new();
        for network in &resources.node_networks {
            for NodeNetworkAddress { address, alias, reserved_ports, .. } in &network.addresses {
                addresses.push(Address {
                    ip: SharedStr::from(address),
                    host_network: alias.clone(),
                    device: network.device.clone(),
                    reserved: parse_ranges(reserved_ports),
                    used: BTreeSet::new(),
                });
            }
        }
        // Nodes that report networks in the older form have one unnamed network with an address.
        if addresses.is_empty() {
            for network in resources.networks.iter().filter(|network| !network.ip.is_empty()) {
                addresses.push(Address {
                    ip: SharedStr::from(&network.ip),
                    host_network: "default".to_owned(),
                    device: network.device.clone(),
                    ..Address::default()
                });
            }
        }
        let first_host_address = resources
            .node_networks
            .iter()
            .filter(|network| network.mode.is_empty() || network.mode == "host")
            .find_map(|network| network.addresses.first())
            .map(|address| address.address.clone())
            .or_else(|| addresses.first().map(|address| address.ip.to_string()))
            .unwrap_or_default();
        let (low, high) = (resources.min_dynamic_port, resources.max_dynamic_port);
        Self {
            addresses,
            first_host_address,
            // The search may visit every port in the range, so an unbounded, fully reserved range would hang every
            // scheduler.
            dynamic_range: if low > 0 && high >= low && high <= MAX_PORT { (low, high) } else { DYNAMIC_RANGE },
            reserved: parse_ranges(&node.reserved_resources.networks.reserved_host_ports),
        }
    }

    /// The network device that has an address.
    pub fn device_of(&self, ip: &str) -> String {
        let found = self.addresses.iter().find(|address| &*address.ip == ip);
        found.map(|address| address.device.clone()).unwrap_or_default()
    }

    /// Marks the ports of an allocation as taken.
    pub fn mark_allocated_ports(&mut self, resources: &AllocatedResources) {
        let requested_ports = || {
            let networks = resources.shared.networks.iter();
            networks.flat_map(|network| network.reserved_ports.iter().chain(&network.dynamic_ports))
        };
        for PortMapping { host_ip, label, value, .. } in &resources.shared.ports {
            let requested = requested_ports().find(|port| *port.label == **label);
            self.mark_used(host_ip, *value, requested.map_or("", |port| &port.host_network));
        }
        for network in resources.tasks.values().flat_map(|task| &task.networks) {
            for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
                self.mark_used(&network.ip, port.value, &port.host_network);
            }
        }
    }

    /// Marks a port as used. If the node no longer has the address (for example after a DHCP change), the port is used
    /// on all addresses, because the task probably listens on all of them and its traffic is forwarded there. If the
    /// address belonged to a named host network, such as a VPN that is down, the port is used on that network only.
    fn mark_used(&mut self, ip: &str, port: i64, host_network: &str) {
        let is_unknown_address = !self.addresses.iter().any(|address| &*address.ip == ip);
        let is_default = matches!(host_network, "" | "default");
        let is_affected = |address: &Address| match is_unknown_address {
            true => is_default || address.host_network == host_network,
            false => &*address.ip == ip,
        };
        for address in self.addresses.iter_mut().filter(|address| is_affected(address)) {
            address.used.insert(port);
        }
    }

    /// An IP address can belong to several host networks. A port that is used or reserved in one is unavailable in all,
    /// as in the state machine's collision check.
    fn is_free(&self, address: &Address, port: i64) -> bool {
        let is_reserved = |ranges: &[(i64, i64)]| ranges.iter().any(|(low, high)| (*low..=*high).contains(&port));
        let mut same_ip_addresses = self.addresses.iter().filter(|other| other.ip == address.ip);
        !is_reserved(&self.reserved)
            && !same_ip_addresses.any(|other| other.used.contains(&port) || is_reserved(&other.reserved))
    }

    /// Assigns the ports of a network. On error, the table is unchanged.
    pub fn assign(
        &mut self,
        ask: &NetworkResource,
        random: &mut Random,
    ) -> Result<(NetworkResource, Vec<PortMapping>), PortError> {
        let mut network = ask.clone();
        network.ip.clone_from(&self.first_host_address);
        let mut taken: Vec<(usize, i64)> = Vec::new();
        let mut mappings = Vec::new();
        let result = (|| {
            for port in &mut network.reserved_ports {
                let address_index = self.find_static(port)?;
                self.assign_port(address_index, port, &mut taken, &mut mappings);
            }
            for port in &mut network.dynamic_ports {
                let (address_index, value) = self.find_dynamic(port, random)?;
                port.value = value;
                self.assign_port(address_index, port, &mut taken, &mut mappings);
            }
            Ok(())
        })();
        if let Err(error) = result {
            for (address_index, port) in taken {
                if let Some(address) = self.addresses.get_mut(address_index) {
                    address.used.remove(&port);
                }
            }
            return Err(error);
        }
        Ok((network, mappings))
    }

    fn assign_port(
        &mut self,
        address_index: usize,
        port: &mut Port,
        taken: &mut Vec<(usize, i64)>,
        mappings: &mut Vec<PortMapping>,
    ) {
        let Some(address) = self.addresses.get_mut(address_index) else { return };
        if address.used.insert(port.value) {
            taken.push((address_index, port.value));
        }
        if port.to == -1 {
            port.to = port.value;
        }
        mappings.push(PortMapping {
            host_ip: address.ip.clone(),
            label: SharedStr::from(&port.label),
            to: port.to,
            value: port.value,
        });
    }

    fn address_indexes_for(&self, port: &Port) -> Result<Vec<usize>, PortError> {
        let host_network = if port.host_network.is_empty() { "default" } else { &port.host_network };
        let found: Vec<usize> = self
            .addresses
            .iter()
            .enumerate()
            .filter(|(_, address)| {
                address.host_network == host_network || host_network == "default" && address.host_network.is_empty()
            })
            .map(|(address_index, _)| address_index)
            .collect();
        if found.is_empty() { Err(PortError::NoAddress(host_network.to_owned())) } else { Ok(found) }
    }

    fn find_static(&self, port: &Port) -> Result<usize, PortError> {
        let addresses = self.address_indexes_for(port)?;
        if !(0..=MAX_PORT).contains(&port.value) {
            return Err(PortError::OutOfRange(port.value));
        }
        // Like Nomad, try only the first address: a task that listens there usually listens on all addresses, so the
        // port would only appear free on the others.
        let is_available = |address_index: &usize| {
            port.ignore_collision
                || self.addresses.get(*address_index).is_some_and(|address| self.is_free(address, port.value))
        };
        let first = addresses.into_iter().next().filter(is_available);
        first.ok_or_else(|| PortError::Collision { label: port.label.clone(), port: port.value })
    }

    fn find_dynamic(&self, port: &Port, random: &mut Random) -> Result<(usize, i64), PortError> {
        let (low, high) = self.dynamic_range;
        for address_index in self.address_indexes_for(port)? {
            let Some(address) = self.addresses.get(address_index) else { continue };
            for _ in 0..RANDOM_ATTEMPTS {
                let value = low + random.below((high - low).max(1) as u64) as i64;
                if self.is_free(address, value) {
                    return Ok((address_index, value));
                }
            }
            let free: Vec<i64> = (low..=high).filter(|value| self.is_free(address, *value)).collect();
            if let Some(value) = free.get(random.below(free.len() as u64) as usize) {
                return Ok((address_index, *value));
            }
        }
        Err(PortError::Exhausted)
    }
}

/// Parses `22,80,8000-8100`, skipping invalid entries (the agent's configuration rejects them).
fn parse_ranges(text: &str) -> Vec<(i64, i64)> {
    text.split(',')
        .filter_map(|part| {
            let part = part.trim();
            let (low, high) = part.split_once('-').unwrap_or((part, part));
            Some((low.trim().parse().ok()?, high.trim().parse().ok()?))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use nomadd_model::NodeNetworkResource;

    use super::*;

    fn node(addresses: &[(&str, &str)]) -> Node {
        let mut node = Node::default();
        node.node_resources.node_networks = vec![NodeNetworkResource {
            mode: "host".into(),
            device: "eth0".into(),
            addresses: addresses
                .iter()
                .map(|(ip, alias)| NodeNetworkAddress {
                    address: (*ip).into(),
                    alias: (*alias).into(),
                    ..NodeNetworkAddress::default()
                })
                .collect(),
            ..NodeNetworkResource::default()
        }];
        node
    }

    fn static_port(label: &str, value: i64, host_network: &str) -> NetworkResource {
        let port = Port { label: label.into(), value, host_network: host_network.into(), ..Port::default() };
        NetworkResource { reserved_ports: vec![port], ..NetworkResource::default() }
    }

    fn random() -> Random {
        Random::new(1, nomadd_model::EvaluationId::NONE)
    }

    #[test]
    fn static_port_is_assigned_once_per_node_regardless_of_its_addresses() {
        let mut table = PortTable::new(&node(&[("10.0.0.1", "default"), ("::1", "default")]));
        let ask = static_port("http", 8080, "");
        let (_, first) = table.assign(&ask, &mut random()).unwrap();
        assert_eq!(&*first[0].host_ip, "10.0.0.1");
        let error = table.assign(&ask, &mut random()).unwrap_err();
        assert_eq!(error.to_string(), "reserved port collision http=8080");
    }

    #[test]
    fn a_port_in_use_in_one_host_network_is_unavailable_in_all_with_its_address() {
        let mut node = node(&[("10.0.0.1", "default"), ("10.0.0.1", "public")]);
        node.node_resources.node_networks[0].addresses[1].reserved_ports = "80".into();
        let mut table = PortTable::new(&node);
        table.assign(&static_port("db", 5432, "public"), &mut random()).unwrap();
        for port in [80, 5432] {
            let error = table.assign(&static_port("web", port, ""), &mut random()).unwrap_err();
            assert_eq!(error.to_string(), format!("reserved port collision web={port}"));
        }
    }

    #[test]
    fn a_port_stays_taken_when_the_node_gets_another_address() {
        let ask = static_port("http", 8080, "");
        let (_, ports) = PortTable::new(&node(&[("10.0.0.1", "default")])).assign(&ask, &mut random()).unwrap();
        let mut allocated = AllocatedResources::default();
        allocated.shared.ports = ports;
        let mut table = PortTable::new(&node(&[("10.0.0.2", "default")]));
        table.mark_allocated_ports(&allocated);
        assert_eq!(table.assign(&ask, &mut random()).unwrap_err().to_string(), "reserved port collision http=8080");
    }

    #[test]
    fn port_on_a_changed_host_network_stays_free_on_other_networks() {
        let [private, vpn] = [("10.0.0.1", "default"), ("10.8.0.1", "vpn")];
        let ask = static_port("http", 8080, "vpn");
        let (network, ports) = PortTable::new(&node(&[private, vpn])).assign(&ask, &mut random()).unwrap();
        let mut allocated = AllocatedResources::default();
        (allocated.shared.networks, allocated.shared.ports) = (vec![network], ports);
        // The host network returns with another address.
        let mut table = PortTable::new(&node(&[private, ("10.8.0.2", "vpn")]));
        table.mark_allocated_ports(&allocated);
        assert_eq!(table.assign(&ask, &mut random()).unwrap_err().to_string(), "reserved port collision http=8080");
        table.assign(&static_port("http", 8080, ""), &mut random()).unwrap();
    }

    #[test]
    fn a_host_network_decides_the_address_and_must_exist() {
        let mut table = PortTable::new(&node(&[("10.0.0.1", "default"), ("192.168.0.1", "private")]));
        let (network, ports) = table.assign(&static_port("db", 5432, "private"), &mut random()).unwrap();
        assert_eq!(&*ports[0].host_ip, "192.168.0.1");
        assert_eq!(network.ip, "10.0.0.1");
        let error = table.assign(&static_port("db", 5432, "public"), &mut random()).unwrap_err();
        assert_eq!(error.to_string(), "no addresses available for public network");
        let error = table.assign(&static_port("db", 70_000, ""), &mut random()).unwrap_err();
        assert_eq!(error.to_string(), "invalid port 70000 (out of range)");
    }

    #[test]
    fn dynamic_ports_use_the_whole_range_and_then_fail() {
        let mut node = node(&[("10.0.0.1", "default")]);
        node.node_resources.min_dynamic_port = 20_000;
        node.node_resources.max_dynamic_port = 20_003;
        node.reserved_resources.networks.reserved_host_ports = "22,20001-20001".into();
        let mut table = PortTable::new(&node);
        let port = Port { label: "p".into(), to: -1, ..Port::default() };
        let ask = NetworkResource { dynamic_ports: vec![port.clone()], ..NetworkResource::default() };
        let mut seen = BTreeSet::new();
        for _ in 0..3 {
            let (network, ports) = table.assign(&ask, &mut random()).unwrap();
            assert_eq!((network.dynamic_ports[0].value, network.dynamic_ports[0].to), (ports[0].value, ports[0].value));
            seen.insert(ports[0].value);
        }
        assert_eq!(seen, BTreeSet::from([20_000, 20_002, 20_003]));
        assert_eq!(table.assign(&ask, &mut random()).unwrap_err().to_string(), "dynamic port selection failed");
    }

    #[test]
    fn dynamic_port_search_terminates_for_an_unbounded_range() {
        let mut node = node(&[("10.0.0.1", "default")]);
        node.node_resources.min_dynamic_port = 1;
        node.node_resources.max_dynamic_port = i64::MAX;
        node.reserved_resources.networks.reserved_host_ports = format!("1-{}", i64::MAX);
        let ask = NetworkResource { dynamic_ports: vec![Port::default()], ..NetworkResource::default() };
        let error = PortTable::new(&node).assign(&ask, &mut random()).unwrap_err();
        assert_eq!(error.to_string(), "dynamic port selection failed");
    }
}
