//! Dynamic host volumes: created by a plugin or registered from an existing path. A JSON record of each is persisted,
//! so that it is restored at each agent start.

mod external;
mod mkdir;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nomadd_model::HostVolume;

use crate::error::{Error, run_blocking};
use crate::lock::KeyedLock;
use crate::records::{RecordStore, create_private_dir};

/// The plugin of a volume that specifies none.
pub const DEFAULT_PLUGIN: &str = mkdir::ID;

/// The directories of host volumes and their plugins, and the node details that are passed to plugins.
#[derive(Clone, Debug)]
pub struct HostVolumeSettings {
    /// Where the agent stores its volume records.
    pub records_dir: PathBuf,
    /// Where plugins create volumes.
    pub volumes_dir: PathBuf,
    /// Where external plugins are installed.
    pub plugin_dir: PathBuf,
    /// The node's ID.
    pub node_id: String,
    /// The node's pool.
    pub node_pool: String,
}

/// The dynamic host volumes of this node.
#[derive(Debug)]
pub struct HostVolumes {
    settings: HostVolumeSettings,
    records: RecordStore,
    name_locks: KeyedLock,
}

impl HostVolumes {
    /// Creates the manager without accessing the disk.
    pub fn new(settings: HostVolumeSettings) -> Self {
        Self { records: RecordStore(settings.records_dir.clone()), settings, name_locks: KeyedLock::default() }
    }

    /// The versions of the working plugins, by ID. Failing ones are logged.
    pub async fn fingerprint(&self) -> BTreeMap<String, String> {
        let mut plugins = external::fingerprint_all(&self.settings).await;
        plugins.insert(mkdir::ID.to_owned(), mkdir::VERSION.to_owned());
        plugins
    }

    /// The persisted volumes of this node, whether or not they are available.
    pub async fn stored_volumes(&self) -> Result<Vec<HostVolume>, Error> {
        self.records.load().await
    }

    /// Creates, updates or registers a volume, and returns it with its path and capacity. A failure deletes nothing.
    pub async fn create(&self, volume: HostVolume) -> Result<HostVolume, Error> {
        let _guard = self.name_locks.lock(&volume.name).await;
        let stored = self.stored_volumes().await?;
        if let Some(duplicate) = stored.iter().find(|existing| existing.name == volume.name && existing.id != volume.id)
        {
            let HostVolume { name, id, .. } = duplicate;
            return Err(Error::Invalid(format!("this node already has a host volume named {name:?}, with ID {id}")));
        }
        self.provision(volume).await
    }

    /// Makes a persisted volume available again, as after a reboot. Returns `None` if it was deleted meanwhile.
    pub async fn restore(&self, volume: &HostVolume) -> Result<Option<HostVolume>, Error> {
        let _guard = self.name_locks.lock(&volume.name).await;
        let Some(volume) = self.records.get(&volume.id).await? else { return Ok(None) };
        self.provision(volume).await.map(Some)
    }

    /// Deletes a volume and its data. For a registered volume only the record is removed.
    pub async fn delete(&self, volume: HostVolume) -> Result<(), Error> {
        let _guard = self.name_locks.lock(&volume.name).await;
        let volume = self.records.get(&volume.id).await?.unwrap_or(volume);
        match volume.plugin_id.as_str() {
            "" => {}
            mkdir::ID => {
                let path = mkdir::path(&self.settings.volumes_dir, &volume);
                run_blocking(move || crate::mount::remove_tree(&path).map_err(Error::io("remove", &path))).await?;
            }
            _ => external::delete(&self.settings, &volume).await?,
        }
        self.records.remove(&volume.id).await
    }

    async fn provision(&self, mut volume: HostVolume) -> Result<HostVolume, Error> {
        if !volume.plugin_id.is_empty() {
            let directory = self.settings.volumes_dir.clone();
            run_blocking(move || require_mounted(&directory).and_then(|()| create_private_dir(&directory))).await?;
        }
        if volume.plugin_id == mkdir::ID {
            let path = mkdir::path(&self.settings.volumes_dir, &volume);
            let options = mkdir::Options::parse(&volume.parameters)?;
            (volume.host_path, volume.capacity_bytes) = (path.to_string_lossy().into_owned(), 0);
            run_blocking(move || options.create(&path).map_err(Error::io("create", &path))).await?;
        } else if !volume.plugin_id.is_empty() {
            (volume.host_path, volume.capacity_bytes) = external::create(&self.settings, &volume).await?;
        }
        let path = PathBuf::from(&volume.host_path);
        if !path.is_absolute() {
            return Err(Error::Invalid(format!("the volume's path {:?} is not absolute", volume.host_path)));
        }
        run_blocking(move || {
            require_mounted(&path)?;
            std::fs::metadata(&path).map(drop).map_err(Error::io("find the volume's path", &path))
        })
        .await?;
        volume.allocations.clear();
        if self.records.get(&volume.id).await?.as_ref() != Some(&volume) {
            self.records.put(&volume.id, volume.clone()).await?;
        }
        Ok(volume)
    }
}

/// Rejects a path whose file system is not mounted yet: a database would initialise itself in the empty directory.
fn require_mounted(path: &Path) -> Result<(), Error> {
    nomadd_runtime::mounts::missing_mount_error(path).map_or(Ok(()), |reason| Err(Error::Invalid(reason)))
}

#[cfg(test)]
mod tests;
