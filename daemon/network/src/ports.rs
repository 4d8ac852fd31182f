//! Finds the process that listens on a host port. The client checks this before it gives a port to a task or maps it.
//!
//! A port number covers both TCP and UDP, because jobs do not specify a protocol and both are forwarded. A job that
//! knowingly shares a number sets `ignore_collision`.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// A process that listens on a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortOwner {
    /// The socket's protocol.
    pub protocol: Protocol,
    /// The socket's local address.
    pub address: SocketAddr,
    /// The process ID and name, if `/proc` shows them.
    pub process: Option<(u32, String)>,
    /// The `NOMAD_ALLOC_ID` in its environment, or "".
    pub alloc_id: String,
}

impl std::fmt::Display for PortOwner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.process {
            Some((pid, name)) => write!(f, "process {pid} ({name}) listens on {}", self.address)?,
            None => write!(f, "another process listens on {}", self.address)?,
        }
        if self.protocol == Protocol::Udp {
            write!(f, " for UDP")?;
        }
        if self.alloc_id.is_empty() { Ok(()) } else { write!(f, " (allocation {})", self.alloc_id) }
    }
}

/// A snapshot of the listening sockets in this network namespace.
#[derive(Debug, Default)]
pub struct ListeningSockets(Vec<(Protocol, SocketAddr, u64)>);

impl ListeningSockets {
    /// Reads the listening sockets of these protocols.
    pub fn read(protocols: &[Protocol]) -> Self {
        let mut listeners = Vec::new();
        for protocol in protocols {
            let tables = match protocol {
                Protocol::Tcp => ["tcp", "tcp6"],
                Protocol::Udp => ["udp", "udp6"],
            };
            for name in tables {
                // `thread-self`, because each test thread runs in its own network namespace.
                let table = fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
                let entries = table.lines().filter_map(|line| parse_listener(*protocol, line));
                listeners.extend(entries.map(|(address, inode)| (*protocol, address, inode)));
            }
        }
        Self(listeners)
    }

    /// Returns the process that would conflict with a listener on this address and port.
    pub fn find_owner(&self, ip: IpAddr, port: u16) -> Option<PortOwner> {
        let conflicts = |(_, address, _): &&(Protocol, SocketAddr, u64)| {
            let bound_ip = address.ip();
            // Assume that a wildcard IPv6 socket also accepts IPv4; `/proc` does not show `IPV6_V6ONLY`.
            let is_wildcard = bound_ip.is_unspecified() && (bound_ip.is_ipv6() || ip.is_ipv4());
            address.port() == port
                && (is_wildcard || bound_ip.to_canonical() == ip.to_canonical() || ip.is_unspecified())
        };
        let (protocol, address, inode) = self.0.iter().find(conflicts)?;
        let pid = socket_owner_pid(*inode);
        let process = pid.map(|pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            (pid, name.trim().to_owned())
        });
        let alloc_id = pid.map(alloc_id_of).unwrap_or_default();
        Some(PortOwner { protocol: *protocol, address: *address, process, alloc_id })
    }

    /// The loopback addresses that have a listener on one of these ports.
    pub fn loopback_addresses(&self, ports: &[u16]) -> Vec<IpAddr> {
        let addresses = self.0.iter().filter(|(_, address, _)| ports.contains(&address.port()));
        addresses.map(|(_, address, _)| address.ip().to_canonical()).filter(IpAddr::is_loopback).collect()
    }
}

/// Parses a line of `/proc/net/{tcp,udp}{,6}`. Returns the address and inode if the socket is listening.
fn parse_listener(protocol: Protocol, line: &str) -> Option<(SocketAddr, u64)> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (local, _remote, state) = (fields.next()?, fields.next()?, fields.next()?);
    // Only unconnected UDP sockets (state 07) count as listening; a connected one belongs to a client.
    let listening_state = match protocol {
        Protocol::Tcp => "0A",
        Protocol::Udp => "07",
    };
    if state != listening_state {
        return None;
    }
    let (ip, port) = local.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    // Each group of eight digits is a word in the byte order of the machine.
    let word = |index: usize| u32::from_str_radix(ip.get(index * 8..index * 8 + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip = match ip.len() {
        8 => IpAddr::from(Ipv4Addr::from(word(0)?)),
        32 => {
            let bytes: Vec<u8> = [word(0)?, word(1)?, word(2)?, word(3)?].concat();
            IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?))
        }
        _ => return None,
    };
    let inode = fields.nth(5)?.parse().ok()?;
    Some((SocketAddr::new(ip, port), inode))
}

