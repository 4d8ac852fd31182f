//! How a node is set up. Made by the binary from the agent's configuration; nothing here reads files or the environment.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nomadd_discovery::upstream::ConsulConfig;
use nomadd_driver::DriverConfig;
use nomadd_driver::artifact::ArtifactConfig;
use nomadd_driver::registry::Switch;
use nomadd_model::{Duration, TemplateSettings};
use nomadd_network::{Bridge, Discovery};

use crate::vault::VaultConfig;

/// The default of `client.max_kill_timeout`.
pub(crate) const DEFAULT_MAX_KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// The setup of a client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Where the node's identity and the state of its allocations are kept (`client.state_dir`).
    pub state_dir: PathBuf,
    /// Below which the allocations' directories are (`client.alloc_dir`).
    pub alloc_dir: PathBuf,
    /// The node's name; "" is the host's name.
    pub name: String,
    /// The region.
    pub region: String,
    /// The datacenter.
    pub datacenter: String,
    /// The class, or "".
    pub node_class: String,
    /// The pool.
    pub node_pool: String,
    /// The operator's own facts.
    pub meta: BTreeMap<String, String>,
    /// Where the agent's HTTP API can be reached, `host:port`.
    pub http_address: String,
    /// Whether it speaks HTTPS there. Nomad's own programs ask the node itself for logs and files.
    pub https: bool,
    /// Attributes that only the binary knows, such as `nomad.version`.
    pub attributes: BTreeMap<String, String>,
    /// The network device whose addresses tasks get; `None` takes the one of the default route, `lo` when `loopback`.
    pub network_interface: Option<String>,
    /// Whether the node uses the loopback device (`-dev`).
    pub loopback: Loopback,
    /// Its speed in Mbit/s where the kernel does not know; 0 is 1000.
    pub network_speed: i64,
    /// Overrides the measured total of all cores, in MHz.
    pub cpu_total_compute: Option<u64>,
    /// Overrides the measured memory, in MB.
    pub memory_total_mb: Option<u64>,
    /// Overrides the measured disk, in MB.
    pub disk_total_mb: Option<u64>,
    /// Overrides the measured free disk, in MB.
    pub disk_free_mb: Option<u64>,
    /// The cores that tasks may have for themselves, such as `0-2,7`; `None` is all.
    pub reservable_cores: Option<String>,
    /// What the host keeps for itself.
    pub reserved: Reserved,
    /// Folders that jobs may mount, by name.
    pub host_volumes: BTreeMap<String, HostVolume>,
    /// Below which dynamic host volumes are created.
    pub host_volumes_dir: PathBuf,
    /// Where the plugins for dynamic host volumes are.
    pub host_volume_plugin_dir: PathBuf,
    /// The agent's DNS and catalog listeners, as far as tasks use them or need their ports.
    pub discovery: Discovery,
    /// How templates are rendered.
    pub template: TemplateSettings,
    /// The limits of downloads.
    pub artifact: ArtifactConfig,
    /// The enabled Vault clusters.
    pub vault: Vec<VaultConfig>,
    /// The site's Consul agent. With it, services of provider consul are registered there, and the catalog is read from there.
    pub consul: Option<ConsulConfig>,
    /// Named networks, by name.
    pub host_networks: BTreeMap<String, HostNetwork>,
    /// The family of addresses that ports are given out on first; `None` is IPv4.
    pub preferred_family: Option<Family>,
    /// How networks of allocations are made.
    pub network: NetworkConfig,
    /// The first dynamic port.
    pub min_dynamic_port: u16,
    /// The last dynamic port.
    pub max_dynamic_port: u16,
    /// The longest `kill_timeout` that a job may have.
    pub max_kill_timeout: Duration,
    /// How many allocations the node takes; 0 is no limit.
    pub node_max_allocs: i64,
    /// The parent of the tasks' cgroups.
    pub cgroup_parent: String,
    /// Who runs the processes.
    pub supervisor: nomadd_supervisor::Choice,
    /// Whether the system's journal gets a copy of what tasks write.
    pub journal: nomadd_supervisor::Journal,
    /// The executor's binary; `None` finds it beside the program.
    pub executor: Option<PathBuf>,
    /// Resource limits of every task that sets no other (what the agent was started with, if it raised its own).
    pub task_rlimits: Vec<nomadd_supervisor::Rlimit>,
    /// The drivers' configuration (`plugin "raw_exec" { config { … } }`).
    pub drivers: DriverConfig,
    /// `client.options` of old configurations, such as `env.denylist`.
    pub options: BTreeMap<String, String>,
    /// When allocations that are over are removed.
    pub gc: GcConfig,
}

