//! The host's network interfaces and addresses, and the choice of those on which ports are assigned.
//!
//! An address's *alias* is the name of the host network that it belongs to. The *uplink* is the interface of the
//! default route; the first one with a MAC address is remembered, and preferred whenever it has an address.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use nomadd_model::{HostNetworkInfo, NetworkResource, Node, NodeNetworkAddress, NodeNetworkResource};
use tokio::sync::watch;

use crate::config::{AddressFamily, ClientConfig, HostNetwork, LoopbackPolicy};
use crate::context::Context;
use crate::fingerprint::{FingerprintError, read_trimmed, set_attribute};
use crate::uplink::Uplink;

/// The alias of the addresses that a port gets when the job names no host network.
const DEFAULT_ALIAS: &str = "default";
/// The mode of the host's own networks.
const HOST_MODE: &str = "host";
/// The speed in Mbit/s of an interface that reports none.
const FALLBACK_SPEED_MBITS: i64 = 1000;
/// How often the host's addresses are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A network device that has addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    /// Its name.
    pub name: String,
    /// Its hardware address, or "".
    pub mac_address: String,
    /// Its addresses, those of the preferred family first.
    pub addresses: Vec<IpAddr>,
}

impl Uplink {
    /// Finds the uplink among the host's interfaces; `None` without a default route.
    fn find<'a>(&self, interfaces: &'a [Interface]) -> Option<&'a Interface> {
        self.find_by_route(interfaces, default_route_device().as_deref())
    }
    fn find_by_route<'a>(&self, interfaces: &'a [Interface], route_device: Option<&str>) -> Option<&'a Interface> {
        let mut remembered = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = select_uplink(interfaces, route_device, remembered.as_deref())?;
        // Do not remember a VPN interface, which has no MAC address and may have had the route when the agent started.
        if !found.mac_address.is_empty() {
            remembered.get_or_insert_with(|| found.name.clone());
        }
        Some(found)
    }
}

/// Adds devices, addresses and the node's own address.
pub fn fingerprint(node: &mut Node, config: &ClientConfig) {
    add_network_modes(node, config);
    let interfaces = list_interfaces(config);
    if let Err(error) =
        set_addresses(node, config, &interfaces, select_uplink(&interfaces, default_route_device().as_deref(), None))
    {
        // A VPN's device may come up after the agent.
        tracing::warn!("{error}; until it has an address, jobs with ports in the default network are not placed here");
        update_secondary_interfaces(node, config, &interfaces);
    }
    add_host_networks(node, config);
    node.node_resources.min_dynamic_port = i64::from(config.min_dynamic_port);
    node.node_resources.max_dynamic_port = i64::from(config.max_dynamic_port);
    node.reserved_resources.networks.reserved_host_ports.clone_from(&config.reserved.ports);
}

