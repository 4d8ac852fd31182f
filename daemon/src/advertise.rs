//! Resolves the server's advertised RPC address if the configuration gives a host name.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use nomadd_config::Config;
use nomadd_fs::Durability;

use crate::data_dir::MAX_STATE_FILE_BYTES;

/// The timeout for resolving the name: long enough to skip a name server that is down, and shorter than the heartbeat
/// timeout of a restarting node.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(7);

/// Picks the one address to advertise among those of a name, preferring the bind address's family. As in Nomad, 0.0.0.0
/// prefers IPv4: firewalls usually allow it, while a dual-stack host resolves IPv6 first.
pub fn preferred_address(bind: SocketAddr, candidates: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    candidates.min_by_key(|address| address.is_ipv6() != bind.is_ipv6())
}

/// The RPC address to advertise, as `HOST:PORT`. As in Nomad a name is replaced by its address, so that peers can
/// reconnect during a DNS outage. The result is saved in the server's directory for a start during such an outage.
pub async fn rpc_address(config: &Config, directory: &Path) -> String {
    let name = &config.advertise_rpc;
    if name.parse::<SocketAddr>().is_ok() {
        return name.clone();
    }
    let bind =
        config.rpc_addresses.first().copied().unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], config.ports.rpc)));
    let gossip_ip = config.advertise_serf.parse::<SocketAddr>().ok().map(|address| address.ip());
    let resolved = match tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(name)).await {
        Ok(Ok(resolved)) => {
            let is_this_host = |address: &SocketAddr| Some(address.ip()) == gossip_ip || is_local(address);
            Ok(unambiguous_address(bind, gossip_ip, &resolved.filter(is_this_host).collect::<Vec<_>>()))
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the DNS lookup timed out".to_owned()),
    };
    resolved_or_saved(name, resolved, &directory.join("advertised"))
}

/// Picks the address that gossip advertises, or else the only one of its family. Returns `None` if that is ambiguous: a
/// host often resolves its own name to 127.0.1.1, or to addresses on all its networks, including those of containers.
fn unambiguous_address(bind: SocketAddr, gossip_ip: Option<IpAddr>, candidates: &[SocketAddr]) -> Option<SocketAddr> {
    let usable = || candidates.iter().copied().filter(|address| !address.ip().is_loopback());
    let best = preferred_address(bind, usable())?;
    let is_only = usable().filter(|address| address.is_ipv6() == best.is_ipv6()).count() == 1;
    usable().find(|address| Some(address.ip()) == gossip_ip).or(is_only.then_some(best))
}

/// Whether the address is local. DNS or the saved file may still have a previous address.
fn is_local(address: &SocketAddr) -> bool {
    std::net::UdpSocket::bind((address.ip(), 0)).is_ok()
}

/// The address to advertise for a name: the resolved one, the saved one if DNS failed, or else the name itself.
fn resolved_or_saved(name: &str, resolved: Result<Option<SocketAddr>, String>, saved_path: &Path) -> String {
    match resolved {
        Ok(Some(address)) => {
            // If the write fails, a start during a DNS outage advertises the name.
            drop(nomadd_fs::write_atomic(
                saved_path,
                format!("{name} {address}\n").as_bytes(),
                0o600,
                Durability::Unsynced,
            ));
            address.to_string()
        }
        Ok(None) => {
            tracing::warn!(
                "cannot determine this host's address for the name {name:?} in advertise.rpc; peers resolve it on \
                 each connection, which fails during a DNS outage; set an IP address instead"
            );
            name.to_owned()
        }
        Err(reason) => {
            let text = nomadd_fs::read_text(saved_path, MAX_STATE_FILE_BYTES).unwrap_or_default();
            let saved_entry = text.trim_end().split_once(' ').filter(|(saved_name, _)| *saved_name == name);
            let saved_entry = saved_entry.and_then(|(_, address)| address.parse::<SocketAddr>().ok()).filter(is_local);
            let advertised = saved_entry.map_or_else(|| name.to_owned(), |address| address.to_string());
            tracing::warn!(
                %reason,
                "cannot resolve the name {name:?} in advertise.rpc, so {advertised} is advertised; if peers cannot \
                 reach this server there, restart the agent once the name resolves"
            );
            advertised
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advertised_address_has_the_bind_address_family() {
        let found = ["[fd00::1]:4648", "10.0.0.1:4648"].map(|text| text.parse::<SocketAddr>().unwrap());
        for (bind, expected) in [("0.0.0.0:4648", found[1]), ("[::]:4648", found[0])] {
            assert_eq!(preferred_address(bind.parse().unwrap(), found.into_iter()), Some(expected), "{bind}");
        }
    }

    #[test]
    fn a_name_is_replaced_only_by_an_unambiguous_address() {
        let bind: SocketAddr = "0.0.0.0:4647".parse().unwrap();
        let gossip = Some("10.0.0.1".parse::<IpAddr>().unwrap());
        for (found, gossip, expected) in [
            ("[fd00::1]:4647 10.0.0.2:4647", None, Some("10.0.0.2:4647")),
            ("172.17.0.1:4647 10.0.0.1:4647", gossip, Some("10.0.0.1:4647")),
            ("172.17.0.1:4647 10.0.0.1:4647", None, None),
            ("127.0.1.1:4647", gossip, None),
        ] {
            let addresses: Vec<SocketAddr> = found.split(' ').map(|text| text.parse().unwrap()).collect();
            let expected = expected.map(|text| text.parse::<SocketAddr>().unwrap());
            assert_eq!(unambiguous_address(bind, gossip, &addresses), expected, "{found}");
        }
    }

    #[test]
    fn the_saved_address_is_used_during_a_dns_outage() {
        let directory = tempfile::tempdir().unwrap();
        let saved_path = directory.path().join("advertised");
        let timed_out = || Err("the DNS lookup timed out".to_owned());
        assert_eq!(resolved_or_saved("s1:4647", timed_out(), &saved_path), "s1:4647", "it was never resolved");
        let address = "127.0.0.1:4647".parse().unwrap();
        assert_eq!(resolved_or_saved("s1:4647", Ok(Some(address)), &saved_path), "127.0.0.1:4647");
        assert_eq!(resolved_or_saved("s1:4647", timed_out(), &saved_path), "127.0.0.1:4647");
        assert_eq!(
            resolved_or_saved("s2:4647", timed_out(), &saved_path),
            "s2:4647",
            "the saved address belongs to another name"
        );
        std::fs::write(&saved_path, "s1:4647 192.0.2.1:4647\n").unwrap();
        assert_eq!(
            resolved_or_saved("s1:4647", timed_out(), &saved_path),
            "s1:4647",
            "the saved address is no longer local"
        );
    }
}
