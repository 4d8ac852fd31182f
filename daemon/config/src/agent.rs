//! The typed and validated agent configuration, with Nomad's defaults applied.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use nomadd_model::{Duration, TemplateSettings};
use serde_json::Value;

use crate::integrations::{Acl, Artifact, Consul, Ui, Vault};

/// Whether this is `agent -dev`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Configured by files and flags, with persistent state.
    #[default]
    Normal,
    /// Server and client in one process, on loopback, with a temporary data directory.
    Development,
}

/// The configuration of an agent.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Whether this is `agent -dev`.
    pub mode: Mode,
    /// The region.
    pub region: String,
    /// The datacenter.
    pub datacenter: String,
    /// The name of this agent; empty is the host's name.
    pub name: String,
    /// The data directory; `None` only in development mode.
    pub data_dir: Option<PathBuf>,
    /// Nomad's plugin directory. Plugins found there cause a warning and are not loaded.
    pub plugin_dir: Option<PathBuf>,
    /// Logging.
    pub log: Log,
    /// The default bind address, which `addresses` overrides.
    pub bind_addr: String,
    /// Ports by listener.
    pub ports: Ports,
    /// The addresses that the HTTP API is served at; the first is the main one.
    pub http_addresses: Vec<SocketAddr>,
    /// The addresses that RPC is served at.
    pub rpc_addresses: Vec<SocketAddr>,
    /// The addresses that gossip is served at; the first is used.
    pub serf_addresses: Vec<SocketAddr>,
    /// The advertised `HOST:PORT` of the HTTP API.
    pub advertise_http: String,
    /// The advertised `HOST:PORT` for RPC.
    pub advertise_rpc: String,
    /// The advertised `HOST:PORT` for gossip.
    pub advertise_serf: String,
    /// Transport security.
    pub tls: Tls,
    /// The initial Autopilot settings of a new cluster.
    pub autopilot: Autopilot,
    /// Whether the debug endpoints are enabled.
    pub enable_debug: bool,
    /// Whether SIGINT makes the agent leave gracefully and exit with 0.
    pub leave_on_interrupt: bool,
    /// Whether SIGTERM makes the agent leave gracefully and exit with 0.
    pub leave_on_terminate: bool,
    /// Headers added to every HTTP response.
    pub response_headers: BTreeMap<String, String>,
    /// Connection limits and handshake timeouts.
    pub limits: Limits,
    /// Metrics.
    pub telemetry: Telemetry,
    /// The server role.
    pub server: Server,
    /// The client role.
    pub client: Client,
    /// DNS and the Consul API.
    pub discovery: Discovery,
    /// Access control.
    pub acl: Acl,
    /// The web UI.
    pub ui: Ui,
    /// Vault clusters by name; a block without a name is `default`.
    pub vaults: BTreeMap<String, Vault>,
    /// The external Consul agent at `consul.address`.
    pub consul: Option<Consul>,
    /// Driver configuration by driver, as written.
    pub plugins: BTreeMap<String, Value>,
    /// The configuration files, in the order in which they were merged.
    pub files: Vec<String>,
}

/// The `discovery` block, which configures DNS and the Consul API. Nomad has no such block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovery {
    /// Where DNS is served, if at all.
    pub dns: Option<SocketAddr>,
    /// Where Consul's catalog and health API is served, if at all.
    pub consul_api: Option<SocketAddr>,
    /// Whether that API accepts writes to the key/value store while ACLs are off.
    pub consul_kv_writes: bool,
    /// The upstream DNS servers; `None` uses the host's.
    pub recursors: Option<Vec<SocketAddr>>,
    /// Whether container, `exec` and `java` tasks resolve names through the agent.
    pub task_dns: bool,
    /// Whether systemd-resolved is asked to route the DNS domains of service discovery to the agent.
    pub systemd_resolved: bool,
    /// Whether `consul.address` names an external Consul agent.
    pub external_consul: bool,
}

/// The logging settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// `TRACE`, `DEBUG`, `INFO`, `WARN` or `ERROR`.
    pub level: String,
    /// Whether lines are JSON.
    pub json: bool,
    /// An additional log file.
    pub file: Option<PathBuf>,
    /// The age at which the file is rotated; 0 disables this.
    pub rotate_duration: Duration,
    /// The size in bytes at which the file is rotated; 0 disables this.
    pub rotate_bytes: u64,
    /// How many rotated files are kept; 0 keeps all.
    pub rotate_max_files: usize,
}

