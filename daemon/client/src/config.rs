//! The configuration of a client. The binary builds it from the agent's configuration; nothing here reads files or the
//! environment.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nomadd_discovery::external_consul::ConsulConfig;
use nomadd_driver::DriverConfig;
use nomadd_driver::artifact::ArtifactConfig;
use nomadd_driver::registry::DriverState;
use nomadd_model::{Duration, TemplateSettings};
use nomadd_network::{Bridge, ServiceDiscovery};

use crate::vault::VaultConfig;

/// The default of `client.max_kill_timeout`.
pub(crate) const DEFAULT_MAX_KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// The configuration of a client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The directory of the node's identity and allocation state (`client.state_dir`).
    pub state_dir: PathBuf,
    /// The parent of the allocations' directories (`client.alloc_dir`).
    pub alloc_dir: PathBuf,
    /// The node's name; "" is the host's name.
    pub name: String,
    /// The region.
    pub region: String,
    /// The datacenter.
    pub datacenter: String,
    /// The node class, or "".
    pub node_class: String,
    /// The node pool.
    pub node_pool: String,
    /// The static node metadata.
    pub meta: BTreeMap<String, String>,
    /// Where the agent's HTTP API can be reached, `host:port`.
    pub http_address: String,
    /// Whether the HTTP API uses TLS. Nomad's tools connect directly to the node for logs and files.
    pub https: bool,
    /// Attributes that only the binary knows, such as `nomad.version`.
    pub attributes: BTreeMap<String, String>,
    /// The interface whose addresses tasks get. `None` selects that of the default route, or `lo` if `loopback` is
    /// `Use`.
    pub network_interface: Option<String>,
    /// Whether tasks get the address of the loopback device (`-dev`) when `network_interface` is not set.
    pub loopback: LoopbackPolicy,
    /// The interface's speed in Mbit/s if the kernel does not report one; 0 means 1000.
    pub network_speed: i64,
    /// Overrides the measured total of all cores, in MHz.
    pub cpu_total_compute: Option<u64>,
    /// Overrides the measured memory, in MB.
    pub memory_total_mb: Option<u64>,
    /// Overrides the measured disk, in MB.
    pub disk_total_mb: Option<u64>,
    /// Overrides the measured free disk, in MB.
    pub disk_free_mb: Option<u64>,
    /// The cores that tasks may reserve, such as `0-2,7`; `None` means all.
    pub reservable_cores: Option<String>,
    /// Resources reserved for the host.
    pub reserved: Reserved,
    /// The static host volumes by name.
    pub host_volumes: BTreeMap<String, HostVolume>,
    /// The parent directory of dynamic host volumes.
    pub host_volumes_dir: PathBuf,
    /// The directory of the plugins for dynamic host volumes.
    pub host_volume_plugin_dir: PathBuf,
    /// The agent's listeners for DNS and for Consul's catalog API, as far as tasks use them or need their ports.
    pub discovery: ServiceDiscovery,
    /// How templates are rendered.
    pub template: TemplateSettings,
    /// The limits of downloads.
    pub artifact: ArtifactConfig,
    /// The enabled Vault clusters.
    pub vault: Vec<VaultConfig>,
    /// An external Consul agent. With it, services of provider consul are registered there, and the service catalog is
    /// read from there.
    pub consul: Option<ConsulConfig>,
    /// Named networks, by name.
    pub host_networks: BTreeMap<String, HostNetwork>,
    /// The preferred address family for ports; `None` means IPv4.
    pub preferred_family: Option<AddressFamily>,
    /// The settings of allocation networks.
    pub network: NetworkConfig,
    /// The first dynamic port.
    pub min_dynamic_port: u16,
    /// The last dynamic port.
    pub max_dynamic_port: u16,
    /// The cap on a task's `kill_timeout`.
    pub max_kill_timeout: Duration,
    /// The maximum number of allocations; 0 means no limit.
    pub node_max_allocs: i64,
    /// The parent of the tasks' cgroups.
    pub cgroup_parent: String,
    /// Which supervisor starts and monitors task processes.
    pub supervisor: nomadd_supervisor::SupervisorKind,
    /// Whether task output is copied to the systemd journal.
    pub journal: nomadd_supervisor::JournalMode,
    /// The binary of the executor, the monitor process of each task; `None` looks next to the agent's.
    pub executor_binary: Option<PathBuf>,
    /// The default rlimits of tasks: those that the agent started with, if it raised its own.
    pub task_rlimits: Vec<nomadd_supervisor::Rlimit>,
    /// The drivers' configuration (`plugin "raw_exec" { config { … } }`).
    pub drivers: DriverConfig,
    /// `client.options` of old configurations, such as `env.denylist`.
    pub options: BTreeMap<String, String>,
    /// The garbage collection settings.
    pub gc: GcConfig,
}

