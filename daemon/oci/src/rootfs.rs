//! A container's root file system ("root" for short): an overlay of the image's layers with a writable upper directory,
//! or a copy of the layers on hosts without overlayfs.
//!
//! Each root lives in `roots/ID` of the store: `record.json` (which protects the image from garbage collection),
//! `upper`, `work` and `root`. The next agent releases roots that a killed agent left behind.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, UnmountFlags};
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::image::Image;
use crate::store::{ImageStore, StoreError, io_error, remove_tree};
use crate::wire;

/// The maximum length of a root's ID.
const MAX_ID_BYTES: usize = 240;

/// The root file system of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rootfs {
    /// The directory that becomes `/`.
    pub path: PathBuf,
    /// How the layers were combined.
    pub layer_mode: LayerMode,
}

/// The method of combining layers into a root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayerMode {
    /// An overlayfs mount.
    Overlay,
    /// A copy of the layers.
    Copy,
}

/// An error in creating or releasing a root.
#[derive(Debug, thiserror::Error)]
pub enum RootfsError {
    /// The ID is not a valid file name.
    #[error("{0:?} is not a valid name for a container's root file system")]
    InvalidId(String),
    /// A store operation failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Both the overlay mount and the copy failed.
    #[error(
        "this host cannot mount the image's layers with overlayfs ({overlay_error}), and copying them failed: {copy_error}"
    )]
    Layers {
        /// The overlay mount's error.
        overlay_error: io::Error,
        /// The copy's error.
        copy_error: String,
    },
    /// The root cannot be unmounted.
    #[error("cannot unmount {}", path.display())]
    Unmount {
        /// The mount point.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// The persisted record of a root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RootfsRecord {
    pub manifest: Digest,
    pub layers: Vec<Digest>,
}

impl RootfsRecord {
    /// Reads the records of all roots. An unreadable record is an error, because its image would otherwise count as
    /// unused.
    pub(crate) fn read_all(store: &ImageStore) -> Result<Vec<Self>, StoreError> {
        let roots = store.root().join("roots");
        let mut records = Vec::new();
        for entry in fs::read_dir(&roots).map_err(io_error("read", &roots))? {
            let path = entry.map_err(io_error("read", &roots))?.path();
            records.extend(Self::read(&path).map_err(io_error("read", &path))?);
        }
        Ok(records)
    }