/// The `limits` block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How many HTTP connections one address may have; 0 is no limit.
    pub http_max_conns_per_client: usize,
    /// The timeout of an HTTPS handshake.
    pub https_handshake_timeout: Duration,
    /// How many RPC connections one address may have; 0 is no limit.
    pub rpc_max_conns_per_client: usize,
    /// The timeout of an RPC handshake.
    pub rpc_handshake_timeout: Duration,
}

/// Ports by listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// The HTTP API.
    pub http: u16,
    /// Server to server and client to server.
    pub rpc: u16,
    /// Gossip.
    pub serf: u16,
    /// The gossip pool that every agent joins; `None` picks a port. Nomad has no such key.
    pub gossip: Option<u16>,
}

/// The `telemetry` block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Telemetry {
    /// The value of `prometheus_metrics`. The endpoint is served regardless.
    pub prometheus_metrics: bool,
    /// How often gauges are read.
    pub collection_interval: Duration,
    /// Whether the resource usage of tasks is published (`publish_allocation_metrics`).
    pub allocation_metrics: bool,
    /// Whether the resource usage of the host is published (`publish_node_metrics`).
    pub node_metrics: bool,
}

/// The `server` block.
#[derive(Clone, Debug, PartialEq)]
pub struct Server {
    /// Whether this agent is a server.
    pub enabled: bool,
    /// The number of servers that bootstrap a new cluster; with 0 this server only joins an existing one.
    pub bootstrap_expect: u64,
    /// The initial gossip key in base64; empty disables encryption.
    pub encrypt: Secret,
    /// The region in which global ACL objects are written; empty is this one.
    pub authoritative_region: String,
    /// The `iss` claim of workload identities; empty omits it, and OIDC discovery with it.
    pub oidc_issuer: String,
    /// The servers to join.
    pub join: Join,
    /// The server's data directory; default `data_dir/server`.
    pub data_dir: Option<PathBuf>,
    /// The number of scheduler workers; `None` is the number of cores.
    pub num_schedulers: Option<usize>,
    /// Garbage collection thresholds.
    pub gc: ServerGc,
    /// The time by which a heartbeat may exceed its TTL.
    pub heartbeat_grace: Duration,
    /// The shortest time between two heartbeats.
    pub min_heartbeat_ttl: Duration,
    /// How many heartbeats all nodes together may send per second.
    pub max_heartbeats_per_second: f64,
    /// The heartbeat TTL that a new leader gives every node.
    pub failover_heartbeat_ttl: Duration,
    /// The number of Raft log entries after which a snapshot is taken.
    pub raft_snapshot_threshold: u64,
    /// How often the snapshot threshold is checked.
    pub raft_snapshot_interval: Duration,
    /// The number of Raft log entries that are kept after a snapshot.
    pub raft_trailing_logs: u64,
    /// The priority of a job that specifies none.
    pub job_default_priority: i64,
    /// The highest priority.
    pub job_max_priority: i64,
    /// The maximum sum of a job's group counts; 0 is no limit.
    pub job_max_count: i64,
    /// The scheduler types that this server's workers run; empty means all.
    pub enabled_schedulers: Vec<String>,
    /// The limits of fuzzy search.
    pub search: Search,
    /// The maximum size of a stored job source, in bytes.
    pub job_max_source_size: usize,
    /// How many versions of a job are kept.
    pub job_tracked_versions: u64,
    /// The scheduler configuration of a new cluster.
    pub scheduler: Scheduler,
}

/// The `server.search` block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Search {
    /// Whether fuzzy search is served.
    pub fuzzy_enabled: bool,
    /// The maximum number of objects of each type that one search examines.
    pub limit_query: usize,
    /// The maximum number of matches returned for each type.
    pub limit_results: usize,
    /// The minimum length of a search term.
    pub min_term_length: usize,
}

/// The addresses to join and the retry policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Join {
    /// Addresses that are tried once; startup fails if none responds.
    pub start: Vec<String>,
    /// Addresses that are retried; `exec:COMMAND` runs a command that prints addresses.
    pub retry: Vec<String>,
    /// The number of retries after which the agent exits; 0 is unlimited.
    pub retry_max: u64,
    /// The interval between retries.
    pub retry_interval: Duration,
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "Secret(none)" } else { "Secret(..)" })
    }
}

