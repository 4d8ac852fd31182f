//! Generates a container's `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`, including the task's `extra_hosts` and
//! `dns_*` keys.
//!
//! The files are written next to the root file system and bound over the image's. With host networking they start from
//! the host's files.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::{Path, PathBuf};

use nomadd_supervisor::container::{Access, Mount};
use nomadd_taskconfig::docker::name_resolution;

use crate::schema::{ConfigError, ConfigReader};

const HOSTS_FILE: &str = "/etc/hosts";
const RESOLVER_FILE: &str = "/etc/resolv.conf";
/// The gateway's name in the allocation's hosts file; systemd uses the same name.
const GATEWAY_HOSTNAME: &str = "_gateway";
/// The base of `/etc/hosts` if neither the allocation's network nor the host supplies one.
const DEFAULT_HOSTS: &str =
    "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\nff02::1 ip6-allnodes\nff02::2 ip6-allrouters\n";

/// The name resolution settings of one container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameResolution(name_resolution::NameResolution);

impl NameResolution {
    /// Parses `extra_hosts` and `dns_*`. `gateway` is the address that `host-gateway` stands for.
    pub fn read(config: &ConfigReader<'_>, gateway: Option<IpAddr>) -> Result<Self, ConfigError> {
        name_resolution::NameResolution::read(config, gateway).map(Self)
    }

    /// Uses the agent's name servers unless the task names its own.
    pub fn with_default_servers(mut self, servers: &[String]) -> Self {
        if self.0.servers.is_empty() {
            self.0.servers = servers.to_vec();
        }
        self
    }

    /// Builds `/etc/hosts`. `hostname` maps to the container's address unless `base` already has an entry for it.
    fn hosts(&self, base: &str, hostname: &str, container_address: &str) -> String {
        let mut text = base.to_owned();
        if !text.ends_with('\n') && !text.is_empty() {
            text.push('\n');
        }
        if !hostname.is_empty() && lookup_host(base, hostname).is_none() {
            let short = hostname.split_once('.').map(|(short, _)| format!(" {short}")).unwrap_or_default();
            text.push_str(&format!("{container_address} {hostname}{short}\n"));
        }
        for (address, name) in &self.0.hosts {
            text.push_str(&format!("{address} {name}\n"));
        }
        text
    }

    /// Builds `/etc/resolv.conf`. The task's settings replace the corresponding lines of `base`.
    fn resolv_conf(&self, base: &str) -> String {
        let name_resolution::NameResolution { servers, search_domains, options, .. } = &self.0;
        let replaced = |line: &str| match line.split_ascii_whitespace().next() {
            Some("nameserver") => !servers.is_empty(),
            Some("search" | "domain") => !search_domains.is_empty(),
            Some("options") => !options.is_empty(),
            _ => false,
        };
        let mut text: String = base.lines().filter(|line| !replaced(line)).map(|line| format!("{line}\n")).collect();
        text.extend(servers.iter().map(|server| format!("nameserver {server}\n")));
        if !search_domains.is_empty() {
            text.push_str(&format!("search {}\n", search_domains.join(" ")));
        }
        if !options.is_empty() {
            text.push_str(&format!("options {}\n", options.join(" ")));
        }
        text
    }

    /// Writes the files into `directory` and returns their bind mounts.
    ///
    /// `network_files` come from the allocation's network. `address` is the container's address: empty if it has only
    /// loopback, `None` with host networking.
    pub fn write(
        &self,
        directory: &Path,
        network_files: &[(PathBuf, PathBuf)],
        hostname: &str,
        address: Option<&str>,
    ) -> io::Result<Vec<Mount>> {
        // A Latin-1 comment must not cause the whole file to be dropped.
        let read_host_file = |path: &str| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        let container_address =
            address.map_or("127.0.1.1", |address| if address.is_empty() { "127.0.0.1" } else { address });
        let base = match find_source(network_files, HOSTS_FILE) {
            Some(path) => Some(fs::read_to_string(path)?),
            None => Some(read_host_file(HOSTS_FILE)).filter(|text| address.is_none() && !text.is_empty()),
        };
        let hosts = self.hosts(base.as_deref().unwrap_or(DEFAULT_HOSTS), hostname, container_address);
        let resolver = match find_source(network_files, RESOLVER_FILE) {
            Some(path) => fs::read_to_string(path)?,
            None => read_host_file(RESOLVER_FILE),
        };
        let files =
            [("hosts", hosts), ("hostname", format!("{hostname}\n")), ("resolv.conf", self.resolv_conf(&resolver))];
        let mut mounts = Vec::new();
        for (name, text) in files {
            let path = directory.join(name);
            fs::write(&path, text)?;
            mounts.push(Mount::bind(path, Path::new("/etc").join(name), Access::ReadWrite));
        }
        let is_generated = |target: &Path| mounts.iter().any(|mount| mount.target == target);
        let other_files: Vec<_> = network_files.iter().filter(|(_, target)| !is_generated(target)).cloned().collect();
        mounts.extend(other_files.into_iter().map(|(path, target)| Mount::bind(path, target, Access::ReadOnly)));
        Ok(mounts)
    }
}

