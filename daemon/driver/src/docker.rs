//! The `docker` driver, also registered as `oci` and `podman`. It needs no Docker daemon: `nomadd_oci` manages the
//! images with the `nomadd-image` helper program, and each task's monitor process runs its container.
//!
//! `Docker::ensure_image` pulls a task's image and reports progress. `Docker::prepare` then creates the root file
//! system and builds the process specification.

mod binds;
mod capability;
mod devices;
mod files;
mod filesystem_mounts;
mod health;
mod lifecycle;
mod mounts;
mod seccomp;
mod settings;
mod spec;
mod user;
mod volume;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nomadd_oci::wire::{Recoverability, Request};
use nomadd_oci::{Credentials, Digest, Image, ImageStore, Limits, Platform, Progress, Puller, Secret, rootfs};
use nomadd_supervisor::{Handle, ProcessSpec, TaskHandleId};
pub use nomadd_taskconfig::docker::DRIVER_NAMES;
use nomadd_taskconfig::docker::image::ImageSource;
use nomadd_taskconfig::docker::keys;
use nomadd_text::error_chain;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use serde_json::Value;

pub use self::binds::bind_sources;
use crate::registry::PrepareError;
use crate::schema::ConfigReader;
use crate::task::TaskContext;

use lifecycle::ImageLifecycle;
pub use lifecycle::wrap_container;
pub use settings::DockerConfig;

/// The driver's name.
pub const NAME: &str = "docker";
/// The Docker version that the node reports, because job constraints compare against it.
pub const VERSION: &str = "28.0.0";

/// The docker driver, with its validated configuration.
#[derive(Debug)]
pub struct Docker {
    config: DockerConfig,
    puller: Result<Arc<Puller>, String>,
}

/// A message for a task event, such as pull progress or a health change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriverEvent {
    /// The event's message.
    pub message: String,
    /// The image reference in its short form.
    pub image: String,
}

impl Docker {
    /// Opens the image store in the given directory. Without a store or the image helper the driver is unavailable and
    /// reports why.
    pub fn new(config: &DockerConfig, image_directory: Option<&Path>) -> Self {
        let helper = nomadd_oci::locate::find_helper().map_err(|searched_paths| {
            nomadd_runtime::helper_binary::not_found_message("nomadd-image", &searched_paths)
        });
        if let (Err(message), Some(_)) = (&helper, image_directory) {
            tracing::warn!("containers and artifacts are unavailable: {message}");
        }
        let open = || -> Result<Arc<Puller>, String> {
            if !config.enabled {
                return Err("disabled".to_owned());
            }
            let Some(image_directory) = image_directory else { return Err(String::new()) };
            if !rustix::process::geteuid().is_root() {
                return Err("Driver must run as root".to_owned());
            }
            let store = ImageStore::open(image_directory).map_err(|error| error_chain(&error))?;
            Ok(Arc::new(Puller::new(helper?, store)))
        };
        Self { config: config.clone(), puller: open() }
    }

    /// Marks the driver unavailable because the host lacks something. An earlier reason is kept.
    pub fn disable(&mut self, reason: &str) {
        if self.puller.is_ok() {
            self.puller = Err(reason.to_owned());
        }
    }

    /// Returns why the driver is unavailable, or `None` if it is available.
    pub fn unavailable_reason(&self) -> Option<&str> {
        self.puller.as_ref().err().map(String::as_str)
    }

    /// The plugin's `pids_limit`, or 0 if it sets none.
    pub fn pids_limit(&self) -> u64 {
        self.config.pids_limit
    }

