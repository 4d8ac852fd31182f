//! Dynamic host volumes and their plugins, as the node advertises them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use nomadd_model::{HostVolume, HostVolumeInfo, VolumeOutcome};
use nomadd_runtime::{Backoff, TaskKind};

use crate::storage::{Storage, StorageError};

/// How long the agent's start waits for plugins. Slower ones are advertised when they are ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How many volumes are restored at a time.
const RESTORE_CONCURRENCY: usize = 8;
/// The backoff between attempts to restore a volume, whose disk may be mounted late.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
const PLUGIN_ATTRIBUTE: &str = "plugins.host_volume.";

impl Storage {
    /// Detects the host volume plugins again, as when the configuration is reloaded.
    pub async fn fingerprint_host_volume_plugins(&self) {
        let plugins = self.host_volumes.fingerprint().await;
        self.node.change_and_reregister(|node| {
            node.attributes.retain(|key, _| !key.starts_with(PLUGIN_ATTRIBUTE));
            node.attributes.extend(
                plugins
                    .into_iter()
                    .map(|(id, version)| (format!("{PLUGIN_ATTRIBUTE}{id}.version").into(), version.into())),
            );
        });
    }

    /// Waits until a restore of each recorded host volume has been attempted since the agent started.
    pub(crate) async fn wait_for_host_volumes(&self) {
        drop(self.host_volumes_restored.subscribe().wait_for(|restored| *restored).await);
    }

    pub(super) async fn start_host_volumes(self: &Arc<Self>) -> Result<(), StorageError> {
        let (storage, recorded) = (Arc::clone(self), self.host_volumes.stored_volumes().await?);
        self.runtime.tasks.spawn(TaskKind::Background, async move {
            let (mut failed, ()) =
                tokio::join!(storage.restore_all(recorded), storage.fingerprint_host_volume_plugins());
            storage.host_volumes_restored.send_replace(true);
            let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&storage.runtime.random, 0.25);
            while !failed.is_empty() {
                backoff.sleep().await;
                failed = storage.restore_all(failed).await;
            }
        });
        drop(tokio::time::timeout(STARTUP_TIMEOUT, self.wait_for_host_volumes()).await);
        Ok(())
    }

    pub(super) async fn create_host_volume(&self, volume: HostVolume) -> Result<VolumeOutcome, StorageError> {
        self.check_static_name_conflict(&volume)?;
        let volume = self.host_volumes.create(volume).await?;
        self.advertise(&volume);
        Ok(VolumeOutcome { host_path: volume.host_path, capacity: volume.capacity_bytes, ..VolumeOutcome::default() })
    }

    pub(super) async fn delete_host_volume(&self, volume: HostVolume) -> Result<(), StorageError> {
        let id = volume.id.clone();
        self.host_volumes.delete(volume).await?;
        self.node.change_and_reregister(|node| {
            node.host_volumes.retain(|_, existing| existing.id.is_empty() || existing.id != id)
        });
        Ok(())
    }

    /// Returns the volumes that could not be restored.
    async fn restore_all(&self, volumes: Vec<HostVolume>) -> Vec<HostVolume> {
        let attempts = futures_util::stream::iter(volumes).map(|volume| async move {
            let error = self.restore(&volume).await.err()?;
            tracing::error!(%error, volume = volume.name, id = volume.id, "a host volume is unavailable; retrying");
            Some(volume)
        });
        attempts.buffer_unordered(RESTORE_CONCURRENCY).filter_map(std::future::ready).collect().await
    }

    async fn restore(&self, volume: &HostVolume) -> Result<(), StorageError> {
        if let Some(volume) = self.host_volumes.restore(volume).await? {
            self.check_static_name_conflict(&volume)?;
            self.advertise(&volume);
        }
        Ok(())
    }

    fn check_static_name_conflict(&self, HostVolume { name, .. }: &HostVolume) -> Result<(), StorageError> {
        if self.node.get().host_volumes.get(name).is_some_and(|existing| existing.id.is_empty()) {
            let message = format!("this node's configuration has a host_volume {name:?}; choose another name");
            return Err(StorageError::Invalid(message));
        }
        Ok(())
    }

    fn advertise(&self, HostVolume { id, name, host_path, .. }: &HostVolume) {
        let info = HostVolumeInfo { id: id.clone(), name: name.clone(), path: host_path.clone(), read_only: false };
        self.node.change_and_reregister(|node| {
            node.host_volumes.retain(|_, existing| existing.id.is_empty() || existing.id != *id);
            node.host_volumes.insert(name.clone(), info);
        });
    }
}
