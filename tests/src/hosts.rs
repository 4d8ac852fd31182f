//! Lightweight test hosts: network namespaces on a bridge, which can be disconnected.
//!
//! Needs root. Only the network is isolated; files and processes are this machine's.

use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

/// A counter, so that the tests of one process never reuse a network.
static NEXT_NETWORK: AtomicU16 = AtomicU16::new(0);

/// A network of hosts, removed when dropped.
pub struct Network {
    bridge: String,
    subnet: String,
    hosts: Vec<Host>,
}

/// One host.
#[derive(Clone, Debug)]
pub struct Host {
    /// The network namespace, below `/run/netns`.
    pub namespace: String,
    /// Its address, which this machine can reach too.
    pub address: String,
    veth: String,
}

fn try_ip(arguments: &str) -> bool {
    let output = Command::new("ip").args(arguments.split(' ')).output();
    output.is_ok_and(|output| output.status.success())
}

fn ip_or_panic(arguments: &str) {
    assert!(try_ip(arguments), "ip {arguments}: failed; network namespaces need root");
}

impl Network {
    /// A network without hosts.
    pub fn new() -> Self {
        let number = NEXT_NETWORK.fetch_add(1, Ordering::Relaxed);
        let id = std::process::id();
        let subnet = format!("10.{}.{}", 64 + id % 128, (id / 128 + u32::from(number) * 7) % 250);
        let bridge = format!("nmb{id}-{number}");
        ip_or_panic(&format!("link add {bridge} type bridge"));
        ip_or_panic(&format!("addr add {subnet}.254/24 dev {bridge}"));
        ip_or_panic(&format!("link set {bridge} up"));
        Self { bridge, subnet, hosts: Vec::new() }
    }

    /// Adds a host.
    pub fn add_host(&mut self) -> Host {
        let number = self.hosts.len() + 1;
        let namespace = format!("{}-{number}", self.bridge);
        let (veth, peer) = (format!("{}h{number}", self.bridge), format!("{}p{number}", self.bridge));
        let address = format!("{}.{number}", self.subnet);
        ip_or_panic(&format!("netns add {namespace}"));
        ip_or_panic(&format!("link add {veth} type veth peer name {peer}"));
        ip_or_panic(&format!("link set {peer} netns {namespace}"));
        ip_or_panic(&format!("link set {veth} master {} up", self.bridge));
        ip_or_panic(&format!("-n {namespace} link set lo up"));
        ip_or_panic(&format!("-n {namespace} link set {peer} name eth0"));
        ip_or_panic(&format!("-n {namespace} addr add {address}/24 dev eth0"));
        ip_or_panic(&format!("-n {namespace} link set eth0 up"));
        let host = Host { namespace, address, veth };
        self.hosts.push(host.clone());
        host
    }

    /// Disconnects a host from the bridge.
    pub fn disconnect(&self, host: &Host) {
        ip_or_panic(&format!("link set {} down", host.veth));
    }

    /// Reconnects a host.
    pub fn reconnect(&self, host: &Host) {
        ip_or_panic(&format!("link set {} up", host.veth));
    }
}

impl Default for Network {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in &self.hosts {
            try_ip(&format!("netns del {}", host.namespace));
            try_ip(&format!("link del {}", host.veth));
        }
        try_ip(&format!("link del {}", self.bridge));
    }
}