    /// Returns the node attributes that appear below `driver.docker`.
    pub fn attributes(&self) -> [(&'static str, String); 5] {
        [
            ("version", VERSION.to_owned()),
            ("os_type", "linux".to_owned()),
            ("privileged.enabled", self.config.allow_privileged.to_string()),
            ("volumes.enabled", self.config.volumes_enabled.to_string()),
            ("runtimes", "runc".to_owned()),
        ]
    }

    /// Pulls or loads a task's image, unless the local copy can be used. Progress goes to `emit`.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or the image cannot be fetched or unpacked.
    pub async fn ensure_image(
        &self,
        driver: &str,
        config: &Value,
        task_directory: &Path,
        mut emit: impl FnMut(DriverEvent),
    ) -> Result<Digest, PrepareError> {
        let puller = self.puller(driver)?;
        let reader = ConfigReader::from_interpolated(driver, &keys::KEYS, config)?;
        keys::reject_unsupported(&reader)?;
        let source = ImageSource::read(&reader)?;
        let platform = Platform::host();
        let image = source.reference.familiar_name();
        if !source.force_pull
            && let Some(manifest) = puller.find(&source.reference, &platform).await
        {
            return Ok(manifest);
        }
        let (store, reference) = (puller.store().root().to_owned(), source.reference.to_string());
        let limits = Limits::default();
        let (request, archive, operation) = match &source.load {
            Some(path) => {
                emit(DriverEvent { message: "Loading image".to_owned(), image: image.clone() });
                let archive = open_file(task_directory, path).map_err(|error| {
                    image_error("load", &image, format!("{path:?}: {error}"), Recoverability::Unrecoverable)
                })?;
                (Request::Load { store, reference, platform, limits }, Some(archive), "load")
            }
            None => {
                emit(DriverEvent { message: "Downloading image".to_owned(), image: image.clone() });
                let credentials = Credentials {
                    task_auth: source.task_auth.map(|(user, password)| (user, Secret(password))),
                    file: self.config.auth_file.clone(),
                    helper: self.config.auth_helper.clone(),
                    soft_fail: source.auth_soft_fail,
                };
                let mut registry_access = self.config.registry_access(source.reference.registry());
                if source.insecure {
                    registry_access.insecure.push(source.reference.registry().to_owned());
                }
                let idle_timeout = self.config.pull_activity_timeout.as_millis();
                let idle_timeout_ms = u64::try_from(idle_timeout).unwrap_or(u64::MAX);
                (
                    Request::Pull {
                        store,
                        reference,
                        platform,
                        credentials,
                        access: registry_access,
                        idle_timeout_ms,
                        limits,
                    },
                    None,
                    "pull",
                )
            }
        };
        let mut progress = ProgressReporter::new(image.clone());
        let max_duration = source.timeout.unwrap_or(self.config.image_pull_timeout);
        let pull = puller.pull(&request, archive, source.force_pull, max_duration, |pull_progress| {
            if let Some(event) = progress.event_for(pull_progress) {
                emit(event);
            }
        });
        pull.await.map_err(|error| image_error(operation, &image, error_chain(&error), error.recoverability()))
    }

    /// Creates a fresh root file system from a pulled image. Returns the process specification and the container's
    /// directory. Blocks.
    pub fn prepare(&self, driver: &str, mut task: TaskContext) -> Result<(ProcessSpec, PathBuf), PrepareError> {
        let puller = self.puller(driver)?;
        let store = puller.store();
        let config = std::mem::take(&mut task.config);
        let config = ConfigReader::from_interpolated(driver, &keys::KEYS, &config)?;
        keys::reject_unsupported(&config)?;
        let name = config.string("image");
        let collected_error =
            || image_error("find", &name, "it was just garbage collected".to_owned(), Recoverability::Recoverable);
        let host_error =
            |error: &dyn std::error::Error| image_error("use", &name, error_chain(error), Recoverability::Recoverable);
        let store_lock = store.lock_shared().map_err(|error| host_error(&error))?;
        let digest = task.image.take().ok_or_else(collected_error)?;
        let image: Image =
            store.image(&digest, &Platform::host()).map_err(|error| host_error(&error))?.ok_or_else(collected_error)?;
        let container_id = task.id.cgroup_name();
        filesystem_mounts::unmount_all(store, &container_id).map_err(|error| host_error(&error))?;
        let rootfs = rootfs::create(store, &container_id, &image, puller.image_helper(), rootfs::LayerMode::Overlay);
        let rootfs = rootfs.map_err(|error| host_error(&error))?;
        drop(store_lock);
        let (plugin_config, image_helper, root) = (&self.config, puller.image_helper(), rootfs.path.as_path());
        let spec = spec::SpecInputs {
            plugin_config,
            store,
            image_helper,
            config: &config,
            image: &image.config,
            rootfs: root,
        };
        let process = spec.build(task).inspect_err(|_| self.release_container(&container_id))?;
        Ok((process, rootfs.path.parent().unwrap_or(&rootfs.path).to_owned()))
    }

    /// Returns the directory that holds a task's root file system and related files.
    fn container_directory(&self, id: &TaskHandleId) -> Option<PathBuf> {
        let puller = self.puller.as_ref().ok()?;
        rootfs::container_directory(puller.store(), &id.cgroup_name()).ok()
    }

    /// Wraps the handle of a container that was adopted after an agent restart.
    pub fn recover_task(&self, id: &TaskHandleId, handle: Handle) -> Handle {
        match self.container_directory(id) {
            Some(directory) => wrap_container(handle, directory),
            None => handle,
        }
    }

    /// Runs the image's health check for as long as the container runs, and emits health changes.
    pub async fn monitor(
        &self,
        id: &TaskHandleId,
        handle: &Handle,
        env: impl FnOnce() -> BTreeMap<String, String>,
        emit: impl FnMut(DriverEvent),
    ) {
        let Some(directory) = self.container_directory(id) else { return std::future::pending().await };
        let lifecycle = ImageLifecycle::read(&directory).await;
        health::watch(handle, &lifecycle, env, emit).await;
    }

    /// Removes the root file system of a task that has exited. Blocks.
    pub fn destroy_task(&self, id: &TaskHandleId) {
        self.release_container(&id.cgroup_name());
    }

    fn release_container(&self, container_id: &str) {
        let Ok(puller) = &self.puller else { return };
        if let Err(error) = filesystem_mounts::unmount_all(puller.store(), container_id) {
            // The root file system is kept too, so that the next `remove_orphans` retries.
            tracing::warn!(%error, container_id, "cannot unmount a container's volume");
        } else if let Err(error) = rootfs::release(puller.store(), container_id) {
            tracing::warn!(error = error_chain(&error), container_id, "cannot remove a container's root file system");
        }
    }

    /// Removes root file systems that belong neither to `tasks` nor to another agent's allocation. Blocks.
    pub fn remove_orphans(&self, tasks: &[TaskHandleId], belongs_to_other_agent: impl Fn(&str) -> bool) {
        let Ok(puller) = &self.puller else { return };
        let task_ids: std::collections::BTreeSet<String> = tasks.iter().map(TaskHandleId::cgroup_name).collect();
        let is_orphan =
            |id: &String| !task_ids.contains(id) && !id.split('.').next().is_some_and(&belongs_to_other_agent);
        for id in rootfs::list(puller.store()).into_iter().filter(is_orphan) {
            self.release_container(&id);
        }
    }

    /// Removes images that have been unused for `image_delay` or exceed the disk limit. Blocks.
    pub fn collect_expired_images(&self) {
        self.collect_images(self.config.image_delay);
    }

    /// Removes all unused images, regardless of their age. Blocks.
    pub fn collect_all_unused_images(&self) {
        self.collect_images(Duration::ZERO);
    }

    fn collect_images(&self, delay: Duration) {
        let Ok(puller) = &self.puller else { return };
        let delay = self.config.remove_images.then_some(delay);
        let policy = nomadd_oci::store::GcPolicy { delay, max_bytes: self.config.image_disk_limit };
        match puller.store().collect_garbage(&policy, SystemTime::now()) {
            Ok(Some(collected)) if collected.removed_images + collected.removed_layers > 0 => {
                tracing::info!(
                    images = collected.removed_images,
                    layers = collected.removed_layers,
                    "removed unused images"
                );
            }
            // Nothing was removed, or the store is locked; the next run retries.
            Ok(_) => {}
            Err(error) => tracing::warn!(error = error_chain(&error), "image garbage collection failed"),
        }
    }

    fn puller(&self, driver: &str) -> Result<&Arc<Puller>, PrepareError> {
        self.puller.as_ref().map_err(|_| PrepareError::NoDriver { driver: driver.to_owned(), hint: None })
    }
}

/// Opens a file that a job names. As in Nomad, it is looked up in `local` first and then in the task directory. A path
/// that starts with `alloc/` or `../alloc/` is also looked up in the shared directory. The kernel keeps each lookup
/// beneath its directory.
fn open_file(task_directory: &Path, path: &str) -> std::io::Result<File> {
    let task_paths = [Path::new("local").join(path), PathBuf::from(path)].map(|path| (task_directory.to_owned(), path));
    let shared = path.strip_prefix("../").unwrap_or(path).strip_prefix("alloc/");
    let shared = shared.map(|path| (task_directory.with_file_name("alloc"), PathBuf::from(path)));
    let mut found = Err(std::io::ErrorKind::NotFound.into());
    for (root, path) in task_paths.into_iter().chain(shared) {
        found = found.or_else(|_| find_beneath(&root, &path));
    }
    reopen_regular_file(found?)
}

/// Reopens an `O_PATH` handle for reading if it is a regular file. Jobs and images can supply device nodes, and merely
/// opening one can have effects: a watchdog resets the host.
fn reopen_regular_file(path_handle: File) -> std::io::Result<File> {
    match path_handle.metadata()?.is_file() {
        true => File::open(format!("/proc/self/fd/{}", path_handle.as_raw_fd())),
        false => Err(std::io::Error::other("it is not a regular file")),
    }
}

fn find_beneath(root: &Path, path: &Path) -> std::io::Result<File> {
    let root = rustix::fs::openat(CWD, root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    Ok(File::from(open_at(&root, path, OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::BENEATH)?))
}

/// Opens `path` relative to `root`, restricting symbolic links as `resolve_flags` specifies.
fn open_at(root: &OwnedFd, path: &Path, flags: OFlags, resolve_flags: ResolveFlags) -> rustix::io::Result<OwnedFd> {
    let open = || rustix::fs::openat2(root, path, flags, Mode::empty(), resolve_flags | ResolveFlags::NO_MAGICLINKS);
    // `openat2` returns `EAGAIN` if anything on the host was renamed during the lookup.
    let mut found = open();
    for _ in 0..16 {
        if !matches!(found, Err(Errno::AGAIN | Errno::INTR)) {
            break;
        }
        found = open();
    }
    found
}

fn image_error(operation: &'static str, image: &str, reason: String, recoverability: Recoverability) -> PrepareError {
    let reason = nomadd_text::without_errno(&reason).into_owned();
    PrepareError::Image {
        operation,
        image: image.to_owned(),
        reason,
        recoverable: recoverability == Recoverability::Recoverable,
    }
}

/// Rate-limits the progress events of a pull. Short pulls emit none.
struct ProgressReporter {
    image: String,
    started_at: std::time::Instant,
    reported_at: std::time::Instant,
}

/// The minimum time before the first progress event, and between two events.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

impl ProgressReporter {
    fn new(image: String) -> Self {
        let now = std::time::Instant::now();
        Self { image, started_at: now, reported_at: now }
    }

    fn event_for(&mut self, progress: Progress) -> Option<DriverEvent> {
        // The interval grows with the elapsed time, so that a long pull does not displace all other task events.
        let is_due = self.reported_at.elapsed() >= PROGRESS_INTERVAL.max((self.reported_at - self.started_at) / 2);
        if !is_due {
            return None;
        }
        self.reported_at = std::time::Instant::now();
        let Progress { layers, layers_done, bytes, bytes_done } = progress;
        let (done, total) = (bytes_done >> 20, bytes >> 20);
        let message = format!("Image pull progress: {layers_done} of {layers} layers ({done} of {total} MiB)");
        Some(DriverEvent { message, image: self.image.clone() })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn open_file_is_confined_to_the_task_and_shared_directories() {
        let allocation = std::env::temp_dir().join(format!("nomadd-files-{}", std::process::id()));
        let task = allocation.join("web");
        for (path, text) in [("web/local/a", "own"), ("web/b", "beside"), ("alloc/data/c", "shared"), ("db/d", "other")]
        {
            let path = allocation.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        std::os::unix::fs::symlink(allocation.join("db/d"), allocation.join("alloc/link")).unwrap();
        let read = |path: &str| {
            let mut text = String::new();
            open_file(&task, path).ok()?.read_to_string(&mut text).ok().map(|_| text)
        };
        let found = ["a", "b", "alloc/data/c", "../alloc/data/c"].map(|path| read(path).unwrap());
        assert_eq!(found, ["own", "beside", "shared", "shared"]);
        for path in
            ["../db/d", "alloc/../db/d", "../alloc/../db/d", "alloc/link", "alloc/data", "alloc/none", "/etc/hostname"]
        {
            assert_eq!(read(path), None, "{path}");
        }
        // Opening a socket fails with a different error.
        let _socket = std::os::unix::net::UnixListener::bind(allocation.join("alloc/socket")).unwrap();
        assert_eq!(open_file(&task, "alloc/socket").unwrap_err().to_string(), "it is not a regular file");
        std::fs::remove_dir_all(allocation).unwrap();
    }
}
