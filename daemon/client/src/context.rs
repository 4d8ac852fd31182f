//! The dependencies that all parts of a running client share.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use nomadd_discovery::Cache;
use nomadd_discovery::external_consul::Consul;
use nomadd_driver::DriverRegistry;
use nomadd_model::Node;
use nomadd_network::Networks;
use nomadd_rpc::Connection;
use nomadd_runtime::{BlockingPool, Runtime};
use nomadd_supervisor::Supervisor;
use tokio::net::UnixStream;
use tokio::sync::{Notify, watch};

use crate::config::ClientConfig;
use crate::identity::Identity;
use crate::metadata::DynamicMetadata;
use crate::node::NodeHandle;
use crate::storage::Storage;
use crate::store::Store;
use crate::updates::UpdateQueue;
use crate::uplink::Uplink;
use crate::vault::Vault;

/// Serves the HTTP API on one connection of a task. Dropping the future must close the connection.
pub type TaskApiHandler = Arc<dyn Fn(UnixStream) -> BoxFuture<'static, ()> + Send + Sync>;

/// The dependencies that all parts of a running client share.
pub struct Context {
    /// The configuration.
    pub config: ClientConfig,
    /// The node's ID and secret.
    pub identity: Identity,
    /// The clock, random source and registry of async tasks.
    pub runtime: Runtime,
    /// Threads for file I/O. They are separate from the runtime's pool, so that a task start does not wait for the
    /// scheduler.
    pub file_io_pool: BlockingPool,
    /// Threads that prepare task starts, which may block on an unresponsive file system that a job names.
    pub task_start_pool: BlockingPool,
    /// Threads that remove an exited container's files, of which there may be millions.
    pub container_cleanup_pool: BlockingPool,
    /// Threads for API reads, which may block like those of `task_start_pool`.
    pub read_pool: BlockingPool,
    /// Threads for incoming disk migrations, so that starts do not wait for them.
    pub migration_and_gc_pool: BlockingPool,
    /// Threads for outgoing disk migrations, so that two nodes that migrate to each other cannot deadlock.
    pub migration_export_pool: BlockingPool,
    /// Threads that remove allocation directories, which can take minutes.
    pub dir_removal_pool: BlockingPool,
    /// The connection to the servers.
    pub connection: Arc<dyn Connection>,
    /// Runs processes.
    pub supervisor: Arc<dyn Supervisor>,
    /// The task drivers.
    pub drivers: DriverRegistry,
    /// The networks of allocations.
    pub networks: Networks,
    /// The local state.
    pub store: Store,
    /// The dynamic node metadata.
    pub node_meta: DynamicMetadata,
    /// The queue of allocation updates for the servers.
    pub updates: UpdateQueue,
    /// The part of the agent's environment that tasks may inherit.
    pub host_environment: BTreeMap<String, String>,
    /// The device of the default route.
    pub uplink: Uplink,
    /// The node's volumes and storage plugins.
    pub storage: Arc<Storage>,
    /// The node's cache of services and variables.
    pub catalog: Cache,
    /// The shared handle to the node, through which allocation hooks and the volume code change it.
    pub node: NodeHandle,
    /// The enabled Vault clusters.
    pub vaults: Vec<Vault>,
    /// The external Consul agent, if one is configured.
    pub consul: Option<Consul>,
    /// Wakes the loop that registers services with Consul.
    pub services_changed: Notify,
    /// The handler of the Task API, once the agent's HTTP API exists.
    pub task_api: watch::Sender<Option<TaskApiHandler>>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// The arguments of [`Context::new`].
pub struct ContextParts {
    /// The configuration.
    pub config: ClientConfig,
    /// The node's ID and secret.
    pub identity: Identity,
    /// The clock, random source and registry of async tasks.
    pub runtime: Runtime,
    /// The connection to the servers.
    pub connection: Arc<dyn Connection>,
    /// Runs processes.
    pub supervisor: Arc<dyn Supervisor>,
    /// The task drivers.
    pub drivers: DriverRegistry,
    /// The networks of allocations.
    pub networks: Networks,
    /// The local state.
    pub store: Store,
    /// The dynamic node metadata.
    pub node_meta: DynamicMetadata,
    /// The fingerprinted node.
    pub node: NodeHandle,
    /// The node's volumes and storage plugins.
    pub storage: Arc<Storage>,
    /// The enabled Vault clusters.
    pub vaults: Vec<Vault>,
    /// The external Consul agent, if one is configured.
    pub consul: Option<Consul>,
}

/// The size of the pools for file I/O.
const FILE_THREADS: usize = 8;
/// The size of the start and cleanup pools. It is larger, so that blocked threads leave enough for the rest.
const START_THREADS: usize = 16;
/// The size of the pools for migrations and removals.
const TRANSFER_THREADS: usize = 4;

impl Context {
    /// Builds the context and its thread pools.
    pub fn new(parts: ContextParts) -> Self {
        let ContextParts {
            config,
            identity,
            runtime,
            connection,
            supervisor,
            drivers,
            networks,
            store,
            node_meta,
            node,
            storage,
            vaults,
            consul,
        } = parts;
        let host_environment = host_environment(&config, std::env::vars_os());
        let (file_io_pool, migration_import_pool) =
            (BlockingPool::with_threads(FILE_THREADS), BlockingPool::with_threads(TRANSFER_THREADS));
        let (task_start_pool, container_cleanup_pool, read_pool) = (
            BlockingPool::with_threads(START_THREADS),
            BlockingPool::with_threads(START_THREADS),
            BlockingPool::with_threads(FILE_THREADS),
        );
        let (dir_removal_pool, migration_export_pool) =
            (BlockingPool::with_threads(TRANSFER_THREADS), BlockingPool::with_threads(TRANSFER_THREADS));
        let updates = UpdateQueue::default();
        let catalog = crate::catalog::cache(node.clone(), consul.as_ref(), runtime.clone());
        Self {
            config,
            identity,
            runtime,
            file_io_pool,
            task_start_pool,
            container_cleanup_pool,
            read_pool,
            migration_and_gc_pool: migration_import_pool,
            migration_export_pool,
            dir_removal_pool,
            connection,
            supervisor,
            drivers,
            networks,
            store,
            node_meta,
            updates,
            host_environment,
            uplink: Uplink::default(),
            storage,
            catalog,
            node,
            vaults,
            consul,
            services_changed: Notify::new(),
            task_api: watch::Sender::new(None),
        }
    }
    /// The node with its current fingerprint.
    pub fn node(&self) -> Arc<Node> {
        self.node.get()
    }
    /// Changes the node. The servers see the change with its next registration.
    pub fn change_node(&self, change: impl FnOnce(&mut Node)) {
        self.node.change(change);
    }
}

/// Variables that hold credentials. Tasks do not inherit them unless the operator allows it.
const CREDENTIAL_VARIABLES: [&str; 12] = [
    "CONSUL_TOKEN",
    "CONSUL_HTTP_TOKEN",
    "CONSUL_HTTP_TOKEN_FILE",
    "NOMAD_TOKEN",
    "NOMAD_LICENSE",
    "VAULT_TOKEN",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_PROFILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "DIGITALOCEAN_TOKEN",
];

/// Variables that systemd sets for the agent. A task that inherited them would notify systemd on behalf of the agent.
const SYSTEMD_VARIABLES: [&str; 14] = [
    "NOTIFY_SOCKET",
    "WATCHDOG_USEC",
    "WATCHDOG_PID",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "SYSTEMD_EXEC_PID",
    "MANAGERPID",
    "LISTEN_FDS",
    "LISTEN_PID",
    "LISTEN_FDNAMES",
    "CREDENTIALS_DIRECTORY",
    "MEMORY_PRESSURE_WATCH",
    "MEMORY_PRESSURE_WRITE",
    "FDSTORE",
];

fn host_environment(
    config: &ClientConfig,
    variables: impl Iterator<Item = (std::ffi::OsString, std::ffi::OsString)>,
) -> BTreeMap<String, String> {
    let configured = config.options.get("env.denylist").or_else(|| config.options.get("env.blacklist"));
    let denylist: Vec<&str> = match configured {
        Some(list) => list.split(',').map(str::trim).collect(),
        None => CREDENTIAL_VARIABLES.to_vec(),
    };
    variables
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| !SYSTEMD_VARIABLES.contains(&name.as_str()))
        .filter(|(name, _)| !denylist.contains(&name.as_str()) && !name.starts_with("NOMADD_"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_do_not_see_the_agents_credentials() {
        let variables =
            [("PATH", "/bin"), ("VAULT_TOKEN", "x"), ("NOMADD_EXECUTOR", "y"), ("NOTIFY_SOCKET", "s"), ("MINE", "z")];
        let names = |config: &ClientConfig| {
            let variables = variables.iter().map(|(name, value)| ((*name).into(), (*value).into()));
            host_environment(config, variables).into_keys().collect::<Vec<_>>()
        };
        let mut config = ClientConfig::new("/nowhere");
        assert_eq!(names(&config), ["MINE", "PATH"]);
        config.options.insert("env.denylist".to_owned(), "MINE".to_owned());
        assert_eq!(names(&config), ["PATH", "VAULT_TOKEN"]);
    }
}
