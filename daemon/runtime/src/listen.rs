//! Binds TCP listeners. As in Nomad and other Go programs, 0.0.0.0 includes the host's IPv6 addresses.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::{fs, io};

use tokio::net::TcpListener;

/// Binds a listener to a configured address.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    // `thread-self`, because each test thread runs in its own network namespace.
    let [ipv6_interfaces, bindv6only] = ["/proc/thread-self/net/if_inet6", "/proc/sys/net/ipv6/bindv6only"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    let preferred = dual_stack_address(address, !ipv6_interfaces.is_empty() && bindv6only.trim() == "0");
    match TcpListener::bind(preferred).await {
        // Another process may hold the port on one IPv6 address. Fall back to IPv4 only.
        Err(_) if preferred != address => TcpListener::bind(address).await,
        bound => bound,
    }
}

/// `is_dual_stack` means that the host has IPv6 and that its sockets on `::` also accept IPv4.
fn dual_stack_address(address: SocketAddr, is_dual_stack: bool) -> SocketAddr {
    match is_dual_stack && address.ip() == Ipv4Addr::UNSPECIFIED {
        true => SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), address.port()),
        false => address,
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[test]
    fn only_the_ipv4_wildcard_becomes_dual_stack() {
        for (address, is_dual_stack, expected) in [
            ("0.0.0.0:4646", true, "[::]:4646"),
            ("0.0.0.0:4646", false, "0.0.0.0:4646"),
            ("10.0.0.1:4646", true, "10.0.0.1:4646"),
            ("[::1]:4646", true, "[::1]:4646"),
        ] {
            assert_eq!(dual_stack_address(address.parse().unwrap(), is_dual_stack).to_string(), expected);
        }
    }

    #[tokio::test]
    async fn wildcard_bind_falls_back_to_ipv4_when_the_ipv6_port_is_taken() {
        let bind_wildcard = |port: u16| bind((Ipv4Addr::UNSPECIFIED, port).into());
        let first = bind_wildcard(0).await.unwrap();
        let port = first.local_addr().unwrap().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        drop(first);
        // Without IPv6 there can be no conflict.
        let _other = TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await;
        let _second = bind_wildcard(port).await.unwrap();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    }
}