/// Polls the host's addresses, because DHCP may be slower than the agent after a boot, and may change the address
/// later. New allocations get the current ones.
pub async fn watch_addresses(context: Arc<Context>, registration_count: watch::Sender<u64>) {
    loop {
        let pool_context = Arc::clone(&context);
        if let Ok(true) = context.file_io_pool.run(move || refresh_addresses(&pool_context)).await {
            tracing::info!("the host's addresses have changed");
            // Resetting the count closes the node's RPC streams to the servers first. With another network card, the
            // servers would mistake them for those of a cloned node.
            registration_count.send_replace(0);
            context.node_meta.request_registration();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Updates the node's addresses, and returns whether they changed.
fn refresh_addresses(context: &Context) -> bool {
    let interfaces = list_interfaces(&context.config);
    let uplink = context.uplink.find(&interfaces);
    let update_addresses = |node: &mut Node| {
        let has_default_interface =
            uplink.is_some() || context.config.network_interface.as_ref().is_some_and(|name| !name.is_empty());
        if !has_default_interface || set_addresses(node, &context.config, &interfaces, uplink).is_err() {
            update_secondary_interfaces(node, &context.config, &interfaces);
        }
    };
    let current = context.node();
    let mut updated = Node::clone(&current);
    update_addresses(&mut updated);
    let changed = updated != *current;
    if changed {
        // Apply it again under the lock, so that concurrent changes to the node are kept.
        context.change_node(update_addresses);
    }
    changed
}

/// The node with the host's current addresses, and a list of all of them, including those without ports. `None` without
/// a default route: DHCP may not have finished, and existing addresses, such as a bridge's, may be unreachable.
pub fn current_addresses(context: &Context) -> Option<(Node, Vec<IpAddr>)> {
    let interfaces = list_interfaces(&context.config);
    let uplink = context.uplink.find(&interfaces)?;
    let mut node = Node::clone(&context.node());
    set_addresses(&mut node, &context.config, &interfaces, Some(uplink)).ok()?;
    Some((node, interfaces.into_iter().flat_map(|interface| interface.addresses).collect()))
}

/// Replaces the node's interfaces and addresses. `uplink` is `None` without a default route.
fn set_addresses(
    node: &mut Node,
    config: &ClientConfig,
    interfaces: &[Interface],
    uplink: Option<&Interface>,
) -> Result<(), FingerprintError> {
    let chosen = choose_default_interface(interfaces, config, uplink)?;
    node.node_resources.networks.retain(|network| network.mode != HOST_MODE);
    node.node_resources.node_networks.retain(|network| network.mode != HOST_MODE);
    // The preferred family is first.
    if let Some(address) = chosen.and_then(|interface| interface.addresses.first()) {
        set_attribute(node, "unique.network.ip-address", address);
    }
    let default_name = chosen.map(|interface| interface.name.as_str()).unwrap_or_default();
    if let Some(interface) = chosen {
        let speed = link_speed(&interface.name, config);
        for address in &interface.addresses {
            node.node_resources.networks.push(NetworkResource {
                cidr: format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 }),
                device: interface.name.clone(),
                ip: address.to_string(),
                mbits: speed,
                mode: HOST_MODE.to_owned(),
                ..NetworkResource::default()
            });
        }
    }
    let node_networks = interfaces.iter().filter_map(|interface| node_network(interface, default_name, config));
    node.node_resources.node_networks.extend(node_networks);
    Ok(())
}

/// Updates the node without a default route. The default interface stays as it was; the others may have an address in a
/// host network, such as a VPN's.
fn update_secondary_interfaces(node: &mut Node, config: &ClientConfig, interfaces: &[Interface]) {
    let resources = &mut node.node_resources;
    let default_network = resources.networks.iter().find(|network| network.mode == HOST_MODE);
    let default_name = default_network.map(|network| network.device.clone()).unwrap_or_default();
    let networks = &mut resources.node_networks;
    networks.retain(|network| network.mode != HOST_MODE || network.device == default_name);
    let others = interfaces.iter().filter(|interface| interface.name != default_name);
    networks.extend(others.filter_map(|interface| node_network(interface, "", config)));
    // Use the order of `set_addresses`, because another order would count as a change.
    networks.sort_by(|left, right| left.device.cmp(&right.device));
}

/// The addresses of an interface that ports can use; `None` if it has none.
fn node_network(interface: &Interface, default_name: &str, config: &ClientConfig) -> Option<NodeNetworkResource> {
    let addresses = aliased_addresses(interface, default_name, &config.host_networks);
    (!addresses.is_empty()).then(|| NodeNetworkResource {
        addresses,
        device: interface.name.clone(),
        mac_address: interface.mac_address.clone(),
        mode: HOST_MODE.to_owned(),
        speed: link_speed(&interface.name, config),
    })
}

/// Adds the network modes besides `host`: the bridge, and the configured CNI networks.
fn add_network_modes(node: &mut Node, config: &ClientConfig) {
    let network = &config.network;
    let mut modes = Vec::new();
    if rustix::process::geteuid().is_root() && nomadd_network::fingerprint::supports_bridges() {
        set_attribute(node, "nomad.bridge.hairpin_mode", network.bridge.hairpin == nomadd_network::Hairpin::Enabled);
        modes.push("bridge".to_owned());
    }
    match nomadd_network::configuration::load_all(&network.config_dir) {
        Ok((found, problems)) => {
            modes.extend(found.into_iter().map(|configuration| format!("cni/{}", configuration.name)));
            for problem in problems {
                tracing::warn!(error = nomadd_text::error_chain(&problem), "ignoring an invalid CNI network");
            }
        }
        Err(error) => {
            tracing::warn!(error = nomadd_text::error_chain(&error), "cannot read the CNI network configurations")
        }
    }
    for mode in modes {
        node.node_resources.networks.push(NetworkResource { mode: mode.clone(), ..NetworkResource::default() });
        node.node_resources.node_networks.push(NodeNetworkResource { mode, ..NodeNetworkResource::default() });
    }
}

/// Adds the configured host networks. The host may have no address in one, because a VPN starts later or hosts share a
/// configuration. Until it has one, jobs that request that network wait or run elsewhere.
fn add_host_networks(node: &mut Node, config: &ClientConfig) {
    for (name, network) in &config.host_networks {
        let HostNetwork { cidr, interface, reserved_ports } = network;
        let mut node_addresses = node.node_resources.node_networks.iter().flat_map(|network| &network.addresses);
        if !node_addresses.any(|address| address.alias == *name) {
            tracing::warn!(host_network = %name, ?interface, ?cidr, "this host has no address in a host_network");
        }
        let (cidr, interface, reserved_ports) = (cidr.clone(), interface.clone(), reserved_ports.clone());
        let info = HostNetworkInfo { cidr, interface, name: name.clone(), reserved_ports };
        node.host_networks.insert(name.clone(), info);
    }
}

/// The interface whose addresses tasks get: the configured one, loopback, or that of the default route.
fn choose_default_interface<'a>(
    interfaces: &'a [Interface],
    config: &ClientConfig,
    uplink: Option<&'a Interface>,
) -> Result<Option<&'a Interface>, FingerprintError> {
    let by_name = |name: &str| interfaces.iter().find(|interface| interface.name == name);
    if let Some(name) = config.network_interface.as_deref().filter(|name| !name.is_empty()) {
        let available = || interfaces.iter().map(|interface| interface.name.clone()).collect();
        let missing = || FingerprintError::NoInterface { name: name.to_owned(), available: available() };
        return by_name(name).map(Some).ok_or_else(missing);
    }
    if config.loopback == LoopbackPolicy::Use {
        return Ok(by_name("lo"));
    }
    let first = || interfaces.iter().find(|interface| interface.name != "lo");
    Ok(uplink.or_else(first).or_else(|| by_name("lo")))
}

