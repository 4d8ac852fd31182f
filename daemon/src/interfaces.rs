//! Reads this host's network interfaces, for address templates in the configuration.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nomadd_config::{Interface, Interfaces};

/// Lists the interfaces; none if the host does not report them.
pub fn read() -> Interfaces {
    let default_routes = default_routes();
    let mut interfaces: BTreeMap<String, Interface> = BTreeMap::new();
    for entry in getifaddrs().into_iter().flatten() {
        let interface = interfaces.entry(entry.interface_name.clone()).or_insert_with(|| Interface {
            default_route: default_routes.contains(&entry.interface_name),
            name: entry.interface_name.clone(),
            addresses: Vec::new(),
            up: entry.flags.contains(InterfaceFlags::IFF_UP),
            loopback: entry.flags.contains(InterfaceFlags::IFF_LOOPBACK),
            is_virtual_bridge: is_virtual_bridge(&Path::new("/sys/class/net").join(&entry.interface_name)),
        });
        let address = entry.address.as_ref().and_then(to_ip_addr);
        let prefix = entry.netmask.as_ref().and_then(to_ip_addr).map_or(0, prefix_length);
        if let Some(address) = address {
            interface.addresses.push((address, prefix));
        }
    }
    Interfaces(interfaces.into_values().collect())
}

fn to_ip_addr(storage: &nix::sys::socket::SockaddrStorage) -> Option<IpAddr> {
    match (storage.as_sockaddr_in(), storage.as_sockaddr_in6()) {
        (Some(v4), _) => Some(IpAddr::V4(v4.ip())),
        (_, Some(v6)) => Some(IpAddr::V6(v6.ip())),
        _ => None,
    }
}

fn prefix_length(mask: IpAddr) -> u8 {
    let ones = match mask {
        IpAddr::V4(v4) => u32::from(v4).count_ones(),
        IpAddr::V6(v6) => u128::from(v6).count_ones(),
    };
    u8::try_from(ones).unwrap_or(u8::MAX)
}

/// Whether an interface is a bridge that is not backed by a physical device, such as docker0 or nomadd's own bridge.
fn is_virtual_bridge(interface: &Path) -> bool {
    interface.join("bridge").exists() && !has_device(interface)
}

/// Whether an interface is a physical device or is stacked on one, as bonds and VLANs are.
fn has_device(interface: &Path) -> bool {
    let is_lower = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().starts_with("lower_");
    let mut lower_links = std::fs::read_dir(interface).into_iter().flatten().flatten().filter(is_lower);
    interface.join("device").exists() || lower_links.any(|entry| has_device(&entry.path()))
}

/// The interfaces with a default route, from the kernel's table.
fn default_routes() -> Vec<String> {
    let table = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let mut names = Vec::new();
    for line in table.lines().skip(1) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if let [name, "00000000", ..] = fields.as_slice() {
            names.push((*name).to_owned());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use std::fs::create_dir_all;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_a_bridge_without_a_device_is_virtual() {
        let directory = tempfile::tempdir().unwrap();
        let path_of = |name: &str| directory.path().join(name);
        for path in ["docker0/bridge", "veth1", "br0/bridge", "bond0", "eth0/device"] {
            create_dir_all(path_of(path)).unwrap();
        }
        for (upper, lower) in [("docker0", "veth1"), ("br0", "bond0"), ("bond0", "eth0")] {
            symlink(path_of(lower), path_of(upper).join(format!("lower_{lower}"))).unwrap();
        }
        assert!(is_virtual_bridge(&path_of("docker0")));
        assert!(
            !is_virtual_bridge(&path_of("br0"))
                && !is_virtual_bridge(&path_of("eth0"))
                && !is_virtual_bridge(&path_of("veth1"))
        );
    }
}
