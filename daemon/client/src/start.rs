//! Starts a client: its identity and local state, the fingerprints, the allocations of an earlier agent, and its loops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_discovery::upstream::{Consul, SetupError};
use nomadd_driver::Registry;
use nomadd_network::Networks;
use nomadd_rpc::Connection;
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_supervisor::{Supervisor, TaskHandleId};

use crate::allocation::network;
use crate::allocation::runner::Origin;
use crate::client::{Client, Inner};
use crate::config::{ClientConfig, images};
use crate::contact::Contact;
use crate::context::{Context, Parts};
use crate::fingerprint::{self, Volumes};
use crate::identity::{self, IdentityError};
use crate::metadata::Dynamic;
use crate::node::NodeHandle;
use crate::storage::{Storage, StorageError};
use crate::store::{Kept, Store, StoreError};
use crate::vault::Vault;
use crate::{gc, server, services};

/// Why a client does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node's identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The local state.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state of volumes.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The directory of allocations.
    #[error("cannot make the directory of allocations {}", path.display())]
    AllocDir {
        /// The directory.
        path: std::path::PathBuf,
        /// The system's reason.
        #[source]
        source: std::io::Error,
    },
    /// Processes cannot be run here.
    #[error("cannot run processes on this host")]
    Supervisor(#[from] nomadd_supervisor::ChooseError),
    /// The drivers' configuration.
    #[error("cannot set up the task drivers")]
    Drivers(#[from] nomadd_driver::ConfigError),
    /// A `vault` block or the `consul` block.
    #[error("cannot use the {0} block of the configuration")]
    Upstream(&'static str, #[source] SetupError),
    /// What the host has cannot be told.
    #[error(transparent)]
    Fingerprint(#[from] fingerprint::FingerprintError),
}

impl Client {
    /// Starts a client: identity, fingerprints, the allocations that an earlier one left, then the connection.
    pub async fn start(
        config: ClientConfig,
        connection: Arc<dyn Connection>,
        runtime: Runtime,
    ) -> Result<Self, StartError> {
        let setup = nomadd_supervisor::Config {
            cgroup_parent: config.cgroup_parent.clone(),
            executor: config.executor.clone(),
            rlimits: config.task_rlimits.clone(),
            journal: config.journal,
        };
        let supervisor = nomadd_supervisor::choose(config.supervisor, &setup, runtime.clone()).await?;
        Self::start_with(config, connection, runtime, supervisor).await
    }

    /// Starts a client over a given supervisor.
    pub async fn start_with(
        config: ClientConfig,
        connection: Arc<dyn Connection>,
        runtime: Runtime,
        supervisor: Arc<dyn Supervisor>,
    ) -> Result<Self, StartError> {
        let vaults = config.vault.iter().map(Vault::new).collect::<Result<_, _>>();
        let vaults = vaults.map_err(|error| StartError::Upstream("vault", error))?;
        let consul = config.consul.as_ref().map(Consul::new).transpose();
        let consul = consul.map_err(|error| StartError::Upstream("consul", error))?;
        let (identity, lock) = identity::open(&config.state_dir)?;
        let store = Store::open(&config.state_dir)?;
        make_passable(&config.alloc_dir)
            .map_err(|source| StartError::AllocDir { path: config.alloc_dir.clone(), source })?;
        let mut setup = config.drivers.clone();
        setup.images.get_or_insert_with(|| images(&config.alloc_dir));
        let drivers = Registry::new(&setup)?;
        let mut node = fingerprint::node(&config, &drivers, identity.id, runtime.clock.now())?;
        fingerprint::supervision(&mut node, supervisor.enforcement());
        let Volumes { offered, silent } = fingerprint::volumes(&config.host_volumes, &BTreeMap::new()).await;
        node.host_volumes = offered;
        let kept = store.restore()?;
        let metadata = Dynamic::restore(&store)?;
        metadata.lay_over(&mut node);
        let node = NodeHandle::new(identity, Arc::clone(&connection), node, metadata.registration_due());
        let storage = Storage::open(&config, node.clone(), runtime.clone()).await?;
        let networks = networks(&config, &runtime);
        let context = Arc::new(Context::new(Parts {
            config,
            identity,
            runtime,
            connection: Arc::clone(&connection),
            supervisor,
            drivers,
            networks,
            store,
            metadata,
            node,
            storage,
            vaults,
            consul,
        }));
        let tasks = kept.iter().flat_map(|kept| {
            let tasks = context.store.executors(kept.id()).into_iter();
            tasks.map(|task| TaskHandleId::new(kept.id().to_string(), task))
        });
        let tasks: Vec<TaskHandleId> = tasks.collect();
        let sweeping = Arc::clone(&context);
        // Before the first task begins, whose root would not be on the list. The pool ends with the agent: the next one finds
        // what is left.
        let sweep = move || {
            sweeping.drivers.sweep(&tasks, |allocation| is_neighbours(&sweeping.config.alloc_dir, allocation));
        };
        drop(context.transfers.run(sweep).await);
        let contact = Contact::resume(context.store.contact()?);
        let inner = Arc::new(Inner::new(context, contact, lock));
        let known: BTreeSet<String> = kept.iter().map(|kept| kept.id().to_string()).collect();
        for kept in kept {
            inner.restore(kept).await;
        }
        inner.context.supervisor.remove_strangers(&inner.context.identity.id.to_string(), &known).await;
        let tasks = &inner.context.runtime.tasks;
        // Listed before there are new ones; plugins that hang keep nobody waiting.
        let mut unused = inner.context.networks.beginning_with("");
        unused.retain(|id| !known.contains(network::owner(id)));
        let sweeping = Arc::clone(&inner.context);
        tasks.spawn(TaskKind::Background, async move {
            sweeping.networks.admit_kept().await;
            sweeping.networks.sweep(unused).await;
        });
        tasks.spawn(TaskKind::Background, fingerprint::plugins(Arc::clone(&inner.context)));
        tasks.spawn(TaskKind::Background, fingerprint::follow(Arc::clone(&inner.context), inner.registered.clone()));
        tasks.spawn(TaskKind::Background, fingerprint::integrations(Arc::clone(&inner.context)));
        if let Some(consul) = inner.context.consul.clone() {
            tasks.spawn(TaskKind::ClientLoop, services::consul::sync(Arc::clone(&inner), consul));
        }
        inner.expect_volumes(silent, 0);
        tasks.spawn(TaskKind::ClientLoop, server::keep_registered(Arc::clone(&inner), Arc::clone(&connection)));
        tasks.spawn(TaskKind::ClientStream, server::keep_subscribed(Arc::clone(&inner), Arc::clone(&connection)));
        tasks.spawn(TaskKind::ClientStream, server::keep_telling(Arc::clone(&inner), connection));
        tasks.spawn(TaskKind::ClientLoop, server::keep_checking_contact(Arc::clone(&inner)));
        tasks.spawn(TaskKind::Background, server::keep_noting_contact(Arc::clone(&inner)));
        tasks.spawn(TaskKind::Background, gc::keep_collecting(Arc::clone(&inner)));
        Ok(Self(inner))
    }
}

impl Inner {
    async fn restore(self: &Arc<Self>, kept: Kept) {
        match kept {
            Kept::Whole(assigned, progress) => self.run(*assigned, Origin::Kept(progress)),
            Kept::Torn(id) => {
                tracing::warn!(%id, "the state of an allocation is unreadable; removing what is left of it");
                network::take_down(&self.context, &id.to_string()).await;
                for task in self.context.store.executors(id) {
                    let directory = self.context.store.executor(id, &task);
                    let task = TaskHandleId::new(id.to_string(), task);
                    self.context.supervisor.remove_leftovers(&task, &directory).await;
                    let ending = Arc::clone(&self.context);
                    // The pool ends with the agent: the next one finds what is left.
                    drop(self.context.ends.run(move || ending.drivers.ended(&task)).await);
                }
                if let Err(error) = self.context.store.remove(id) {
                    tracing::error!(%id, %error, "cannot remove the state of an allocation");
                }
            }
        }
    }
}

/// The networks of allocations, kept beside their state. Without the executor's binary none can be made, and making one says so.
fn networks(config: &ClientConfig, runtime: &Runtime) -> Networks {
    let helper = nomadd_supervisor::executor_program(config.executor.as_deref());
    let helper = helper.unwrap_or_else(|_| "nomadd-executor".into());
    let mut setup = nomadd_network::Config::new(config.state_dir.join("networks"), helper);
    setup.plugins.clone_from(&config.network.plugins);
    setup.configurations.clone_from(&config.network.configurations);
    setup.bridge.clone_from(&config.network.bridge);
    setup.discovery = config.discovery.clone();
    Networks::new(setup, runtime.clone())
}

/// Makes the directory of allocations, through which tasks of any user reach their own, and warns where they cannot.
fn make_passable(alloc_dir: &std::path::Path) -> std::io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
    std::fs::DirBuilder::new().recursive(true).mode(0o711).create(alloc_dir)?;
    for above in std::path::absolute(alloc_dir)?.ancestors() {
        let mode = std::fs::metadata(above)?.permissions().mode();
        if mode & 0o001 == 0 {
            let mode = format!("{:o}", mode & 0o7777);
            tracing::warn!(path = %above.display(), mode, "tasks of other users cannot pass through this directory");
        }
    }
    Ok(())
}

/// Whether an allocation is another agent's, which keeps its images in the same folder as this one: so it has its allocations beside
/// those of this one.
fn is_neighbours(alloc_dir: &std::path::Path, allocation: &str) -> bool {
    let beside = alloc_dir.parent().and_then(|parent| std::fs::read_dir(parent).ok());
    let mut folders = beside.into_iter().flatten().flatten().map(|entry| entry.path());
    folders.any(|folder| folder != alloc_dir && folder.join(allocation).exists())
}
