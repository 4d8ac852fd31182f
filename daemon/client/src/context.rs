//! What every part of a running client shares.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use nomadd_discovery::Cache;
use nomadd_discovery::upstream::Consul;
use nomadd_driver::Registry;
use nomadd_model::Node;
use nomadd_network::Networks;
use nomadd_rpc::Connection;
use nomadd_runtime::{Pool, Runtime};
use nomadd_supervisor::Supervisor;
use tokio::net::UnixStream;
use tokio::sync::{Notify, watch};

use crate::config::ClientConfig;
use crate::identity::Identity;
use crate::metadata::Dynamic;
use crate::node::NodeHandle;
use crate::storage::Storage;
use crate::store::Store;
use crate::updates::Updates;
use crate::uplink::Uplink;
use crate::vault::Vault;

/// Serves the HTTP API on one connection of a task. Dropping the future must close the connection.
pub type TaskApiHandler = Arc<dyn Fn(UnixStream) -> BoxFuture<'static, ()> + Send + Sync>;

/// What every part of a running client shares.
pub struct Context {
    /// The setup.
    pub config: ClientConfig,
    /// Who the node is.
    pub identity: Identity,
    /// The surroundings.
    pub runtime: Runtime,
    /// For files: apart from the runtime's pool, so that a start does not wait for the scheduler.
    pub pool: Pool,
    /// For what makes a task ready to start: folders that its job names may be on a file system that does not answer, and
    /// everything else goes on.
    pub starts: Pool,
    /// For what is left of a container that has ended, which may be a million files: only its own end waits for that.
    pub ends: Pool,
    /// For what people look at, for the same reason as `starts`.
    pub looks: Pool,
    /// For files that come from other nodes: apart from `pool`, so that starts do not wait for them.
    pub transfers: Pool,
    /// For files that go to other nodes: two that send each other some must not wait for each other.
    pub departures: Pool,
    /// For files of allocations that are removed, which may take minutes: nothing that runs waits for them.
    pub removals: Pool,
    /// The way to servers.
    pub connection: Arc<dyn Connection>,
    /// Runs processes.
    pub supervisor: Arc<dyn Supervisor>,
    /// Knows what a task's configuration means.
    pub drivers: Registry,
    /// The networks of allocations.
    pub networks: Networks,
    /// The local state.
    pub store: Store,
    /// What operators changed of the node's metadata.
    pub metadata: Dynamic,
    /// What servers have to be told.
    pub updates: Updates,
    /// The agent's own environment, as far as tasks may see it.
    pub host_environment: BTreeMap<String, String>,
    /// The device of the default route.
    pub uplink: Uplink,
    /// The node's volumes and storage plugins.
    pub storage: Arc<Storage>,
    /// Services and variables, as far as this node reads them.
    pub catalog: Cache,
    /// The node, as hooks and storage change it.
    pub node: NodeHandle,
    /// The enabled Vault clusters.
    pub vaults: Vec<Vault>,
    /// The site's Consul agent, if it has one.
    pub consul: Option<Consul>,
    /// Wakes the registration with that agent.
    pub services_changed: Notify,
    /// What serves the Task API, once the agent's HTTP API exists.
    pub task_api: watch::Sender<Option<TaskApiHandler>>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// The parts that a context is made of.
pub struct Parts {
    /// The setup.
    pub config: ClientConfig,
    /// Who the node is.
    pub identity: Identity,
    /// The surroundings.
    pub runtime: Runtime,
    /// The way to servers.
    pub connection: Arc<dyn Connection>,
    /// Runs processes.
    pub supervisor: Arc<dyn Supervisor>,
    /// Knows what a task's configuration means.
    pub drivers: Registry,
    /// The networks of allocations.
    pub networks: Networks,
    /// The local state.
    pub store: Store,
    /// What operators changed of the node's metadata.
    pub metadata: Dynamic,
    /// What the host has.
    pub node: NodeHandle,
    /// The node's volumes and storage plugins.
    pub storage: Arc<Storage>,
    /// The enabled Vault clusters.
    pub vaults: Vec<Vault>,
    /// The site's Consul agent, if it has one.
    pub consul: Option<Consul>,
}

/// How many files are worked on at a time.
const FILE_WORK: usize = 8;
/// How many tasks are made ready at a time, or cleared away: more, for those that hang must leave room for the others.
const STARTS: usize = 16;
/// How many allocations' files come or go at a time.
const TRANSFERS: usize = 4;

impl Context {
    /// Puts the parts together.
    pub fn new(parts: Parts) -> Self {
        let Parts {
            config,
            identity,
            runtime,
            connection,
            supervisor,
            drivers,
            networks,
            store,
            metadata,
            node,
            storage,
            vaults,
            consul,
        } = parts;
        let host_environment = host_environment(&config, std::env::vars_os());
        let (pool, transfers) = (Pool::threads(FILE_WORK), Pool::threads(TRANSFERS));
        let (starts, ends, looks) = (Pool::threads(STARTS), Pool::threads(STARTS), Pool::threads(FILE_WORK));
        let (removals, departures) = (Pool::threads(TRANSFERS), Pool::threads(TRANSFERS));
        let updates = Updates::default();
        let catalog = crate::catalog::cache(node.clone(), consul.as_ref(), runtime.clone());
        Self {
            config,
            identity,
            runtime,
            pool,
            starts,
            ends,
            looks,
            transfers,
            departures,
            removals,
            connection,
            supervisor,
            drivers,
            networks,
            store,
            metadata,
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
    /// What the host has.
    pub fn node(&self) -> Arc<Node> {
        self.node.get()
    }
    /// Changes what the node tells of itself; servers learn it with its next registration.
    pub fn change_node(&self, change: impl FnOnce(&mut Node)) {
        self.node.change(change);
    }
}

/// Names of the agent's environment that tasks do not see unless the operator says so: they hold credentials.
const HIDDEN: [&str; 12] = [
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

/// What the service manager tells the agent alone: a task that believed it would report to it in the agent's place.
const OF_THE_AGENT: [&str; 14] = [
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
    let own = config.options.get("env.denylist").or_else(|| config.options.get("env.blacklist"));
    let hidden: Vec<&str> = match own {
        Some(list) => list.split(',').map(str::trim).collect(),
        None => HIDDEN.to_vec(),
    };
    variables
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| !OF_THE_AGENT.contains(&name.as_str()))
        .filter(|(name, _)| !hidden.contains(&name.as_str()) && !name.starts_with("NOMADD_"))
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