/// A version of TLS, as `tls_min_version` names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersion {
    /// `tls12`.
    #[default]
    V12,
    /// `tls13`.
    V13,
}

impl TlsVersion {
    /// The supported versions, by name.
    pub const ALL: [(&'static str, Self); 2] = [("tls12", Self::V12), ("tls13", Self::V13)];
    /// Returns the name used in `tls_min_version`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V12 => "tls12",
            Self::V13 => "tls13",
        }
    }
}

/// The IANA names of the supported cipher suites: first TLS 1.3, then TLS 1.2.
pub const CIPHER_SUITES: [&str; 9] = [
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Transport security.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// Whether the HTTP API is served with TLS.
    pub http: bool,
    /// Whether RPC uses TLS.
    pub rpc: bool,
    /// Whether a server's certificate must have the name `server.REGION.nomad`.
    pub verify_server_hostname: bool,
    /// Whether clients of the HTTP API need a certificate.
    pub verify_https_client: bool,
    /// Whether plaintext RPC is also accepted, while a cluster migrates to TLS.
    pub rpc_upgrade_mode: bool,
    /// The CA certificate.
    pub ca_file: Option<PathBuf>,
    /// This agent's certificate.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// The minimum TLS version.
    pub min_version: TlsVersion,
    /// The allowed suites from `CIPHER_SUITES`; empty allows all.
    pub cipher_suites: Vec<&'static str>,
}

/// The initial Autopilot settings of a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Autopilot {
    /// Whether dead servers are removed.
    pub cleanup_dead_servers: bool,
    /// The maximum time since a healthy server last heard from the leader.
    pub last_contact_threshold: Duration,
    /// How many Raft log entries a healthy server may be behind.
    pub max_trailing_logs: u64,
    /// The number of voters below which dead servers are not removed.
    pub min_quorum: u64,
    /// How long a new server must be healthy before it votes.
    pub server_stabilization_time: Duration,
}

/// The ages at which the server garbage-collects terminal objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerGc {
    /// Nodes that are down.
    pub node: Duration,
    /// The interval of job garbage collection.
    pub job_interval: Duration,
    /// Dead jobs.
    pub job: Duration,
    /// Evaluations.
    pub evaluation: Duration,
    /// Evaluations of batch jobs.
    pub batch_evaluation: Duration,
    /// Deployments.
    pub deployment: Duration,
    /// ACL tokens, counted from their expiry.
    pub acl_token: Duration,
}

/// The scheduler configuration of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scheduler {
    /// `binpack` or `spread`.
    pub algorithm: String,
    /// Whether `memory_max` is honoured.
    pub memory_oversubscription: bool,
    /// Whether job registrations are rejected.
    pub reject_job_registration: bool,
    /// Whether the evaluation broker is paused.
    pub pause_eval_broker: bool,
    /// The number of nodes that are scored for a group with affinities or spreads.
    pub max_scored_nodes: u64,
    /// Whether batch jobs may preempt.
    pub preempt_batch: bool,
    /// Whether system jobs may preempt.
    pub preempt_system: bool,
    /// Whether service jobs may preempt.
    pub preempt_service: bool,
    /// Whether sysbatch jobs may preempt.
    pub preempt_system_batch: bool,
}

