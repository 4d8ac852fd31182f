//! Fingerprinting: the attributes and resources of the node, one file per source. It takes a few milliseconds, because
//! `agent -dev` waits for it.
//!
//! A fingerprint reads the host (mostly /proc and /sys) and adds to the node. Values that cannot be detected are
//! omitted.

mod cgroups;
mod cloud;
mod cpu;
mod drivers;
mod host;
mod integrations;
mod memory;
mod network;
mod plugins;
mod signals;
mod smbios;
pub(crate) mod storage;
mod supervision;
mod volumes;

use nomadd_driver::DriverRegistry;
use nomadd_model::{
    FEATURES_ATTRIBUTE, Feature, MAX_KILL_TIMEOUT_ATTRIBUTE, Node, NodeId, NodeStatus, SharedStr, Time,
};

use crate::config::{ClientConfig, DEFAULT_MAX_KILL_TIMEOUT};

pub use cloud::fingerprint as cloud;
pub(crate) use cpu::parse_core_list;
pub(crate) use integrations::fingerprint as integrations;
pub use network::{Interface, current_addresses, watch_addresses};
pub use plugins::fingerprint as plugins;
pub use supervision::fingerprint as supervision;
pub use volumes::{PendingVolume, ProbedVolumes, fingerprint as volumes};

/// Why the host cannot be fingerprinted as configured.
#[derive(Debug, thiserror::Error)]
pub enum FingerprintError {
    /// The configured interface does not exist.
    #[error("network_interface {name:?} does not exist on this host or has no address (available: {})", available.join(", "))]
    NoInterface {
        /// The configured name.
        name: String,
        /// The interfaces that exist.
        available: Vec<String>,
    },
    /// A list of cores is invalid.
    #[error("{key} = {value:?} is not a list of this host's cores, such as 0-2,7")]
    Cores {
        /// The configuration key.
        key: &'static str,
        /// Its value.
        value: String,
    },
}

/// Fingerprints the node for its first registration. Host volumes are probed separately, because that can be slow.
pub fn fingerprint_node(
    config: &ClientConfig,
    drivers: &DriverRegistry,
    id: NodeId,
    now: Time,
) -> Result<Node, FingerprintError> {
    let mut node = Node {
        id,
        datacenter: config.datacenter.as_str().into(),
        node_class: config.node_class.as_str().into(),
        node_pool: config.node_pool.as_str().into(),
        node_max_allocs: config.node_max_allocs,
        http_addr: config.http_address.clone(),
        tls_enabled: config.https,
        cgroup_parent: config.cgroup_parent.clone(),
        status: NodeStatus::Ready,
        ..Node::default()
    };
    node.meta = config.meta.iter().map(|(key, value)| (SharedStr::from(key), SharedStr::from(value))).collect();
    set_attribute(&mut node, FEATURES_ATTRIBUTE, Feature::advertised());
    set_attribute(&mut node, "nomad.service_discovery", true);
    if config.max_kill_timeout != DEFAULT_MAX_KILL_TIMEOUT {
        set_attribute(&mut node, MAX_KILL_TIMEOUT_ATTRIBUTE, config.max_kill_timeout);
    }
    for (name, value) in &config.attributes {
        set_attribute(&mut node, name, value);
    }
    if !config.http_address.is_empty() {
        set_attribute(&mut node, "unique.advertise.address", &config.http_address);
    }
    host::fingerprint(&mut node, config);
    // The agent's built-in service catalog stands in for Consul, whose attributes job files read.
    let name = node.name.clone();
    set_attribute(&mut node, "consul.datacenter", &config.datacenter);
    set_attribute(&mut node, "unique.consul.name", name);
    cpu::fingerprint(&mut node, config)?;
    memory::fingerprint(&mut node, config);
    storage::fingerprint(&mut node, config);
    network::fingerprint(&mut node, config);
    cgroups::fingerprint(&mut node);
    signals::fingerprint(&mut node);
    drivers::fingerprint(&mut node, drivers, now);
    Ok(node)
}