/// Whether a node uses the loopback device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoopbackPolicy {
    /// The device of the default route.
    #[default]
    Avoid,
    /// `lo`.
    Use,
}

/// An IP address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

/// The settings of allocation networks.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// The directories of CNI plugins.
    pub plugin_dirs: Vec<PathBuf>,
    /// The directory of CNI network configurations.
    pub config_dir: PathBuf,
    /// The bridge that groups share.
    pub bridge: Bridge,
    /// The host addresses on which mapped ports are bound.
    pub port_bind_scope: PortBindScope,
}

/// The host addresses on which the ports of a bridge network are bound. A port of a named host network always uses only
/// that network's address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PortBindScope {
    /// All addresses of the host.
    #[default]
    AllAddresses,
    /// Only the address that the port was assigned on.
    AssignedAddress,
}

impl Default for NetworkConfig {
    fn default() -> Self {
        let nomadd_network::Config { plugin_dirs, config_dir, bridge, .. } =
            nomadd_network::Config::new(PathBuf::new(), PathBuf::new());
        Self { plugin_dirs, config_dir, bridge, port_bind_scope: PortBindScope::default() }
    }
}

/// Resources reserved for the host.
#[derive(Clone, Debug, Default)]
pub struct Reserved {
    /// MHz.
    pub cpu: u64,
    /// Cores, such as `0-1`.
    pub cores: String,
    /// MB.
    pub memory_mb: u64,
    /// MB.
    pub disk_mb: u64,
    /// Ports, such as `22,80,8000-8100`.
    pub ports: String,
}

/// A host path that jobs may mount.
#[derive(Clone, Debug)]
pub struct HostVolume {
    /// The path on the host.
    pub path: PathBuf,
    /// Whether it may only be read.
    pub read_only: bool,
}

/// A named network: a device, or the addresses within a range.
#[derive(Clone, Debug, Default)]
pub struct HostNetwork {
    /// The range of its addresses, or "".
    pub cidr: String,
    /// Its device, or "".
    pub interface: String,
    /// Ports that are not assigned to jobs.
    pub reserved_ports: String,
}

/// The settings of allocation garbage collection.
#[derive(Clone, Debug)]
pub struct GcConfig {
    /// The interval between collections.
    pub interval: Duration,
    /// How many allocations are removed concurrently.
    pub parallel_destroys: usize,
    /// The disk usage in percent above which allocations are collected.
    pub disk_usage_threshold: f64,
    /// The inode usage in percent above which allocations are collected.
    pub inode_usage_threshold: f64,
    /// The number of allocations above which terminal ones are collected.
    pub max_allocs: usize,
}

impl Default for GcConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(60),
            parallel_destroys: 2,
            disk_usage_threshold: 80.0,
            inode_usage_threshold: 70.0,
            max_allocs: 50,
        }
    }
}

/// The directory of container images and named volumes. It is next to `alloc_dir`, since that disk is meant for large
/// data.
pub fn images_dir(alloc_dir: &Path) -> PathBuf {
    alloc_dir.with_file_name("images")
}

/// The default of `user.checked_drivers`, as in Nomad.
const CHECKED_DRIVERS: &str = "exec,qemu,java";
/// The default of `user.denylist`, as in Nomad.
const DENIED_USERS: &str = "root,Administrator";

