//! The directories of CSI plugins, and the plugins as the node advertises them.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use nomadd_volume::csi::{Plugin, PluginRole};
use nomadd_volume::{escape_path_component, mount};

use crate::storage::{Storage, StorageError};

impl Storage {
    /// The directory in which one instance of a plugin creates its socket.
    pub(crate) fn socket_dir(&self, instance: &str) -> PathBuf {
        self.csi_dir.join("plugins").join(escape_path_component(instance))
    }

    /// A number that is higher for an instance that starts later.
    pub(crate) fn next_generation(&self) -> u64 {
        self.generation_counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Creates an empty socket directory. A container may write to it as any user; its parent keeps the host's users
    /// out.
    pub(crate) async fn create_socket_dir(&self, instance: &str) -> Result<(), StorageError> {
        // A socket of an earlier run would keep the plugin from listening.
        self.run_io("create", self.socket_dir(instance), |path| {
            mount::remove_tree(path)?;
            create_private_dir(path)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o777))
        })
        .await
    }

    pub(crate) async fn remove_socket_dir(&self, instance: &str) -> Result<(), StorageError> {
        self.run_io("remove", self.socket_dir(instance), mount::remove_tree).await
    }

    /// Creates a node plugin's base directory, in which it mounts volumes, such that its mounts reach the host.
    pub(crate) async fn create_base_dir(&self, plugin_id: &str) -> Result<(), StorageError> {
        let _guard = self.base_dirs_lock.lock().await;
        let create = |path: &Path| create_private_dir(path).and_then(|()| mount::make_shared(path));
        self.run_io("create a shared mount at", self.volume_publisher.base_dir(plugin_id), create).await
    }

    /// Removes the shared mounts that no plugin or volume needs any more. For a client that stops with all its tasks.
    pub async fn release_base_dirs(&self) {
        let _guard = self.base_dirs_lock.lock().await;
        let release = |root: &Path| {
            let mount_points = mount::mounts_below(root)?;
            let is_unused = |base: &Path| {
                !mount_points.iter().any(|mount_point| mount_point != base && mount_point.starts_with(base))
            };
            mount_points
                .iter()
                .filter(|mount_point| mount_point.parent() == Some(root) && is_unused(mount_point))
                .try_for_each(|mount_point| mount::unmount(mount_point))
        };
        if let Err(error) = self.run_io("remove the mounts in", self.csi_dir.join("node"), release).await {
            tracing::warn!(%error, "cannot unmount a CSI plugin's directory");
        }
    }

    /// Adds or replaces an instance of a plugin; `None` removes it.
    pub(crate) fn set_plugin(&self, instance: &str, plugin: Option<Plugin>) {
        match plugin {
            Some(plugin) => self.plugins.insert(instance, plugin),
            None => self.plugins.remove(instance),
        }
        self.node.change_and_reregister(|node| {
            node.csi_controller_plugins = self.plugins.advertised(PluginRole::Controller);
            node.csi_node_plugins = self.plugins.advertised(PluginRole::Node);
        });
    }

    async fn run_io(
        &self,
        action: &'static str,
        path: PathBuf,
        work: impl FnOnce(&Path) -> std::io::Result<()> + Send + 'static,
    ) -> Result<(), StorageError> {
        let work = move || work(&path).map_err(StorageError::io(action, &path));
        self.runtime.blocking_pool.run(work).await.unwrap_or(Err(StorageError::ShuttingDown))
    }
}

fn create_private_dir(path: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