/// Returns the address at which a container reaches the host: loopback with host networking, otherwise the network's
/// gateway. Returns `None` if the gateway is another machine, as with macvlan.
pub fn host_gateway(network_files: &[(PathBuf, PathBuf)], host_network: bool) -> Option<IpAddr> {
    if host_network {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    let gateway = lookup_host(&fs::read_to_string(find_source(network_files, HOSTS_FILE)?).ok()?, GATEWAY_HOSTNAME)?;
    is_local_address(gateway).then_some(gateway)
}

/// Whether `address` is local: the route to a local address has that address as its source. No packet is sent.
fn is_local_address(address: IpAddr) -> bool {
    let bind_address: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = || {
        let socket = UdpSocket::bind((bind_address, 0))?;
        socket.connect((address, 9))?;
        socket.local_addr()
    };
    source().is_ok_and(|source| source.ip() == address)
}

/// Returns the host file that is bound at the path `container_path`.
fn find_source<'a>(network_files: &'a [(PathBuf, PathBuf)], container_path: &str) -> Option<&'a Path> {
    network_files.iter().find(|(_, target)| target == Path::new(container_path)).map(|(path, _)| path.as_path())
}

/// Looks up a name in the text of a hosts file.
fn lookup_host(hosts: &str, name: &str) -> Option<IpAddr> {
    let match_line = |line: &str| -> Option<IpAddr> {
        let mut words = line.split('#').next()?.split_ascii_whitespace();
        let address = words.next()?.parse().ok()?;
        words.any(|word| word == name).then_some(address)
    };
    hosts.lines().find_map(match_line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nomadd_taskconfig::docker::keys::KEYS;
    use serde_json::{Value, json};

    fn read_name_resolution(mut config: Value, gateway: Option<IpAddr>) -> Result<NameResolution, String> {
        config["image"] = json!("x");
        NameResolution::read(&ConfigReader::from_interpolated("docker", &KEYS, &config).unwrap(), gateway)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn extra_hosts_are_added_and_dns_keys_replace_the_hosts_settings() {
        let config = json!({"extra_hosts": ["db:10.0.0.1", "six:[fd00::1]", "host.docker.internal:host-gateway"],
            "dns_servers": ["10.0.0.2"], "dns_options": ["ndots:1"]});
        let names = read_name_resolution(config, host_gateway(&[], true)).unwrap();
        let expected = "127.0.0.1 localhost\n127.0.1.1 me\n10.0.0.1 db\nfd00::1 six\n127.0.0.1 host.docker.internal\n";
        assert_eq!(names.hosts("127.0.0.1 localhost\n", "me", "127.0.1.1"), expected);
        let base = "search a.b\nnameserver 1.1.1.1\noptions x\n";
        assert_eq!(names.resolv_conf(base), "search a.b\nnameserver 10.0.0.2\noptions ndots:1\n");
        assert_eq!(NameResolution::default().resolv_conf(base), base);
    }

    #[test]
    fn values_that_would_inject_lines_are_rejected() {
        for (config, reason) in [
            (json!({"extra_hosts": ["db"]}), "which is not NAME:ADDRESS"),
            (json!({"extra_hosts": ["db:x"]}), "is not an IP address"),
            (json!({"extra_hosts": ["a b:1.1.1.1"]}), "not a hostname"),
            (json!({"extra_hosts": ["a:host-gateway"]}), "has no gateway to the host"),
            (json!({"dns_servers": ["1.1.1.1\nsearch evil"]}), "has whitespace"),
        ] {
            let error = read_name_resolution(config, None).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn container_hosts_file_includes_network_and_host_entries() {
        let temp_dir = std::env::temp_dir().join(format!("nomadd-hosts-{}", std::process::id()));
        fs::create_dir_all(&temp_dir).unwrap();
        let network_files = [(temp_dir.join("given"), PathBuf::from(HOSTS_FILE))];
        // The gateway must be a local address, as a bridge's is.
        fs::write(&network_files[0].0, "127.0.0.1 _gateway\n172.26.64.2 web\n").unwrap();
        let write_hosts = |network_files: &[(PathBuf, PathBuf)], host_network| {
            let config = json!({"extra_hosts": ["host.docker.internal:host-gateway"]});
            let names = read_name_resolution(config, host_gateway(network_files, host_network)).unwrap();
            names.write(&temp_dir, network_files, "web", (!host_network).then_some("172.26.64.2")).unwrap();
            fs::read_to_string(temp_dir.join("hosts")).unwrap()
        };
        let expected = "127.0.0.1 _gateway\n172.26.64.2 web\n127.0.0.1 host.docker.internal\n";
        assert_eq!(write_hosts(&network_files, false), expected);
        // A network that was created only for port mapping has no entry for the hostname. RabbitMQ and others do not
        // start without one.
        fs::write(&network_files[0].0, "127.0.0.1 _gateway\n").unwrap();
        assert_eq!(write_hosts(&network_files, false), expected);
        fs::write(&network_files[0].0, "192.0.2.1 _gateway\n").unwrap();
        assert_eq!(host_gateway(&network_files, false), None, "another machine is not the host");
        let host_file = fs::read_to_string(HOSTS_FILE).unwrap_or_default();
        assert!(write_hosts(&[], true).starts_with(&host_file));
        fs::remove_dir_all(temp_dir).unwrap();
    }
}