/// The remembered uplink if it has an address, else the interface of the default route.
fn select_uplink<'a>(
    interfaces: &'a [Interface],
    route_device: Option<&str>,
    remembered: Option<&str>,
) -> Option<&'a Interface> {
    let by_name = |name: &str| interfaces.iter().find(|interface| interface.name == name);
    let route_device = route_device?;
    remembered.and_then(by_name).or_else(|| by_name(route_device))
}

/// The current interface of the default route.
fn default_route_device() -> Option<String> {
    parse_ipv4_default_route(&read_trimmed("/proc/net/route"))
        .or_else(|| parse_ipv6_default_route(&read_trimmed("/proc/net/ipv6_route")))
}

/// The addresses of a device, once per host network alias that matches; addresses without an alias are omitted.
fn aliased_addresses(
    interface: &Interface,
    default_name: &str,
    networks: &BTreeMap<String, HostNetwork>,
) -> Vec<NodeNetworkAddress> {
    let mut entries = Vec::new();
    for address in &interface.addresses {
        let mut add_alias = |alias: &str, reserved_ports: &str| {
            entries.push(NodeNetworkAddress {
                address: address.to_string(),
                alias: alias.to_owned(),
                family: if address.is_ipv4() { "ipv4" } else { "ipv6" }.to_owned(),
                gateway: String::new(),
                reserved_ports: reserved_ports.to_owned(),
            });
        };
        if interface.name == default_name {
            add_alias(DEFAULT_ALIAS, "");
        }
        for (name, HostNetwork { cidr, interface: device, reserved_ports }) in networks {
            let in_range = cidr.is_empty() || cidr.split(',').any(|range| cidr_contains(range.trim(), *address));
            let on_device = device.is_empty() || *device == interface.name;
            if in_range && on_device && !(cidr.is_empty() && device.is_empty()) {
                add_alias(name, reserved_ports);
            }
        }
    }
    entries
}

