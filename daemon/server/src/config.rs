//! The configuration of a server: names, limits, timeouts and the driver configuration check.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_model::{Duration, Redacted, SchedulerConfiguration, SharedStr};
use nomadd_rpc::Dial;
use serde_json::Value;

use crate::autopilot::AutopilotSettings;

/// Validates a task's `config` block for a driver. The error is a message for the user.
pub type DriverConfigCheck = Arc<dyn Fn(&str, &Value) -> Result<(), String> + Send + Sync>;

/// The configuration of a server.
#[derive(Clone)]
pub struct Config {
    /// The region.
    pub region: SharedStr,
    /// The datacenter of this agent.
    pub datacenter: SharedStr,
    /// The name of this server, without the region.
    pub name: SharedStr,
    /// The ID of this server, a UUID.
    pub id: SharedStr,
    /// The advertised RPC address, such as `10.0.0.1:4647`.
    pub rpc_address: SharedStr,
    /// The version that this server advertises.
    pub version: SharedStr,
    /// `bootstrap_expect`: how many servers form a new cluster. With 0, this server waits for a leader to add it.
    pub bootstrap_expect: u32,
    /// The Autopilot configuration of a new cluster.
    pub autopilot: AutopilotSettings,
    /// Opens connections to other servers; `None` for a server that has no peers.
    pub dialer: Option<Arc<dyn Dial>>,
    /// The directory for this server's unreplicated files, such as its keystore. It is created if missing.
    pub directory: PathBuf,
    /// The initial number of scheduler workers; 0 disables scheduling on this server.
    pub num_schedulers: usize,
    /// The scheduler types that this server's workers run; empty for all.
    pub enabled_schedulers: Vec<String>,
    /// The limits of fuzzy search.
    pub search: SearchConfig,
    /// Node heartbeat settings.
    pub heartbeats: HeartbeatConfig,
    /// Garbage collection settings.
    pub gc: GcConfig,
    /// Evaluation broker settings.
    pub broker: crate::broker::Limits,
    /// The highest priority of a job.
    pub job_max_priority: i64,
    /// The priority of a job that specifies none.
    pub job_default_priority: i64,
    /// The largest sum of a job's group counts; 0 for no limit.
    pub job_max_count: i64,
    /// How many versions of a job are kept.
    pub job_tracked_versions: u64,
    /// The largest source of a job that is kept, in bytes.
    pub job_max_source_size: usize,
    /// The scheduler configuration of a new cluster.
    pub scheduler: SchedulerConfiguration,
    /// Checks the configuration of tasks.
    pub driver_config_check: DriverConfigCheck,
    /// Access control.
    pub acl: AclConfig,
    /// Workload identity settings.
    pub identity: IdentityConfig,
}

/// The `server.search` block.
#[derive(Clone, Copy, Debug)]
pub struct SearchConfig {
    /// Whether fuzzy search is available.
    pub fuzzy_enabled: bool,
    /// How many matches per context are collected before a search counts as truncated.
    pub limit_query: usize,
    /// How many matches per context are returned.
    pub limit_results: usize,
    /// The shortest search term, in characters.
    pub min_term_length: usize,
}

impl Default for SearchConfig {
    fn default() -> Self {
        Self { fuzzy_enabled: true, limit_query: 20, limit_results: 100, min_term_length: 2 }
    }
}

/// Access control.
#[derive(Clone, Debug)]
pub struct AclConfig {
    /// Whether requests need a token.
    pub enabled: bool,
    /// The region in which policies, roles, auth methods and global tokens are written; empty for this region.
    pub authoritative_region: SharedStr,
    /// A management token of the authoritative region, which other regions use for replication.
    pub replication_token: Redacted<String>,
    /// The minimum TTL of an expiring token.
    pub min_token_ttl: Duration,
    /// The maximum TTL of an expiring token.
    pub max_token_ttl: Duration,
    /// How long an expired token is kept.
    pub token_gc_age: Duration,
    /// The file that allows another bootstrap; `acl-bootstrap-reset` in the server's directory if it is not set.
    pub bootstrap_reset_file: Option<PathBuf>,
}

impl Default for AclConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            authoritative_region: SharedStr::default(),
            replication_token: Redacted::default(),
            min_token_ttl: Duration::from_secs(60),
            max_token_ttl: Duration::from_secs(24 * 3600),
            token_gc_age: Duration::from_secs(3600),
            bootstrap_reset_file: None,
        }
    }
}

/// Workload identity settings.
#[derive(Clone, Debug, Default)]
pub struct IdentityConfig {
    /// The `iss` claim and the base of OIDC discovery; empty for neither.
    pub oidc_issuer: String,
    /// The enabled Vault clusters by name.
    pub vaults: BTreeMap<String, VaultIdentity>,
}