/// Sets an attribute, unless the value is empty.
fn set_attribute(node: &mut Node, name: &str, value: impl ToString) {
    let value = value.to_string();
    if !value.is_empty() {
        node.attributes.insert(SharedStr::from(name), SharedStr::from(value));
    }
}

/// The trimmed text of a small kernel file, or "" if it cannot be read.
fn read_trimmed(path: &str) -> String {
    std::fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use nomadd_driver::DriverConfig;

    use super::*;
    use crate::config::Reserved;

    fn fingerprint(config: &ClientConfig) -> Result<Node, FingerprintError> {
        let drivers = DriverRegistry::new(&DriverConfig::default()).unwrap();
        fingerprint_node(config, &drivers, NodeId::from_random([1; 16]), Time(5))
    }

    #[test]
    fn host_is_fingerprinted_with_nomad_attribute_names() {
        let config = ClientConfig::dev(std::env::temp_dir());
        let node = fingerprint(&config).unwrap();
        for name in [
            "cpu.arch",
            "cpu.numcores",
            "cpu.totalcompute",
            "cpu.usablecompute",
            "cpu.reservablecores",
            "memory.totalbytes",
            "kernel.name",
            "kernel.version",
            "kernel.arch",
            "os.name",
            "os.version",
            "os.signals",
            "unique.hostname",
            "unique.storage.bytestotal",
            "unique.storage.bytesfree",
            "unique.storage.volume",
            "unique.network.ip-address",
            "numa.node.count",
        ] {
            assert!(node.attributes.contains_key(name), "{name}: {:?}", node.attributes);
        }
        let resources = &node.node_resources;
        assert!(resources.cpu.cpu_shares > 0 && resources.cpu.total_cpu_cores > 0);
        assert!(resources.memory.memory_mb > 0 && resources.disk.disk_mb > 0);
        let host = resources.node_networks.iter().find(|network| network.mode == "host").unwrap();
        assert_eq!((host.device.as_str(), host.addresses[0].address.as_str()), ("lo", "127.0.0.1"));
        assert_eq!(host.addresses[0].alias, "default");
    }

    #[test]
    fn the_node_advertises_its_http_address_and_tls() {
        let mut config = ClientConfig::dev(std::env::temp_dir());
        (config.http_address, config.https) = ("10.0.0.8:4646".to_owned(), true);
        let node = fingerprint(&config).unwrap();
        assert_eq!((node.http_addr.as_str(), node.tls_enabled), ("10.0.0.8:4646", true));
    }

    #[test]
    fn configured_resources_override_detected_ones() {
        let mut config = ClientConfig::dev(std::env::temp_dir());
        config.cpu_total_compute = Some(1234);
        config.memory_total_mb = Some(99);
        config.disk_total_mb = Some(77);
        config.reserved = Reserved { cpu: 34, memory_mb: 9, ports: "22,80".to_owned(), ..Reserved::default() };
        let node = fingerprint(&config).unwrap();
        let resources = &node.node_resources;
        assert_eq!((resources.cpu.cpu_shares, resources.memory.memory_mb, resources.disk.disk_mb), (1234, 99, 77));
        assert_eq!(&*node.attributes["cpu.usablecompute"], "1200");
        assert_eq!(node.reserved_resources.networks.reserved_host_ports, "22,80");
    }

    #[test]
    fn error_names_a_nonexistent_core() {
        let error_message = |change: fn(&mut ClientConfig)| {
            let mut config = ClientConfig::dev(std::env::temp_dir());
            change(&mut config);
            fingerprint(&config).unwrap_err().to_string()
        };
        assert!(error_message(|config| config.reserved.cores = "9999".to_owned()).contains("\"9999\""));
    }

    #[test]
    fn missing_network_interface_yields_no_default_network() {
        let mut config = ClientConfig::dev(std::env::temp_dir());
        config.network_interface = Some("nope0".to_owned());
        let node = fingerprint(&config).unwrap();
        assert!(node.node_resources.networks.iter().all(|network| network.mode != "host"));
    }
}
