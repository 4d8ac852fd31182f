//! The nftables rules that redirect DNS queries, as text.
//!
//! Only queries to a task's first name server are redirected, so a job that names other servers is left alone. musl asks
//! all servers at once from one socket, the first one first, and believes the first NXDOMAIN. The rules therefore remember
//! that socket for a second and redirect its other queries too.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::{BridgeTarget, Config};

/// Ahead of the port mappings of the CNI plugins, which have priority -100.
const PRIORITY: i32 = -110;

/// The first name server of tasks on the host's network. Each agent of a host has its own, and keeps it across restarts.
pub fn host_address(file: &Path) -> Ipv4Addr {
    let fnv = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let [.., high, low] = file.as_os_str().as_bytes().iter().fold(0x811c_9dc5, fnv).to_be_bytes();
    Ipv4Addr::new(127, 53, high, low)
}

/// The input for `nft --interactive`: one line that creates the table atomically, and one that lists it.
pub fn script(config: &Config, bridge_servers: &BTreeSet<Ipv4Addr>) -> String {
    // The set only grows, so its size tells a table from the one that it replaces.
    let table = format!("ip nomadd_dns_{}_{}", config.host_port, bridge_servers.len());
    let first = format!("ip daddr {}", host_address(&config.file));
    let target = format!("127.0.0.1:{}", config.host_port);
    let mut body = chain("output", "", &first, ("inet_service", "udp sport"), &target);
    if let (Some(BridgeTarget { device, gateway, port }), false) = (&config.bridge, bridge_servers.is_empty()) {
        let servers: Vec<String> = bridge_servers.iter().map(ToString::to_string).collect();
        let first = format!("ip daddr {{ {} }}", servers.join(", "));
        let socket = ("ipv4_addr . inet_service", "ip saddr . udp sport");
        body += &chain("prerouting", &format!("iifname \"{device}\""), &first, socket, &format!("{gateway}:{port}"));
    }
    format!("add table {table} {{ flags owner; {body}}}\nlist table {table}\n")
}

/// `socket` is the type and the expression of what identifies a client's socket.
fn chain(hook: &str, from: &str, first: &str, (kind, socket): (&str, &str), target: &str) -> String {
    format!(
        "set {hook}_sockets {{ type {kind}; flags dynamic,timeout; timeout 1s; size 65535; }}; \
         chain {hook} {{ type nat hook {hook} priority {PRIORITY}; \
         {from} {first} udp dport 53 update @{hook}_sockets {{ {socket} }}; \
         {from} {first} meta l4proto {{ tcp, udp }} th dport 53 dnat to {target}; \
         {from} udp dport 53 {socket} @{hook}_sockets dnat to {target}; }}; "
    )
}