/// Whether an address is in a range such as `10.0.0.0/8`.
fn cidr_contains(cidr: &str, address: IpAddr) -> bool {
    let (network, length) = cidr.split_once('/').unwrap_or((cidr, "128"));
    let (Ok(network), Ok(length)) = (network.parse::<IpAddr>(), length.parse::<u32>()) else { return false };
    match (network, address) {
        (IpAddr::V4(network), IpAddr::V4(address)) => {
            let mask = u32::MAX.checked_shl(32_u32.saturating_sub(length)).unwrap_or(0);
            u32::from(network) & mask == u32::from(address) & mask
        }
        (IpAddr::V6(network), IpAddr::V6(address)) => {
            let mask = u128::MAX.checked_shl(128_u32.saturating_sub(length)).unwrap_or(0);
            u128::from(network) & mask == u128::from(address) & mask
        }
        _ => false,
    }
}

fn link_speed(device: &str, config: &ClientConfig) -> i64 {
    if config.network_speed > 0 {
        return config.network_speed;
    }
    let reported = read_trimmed(&format!("/sys/class/net/{device}/speed")).parse::<i64>();
    reported.ok().filter(|speed| *speed > 0).unwrap_or(FALLBACK_SPEED_MBITS)
}

/// The device of the IPv4 default route with the lowest metric, from /proc/net/route.
fn parse_ipv4_default_route(routes: &str) -> Option<String> {
    let routes = routes.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [device, destination, _, _, _, _, metric, mask, ..] = fields[..] else { return None };
        let metric = metric.parse::<u64>().ok()?;
        (destination == "00000000" && mask == "00000000").then(|| (metric, device.to_owned()))
    });
    routes.min().map(|(_, device)| device)
}

/// The device of the IPv6 default route, from /proc/net/ipv6_route.
fn parse_ipv6_default_route(routes: &str) -> Option<String> {
    routes.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let (destination, length, device) = (fields.first()?, fields.get(1)?, fields.last()?);
        let is_default = destination.bytes().all(|byte| byte == b'0') && *length == "00" && *device != "lo";
        is_default.then(|| (*device).to_owned())
    })
}

/// The interfaces that are up and have addresses that other hosts can use.
fn list_interfaces(config: &ClientConfig) -> Vec<Interface> {
    use nix::net::if_::InterfaceFlags;
    let mut by_name: BTreeMap<String, Interface> = BTreeMap::new();
    let Ok(entries) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    for entry in entries.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP)) {
        let Some(address) = entry.address else { continue };
        let address = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(v4), _) => IpAddr::V4(v4.ip()),
            (_, Some(v6)) => IpAddr::V6(v6.ip()),
            _ => continue,
        };
        if is_usable(address) {
            let name = entry.interface_name;
            let interface = by_name.entry(name.clone()).or_insert_with(|| Interface {
                mac_address: mac_address(&name),
                name,
                addresses: Vec::new(),
            });
            interface.addresses.push(address);
        }
    }
    let mut interfaces: Vec<Interface> = by_name.into_values().collect();
    let is_preferred = |address: &IpAddr| address.is_ipv6() == (config.preferred_family == Some(AddressFamily::V6));
    for interface in &mut interfaces {
        sort_addresses(&mut interface.addresses);
        interface.addresses.sort_by_key(|address| !is_preferred(address));
    }
    interfaces
}

