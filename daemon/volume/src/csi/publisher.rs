//! Stages and publishes CSI volumes for allocations, and undoes both.
//!
//! A `PublishRecord` is on disk from before the first call to the plugin until after the last, and every call is
//! idempotent, so any step resumes after a crash of the agent or the plugin. Directories are only ever removed with
//! `rmdir`, which cannot touch data.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nomadd_model::{AllocationId, CSIVolume, VolumeUsage};
use nomadd_runtime::{TaskKind, Tasks};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::csi::client::ignore_not_found;
use crate::csi::wire::{self, Empty, StringMap};
use crate::csi::{Plugin, PluginRegistry, PluginRole, convert};
use crate::error::{Error, run_blocking};
use crate::lock::KeyedLock;
use crate::mount;
use crate::records::{RecordStore, create_private_dir, escape_path_component};

/// A volume claim that the servers have granted.
#[derive(Clone, Debug)]
pub struct GrantedClaim {
    /// The allocation that holds the claim.
    pub allocation: AllocationId,
    /// The label of the job's `volume` block.
    pub label: String,
    /// The volume, with its secrets.
    pub volume: CSIVolume,
    /// The access mode, attachment mode and mount options.
    pub usage: VolumeUsage,
    /// The context that the controller returned when it attached the volume.
    pub publish_context: StringMap,
}

/// Everything needed to unpublish a volume. It contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PublishRecord {
    allocation: AllocationId,
    label: String,
    namespace: String,
    volume_id: String,
    external_id: String,
    plugin_id: String,
    /// Relative to the plugin's base directory, like `target`; absent if the plugin does not stage.
    staging: Option<PathBuf>,
    target: PathBuf,
    /// Whether publishing has finished and unpublishing has not begun.
    published: bool,
    /// Whether the allocation's tasks are stopping or have exited.
    #[serde(skip)]
    releasing: bool,
}

impl PublishRecord {
    fn new(claim: &GrantedClaim, plugin: &Plugin) -> Self {
        let GrantedClaim { allocation, label, volume, usage, .. } = claim;
        let access = if usage.read_only { "ro" } else { "rw" };
        let usage = escape_path_component(&format!("{access}-{}-{}", usage.attachment_mode, usage.access_mode));
        let volume_subdir = Path::new(&escape_path_component(&volume.id)).join(usage);
        let requires_staging = plugin.info.node_info.as_ref().is_some_and(|info| info.requires_node_stage_volume);
        Self {
            allocation: *allocation,
            label: label.clone(),
            namespace: volume.namespace.clone(),
            volume_id: volume.id.clone(),
            external_id: convert::external_id(volume),
            plugin_id: volume.plugin_id.clone(),
            staging: requires_staging
                .then(|| Path::new("staging").join(escape_path_component(&volume.namespace)).join(&volume_subdir)),
            target: Path::new("per-alloc").join(allocation.to_string()).join(volume_subdir),
            published: false,
            releasing: false,
        }
    }

    fn key(&self) -> String {
        format!("{}-{}", self.allocation, self.label)
    }

    fn belongs_to(&self, allocation: AllocationId, volume: &CSIVolume) -> bool {
        self.allocation == allocation && self.namespace == volume.namespace && self.volume_id == volume.id
    }
}

/// The CSI volumes that are mounted on this node.
#[derive(Debug)]
pub struct Publisher {
    root: PathBuf,
    plugins: Arc<PluginRegistry>,
    async_tasks: Tasks,
    store: RecordStore,
    records: watch::Sender<BTreeMap<String, PublishRecord>>,
    volume_locks: KeyedLock,
    /// Held while directories that several volumes share are created or removed.
    directory_lock: tokio::sync::Mutex<()>,
}

impl Publisher {
    /// Loads the records under `root`, which need not exist and must contain no symlinks.
    pub async fn open(root: PathBuf, plugins: Arc<PluginRegistry>, async_tasks: Tasks) -> Result<Arc<Self>, Error> {
        let store = RecordStore(root.join("published"));
        let records = watch::Sender::new(
            store.load::<PublishRecord>().await?.into_iter().map(|record| (record.key(), record)).collect(),
        );
        let (volume_locks, directory_lock) = Default::default();
        Ok(Arc::new(Self { root, plugins, async_tasks, store, records, volume_locks, directory_lock }))
    }

    /// The host path of a node plugin's base directory. It outlives the plugin's allocations.
    pub fn base_dir(&self, plugin_id: &str) -> PathBuf {
        self.root.join("node").join(escape_path_component(plugin_id))
    }

    /// Returns the mount path if the volume was published before an agent restart and is still mounted.
    pub async fn find_published_mount(&self, allocation: AllocationId, label: &str) -> Result<Option<PathBuf>, Error> {
        let found = self
            .find_records(|stored| stored.allocation == allocation && stored.label == label && stored.published)
            .pop();
        let Some(record) = found else { return Ok(None) };
        let target = self.base_dir(&record.plugin_id).join(record.target);
        Ok(is_mounted(&target).await?.then_some(target))
    }

