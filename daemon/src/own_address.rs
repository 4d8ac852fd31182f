//! Which address other servers are told of this one, where its configuration has a name.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use nomadd_config::Config;
use nomadd_fs::Durability;

use crate::folders::MAX_STATE_FILE_BYTES;

/// How long it may take to find the address of this server's own name: longer than it takes to pass over a name server that is down,
/// and less than servers wait for the node of an agent that restarts.
const OWN_NAME: Duration = Duration::from_secs(7);

/// The address of a name that other servers are told, who know one of each other. 0.0.0.0 means IPv4 first, as in Nomad: firewalls
/// mostly let that pass, and on a host that has both IPv6 is found first.
pub fn told(bind: SocketAddr, found: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    found.min_by_key(|address| address.is_ipv6() != bind.is_ipv6())
}

/// Where others reach the server of this agent, as `HOST:PORT`. In the place of a name they are told its address, as by Nomad: with
/// that they connect anew also while no name server answers. The server's `folder` keeps it for a start at such a time.
pub async fn reached_at(config: &Config, folder: &Path) -> String {
    let name = &config.advertise_rpc;
    if name.parse::<SocketAddr>().is_ok() {
        return name.clone();
    }
    let bind = config.rpc.first().copied().unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], config.ports.rpc)));
    let gossip = config.advertise_serf.parse::<SocketAddr>().ok().map(|address| address.ip());
    let found = match tokio::time::timeout(OWN_NAME, tokio::net::lookup_host(name)).await {
        Ok(Ok(found)) => {
            let is_own = |address: &SocketAddr| Some(address.ip()) == gossip || is_here(address);
            Ok(own(bind, gossip, &found.filter(is_own).collect::<Vec<_>>()))
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no name server answers".to_owned()),
    };
    instead_of(name, found, &folder.join("advertised"))
}

/// Which address of its name is this server's: the one that its gossip has, else the only one of its family. None where others may
/// know better: a host often has its name for itself (127.0.1.1), or for all its networks, those of containers too.
fn own(bind: SocketAddr, gossip: Option<IpAddr>, found: &[SocketAddr]) -> Option<SocketAddr> {
    let usable = || found.iter().copied().filter(|address| !address.ip().is_loopback());
    let best = told(bind, usable())?;
    let is_only = usable().filter(|address| address.is_ipv6() == best.is_ipv6()).count() == 1;
    usable().find(|address| Some(address.ip()) == gossip).or(is_only.then_some(best))
}

/// Whether this host has an address: a name server, or what was kept, may tell the one of before.
fn is_here(address: &SocketAddr) -> bool {
    std::net::UdpSocket::bind((address.ip(), 0)).is_ok()
}

/// What others are told in the place of a name: what was found; when nobody answered, what an earlier start has `kept`; else the name.
fn instead_of(name: &str, found: Result<Option<SocketAddr>, String>, kept: &Path) -> String {
    match found {
        Ok(Some(address)) => {
            // Without it a start while no name server answers has only the name.
            drop(nomadd_fs::write_atomic(kept, format!("{name} {address}\n").as_bytes(), 0o600, Durability::Unsynced));
            address.to_string()
        }
        Ok(None) => {
            tracing::warn!(
                "this host does not know which address others reach by the name {name:?} of advertise.rpc: they look it up whenever they connect, and cannot while no name server answers; write the address there"
            );
            name.to_owned()
        }
        Err(reason) => {
            let text = nomadd_fs::read_text(kept, MAX_STATE_FILE_BYTES).unwrap_or_default();
            let last = text.trim_end().split_once(' ').filter(|(of, _)| *of == name);
            let last = last.and_then(|(_, address)| address.parse::<SocketAddr>().ok()).filter(is_here);
            let told = last.map_or_else(|| name.to_owned(), |address| address.to_string());
            tracing::warn!(
                %reason,
                "the name {name:?} of advertise.rpc cannot be resolved, and others are told {told}: restart this agent when it can be, if they do not reach this server there"
            );
            told
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_servers_are_told_an_address_of_the_family_that_gossip_is_bound_to() {
        let found = ["[fd00::1]:4648", "10.0.0.1:4648"].map(|text| text.parse::<SocketAddr>().unwrap());
        for (bind, expected) in [("0.0.0.0:4648", found[1]), ("[::]:4648", found[0])] {
            assert_eq!(told(bind.parse().unwrap(), found.into_iter()), Some(expected), "{bind}");
        }
    }

    #[test]
    fn an_address_takes_the_place_of_a_name_only_where_it_is_certain() {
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
            assert_eq!(own(bind, gossip, &addresses), expected, "{found}");
        }
    }

    #[test]
    fn a_server_that_starts_without_a_name_server_is_where_it_was() {
        let folder = tempfile::tempdir().unwrap();
        let kept = folder.path().join("advertised");
        let silent = || Err("no name server answers".to_owned());
        assert_eq!(instead_of("s1:4647", silent(), &kept), "s1:4647", "it was never resolved");
        let address = "127.0.0.1:4647".parse().unwrap();
        assert_eq!(instead_of("s1:4647", Ok(Some(address)), &kept), "127.0.0.1:4647");
        assert_eq!(instead_of("s1:4647", silent(), &kept), "127.0.0.1:4647");
        assert_eq!(instead_of("s2:4647", silent(), &kept), "s2:4647", "that was the address of another name");
        std::fs::write(&kept, "s1:4647 192.0.2.1:4647\n").unwrap();
        assert_eq!(instead_of("s1:4647", silent(), &kept), "s1:4647", "this host is no longer there");
    }
}