    /// Reads the record in a root's directory. Returns `None` for a partly created or partly removed root.
    fn read(directory: &Path) -> io::Result<Option<Self>> {
        match fs::read(directory.join("record.json")) {
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    #[cfg(test)]
    pub(crate) fn create_for_test(
        store: &ImageStore,
        id: &str,
        reference: &crate::Reference,
        platform: &wire::Platform,
    ) -> PathBuf {
        let image = store.find_image(reference, platform).unwrap().unwrap();
        let path = store.root().join("roots").join(id);
        fs::create_dir(&path).unwrap();
        let record = Self { manifest: image.manifest, layers: image.layers };
        fs::write(path.join("record.json"), serde_json::to_vec(&record).unwrap()).unwrap();
        path.join("record.json")
    }
}

/// Creates a container's root file system, replacing any previous one. The caller must have held a store lock since it
/// found the image.
///
/// `helper` is the path of `nomadd-image`, used for copying. If `layer_mode` is `Copy`, no overlay is attempted.
pub fn create(
    store: &ImageStore,
    id: &str,
    image: &Image,
    helper: &Path,
    layer_mode: LayerMode,
) -> Result<Rootfs, RootfsError> {
    release(store, id)?;
    // A partial root would keep the image in use. If the cleanup fails, the next agent start repeats it.
    assemble(&rootfs_directory(store, id)?, image, helper, layer_mode).inspect_err(|_| drop(release(store, id)))
}

fn assemble(directory: &Path, image: &Image, helper: &Path, layer_mode: LayerMode) -> Result<Rootfs, RootfsError> {
    let create_directory = |path: &Path, mode| {
        let created = fs::DirBuilder::new().recursive(true).mode(mode).create(path);
        created.map_err(io_error("create", path))
    };
    let subpath = |name: &str| directory.join(name);
    create_directory(directory, 0o700)?;
    let record = RootfsRecord { manifest: image.manifest, layers: image.layers.clone() };
    let path = subpath("record.json");
    let text = serde_json::to_vec(&record).map_err(|error| io_error("write", &path)(error.into()))?;
    fs::write(&path, text).map_err(io_error("write", &path))?;
    for name in ["upper", "work", "root"] {
        create_directory(&subpath(name), 0o755)?;
    }
    let overlay_error = match layer_mode {
        LayerMode::Overlay => match mount_overlay(image, &subpath("upper"), &subpath("work"), &subpath("root")) {
            Ok(()) => return Ok(Rootfs { path: subpath("root"), layer_mode: LayerMode::Overlay }),
            Err(error) => error,
        },
        LayerMode::Copy => io::Error::other("it was not tried"),
    };
    if layer_mode == LayerMode::Overlay {
        tracing::warn!(error = %overlay_error, "cannot mount an image's layers with overlayfs; copying them instead");
    }
    let to = subpath("root");
    match copy_layers(image, helper, &to) {
        Ok(()) => Ok(Rootfs { path: to, layer_mode: LayerMode::Copy }),
        Err(copy_error) => Err(RootfsError::Layers { overlay_error, copy_error }),
    }
}

/// Removes the root of a finished container and updates its image's last use. A missing root is not an error.
pub fn release(store: &ImageStore, id: &str) -> Result<(), RootfsError> {
    let directory = rootfs_directory(store, id)?;
    let root = directory.join("root");
    unmount(&root)?;
    // Update the last use before removing the record, so that a concurrent garbage collection sees either the record or
    // the recent use.
    if let Ok(Some(record)) = RootfsRecord::read(&directory) {
        store.mark_used(&record.manifest);
    }
    Ok(remove_tree(&directory).map_err(io_error("remove", &directory))?)
}

/// Returns the directory that holds a container's root and its other files.
pub fn container_directory(store: &ImageStore, id: &str) -> Result<PathBuf, RootfsError> {
    rootfs_directory(store, id)
}

/// Lists the IDs of all roots.
pub fn list(store: &ImageStore) -> Vec<String> {
    let entries = fs::read_dir(store.root().join("roots")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

fn rootfs_directory(store: &ImageStore, id: &str) -> Result<PathBuf, RootfsError> {
    if matches!(id, "" | "." | "..") || id.len() > MAX_ID_BYTES || id.contains(['/', '\0']) {
        return Err(RootfsError::InvalidId(id.chars().take(100).collect()));
    }
    Ok(store.root().join("roots").join(id))
}

/// Mounts an overlay. Directories are passed as descriptors, because mount options are limited to 4095 bytes and treat
/// commas and colons specially.
fn mount_overlay(image: &Image, upper: &Path, work: &Path, root: &Path) -> io::Result<()> {
    let open = |path: &Path| -> io::Result<OwnedFd> {
        Ok(rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
    };
    let fd_path = |file: &OwnedFd| format!("/proc/self/fd/{}", file.as_raw_fd());
    let empty;
    // The kernel rejects duplicate lower directories, but images can repeat a layer. Its highest occurrence hides the
    // lower ones.
    let mut seen = BTreeSet::new();
    let lower = image.layer_dirs.iter().rev().filter(|path| seen.insert(*path));
    let mut layers: Vec<OwnedFd> = lower.map(|path| open(path)).collect::<io::Result<_>>()?;
    if layers.is_empty() {
        // An image without layers.
        empty = root.with_file_name("empty");
        fs::create_dir(&empty)?;
        layers.push(open(&empty)?);
    }
    // The overlay's root shows the upper directory's metadata, so copy it from the image.
    if let Some(top) = image.layer_dirs.last() {
        let metadata = fs::metadata(top)?;
        std::os::unix::fs::chown(upper, Some(metadata.uid()), Some(metadata.gid()))?;
        fs::set_permissions(upper, fs::Permissions::from_mode(metadata.mode() & 0o7777))?;
    }
    let (upper, work) = (open(upper)?, open(work)?);
    let lower: Vec<String> = layers.iter().map(fd_path).collect();
    let options = format!("lowerdir={},upperdir={},workdir={}", lower.join(":"), fd_path(&upper), fd_path(&work));
    let mount = |options: String| -> io::Result<()> {
        let options = std::ffi::CString::new(options)?;
        Ok(rustix::mount::mount("overlay", root, "overlay", MountFlags::empty(), Some(options.as_c_str()))?)
    };
    // `volatile` skips syncs, since the upper directory is discarded anyway. Kernels before 5.10 reject the option.
    mount(format!("{options},volatile")).or_else(|error| match error.raw_os_error() {
        Some(code) if code == rustix::io::Errno::INVAL.raw_os_error() => mount(options),
        _ => Err(error),
    })
}

fn copy_layers(image: &Image, helper: &Path, to: &Path) -> Result<(), String> {
    let request = wire::CopyRequest { layers: image.layer_dirs.clone(), to: to.to_owned() };
    let request = serde_json::to_string(&request).map_err(|error| error.to_string())?;
    let mut command = crate::locate::helper_command(helper);
    command.arg("copy").arg(request).stdin(Stdio::null());
    let output = command.output().map_err(|error| format!("cannot run {}: {error}", helper.display()))?;
    match output.status.success() {
        true => Ok(()),
        false => {
            let text = String::from_utf8_lossy(&output.stderr[..output.stderr.len().min(2000)]).trim().to_owned();
            Err(if text.is_empty() { output.status.to_string() } else { text })
        }
    }
}

/// Unmounts whatever is mounted at a path.
fn unmount(path: &Path) -> Result<(), RootfsError> {
    let device = |path: &Path| File::open(path).and_then(|file| file.metadata()).map(|metadata| metadata.dev());
    let Some(parent) = path.parent() else { return Ok(()) };
    while let (Ok(inner), Ok(outer)) = (device(path), device(parent)) {
        if inner == outer {
            break;
        }
        let flags = UnmountFlags::DETACH | UnmountFlags::NOFOLLOW;
        let unmount_error =
            |error: rustix::io::Errno| RootfsError::Unmount { path: path.to_owned(), source: error.into() };
        rustix::mount::unmount(path, flags).map_err(unmount_error)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::ImageConfig;

    #[test]
    fn failed_creation_leaves_no_rootfs() {
        let temp_dir = tempfile::tempdir().unwrap();
        let mut path = temp_dir.path().to_owned();
        while path.as_os_str().len() < 3850 {
            path.push("d".repeat(100));
        }
        let store = ImageStore::open(path).unwrap();
        // With the 4095-byte path limit, the directory can be created but no file in it.
        let id = "a".repeat(4090 - store.root().join("roots/").as_os_str().len());
        let (layers, layer_dirs, config) = (Vec::new(), Vec::new(), ImageConfig::default());
        let image = Image { manifest: Digest::compute(b""), layers, layer_dirs, config };
        let created = create(&store, &id, &image, Path::new("nomadd-image"), LayerMode::Copy);
        assert!(matches!(created, Err(RootfsError::Store(_))), "{created:?}");
        assert!(list(&store).is_empty());
    }
}