    /// Stages and publishes a volume, and returns its path on the host.
    ///
    /// The work continues if this future is dropped, so that a later `unpublish` cannot overtake a mount that is still
    /// in progress.
    pub async fn publish(self: &Arc<Self>, claim: GrantedClaim) -> Result<PathBuf, Error> {
        let plugin = self.plugins.get(&claim.volume.plugin_id, PluginRole::Node).await?;
        let record = PublishRecord::new(&claim, &plugin);
        let guard = self.lock(&record).await;
        // Insert before the first cancellation point, so that `unpublish` finds the record and waits for the lock.
        self.records.send_modify(|records| drop(records.insert(record.key(), record.clone())));
        let this = Arc::clone(self);
        let work = self.async_tasks.spawn(TaskKind::Background, async move {
            let _guard = guard;
            this.mount(&plugin, claim, record).await
        });
        work.await.ok().flatten().unwrap_or(Err(Error::ShuttingDown))
    }

    /// Records that the allocation's tasks are being stopped; see [`Self::wait_for_releases`].
    pub fn mark_releasing(&self, allocation: AllocationId) {
        self.records.send_modify(|records| {
            records
                .values_mut()
                .filter(|record| record.allocation == allocation)
                .for_each(|record| record.releasing = true)
        });
    }

    /// Unmounts all volumes of an allocation whose tasks have exited. A failure does not prevent the other unmounts.
    pub async fn unpublish(&self, allocation: AllocationId) -> Result<(), Error> {
        self.mark_releasing(allocation);
        let mut result = Ok(());
        for record in self.find_records(|stored| stored.allocation == allocation) {
            result = result.and(self.unmount(record).await);
        }
        result
    }

    /// Unmounts one volume of an allocation whose tasks have exited.
    pub async fn unpublish_volume(&self, allocation: AllocationId, volume: &CSIVolume) -> Result<(), Error> {
        for record in self.find_records(|stored| stored.belongs_to(allocation, volume)) {
            self.unmount(record).await?;
        }
        Ok(())
    }

    /// Expands the file system of a published volume. Does nothing if the volume is not published.
    pub async fn expand(&self, allocation: AllocationId, volume: &CSIVolume, usage: &VolumeUsage) -> Result<(), Error> {
        let Some(record) = self.find_records(|stored| stored.belongs_to(allocation, volume)).pop() else {
            return Ok(());
        };
        let plugin = self.plugins.get(&record.plugin_id, PluginRole::Node).await?;
        let _guard = self.lock(&record).await;
        if !self.records.borrow().get(&record.key()).is_some_and(|stored| stored.published) {
            return Ok(());
        }
        if !plugin.info.node_info.as_ref().is_some_and(|info| info.supports_expand) {
            return Err(Error::Unsupported("expanding volumes on a node"));
        }
        let request = wire::NodeExpandRequest {
            volume_id: record.external_id,
            volume_path: path_in_plugin(&plugin, Some(&record.target)),
            capacity_range: convert::capacity_range(volume),
            staging_target_path: path_in_plugin(&plugin, record.staging.as_ref()),
            volume_capability: Some(convert::usage_capability(usage)?),
            secrets: volume.secrets.0.clone(),
        };
        let Empty {} = plugin.client.call("/csi.v1.Node/NodeExpandVolume", request, &volume.secrets).await?;
        Ok(())
    }

    /// Whether any volume of the plugin is fully or partially mounted.
    pub fn has_volumes(&self, plugin_id: &str) -> bool {
        self.records.borrow().values().any(|record| record.plugin_id == plugin_id)
    }

    /// Waits until the plugin has unmounted the volumes of all stopping allocations, except the one that runs the
    /// plugin.
    pub async fn wait_for_releases(&self, plugin_id: &str, plugin_allocation: AllocationId) {
        let is_pending = |record: &PublishRecord| {
            record.plugin_id == plugin_id && record.allocation != plugin_allocation && record.releasing
        };
        drop(self.records.subscribe().wait_for(|records| !records.values().any(is_pending)).await);
    }