/// The identity with which a task logs in to a Vault cluster, unless the task defines its own.
#[derive(Clone, Debug)]
pub struct VaultIdentity {
    /// The `aud` claim.
    pub audience: Vec<String>,
    /// How long it is valid; zero for as long as its allocation runs.
    pub ttl: Duration,
    /// Whether the task gets it in its environment.
    pub env: bool,
    /// Whether the task gets it as a file.
    pub file: bool,
    /// More claims, whose values may refer to the job and the node.
    pub extra_claims: BTreeMap<String, String>,
}

impl Default for VaultIdentity {
    fn default() -> Self {
        let (audience, ttl) = (vec!["vault.io".to_owned()], Duration::from_secs(3600));
        Self { audience, ttl, env: false, file: false, extra_claims: BTreeMap::new() }
    }
}

/// Node heartbeat settings.
#[derive(Clone, Copy, Debug)]
pub struct HeartbeatConfig {
    /// How long a heartbeat may be overdue.
    pub grace: Duration,
    /// The shortest time between two heartbeats of a node.
    pub min_ttl: Duration,
    /// How many heartbeats all nodes together may send per second.
    pub max_per_second: f64,
    /// How long a new leader waits for each node's first heartbeat.
    pub failover_ttl: Duration,
}

impl Default for HeartbeatConfig {
    fn default() -> Self {
        Self {
            grace: Duration::from_secs(10),
            min_ttl: Duration::from_secs(10),
            max_per_second: 50.0,
            failover_ttl: Duration::from_secs(300),
        }
    }
}

/// Garbage collection intervals and thresholds.
#[derive(Clone, Copy, Debug)]
pub struct GcConfig {
    /// How often evaluations, deployments and nodes are collected.
    pub interval: Duration,
    /// How often jobs are collected.
    pub job_interval: Duration,
    /// The age at which a terminal evaluation is collected.
    pub evaluation_age: Duration,
    /// The age at which a terminal evaluation of a batch job is collected.
    pub batch_evaluation_age: Duration,
    /// The age at which a dead job is collected.
    pub job_age: Duration,
    /// The age at which a terminal deployment is collected.
    pub deployment_age: Duration,
    /// The age at which a down node is collected.
    pub node_age: Duration,
}

impl Default for GcConfig {
    fn default() -> Self {
        const HOUR: i64 = 3600;
        Self {
            interval: Duration::from_secs(300),
            job_interval: Duration::from_secs(300),
            evaluation_age: Duration::from_secs(HOUR),
            batch_evaluation_age: Duration::from_secs(24 * HOUR),
            job_age: Duration::from_secs(4 * HOUR),
            deployment_age: Duration::from_secs(HOUR),
            node_age: Duration::from_secs(24 * HOUR),
        }
    }
}

/// Nomad's scheduler configuration of a new cluster.
pub fn default_scheduler_configuration() -> SchedulerConfiguration {
    let mut config = SchedulerConfiguration { scheduler_algorithm: "binpack".into(), ..Default::default() };
    config.preemption_config.system_scheduler_enabled = true;
    config
}

impl Config {
    /// Nomad's defaults for a server that stores its own files in `directory`.
    pub fn new(directory: PathBuf) -> Self {
        Self {
            region: "global".into(),
            datacenter: "dc1".into(),
            name: "server".into(),
            id: "00000000-0000-4000-8000-000000000001".into(),
            rpc_address: "127.0.0.1:4647".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            bootstrap_expect: 1,
            autopilot: AutopilotSettings::default(),
            dialer: None,
            directory,
            num_schedulers: std::thread::available_parallelism().map_or(1, usize::from),
            enabled_schedulers: Vec::new(),
            search: SearchConfig::default(),
            heartbeats: HeartbeatConfig::default(),
            gc: GcConfig::default(),
            broker: crate::broker::Limits::default(),
            job_max_priority: 100,
            job_default_priority: 50,
            job_max_count: 50_000,
            job_tracked_versions: 6,
            job_max_source_size: 1_000_000,
            scheduler: default_scheduler_configuration(),
            driver_config_check: Arc::new(|_, _| Ok(())),
            acl: AclConfig::default(),
            identity: IdentityConfig::default(),
        }
    }

    /// `job_max_count`, with 0 resolved to no limit.
    pub(crate) fn max_job_count(&self) -> i64 {
        if self.job_max_count > 0 { self.job_max_count } else { i64::MAX }
    }
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config").field("name", &self.name).field("region", &self.region).finish_non_exhaustive()
    }
}
