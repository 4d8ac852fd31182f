//! The nftables rules that redirect the DNS queries of tasks to the agent, as text.
//!
//! Only queries to a task's first name server are redirected, so a job that configures other servers is unaffected.
//! musl queries all servers in order from one socket without waiting, and accepts the first NXDOMAIN. The rules
//! therefore track that socket for a second and redirect its other queries too.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::{BridgeDnsSocket, Config};

/// The priority of the chains: ahead of the port mappings of the CNI plugins, which have priority -100.
const PRIORITY: i32 = -110;

/// The name servers that tasks were given. Running tasks keep these even when the host's name servers change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NameServers {
    /// Every name server; never empty in a script.
    pub all: BTreeSet<Ipv4Addr>,
    /// The servers that are listed first for some bridge allocation.
    pub first_on_bridge: BTreeSet<Ipv4Addr>,
}

/// The first name server of tasks on the host's network: a loopback address hashed from the path of their
/// `resolv.conf`. Each agent of a host has its own, and keeps it across restarts.
pub fn host_network_name_server(file: &Path) -> Ipv4Addr {
    let fnv = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let [.., high, low] = file.as_os_str().as_bytes().iter().fold(0x811c_9dc5, fnv).to_be_bytes();
    Ipv4Addr::new(127, 53, high, low)
}

/// The input for `nft --interactive`: one line that creates the table atomically, and one that lists it.
pub fn script(config: &Config, servers: &NameServers) -> String {
    let NameServers { all, first_on_bridge } = servers;
    // The sets only grow, so their size distinguishes a table from the one that it replaces.
    let table = format!("ip nomadd_dns_{}_{}", config.loopback_dns_port, all.len() + first_on_bridge.len());
    let on_host = Chain {
        hook: "output",
        source_match: String::new(),
        first_server_match: destination_match(&[host_network_name_server(&config.host_resolv_conf_path)].into()),
        // The agent's own socket may reuse the port that a task's socket has just released.
        other_servers_match: format!("{} ip ttl != {}", destination_match(all), config.forwarded_ttl),
        socket_key: ("inet_service", "udp sport"),
        target: format!("127.0.0.1:{}", config.loopback_dns_port),
    };
    let bridge = config.bridge.as_ref().filter(|_| !first_on_bridge.is_empty());
    let on_bridge = bridge.map(|BridgeDnsSocket { interface, gateway, port }| Chain {
        hook: "prerouting",
        source_match: format!("iifname \"{interface}\""),
        first_server_match: destination_match(first_on_bridge),
        other_servers_match: destination_match(all),
        socket_key: ("ipv4_addr . inet_service", "ip saddr . udp sport"),
        target: format!("{gateway}:{port}"),
    });
    let body: String = [on_host].iter().chain(&on_bridge).map(Chain::render).collect();
    format!("add table {table} {{ flags owner; {body}}}\nlist table {table}\n")
}

fn destination_match(addresses: &BTreeSet<Ipv4Addr>) -> String {
    format!("ip daddr {{ {} }}", addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
}

/// The rules for the tasks of one kind of network.
struct Chain {
    hook: &'static str,
    /// Matches the tasks' packets.
    source_match: String,
    /// Matches packets to their first name server.
    first_server_match: String,
    /// Matches packets to their other name servers.
    other_servers_match: String,
    /// The nftables type and expression of the key that identifies a task's socket.
    socket_key: (&'static str, &'static str),
    target: String,
}

impl Chain {
    fn render(&self) -> String {
        let Self {
            hook,
            source_match,
            first_server_match,
            other_servers_match,
            socket_key: (key_type, key_expression),
            target,
        } = self;
        format!(
            "set {hook}_sockets {{ type {key_type}; flags dynamic,timeout; timeout 1s; size 65535; }}; \
             chain {hook} {{ type nat hook {hook} priority {PRIORITY}; \
             {source_match} {first_server_match} udp dport 53 update @{hook}_sockets {{ {key_expression} }}; \
             {source_match} {first_server_match} meta l4proto {{ tcp, udp }} th dport 53 dnat to {target}; \
             {source_match} {other_servers_match} udp dport 53 {key_expression} @{hook}_sockets dnat to {target}; }}; "
        )
    }
}