    async fn mount(&self, plugin: &Plugin, claim: GrantedClaim, record: PublishRecord) -> Result<PathBuf, Error> {
        let GrantedClaim { volume, usage, publish_context, .. } = claim;
        let capability = Some(convert::usage_capability(&usage)?);
        self.store.put(&record.key(), record.clone()).await?;
        let base = self.base_dir(&record.plugin_id);
        let target = base.join(&record.target);
        // The plugin creates the target itself: a directory, or a file for a block device.
        let parents = record.staging.iter().map(PathBuf::as_path).chain(record.target.parent());
        let parents: Vec<_> = parents.map(|path| base.join(path)).collect();
        let directory_guard = self.directory_lock.lock().await;
        let creation = run_blocking(move || parents.iter().try_for_each(|path| create_private_dir(path))).await;
        drop(directory_guard);
        creation?;

        let staging_target_path = path_in_plugin(plugin, record.staging.as_ref());
        if record.staging.is_some() {
            let request = wire::NodeStageRequest {
                volume_id: record.external_id.clone(),
                publish_context: publish_context.clone(),
                staging_target_path: staging_target_path.clone(),
                volume_capability: capability.clone(),
                secrets: volume.secrets.0.clone(),
                volume_context: volume.context.clone(),
            };
            let Empty {} = plugin.client.call("/csi.v1.Node/NodeStageVolume", request, &volume.secrets).await?;
        }
        let request = wire::NodePublishRequest {
            volume_id: record.external_id.clone(),
            publish_context,
            staging_target_path,
            target_path: path_in_plugin(plugin, Some(&record.target)),
            volume_capability: capability,
            readonly: usage.read_only,
            secrets: volume.secrets.0.clone(),
            volume_context: volume.context,
        };
        let Empty {} = plugin.client.call("/csi.v1.Node/NodePublishVolume", request, &volume.secrets).await?;
        if !is_mounted(&target).await? {
            return Err(Error::NotMounted(target));
        }
        self.set_published(record, true).await?;
        Ok(target)
    }

    async fn unmount(&self, record: PublishRecord) -> Result<(), Error> {
        let _guard = self.lock(&record).await;
        let Some(record) = self.records.borrow().get(&record.key()).cloned() else { return Ok(()) };
        let plugin = self.plugins.get(&record.plugin_id, PluginRole::Node).await?;
        if record.published {
            self.set_published(record.clone(), false).await?;
        }
        let shares_staging = |other: &PublishRecord| {
            other.key() != record.key() && other.plugin_id == record.plugin_id && other.staging == record.staging
        };
        let staging = record.staging.as_ref().filter(|_| self.find_records(shares_staging).is_empty());
        let steps =
            [("/csi.v1.Node/NodeUnpublishVolume", Some(&record.target)), ("/csi.v1.Node/NodeUnstageVolume", staging)];
        let base = self.base_dir(&record.plugin_id);
        for (call, path) in steps {
            let Some(path) = path else { continue };
            let (volume_id, host_path) = (record.external_id.clone(), base.join(path));
            let request = wire::NodeUnmountRequest { volume_id, path: path_in_plugin(&plugin, Some(path)) };
            ignore_not_found::<Empty>(plugin.client.call(call, request, &StringMap::new()).await)?;
            if is_mounted(&host_path).await? {
                return Err(Error::StillMounted(host_path));
            }
            let _directory_guard = self.directory_lock.lock().await;
            // The directory of a concurrent publish is empty too, and must not be removed.
            let other_records = self.find_records(|other| other.key() != record.key());
            let paths_in_use =
                other_records.into_iter().flat_map(|other| [Some(other.target), other.staging]).flatten();
            let paths_in_use: Vec<_> = paths_in_use.collect();
            let unused =
                path.ancestors().take(3).take_while(|dir| !paths_in_use.iter().any(|path| path.starts_with(dir)));
            let unused: Vec<_> = unused.map(|dir| base.join(dir)).collect();
            run_blocking(move || {
                // A non-empty directory belongs to the plugin and stays.
                unused.iter().for_each(|path| drop(fs::remove_dir(path)));
                Ok(())
            })
            .await?;
        }
        self.store.remove(&record.key()).await?;
        self.records.send_modify(|records| drop(records.remove(&record.key())));
        Ok(())
    }

    async fn set_published(&self, record: PublishRecord, published: bool) -> Result<(), Error> {
        let key = record.key();
        self.store.put(&key, PublishRecord { published, ..record }).await?;
        self.records
            .send_modify(|records| records.get_mut(&key).into_iter().for_each(|stored| stored.published = published));
        Ok(())
    }

    fn find_records(&self, predicate: impl Fn(&PublishRecord) -> bool) -> Vec<PublishRecord> {
        self.records.borrow().values().filter(|record| predicate(record)).cloned().collect()
    }

    async fn lock(&self, record: &PublishRecord) -> tokio::sync::OwnedMutexGuard<()> {
        self.volume_locks.lock(&format!("{}/{}", record.namespace, record.volume_id)).await
    }
}

/// A path under the base directory as the plugin sees it; empty for `None`.
fn path_in_plugin(plugin: &Plugin, path: Option<&PathBuf>) -> String {
    path.map(|path| plugin.base_dir.join(path).to_string_lossy().into_owned()).unwrap_or_default()
}

async fn is_mounted(path: &Path) -> Result<bool, Error> {
    let path = path.to_owned();
    run_blocking(move || mount::is_mount_point(&path).map_err(Error::io("check for a mount at", &path))).await
}
