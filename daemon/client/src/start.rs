//! Starts a client: identity, local state, fingerprints, restored allocations and background loops.
//!
//! The supervisor runs the processes of tasks, each under an executor: a monitor process with its own state directory.
//! `Store` is the client's persisted state, and `Storage` is the node's volumes and storage plugins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_discovery::external_consul::{Consul, SetupError};
use nomadd_driver::DriverRegistry;
use nomadd_network::Networks;
use nomadd_rpc::Connection;
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_supervisor::{Supervisor, TaskHandleId};

use crate::allocation::network;
use crate::allocation::runner::RunnerOrigin;
use crate::client::{Client, ClientInner};
use crate::config::{ClientConfig, images_dir};
use crate::context::{Context, ContextParts};
use crate::fingerprint::{self, ProbedVolumes};
use crate::identity::{self, IdentityError};
use crate::metadata::DynamicMetadata;
use crate::node::NodeHandle;
use crate::server_contact::ServerContact;
use crate::storage::{Storage, StorageError};
use crate::store::{Store, StoreError, StoredAllocation};
use crate::vault::Vault;
use crate::{gc, server_sync, services};

/// Why a client does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node's identity cannot be loaded.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The local state cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state of the volumes cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// `alloc_dir` cannot be created.
    #[error("cannot create the allocation directory {}", path.display())]
    AllocDir {
        /// The directory.
        path: std::path::PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// Processes cannot be run here.
    #[error("cannot run processes on this host")]
    Supervisor(#[from] nomadd_supervisor::ChooseError),
    /// The drivers' configuration is invalid.
    #[error("cannot set up the task drivers")]
    Drivers(#[from] nomadd_driver::ConfigError),
    /// A `vault` block or the `consul` block is unusable.
    #[error("cannot use the {0} block of the configuration")]
    IntegrationConfig(&'static str, #[source] SetupError),
    /// Fingerprinting failed.
    #[error(transparent)]
    Fingerprint(#[from] fingerprint::FingerprintError),
}

impl Client {
    /// Starts a client: loads its identity, fingerprints the host, restores allocations, and connects to the servers.
    pub async fn start(
        config: ClientConfig,
        connection: Arc<dyn Connection>,
        runtime: Runtime,
    ) -> Result<Self, StartError> {
        let supervisor_config = nomadd_supervisor::SupervisorConfig {
            cgroup_parent: config.cgroup_parent.clone(),
            executor: config.executor_binary.clone(),
            rlimits: config.task_rlimits.clone(),
            journal: config.journal,
        };
        let supervisor = nomadd_supervisor::choose(config.supervisor, &supervisor_config, runtime.clone()).await?;
        Self::start_with_supervisor(config, connection, runtime, supervisor).await
    }

    /// Starts a client with a given supervisor.
    pub async fn start_with_supervisor(
        config: ClientConfig,
        connection: Arc<dyn Connection>,
        runtime: Runtime,
        supervisor: Arc<dyn Supervisor>,
    ) -> Result<Self, StartError> {
        let vaults = config.vault.iter().map(Vault::new).collect::<Result<_, _>>();
        let vaults = vaults.map_err(|error| StartError::IntegrationConfig("vault", error))?;
        let consul = config.consul.as_ref().map(Consul::new).transpose();
        let consul = consul.map_err(|error| StartError::IntegrationConfig("consul", error))?;
        let (identity, lock) = identity::open(&config.state_dir)?;
        let store = Store::open(&config.state_dir)?;
        create_alloc_dir(&config.alloc_dir)
            .map_err(|source| StartError::AllocDir { path: config.alloc_dir.clone(), source })?;
        let mut driver_config = config.drivers.clone();
        driver_config.image_dir.get_or_insert_with(|| images_dir(&config.alloc_dir));
        let drivers = DriverRegistry::new(&driver_config)?;
        let mut node = fingerprint::fingerprint_node(&config, &drivers, identity.id, runtime.clock.now())?;
        fingerprint::supervision(&mut node, supervisor.enforced_limits());
        let ProbedVolumes { available, pending } = fingerprint::volumes(&config.host_volumes, &BTreeMap::new()).await;
        node.host_volumes = available;
        let stored = store.restore()?;
        let node_meta = DynamicMetadata::restore(&store)?;
        node_meta.apply_to(&mut node);
        let node = NodeHandle::new(identity, Arc::clone(&connection), node, node_meta.registration_trigger());
        let storage = Storage::open(&config, node.clone(), runtime.clone()).await?;
        let networks = build_networks(&config, &runtime);
        let context = Arc::new(Context::new(ContextParts {
            config,
            identity,
            runtime,
            connection: Arc::clone(&connection),
            supervisor,
            drivers,
            networks,
            store,
            node_meta,
            node,
            storage,
            vaults,
            consul,
        }));
        let task_ids = stored.iter().flat_map(|allocation| {
            let tasks = context.store.tasks_with_executors(allocation.id()).into_iter();
            tasks.map(|task| TaskHandleId::new(allocation.id().to_string(), task))
        });
        let task_ids: Vec<TaskHandleId> = task_ids.collect();
        let cleanup_context = Arc::clone(&context);
        // This must precede the first task start, whose root file system would not be on the list. If a shutdown
        // interrupts it, the restarted agent finishes it. It borrows `migration_and_gc_pool`, the threads for incoming
        // disk migrations.
        let remove_orphans = move || {
            cleanup_context.drivers.remove_orphans(&task_ids, |allocation| {
                belongs_to_other_agent(&cleanup_context.config.alloc_dir, allocation)
            });
        };
        drop(context.migration_and_gc_pool.run(remove_orphans).await);
        let contact = ServerContact::from_stored(context.store.last_server_contact()?);
        let inner = Arc::new(ClientInner::new(context, contact, lock));
        let stored_ids: BTreeSet<String> = stored.iter().map(|allocation| allocation.id().to_string()).collect();
        for allocation in stored {
            inner.restore(allocation).await;
        }
        inner.context.supervisor.remove_orphans(&inner.context.identity.id.to_string(), &stored_ids).await;
        let tasks = &inner.context.runtime.tasks;
        // List the networks before new ones exist, and tear them down in the background, because CNI plugins can hang.
        let mut unused = inner.context.networks.ids_with_prefix("");
        unused.retain(|id| !stored_ids.contains(network::allocation_id_of(id)));
        let cleanup_context = Arc::clone(&inner.context);
        tasks.spawn(TaskKind::Background, async move {
            cleanup_context.networks.restore_firewall_rules().await;
            cleanup_context.networks.remove_unused(unused).await;
        });
        tasks.spawn(TaskKind::Background, fingerprint::plugins(Arc::clone(&inner.context)));
        tasks.spawn(
            TaskKind::Background,
            fingerprint::watch_addresses(Arc::clone(&inner.context), inner.registration_count.clone()),
        );
        tasks.spawn(TaskKind::Background, fingerprint::integrations(Arc::clone(&inner.context)));
        if let Some(consul) = inner.context.consul.clone() {
            tasks.spawn(TaskKind::ClientLoop, services::consul::sync_loop(Arc::clone(&inner), consul));
        }
        inner.offer_pending_volumes(pending, 0);
        tasks.spawn(TaskKind::ClientLoop, server_sync::heartbeat_loop(Arc::clone(&inner), Arc::clone(&connection)));
        tasks.spawn(TaskKind::ClientStream, server_sync::alloc_watch_loop(Arc::clone(&inner), Arc::clone(&connection)));
        tasks.spawn(TaskKind::ClientStream, server_sync::alloc_sync_loop(Arc::clone(&inner), connection));
        tasks.spawn(TaskKind::ClientLoop, server_sync::disconnect_loop(Arc::clone(&inner)));
        tasks.spawn(TaskKind::Background, server_sync::persist_contact_loop(Arc::clone(&inner)));
        tasks.spawn(TaskKind::Background, gc::gc_loop(Arc::clone(&inner)));
        Ok(Self(inner))
    }
}

impl ClientInner {
    async fn restore(self: &Arc<Self>, stored: StoredAllocation) {
        match stored {
            StoredAllocation::Intact(assignment, runner_state) => {
                self.spawn_runner(*assignment, RunnerOrigin::Restored(runner_state))
            }
            StoredAllocation::Corrupt(id) => {
                tracing::warn!(%id, "the state of an allocation is unreadable; cleaning up the allocation");
                network::tear_down(&self.context, &id.to_string()).await;
                for task in self.context.store.tasks_with_executors(id) {
                    let directory = self.context.store.executor_dir(id, &task);
                    let task = TaskHandleId::new(id.to_string(), task);
                    self.context.supervisor.remove_leftovers(&task, &directory).await;
                    let context = Arc::clone(&self.context);
                    // If a shutdown interrupts this, the next agent finishes it.
                    drop(self.context.container_cleanup_pool.run(move || context.drivers.destroy_task(&task)).await);
                }
                if let Err(error) = self.context.store.remove(id) {
                    tracing::error!(%id, %error, "cannot remove the state of an allocation");
                }
            }
        }
    }
}

/// The manager of allocation networks. A missing executor binary is reported when a network is first set up.
fn build_networks(config: &ClientConfig, runtime: &Runtime) -> Networks {
    let executor_program = nomadd_supervisor::executor_program(config.executor_binary.as_deref());
    let executor_program = executor_program.unwrap_or_else(|_| "nomadd-executor".into());
    let mut network_config = nomadd_network::Config::new(config.state_dir.join("networks"), executor_program);
    network_config.plugin_dirs.clone_from(&config.network.plugin_dirs);
    network_config.config_dir.clone_from(&config.network.config_dir);
    network_config.bridge.clone_from(&config.network.bridge);
    network_config.discovery = config.discovery.clone();
    Networks::new(network_config, runtime.clone())
}

/// Creates `alloc_dir`, and warns if tasks of other users cannot traverse it or its ancestors.
fn create_alloc_dir(alloc_dir: &std::path::Path) -> std::io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
    std::fs::DirBuilder::new().recursive(true).mode(0o711).create(alloc_dir)?;
    for ancestor in std::path::absolute(alloc_dir)?.ancestors() {
        let mode = std::fs::metadata(ancestor)?.permissions().mode();
        if mode & 0o001 == 0 {
            let mode = format!("{:o}", mode & 0o7777);
            tracing::warn!(path = %ancestor.display(), mode, "tasks that run as other users cannot traverse this directory");
        }
    }
    Ok(())
}

/// Whether an allocation belongs to another agent that shares this one's image directory, and so has its `alloc_dir`
/// next to this one.
fn belongs_to_other_agent(alloc_dir: &std::path::Path, allocation: &str) -> bool {
    let siblings = alloc_dir.parent().and_then(|parent| std::fs::read_dir(parent).ok());
    let mut directories = siblings.into_iter().flatten().flatten().map(|entry| entry.path());
    directories.any(|subdirectory| subdirectory != alloc_dir && subdirectory.join(allocation).exists())
}