/// Whether a node uses the loopback device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Loopback {
    /// The device of the default route.
    #[default]
    Avoid,
    /// `lo`.
    Use,
}

/// A family of addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

/// How networks of allocations are made.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// Folders of CNI plugins.
    pub plugins: Vec<PathBuf>,
    /// The folder of the operator's CNI configurations.
    pub configurations: PathBuf,
    /// The bridge that groups share.
    pub bridge: Bridge,
    /// From where the ports of a group on the bridge lead in.
    pub reach: Reach,
}

/// From where the ports of a group on the bridge lead in. Those of a named host network always do from its address only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// From every address of the host.
    #[default]
    EveryAddress,
    /// From the address that the port was given out on.
    OwnAddress,
}

impl Default for NetworkConfig {
    fn default() -> Self {
        let nomadd_network::Config { plugins, configurations, bridge, .. } =
            nomadd_network::Config::new(PathBuf::new(), PathBuf::new());
        Self { plugins, configurations, bridge, reach: Reach::default() }
    }
}

/// What the host keeps for itself.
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

/// A folder that jobs may mount.
#[derive(Clone, Debug)]
pub struct HostVolume {
    /// Where it is.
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
    /// Its ports that are not given out.
    pub reserved_ports: String,
}

/// When allocations that are over are removed.
#[derive(Clone, Debug)]
pub struct GcConfig {
    /// How often the node looks.
    pub interval: Duration,
    /// How many are removed at a time.
    pub parallel: usize,
    /// Percent of the disk in use from which on.
    pub disk_usage_threshold: f64,
    /// Percent of the inodes in use from which on.
    pub inode_usage_threshold: f64,
    /// How many allocations a node holds before it removes those that are over.
    pub max_allocs: usize,
}

impl Default for GcConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(60),
            parallel: 2,
            disk_usage_threshold: 80.0,
            inode_usage_threshold: 70.0,
            max_allocs: 50,
        }
    }
}

/// Where the images of containers and volumes with names are: on the disk of the allocations, which is the one for what is large,
/// unless the host has mounted another one there.
pub fn images(alloc_dir: &Path) -> PathBuf {
    alloc_dir.with_file_name("images")
}

/// Drivers whose tasks may not run as every user, as in Nomad.
const CHECKED_DRIVERS: &str = "exec,qemu,java";
/// The users that they may not be, as in Nomad.
const DENIED_USERS: &str = "root,Administrator";

impl ClientConfig {
    /// Whether `client.options` (`user.denylist`, `user.checked_drivers`) forbid tasks of a driver to run as a user. Blocking.
    pub fn denies_user(&self, driver: &str, user: &str) -> bool {
        let listed = |names: &[&str], usual: &str| {
            let own = names.iter().find_map(|name| self.options.get(*name));
            let list = own.map_or(usual, String::as_str).split(',').map(|name| name.trim().to_owned());
            list.filter(|name| !name.is_empty()).collect::<Vec<_>>()
        };
        if !listed(&["user.checked_drivers"], CHECKED_DRIVERS).iter().any(|name| name == driver) {
            return false;
        }
        // By its number it is the same user, and so it is with another group, which maybe the task's image alone knows.
        let user = user.split_once(':').map_or(user, |(user, _)| user);
        let uid = |name: &str| nomadd_supervisor::users::lookup(name).ok().map(|found| found.uid);
        let wanted = uid(user);
        let denied = listed(&["user.denylist", "user.blacklist"], DENIED_USERS);
        denied.iter().any(|name| name == user || (wanted.is_some() && uid(name) == wanted))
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
            loopback: Loopback::Avoid,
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
            discovery: Discovery::default(),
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
            supervisor: nomadd_supervisor::Choice::Auto,
            journal: nomadd_supervisor::Journal::default(),
            executor: None,
            task_rlimits: Vec::new(),
            drivers: DriverConfig::default(),
            options: BTreeMap::new(),
            gc: GcConfig::default(),
        }
    }

    /// The setup of `agent -dev`: the loopback device, raw_exec, nothing removed before the disk is full.
    pub fn dev(data_dir: impl Into<PathBuf>) -> Self {
        let mut config = Self::new(data_dir);
        config.loopback = Loopback::Use;
        config.gc = GcConfig {
            interval: Duration::from_secs(600),
            disk_usage_threshold: 99.0,
            inode_usage_threshold: 99.0,
            ..GcConfig::default()
        };
        config.drivers.raw_exec.enabled = true;
        config.drivers.docker.volumes = true;
        config.drivers.mock_driver = Switch::On;
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_drivers_run_nothing_as_root_whatever_it_is_called() {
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