/// Finds the process that owns a socket. The kernel has no such index, so this scans all processes.
fn socket_owner_pid(inode: u64) -> Option<u32> {
    let link_target = format!("socket:[{inode}]");
    for entry in fs::read_dir("/proc").ok()?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { continue };
        let mut links = descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
        if links.any(|link| link.as_os_str() == link_target.as_str()) {
            return Some(pid);
        }
    }
    None
}

/// The allocation that a process was started for.
fn alloc_id_of(pid: u32) -> String {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let found = environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(b"NOMAD_ALLOC_ID="));
    found.map(|id| String::from_utf8_lossy(id).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_net_lines() {
        let line =
            "   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 x";
        let tcp = |line: &str| parse_listener(Protocol::Tcp, line);
        assert_eq!(tcp(line), Some(("127.0.0.1:8080".parse().unwrap(), 4711)));
        let connected = line.replace(" 0A ", " 01 ");
        assert_eq!(tcp(&connected), None);
        let bound = line.replace(" 0A ", " 07 ");
        assert!(tcp(&bound).is_none() && parse_listener(Protocol::Udp, &bound).is_some());
        let ipv6 = line.replace("0100007F:1F90", "00000000000000000000000001000000:0050");
        assert_eq!(tcp(&ipv6), Some(("[::1]:80".parse().unwrap(), 4711)));
        assert_eq!(tcp("  sl  local_address rem_address   st"), None);
    }

    #[test]
    fn wildcard_listener_conflicts_with_every_address() {
        let table = |address: &str| ListeningSockets(vec![(Protocol::Tcp, address.parse().unwrap(), 0)]);
        for (listener, ip, expected) in [
            ("0.0.0.0:80", "10.0.0.1", true),
            ("[::]:80", "10.0.0.1", true),
            ("[::]:80", "fd00::1", true),
            ("0.0.0.0:80", "fd00::1", false),
            ("10.0.0.2:80", "10.0.0.1", false),
            ("10.0.0.2:80", "0.0.0.0", true),
            ("[::ffff:10.0.0.1]:80", "10.0.0.1", true),
            ("10.0.0.1:81", "10.0.0.1", false),
        ] {
            let found = table(listener).find_owner(ip.parse().unwrap(), 80).is_some();
            assert_eq!(found, expected, "{listener} {ip}");
        }
    }

    #[test]
    fn loopback_listeners_are_found_by_port() {
        let listeners = ["127.0.0.53:53", "10.0.0.1:53", "[::ffff:127.0.0.1]:53", "[::1]:53", "127.0.0.2:54"];
        let table =
            ListeningSockets(listeners.map(|text| (Protocol::Udp, text.parse::<SocketAddr>().unwrap(), 0)).into());
        let expected = ["127.0.0.53", "127.0.0.1", "::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        assert_eq!(table.loopback_addresses(&[53, 80]), expected);
    }

    #[test]
    fn reports_the_listening_process() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let owner = ListeningSockets::read(&[Protocol::Tcp]).find_owner(address.ip(), address.port()).unwrap();
        assert_eq!(owner.process.as_ref().unwrap().0, std::process::id());
        assert!(owner.to_string().contains(&format!("process {} (", std::process::id())), "{owner}");
        let other_ip = "127.0.0.99".parse().unwrap();
        assert_eq!(ListeningSockets::read(&[Protocol::Tcp]).find_owner(other_ip, address.port()), None);
        drop(socket);
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let listeners = ListeningSockets::read(&[Protocol::Tcp, Protocol::Udp]);
        let owner = listeners.find_owner(address.ip(), address.port()).unwrap().to_string();
        assert!(owner.contains(&format!("listens on {address} for UDP")), "{owner}");
    }
}
