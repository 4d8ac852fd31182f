//! The node's volumes and storage plugins: what it advertises of them, and the operations that servers request.

mod host;
mod plugins;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use nomadd_model::{VolumeOperation, VolumeOutcome};
use nomadd_runtime::Runtime;
pub use nomadd_volume::Error as StorageError;
use nomadd_volume::csi::{PluginRegistry, Publisher, controller};
use nomadd_volume::host::{HostVolumeSettings, HostVolumes};
use tokio::sync::watch;

use crate::config::ClientConfig;
use crate::node::NodeHandle;

/// The node's volumes and storage plugins.
#[derive(Debug)]
pub struct Storage {
    pub(crate) node: NodeHandle,
    pub(crate) volume_publisher: Arc<Publisher>,
    runtime: Runtime,
    /// Holds the sockets of CSI plugins and their mounts. It contains no symlinks, like the kernel's list of mounts.
    csi_dir: PathBuf,
    plugins: Arc<PluginRegistry>,
    /// The generation of the next CSI plugin instance. Generations number the instances in the order in which they
    /// start.
    generation_counter: AtomicU64,
    /// Held while the directory in which a node plugin mounts its volumes is itself mounted or unmounted.
    base_dirs_lock: tokio::sync::Mutex<()>,
    host_volumes: HostVolumes,
    /// Whether a restore of each recorded host volume has been attempted since the agent started.
    host_volumes_restored: watch::Sender<bool>,
}

impl Storage {
    /// Restores the node's volumes.
    pub async fn open(config: &ClientConfig, node: NodeHandle, runtime: Runtime) -> Result<Arc<Self>, StorageError> {
        let state_dir = config.state_dir.canonicalize().map_err(StorageError::io("resolve", &config.state_dir))?;
        let (csi_dir, plugins) = (state_dir.join("csi"), Arc::<PluginRegistry>::default());
        let volume_publisher = Publisher::open(csi_dir.clone(), Arc::clone(&plugins), runtime.tasks.clone()).await?;
        let host_volumes = HostVolumes::new(HostVolumeSettings {
            records_dir: state_dir.join("host_volume_records"),
            volumes_dir: config.host_volumes_dir.clone(),
            plugin_dir: config.host_volume_plugin_dir.clone(),
            node_id: node.identity.id.to_string(),
            node_pool: node.get().node_pool.to_string(),
        });
        let (generation_counter, base_dirs_lock, host_volumes_restored) = Default::default();
        let storage = Arc::new(Self {
            node,
            volume_publisher,
            runtime,
            csi_dir,
            plugins,
            generation_counter,
            base_dirs_lock,
            host_volumes,
            host_volumes_restored,
        });
        storage.start_host_volumes().await?;
        Ok(storage)
    }

    /// Runs an operation for a server.
    pub async fn run_operation(&self, operation: VolumeOperation) -> Result<VolumeOutcome, StorageError> {
        use VolumeOperation as Op;
        let (plugins, empty_outcome) = (&*self.plugins, |()| VolumeOutcome::default());
        match operation {
            Op::Validate { volume } => controller::validate(plugins, &volume).await,
            Op::Create { volume } => controller::create(plugins, &volume).await,
            Op::Delete { volume } => controller::delete(plugins, &volume).await,
            Op::Expand { volume } => controller::expand(plugins, &volume).await,
            Op::Attach { volume, external_node_id, usage } => {
                controller::attach(plugins, &volume, external_node_id, &usage).await
            }
            Op::Detach { volume, external_node_id } => controller::detach(plugins, &volume, external_node_id).await,
            Op::NodeExpand { volume, alloc_id, usage } => {
                self.volume_publisher.expand(alloc_id, &volume, &usage).await.map(empty_outcome)
            }
            // Success frees the claim, which would admit a second writer.
            Op::NodeUnpublish { alloc_id, .. } if self.node.is_allocation_active(alloc_id) => {
                Err(StorageError::InUse(alloc_id))
            }
            Op::NodeUnpublish { volume, alloc_id, usage: _ } => {
                self.volume_publisher.unpublish_volume(alloc_id, &volume).await.map(empty_outcome)
            }
            Op::CreateSnapshot { snapshot } => controller::create_snapshot(plugins, snapshot).await,
            Op::DeleteSnapshot { snapshot } => controller::delete_snapshot(plugins, snapshot).await,
            Op::ListSnapshots { plugin_id, secrets, per_page, next_token } => {
                controller::list_snapshots(plugins, &plugin_id, &secrets, per_page, next_token).await
            }
            Op::ListVolumes { plugin_id, per_page, next_token } => {
                controller::list_volumes(plugins, &plugin_id, per_page, next_token).await
            }
            Op::HostCreate { mut volume } => {
                if volume.plugin_id.is_empty() {
                    nomadd_volume::host::DEFAULT_PLUGIN.clone_into(&mut volume.plugin_id);
                }
                self.create_host_volume(volume).await
            }
            Op::HostRegister { mut volume } => {
                // Without a plugin nothing is run for the volume, and its directory is never deleted.
                volume.plugin_id.clear();
                self.create_host_volume(volume).await
            }
            Op::HostDelete { volume } => self.delete_host_volume(volume).await.map(empty_outcome),
        }
    }
}

/// The index of an allocation, from the end of its name `job.group[3]`.
pub(crate) fn alloc_index(name: &str) -> u64 {
    name.rsplit_once('[').and_then(|(_, rest)| rest.strip_suffix(']')?.parse().ok()).unwrap_or_default()
}
