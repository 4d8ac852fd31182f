//! The layout of the data directory, which is temporary for a development agent without `data_dir`.

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nomadd_client::config::images_dir;
use nomadd_config::Config;

/// The size limit of the small files in which the agent persists addresses of itself and its peers.
pub const MAX_STATE_FILE_BYTES: u64 = 1 << 20;

/// The agent's directories. A temporary data directory is removed on drop.
pub struct DataDirs {
    /// The server's data.
    pub server: PathBuf,
    /// The client's state.
    pub client_state: PathBuf,
    /// The allocations.
    pub allocations: PathBuf,
    /// Dynamic host volumes.
    pub host_volumes: PathBuf,
    /// The plugins that create them.
    pub host_volume_plugins: PathBuf,
    temporary: Option<TemporaryDir>,
}

/// A directory that is removed on drop, except for file systems mounted in it.
struct TemporaryDir(PathBuf);

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        if let Err(error) = nomadd_driver::remove_tree(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot remove the temporary directory completely");
        }
    }
}

impl DataDirs {
    /// The configured directories, with defaults below `root`.
    pub fn with_root(root: &Path, config: &Config) -> Self {
        let or_default =
            |configured: &Option<PathBuf>, name: &str| configured.clone().unwrap_or_else(|| root.join(name));
        Self {
            server: or_default(&config.server.data_dir, "server"),
            client_state: or_default(&config.client.state_dir, "client"),
            allocations: or_default(&config.client.alloc_dir, "alloc"),
            host_volumes: or_default(&config.client.host_volumes_dir, "host_volumes"),
            host_volume_plugins: or_default(&config.client.host_volume_plugin_dir, "host_volume_plugins"),
            temporary: None,
        }
    }

    /// The directories with persistent state. An agent that finds them empty starts from scratch, without its jobs,
    /// their files and container volumes.
    fn state_dirs(&self, config: &Config) -> Vec<PathBuf> {
        let volumes = images_dir(&self.allocations).join("volumes");
        let client_dirs = [self.allocations.clone(), self.client_state.clone(), volumes];
        let client_dirs = client_dirs.into_iter().filter(|_| config.client.enabled);
        client_dirs.chain(config.server.enabled.then(|| self.server.clone())).collect()
    }

    /// The old and new location of the container volumes, if a change of `client.alloc_dir` would strand them. Images
    /// and volumes are stored next to the allocation directory.
    fn stranded_volumes(&self, root: &Path) -> Option<(PathBuf, PathBuf)> {
        let [old_path, new_path] =
            [&root.join("alloc"), &self.allocations].map(|directory| images_dir(directory).join("volumes"));
        // Dot files there are the volumes' lock files.
        let is_volume = |entry: std::fs::DirEntry| !entry.file_name().as_encoded_bytes().starts_with(b".");
        let has_volumes = std::fs::read_dir(&old_path).ok()?.flatten().any(is_volume);
        (has_volumes && !new_path.exists()).then_some((old_path, new_path))
    }

    /// Creates the directories that are missing. An error names the one that failed.
    pub fn prepare(config: &Config) -> anyhow::Result<Self> {
        let temporary = match &config.data_dir {
            Some(_) => None,
            // Tasks of other users must be able to traverse it to reach their allocation.
            None => Some(
                tempfile::Builder::new()
                    .prefix("nomadd-dev-")
                    .permissions(std::fs::Permissions::from_mode(0o711))
                    .tempdir()
                    .map(|created| TemporaryDir(created.keep()))
                    .context("cannot create a temporary directory")?,
            ),
        };
        let root = temporary.as_ref().map(|created| created.0.as_path());
        let root = root.or(config.data_dir.as_deref()).unwrap_or(Path::new("."));
        let dirs = Self::with_root(root, config);
        for directory in dirs.state_dirs(config).iter().filter(|_| temporary.is_none()) {
            if let Some(missing) = nomadd_runtime::mounts::missing_mount_error(directory) {
                anyhow::bail!("cannot use the directory {}: {missing}", directory.display());
            }
        }
        if let Some((old_path, new_path)) = dirs.stranded_volumes(root).filter(|_| config.client.enabled) {
            anyhow::bail!(
                "container volumes are in {}, but with this client.alloc_dir they belong in {}; move the directory \
                 while no task uses them, or create an empty one to start without them",
                old_path.display(),
                new_path.display()
            );
        }
        let required = [
            // This comes first: missing parents get its mode, and tasks of other users must traverse them too.
            (config.client.enabled, &dirs.allocations),
            (config.server.enabled, &dirs.server),
            (config.client.enabled, &dirs.client_state),
        ];
        for (_, directory) in required.into_iter().filter(|(enabled, _)| *enabled) {
            let mode = if *directory == dirs.allocations { 0o711 } else { 0o700 };
            DirBuilder::new().recursive(true).mode(mode).create(directory).with_context(|| {
                format!("cannot create the directory {}; check data_dir and its permissions", directory.display())
            })?;
        }
        Ok(Self { temporary, ..dirs })
    }