/// Sorts IPv4 first and otherwise keeps the kernel's order, because an address added by keepalived or similar may move
/// to another host.
fn sort_addresses(addresses: &mut [IpAddr]) {
    addresses.sort_by_key(|address| match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(address) => Some(*address),
    });
}

/// Link-local addresses are not routable.
fn is_usable(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !address.is_link_local() && address != Ipv4Addr::UNSPECIFIED,
        IpAddr::V6(address) => !address.is_unicast_link_local() && address != Ipv6Addr::UNSPECIFIED,
    }
}

fn mac_address(device: &str) -> String {
    let mac = fs::read_to_string(format!("/sys/class/net/{device}/address")).unwrap_or_default();
    let mac = mac.trim();
    if mac == "00:00:00:00:00:00" { String::new() } else { mac.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_default_route_device() {
        let routes = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
            eth1\t00000000\t0100000A\t0003\t0\t0\t200\t00000000\t0\t0\t0\n\
            eth0\t00000000\t0100000A\t0003\t0\t0\t100\t00000000\t0\t0\t0\n\
            eth0\t0000000A\t00000000\t0001\t0\t0\t0\t000000FF\t0\t0\t0\n";
        assert_eq!(parse_ipv4_default_route(routes).as_deref(), Some("eth0"));
        assert_eq!(parse_ipv4_default_route("Iface\n"), None);
        let zero = "0".repeat(32);
        let routes = format!("{zero} 00 {zero} 00 fe80 00000400 0 0 00000003 eth2\n");
        assert_eq!(parse_ipv6_default_route(&routes).as_deref(), Some("eth2"));
    }

    #[test]
    fn primary_ipv4_address_sorts_before_secondary_ones() {
        let mut addresses = ["10.0.0.9", "10.0.0.4", "fd00::2", "fd00::1"].map(|text| text.parse::<IpAddr>().unwrap());
        sort_addresses(&mut addresses);
        assert_eq!(addresses.map(|address| address.to_string()), ["10.0.0.9", "10.0.0.4", "fd00::1", "fd00::2"]);
    }

    #[test]
    fn a_later_poll_replaces_the_earlier_addresses() {
        let config = ClientConfig::dev(std::env::temp_dir());
        let mut node = Node::default();
        fingerprint(&mut node, &config);
        let first = node.clone();
        set_attribute(&mut node, "unique.network.ip-address", "10.0.0.9");
        for network in node.node_resources.networks.iter_mut().filter(|network| network.mode == HOST_MODE) {
            network.ip = "10.0.0.9".to_owned();
        }
        set_addresses(&mut node, &config, &list_interfaces(&config), None).unwrap();
        assert_eq!(node, first);
    }

    fn device(name: &str, address: &str) -> Interface {
        let mac_address = if name.starts_with("wg") { String::new() } else { "52:54:00:00:00:01".to_owned() };
        Interface { name: name.to_owned(), mac_address, addresses: vec![address.parse().unwrap()] }
    }

    #[test]
    fn uplink_is_kept_when_a_vpn_takes_the_default_route() {
        let both = [device("eth0", "10.0.0.1"), device("wg0", "10.8.0.1")];
        for (available, route, remembered, expected) in [
            (&both[..], Some("eth0"), None, Some("eth0")),
            (&both[..], Some("wg0"), Some("eth0"), Some("eth0")),
            (&both[1..], Some("wg0"), Some("eth0"), Some("wg0")),
            (&both[..], None, Some("eth0"), None),
        ] {
            let found = select_uplink(available, route, remembered).map(|found| found.name.as_str());
            assert_eq!(found, expected, "{} devices, {route:?}, {remembered:?}", available.len());
        }
    }

    #[test]
    fn ports_return_to_the_primary_link_when_it_recovers() {
        let (both, uplink) = ([device("eth0", "10.0.0.1"), device("wwan0", "10.9.0.1")], Uplink::default());
        for (available, route) in [(&both[..], "eth0"), (&both[1..], "wwan0"), (&both[..], "eth0")] {
            let found = uplink.find_by_route(available, Some(route)).map(|found| found.name.as_str());
            assert_eq!(found, Some(route), "{} devices", available.len());
        }
    }

    #[test]
    fn vpn_with_the_default_route_at_startup_is_not_remembered() {
        let (both, uplink) = ([device("eth0", "10.0.0.1"), device("wg0", "10.8.0.1")], Uplink::default());
        for route in ["wg0", "eth0", "eth0"] {
            let found = uplink.find_by_route(&both, Some(route)).map(|found| found.name.as_str());
            assert_eq!(found, Some(route));
        }
    }

    #[test]
    fn without_a_default_route_only_secondary_interfaces_are_updated() {
        let mut config = ClientConfig::new(std::env::temp_dir());
        let vpn = HostNetwork { interface: "tun0".to_owned(), ..HostNetwork::default() };
        config.host_networks.insert("vpn".to_owned(), vpn);
        let before = [device("wlan0", "10.0.0.1")];
        let mut node = Node::default();
        set_addresses(&mut node, &config, &before, None).unwrap();
        let original = node.clone();
        let after = [device("docker0", "172.17.0.1"), device("tun0", "10.8.0.1"), device("wlan0", "10.0.0.9")];
        update_secondary_interfaces(&mut node, &config, &after);
        let networks = node.node_resources.node_networks.iter();
        let entries = networks.flat_map(|network| &network.addresses);
        let pairs: Vec<_> = entries.map(|entry| format!("{}={}", entry.alias, entry.address)).collect();
        assert_eq!(pairs, ["vpn=10.8.0.1", "default=10.0.0.1"]);
        update_secondary_interfaces(&mut node, &config, &after[2..]);
        assert_eq!(node, original);
    }

    #[test]
    fn address_gets_every_matching_alias() {
        let interface = Interface {
            name: "eth0".to_owned(),
            mac_address: String::new(),
            addresses: vec!["10.1.2.3".parse().unwrap(), "fd00::1".parse().unwrap()],
        };
        let network = |cidr: &str, interface: &str| HostNetwork {
            cidr: cidr.to_owned(),
            interface: interface.to_owned(),
            reserved_ports: String::new(),
        };
        let networks = [
            ("inner".to_owned(), network("10.0.0.0/8", "")),
            ("other".to_owned(), network("", "eth1")),
            ("six".to_owned(), network("fd00::/8", "eth0")),
        ];
        let entries = aliased_addresses(&interface, "eth0", &networks.into());
        let pairs: Vec<_> = entries.iter().map(|entry| format!("{}={}", entry.alias, entry.address)).collect();
        assert_eq!(pairs, ["default=10.1.2.3", "inner=10.1.2.3", "default=fd00::1", "six=fd00::1"]);
    }

    #[test]
    fn a_host_without_an_address_in_a_host_network_still_registers() {
        let mut config = ClientConfig::dev(std::env::temp_dir());
        // No host has this address.
        for (name, cidr) in [("inner", "0.0.0.0/32, 127.0.0.0/8"), ("vpn", "0.0.0.0/32")] {
            let network = HostNetwork { cidr: cidr.to_owned(), ..HostNetwork::default() };
            config.host_networks.insert(name.to_owned(), network);
        }
        let mut node = Node::default();
        fingerprint(&mut node, &config);
        let mut addresses = node.node_resources.node_networks.iter().flat_map(|network| &network.addresses);
        assert!(addresses.clone().any(|address| address.alias == "inner"));
        assert!(!addresses.any(|address| address.alias == "vpn") && node.host_networks.contains_key("vpn"));
    }

    #[test]
    fn cidr_contains_matches_ranges() {
        for (range, address, expected) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("0.0.0.0/0", "1.2.3.4", true),
            ("10.0.0.0/8", "fd00::1", false),
            ("nonsense", "10.0.0.1", false),
        ] {
            assert_eq!(cidr_contains(range, address.parse().unwrap()), expected, "{range} {address}");
        }
    }
}