/// The `client` block.
#[derive(Clone, Debug, PartialEq)]
pub struct Client {
    /// Whether this agent is a client.
    pub enabled: bool,
    /// Servers, `HOST` or `HOST:PORT` of their RPC port.
    pub servers: Vec<String>,
    /// Further servers, from `server_join`.
    pub join: Join,
    /// The client's state directory; default `data_dir/client`.
    pub state_dir: Option<PathBuf>,
    /// The parent of the allocation directories; default `data_dir/alloc`.
    pub alloc_dir: Option<PathBuf>,
    /// Where dynamic host volumes are created; default `data_dir/host_volumes`.
    pub host_volumes_dir: Option<PathBuf>,
    /// The directory of host volume plugins; default `data_dir/host_volume_plugins`.
    pub host_volume_plugin_dir: Option<PathBuf>,
    /// How often templates re-read a Vault secret that has no lease.
    pub vault_default_lease: Duration,
    /// The limits of artifact downloads.
    pub artifact: Artifact,
    /// The `template` block.
    pub template: TemplateSettings,
    /// The node class.
    pub node_class: String,
    /// The node pool.
    pub node_pool: String,
    /// Metadata.
    pub meta: BTreeMap<String, String>,
    /// The `client.options` map.
    pub options: BTreeMap<String, String>,
    /// The interface on which ports are allocated; empty selects the one with the default route.
    pub network_interface: String,
    /// `ipv4`, `ipv6` or empty.
    pub preferred_address_family: String,
    /// The link speed in Mbit/s; 0 detects it.
    pub network_speed: i64,
    /// The total CPU capacity in MHz; 0 detects it.
    pub cpu_total_compute: i64,
    /// The total memory in MB; 0 detects it.
    pub memory_total_mb: i64,
    /// The total disk space in MB; 0 detects it.
    pub disk_total_mb: i64,
    /// The free disk space in MB; 0 detects it.
    pub disk_free_mb: i64,
    /// Cores that tasks may reserve, such as `0-3`; empty is all.
    pub reservable_cores: String,
    /// The longest `kill_timeout`.
    pub max_kill_timeout: Duration,
    /// The first dynamic port.
    pub min_dynamic_port: u16,
    /// The last dynamic port.
    pub max_dynamic_port: u16,
    /// Resources that tasks cannot use.
    pub reserved: Reserved,
    /// Garbage collection of allocations.
    pub gc: ClientGc,
    /// The drain that precedes a graceful shutdown, if any.
    pub drain_on_shutdown: Option<Drain>,
    /// Static host volumes by name.
    pub host_volumes: BTreeMap<String, HostVolume>,
    /// Maps host paths to paths in the root of isolated tasks; empty selects the default set.
    pub chroot_env: BTreeMap<String, String>,
    /// Host networks by name.
    pub host_networks: BTreeMap<String, HostNetwork>,
    /// Bridge and CNI networking.
    pub network: ClientNetwork,
    /// The parent cgroup of tasks.
    pub cgroup_parent: String,
    /// How tasks are started: `systemd` (as units), `direct` (by the agent itself) or `auto`. Nomad has no such key.
    pub supervisor: String,
    /// Whether task output is copied to the systemd journal. Nomad has no such key.
    pub journal: bool,
    /// The maximum number of allocations on the node; 0 is no limit.
    pub node_max_allocs: i64,
}

/// The client's bridge and CNI settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientNetwork {
    /// The directories of CNI plugins.
    pub cni_path: Vec<PathBuf>,
    /// The directory of CNI network configurations.
    pub cni_config_dir: PathBuf,
    /// The name of the bridge interface.
    pub bridge_name: String,
    /// The bridge's IPv4 subnet.
    pub bridge_subnet: String,
    /// The bridge's IPv6 subnet; empty disables IPv6.
    pub bridge_subnet6: String,
    /// Whether an allocation can reach itself through its host port.
    pub hairpin: bool,
    /// Whether ports of the default host network are mapped on all of the host's addresses.
    pub bind_wildcard: bool,
}

/// The `client.reserved` block: resources that tasks cannot use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// CPU in MHz.
    pub cpu: u64,
    /// Cores, such as `0-1`.
    pub cores: String,
    /// Memory in MB.
    pub memory_mb: u64,
    /// Disk space in MB.
    pub disk_mb: u64,
    /// Ports, such as `22,80,8000-8100`.
    pub ports: String,
}

/// The `client.drain_on_shutdown` block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drain {
    /// The time that allocations have to migrate.
    pub deadline: Duration,
    /// Whether system jobs keep running.
    pub ignore_system_jobs: bool,
    /// Whether everything is stopped at once, without waiting for `migrate` blocks.
    pub force: bool,
}

/// The settings for garbage collection of terminal allocations.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClientGc {
    /// The interval between collections.
    pub interval: Duration,
    /// The number of allocations destroyed concurrently.
    pub parallel_destroys: usize,
    /// The disk usage, in percent, that triggers collection.
    pub disk_usage_threshold: f64,
    /// The inode usage, in percent, that triggers collection.
    pub inode_usage_threshold: f64,
    /// The number of allocations above which collection is triggered.
    pub max_allocs: usize,
}

/// A host path that jobs may mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostVolume {
    /// The absolute path on the host.
    pub path: PathBuf,
    /// Whether it is read-only.
    pub read_only: bool,
}

/// A named network of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostNetwork {
    /// Comma-separated CIDR ranges that select addresses.
    pub cidr: String,
    /// The interface whose addresses are selected.
    pub interface: String,
    /// Ports that are not allocated on this network.
    pub reserved_ports: String,
}