impl ClientConfig {
    /// Whether `client.options` (`user.denylist`, `user.checked_drivers`) forbid tasks of a driver to run as a user.
    /// Blocking.
    pub fn denies_user(&self, driver: &str, user: &str) -> bool {
        let option_list = |names: &[&str], default_list: &str| {
            let configured = names.iter().find_map(|name| self.options.get(*name));
            let list = configured.map_or(default_list, String::as_str).split(',').map(|name| name.trim().to_owned());
            list.filter(|name| !name.is_empty()).collect::<Vec<_>>()
        };
        if !option_list(&["user.checked_drivers"], CHECKED_DRIVERS).iter().any(|name| name == driver) {
            return false;
        }
        // A numeric ID names the same user, and so does `user:group`, whose group may exist only in the image.
        let user = user.split_once(':').map_or(user, |(user, _)| user);
        let uid = |name: &str| nomadd_supervisor::users::lookup(name).ok().map(|account| account.uid);
        let user_uid = uid(user);
        let denied = option_list(&["user.denylist", "user.blacklist"], DENIED_USERS);
        denied.iter().any(|name| name == user || (user_uid.is_some() && uid(name) == user_uid))
    }

    /// Nomad's defaults, with the directories below `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let data_dir = data_dir.into();
        Self {
            state_dir: data_dir.join("client"),
            alloc_dir: data_dir.join("alloc"),
            name: String::new(),
            region: "global".to_owned(),
            datacenter: "dc1".to_owned(),
            node_class: String::new(),
            node_pool: "default".to_owned(),
            meta: BTreeMap::new(),
            http_address: String::new(),
            https: false,
            attributes: BTreeMap::new(),
            network_interface: None,
            loopback: LoopbackPolicy::Avoid,
            network_speed: 0,
            cpu_total_compute: None,
            memory_total_mb: None,
            disk_total_mb: None,
            disk_free_mb: None,
            reservable_cores: None,
            reserved: Reserved::default(),
            host_volumes: BTreeMap::new(),
            host_volumes_dir: data_dir.join("host_volumes"),
            host_volume_plugin_dir: data_dir.join("host_volume_plugins"),
            discovery: ServiceDiscovery::default(),
            template: TemplateSettings::default(),
            artifact: ArtifactConfig::default(),
            vault: Vec::new(),
            consul: None,
            host_networks: BTreeMap::new(),
            preferred_family: None,
            network: NetworkConfig::default(),
            min_dynamic_port: 20_000,
            max_dynamic_port: 32_000,
            max_kill_timeout: DEFAULT_MAX_KILL_TIMEOUT,
            node_max_allocs: 0,
            cgroup_parent: "nomad.slice".to_owned(),
            supervisor: nomadd_supervisor::SupervisorKind::Auto,
            journal: nomadd_supervisor::JournalMode::default(),
            executor_binary: None,
            task_rlimits: Vec::new(),
            drivers: DriverConfig::default(),
            options: BTreeMap::new(),
            gc: GcConfig::default(),
        }
    }

    /// The configuration of `agent -dev`: loopback interface, raw_exec, and no garbage collection until the disk is
    /// full.
    pub fn dev(data_dir: impl Into<PathBuf>) -> Self {
        let mut config = Self::new(data_dir);
        config.loopback = LoopbackPolicy::Use;
        config.gc = GcConfig {
            interval: Duration::from_secs(600),
            disk_usage_threshold: 99.0,
            inode_usage_threshold: 99.0,
            ..GcConfig::default()
        };
        config.drivers.raw_exec.enabled = true;
        config.drivers.docker.volumes_enabled = true;
        config.drivers.mock_driver = DriverState::Enabled;
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_denylist_applies_to_checked_drivers_by_name_and_uid() {
        let mut config = ClientConfig::new("/nowhere");
        for root in ["root", "0", "root:0"] {
            assert!(config.denies_user("exec", root) && !config.denies_user("raw_exec", root), "{root}");
        }
        assert!(!config.denies_user("exec", "nobody"));
        config.options.insert("user.denylist".to_owned(), "nobody".to_owned());
        assert!(config.denies_user("exec", "nobody") && !config.denies_user("exec", "root"));
        config.options.insert("user.checked_drivers".to_owned(), "docker, raw_exec".to_owned());
        assert!(config.denies_user("raw_exec", "nobody") && !config.denies_user("exec", "nobody"));
    }
}