    /// Whether the state is discarded when the agent exits.
    pub fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nomadd_config::{Interfaces, Mode};

    use super::*;

    #[test]
    fn a_new_data_dir_is_traversable_but_its_state_is_private() {
        let flags = ["data_dir = \"/data\"\nclient {\n  enabled = true\n}\n".to_owned()];
        let loaded = nomadd_config::load(Mode::Normal, &[], &flags, &Interfaces::default()).unwrap();
        let temporary = tempfile::tempdir().unwrap();
        let data = temporary.path().join("data");
        let mut config = Config { data_dir: Some(data.clone()), ..loaded.config };
        config.server.enabled = true;
        let dirs = DataDirs::prepare(&config).unwrap();
        let mode = |directory: &PathBuf| std::fs::metadata(directory).unwrap().permissions().mode() & 0o777;
        let modes = [&data, &dirs.allocations, &dirs.server, &dirs.client_state].map(mode);
        assert_eq!(modes, [0o711, 0o711, 0o700, 0o700]);
    }

    #[test]
    fn the_state_directories_include_container_volumes() {
        let flags = ["data_dir = \"/data\"\nclient {\n  enabled = true\n}\n".to_owned()];
        let config = nomadd_config::load(Mode::Normal, &[], &flags, &Interfaces::default()).unwrap().config;
        let state_dirs = DataDirs::with_root(Path::new("/data"), &config).state_dirs(&config);
        assert_eq!(state_dirs, ["/data/alloc", "/data/client", "/data/images/volumes"].map(PathBuf::from));
    }

    #[test]
    fn changing_alloc_dir_is_rejected_if_it_would_strand_container_volumes() {
        let flags = ["data_dir = \"/data\"\nclient {\n  enabled = true\n}\n".to_owned()];
        let mut config = nomadd_config::load(Mode::Normal, &[], &flags, &Interfaces::default()).unwrap().config;
        let temporary = tempfile::tempdir().unwrap();
        let [data, disk] = ["data", "disk"].map(|name| temporary.path().join(name));
        let (old_path, new_path) = (data.join("images/volumes"), disk.join("images/volumes"));
        std::fs::create_dir_all(&old_path).unwrap();
        std::fs::write(old_path.join(".db.lock"), "").unwrap();
        config.data_dir = Some(data);
        config.client.alloc_dir = Some(disk.join("alloc"));
        DataDirs::prepare(&config).unwrap();
        std::fs::create_dir(old_path.join("db")).unwrap();
        let error = DataDirs::prepare(&config).err().unwrap().to_string();
        assert!(error.contains(old_path.to_str().unwrap()) && error.contains(new_path.to_str().unwrap()), "{error}");
        std::fs::create_dir(disk.join("images")).unwrap();
        std::fs::rename(old_path, new_path).unwrap();
        DataDirs::prepare(&config).unwrap();
    }

    #[test]
    fn removing_a_temporary_directory_skips_mounts_in_it() {
        let directory = tempfile::tempdir().unwrap();
        let [mount_source, temporary] = ["share", "made"].map(|name| directory.path().join(name));
        let mount_point = temporary.join("alloc");
        std::fs::create_dir(&mount_source).unwrap();
        std::fs::create_dir_all(&mount_point).unwrap();
        std::fs::write(mount_source.join("kept"), "x").unwrap();
        if !Command::new("mount")
            .arg("--bind")
            .args([&mount_source, &mount_point])
            .status()
            .is_ok_and(|mounted| mounted.success())
        {
            return eprintln!("SKIPPED: nothing can be mounted here");
        }
        drop(TemporaryDir(temporary));
        assert!(Command::new("umount").arg(&mount_point).status().unwrap().success());
        assert!(mount_source.join("kept").exists());
    }
}
