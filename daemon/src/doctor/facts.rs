//! Facts about a host as plain values. `gather` collects them, `checks` reads them, and tests construct them.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The input of all checks.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The distribution.
    pub distro_family: DistroFamily,
    /// Whether the doctor runs as root. Other users cannot inspect everything.
    pub is_root: bool,
    /// The kernel's release, `6.1.0-18-amd64`.
    pub kernel_release: String,
    /// Whether overlayfs is available.
    pub has_overlay: bool,
    /// Whether system calls can be filtered.
    pub has_seccomp: bool,
    /// Whether the kernel supports bridges.
    pub has_bridge: bool,
    /// The cgroup setup.
    pub cgroups: Cgroups,
    /// The name of process 1.
    pub init_process: String,
    /// Whether the system bus responds; `None` if the host is not expected to have one.
    pub system_bus: Option<Result<(), String>>,
    /// The CNI plugins that are missing.
    pub missing_cni_plugins: Vec<String>,
    /// The directories searched for plugins.
    pub cni_plugin_dirs: Vec<PathBuf>,
    /// The iptables version, or the reason that it does not work.
    pub iptables: Option<Result<String, String>>,
    /// The kernel modules that the rules of the bridge need and iptables cannot load.
    pub missing_modules: Vec<&'static str>,
    /// firewalld, if it runs.
    pub firewalld: Option<Firewalld>,
    /// Whether the `nft` binary is missing.
    pub lacks_nft: bool,
    /// The addresses at which other hosts can use the API with neither a token nor a client certificate.
    pub unprotected_api_addresses: Vec<String>,
    /// Whether the clock is synchronized (NTP); `None` if unknown.
    pub clock_synchronized: Option<bool>,
    /// How many seconds the agent's newest file is in the future.
    pub future_mtime_seconds: i64,
    /// The disk of each of the agent's directories.
    pub disks: BTreeMap<PathBuf, Disk>,
    /// The agent's ports.
    pub ports: Vec<Port>,
    /// How many files the agent may open.
    pub open_files: OpenFileLimit,
    /// The paths searched for the executor (the per-task monitor program), if it was not found.
    pub executor_search_paths: Vec<PathBuf>,
    /// A message for each other helper binary that is missing.
    pub missing_helpers: Vec<String>,
    /// The configuration.
    pub config_status: ConfigStatus,
    /// World-readable files with secrets, each with a description of the secret.
    pub exposed_secrets: Vec<(PathBuf, String)>,
    /// Configured directories that do not exist, each with its purpose.
    pub missing_dirs: Vec<(String, PathBuf)>,
}

/// How firewalld treats the bridge.
#[derive(Clone, Debug, Default)]
pub struct Firewalld {
    /// The bridge's device.
    pub bridge: String,
    /// The zone to which the device or its subnet is assigned; `None` for the default zone.
    pub zone: Option<String>,
}

/// The distribution family, by package manager.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DistroFamily {
    /// apt.
    Debian,
    /// dnf.
    Rpm,
    /// Any other distribution.
    #[default]
    Other,
}

/// The host's cgroup setup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cgroups {
    /// 2, 1, or 0 for none.
    pub version: u8,
    /// The available controllers.
    pub controllers: Vec<String>,
}

/// The disk that holds a directory.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// Bytes that the agent may still use.
    pub free_bytes: u64,
    /// The total size, in bytes.
    pub total_bytes: u64,
    /// Percent of the inodes in use.
    pub inodes_used_percent: u64,
    /// The latency of a small synced write in microseconds, or the reason that it could not be measured.
    pub sync_latency_micros: Option<Result<u64, String>>,
}

/// A port that the agent listens on.
#[derive(Clone, Debug, Default)]
pub struct Port {
    /// `http`, `rpc` or `serf`.
    pub name: String,
    /// The bind address.
    pub address: String,
    /// The process that listens there, if any.
    pub owner: Option<PortOwner>,
}

/// The process that listens on a port.
#[derive(Clone, Debug, Default)]
pub struct PortOwner {
    /// A description for the user.
    pub description: String,
    /// Whether it is an agent; `None` when its process was not found.
    pub is_agent: Option<bool>,
}

/// The open file limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenFileLimit {
    /// The soft limit.
    pub soft: u64,
    /// Whether this is a running agent's limit, and not the doctor's own.
    pub is_agent_limit: bool,
}

/// The result of loading the agent's configuration.
#[derive(Clone, Debug, Default)]
pub enum ConfigStatus {
    /// None was given, and the default directory does not exist.
    #[default]
    None,
    /// The configuration is valid.
    Valid {
        /// Its files and directories.
        paths: Vec<PathBuf>,
        /// Its warnings.
        warnings: Vec<String>,
    },
    /// The configuration is invalid.
    Invalid(String),
    /// A given path does not exist.
    NotFound(PathBuf),
    /// The current user cannot read it.
    Unreadable(String),
}
