//! The image store: manifests and configs as blobs by digest, each layer unpacked once, image names, and the container
//! root file systems (`roots`) that use them.
//!
//! The agent and its helper processes (`nomadd-image`) share the store through file locks. `lock` is held shared to add
//! or use data, and exclusively to remove it. `locks/DIGEST` is held exclusively to unpack that layer, or shared to
//! pull the image of that manifest; a pull therefore needs `lock` only at its start and end.
//!
//! Everything is written to a temporary path and renamed. A layer is valid only with its `about.json`. Layers from an
//! earlier boot that are not marked as synced may be torn (partly written) by a power failure and are removed when the
//! store is opened.

mod files;
mod gc;
mod lease;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::image::{self, Image, ImageError, Manifest};
use crate::reference::Reference;
use crate::wire::Platform;

pub use files::remove_tree;
pub use gc::{GcPolicy, GcStats};
pub use lease::PullLease;

/// The directories from which the store removes unknown entries.
const MANAGED_DIRECTORIES: [&str; 6] = ["layers", "blobs", "names", "locks", "tmp", "roots"];

/// A handle to an image store. Clones refer to the same store.
#[derive(Debug, Clone)]
pub struct ImageStore {
    root: PathBuf,
    boot_id: String,
}

/// A failed store operation.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file system operation failed.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A managed directory contains foreign files, which the store would remove.
    #[error(
        "{} is needed for the image store, but contains files of another program: move them, or change \
         client.alloc_dir",
        .0.display()
    )]
    ForeignFiles(PathBuf),
}

/// A lock that protects the store, an image, a layer or a volume from removal until it is dropped.
#[derive(Debug)]
pub struct StoreLock {
    file: File,
}

/// The metadata stored with a layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerMetadata {
    /// The total size of its files.
    pub bytes: u64,
    /// The number of files, directories and links.
    pub entries: u64,
    /// The host's boot ID when the layer was written.
    #[serde(rename = "boot")]
    pub boot_id: String,
}

/// The stored mapping from an image name to its manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameRecord {
    /// The full image reference.
    pub name: String,
    /// The manifest that the name refers to.
    pub manifest: Digest,
    /// The digest that the registry resolves the name to: the manifest or a multi-platform index. `None` for archives
    /// and for names written by earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "remote")]
    pub remote_digest: Option<Digest>,
}

impl StoreLock {
    /// Downgrades to a shared lock, which admits other users but no removal.
    fn downgrade(&self) -> io::Result<()> {
        Ok(rustix::fs::flock(&self.file, FlockOperation::LockShared)?)
    }
}

pub(crate) fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_owned();
    move |source| StoreError::Io { operation, path, source }
}

/// Returns the lock file name for a layer or manifest digest.
fn lock_name(digest: &Digest) -> String {
    format!("locks/{}", digest.hex())
}

/// Records an image's last use as the modification time of its name file.
fn touch(name_path: &Path) {
    let touched = File::options().write(true).open(name_path).and_then(|file| file.set_modified(SystemTime::now()));
    if let Err(error) = touched {
        tracing::debug!(%error, "cannot update an image's last-used time");
    }
}

impl ImageStore {
    /// Opens or creates a store. Data left incomplete by a power failure or a killed helper is moved to the trash
    /// (renamed aside in `tmp`) and deleted on a background thread, which may take minutes.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, StoreError> {
        let store = Self::from_existing(root);
        if let Some(path) = store.foreign_directory() {
            return Err(StoreError::ForeignFiles(path));
        }
        for name in ["", "volumes"].into_iter().chain(MANAGED_DIRECTORIES) {
            let path = store.root.join(name);
            let mut builder = fs::DirBuilder::new();
            builder.recursive(true).mode(0o700).create(&path).map_err(io_error("create", &path))?;
        }
        if let Some(store_lock) = store.try_lock_exclusive()? {
            store.trash_unsynced_layers();
            let trash = store.trash_partial_layers();
            if !trash.is_empty() {
                store_lock.downgrade().map_err(io_error("lock", &store.root))?;
                let remove = move || gc::empty_trash(&trash, store_lock);
                // If the thread cannot be started, the next garbage collection empties the trash.
                drop(std::thread::Builder::new().name("images".into()).spawn(remove));
            }
        }
        Ok(store)
    }

    /// Finds a non-empty managed directory in a location that was never a store. A store creates its lock file before
    /// anything else.
    fn foreign_directory(&self) -> Option<PathBuf> {
        if self.root.join("lock").exists() {
            return None;
        }
        let has_files = |path: &PathBuf| fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some());
        MANAGED_DIRECTORIES.iter().map(|name| self.root.join(name)).find(has_files)
    }

    /// Returns a handle to a store that `open` has already created.
    pub fn from_existing(root: impl Into<PathBuf>) -> Self {
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        Self { root: root.into(), boot_id: boot_id.trim().to_owned() }
    }

    /// Returns the store's directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Prevents all removal until the lock is dropped. Blocks while a removal is in progress.
    pub fn lock_shared(&self) -> Result<StoreLock, StoreError> {
        self.acquire_lock("lock", FlockOperation::LockShared)
    }

    /// Protects one image's stored manifest and its layers, including those not yet pulled, until the lock is dropped.
    /// The caller must hold a store lock and may release it afterwards.
    pub fn protect_image_from_gc(&self, manifest: &Digest) -> Result<StoreLock, StoreError> {
        self.acquire_lock(&lock_name(manifest), FlockOperation::LockShared)
    }

    /// Locks the store exclusively, or returns `None` if it is in use.
    fn try_lock_exclusive(&self) -> Result<Option<StoreLock>, StoreError> {
        self.try_lock("lock")
    }

    /// Locks a layer exclusively, blocking while another process unpacks it. The caller must hold a lock on the store
    /// or on an image that contains the layer.
    pub fn lock_layer(&self, digest: &Digest) -> Result<StoreLock, StoreError> {
        self.acquire_lock(&lock_name(digest), FlockOperation::LockExclusive)
    }

    /// Locks a named volume exclusively, blocking while another task creates it. The lock file is next to the volume,
    /// because `locks` is cleaned up with the layers.
    pub fn lock_volume(&self, name: &str) -> Result<StoreLock, StoreError> {
        self.acquire_lock(&format!("volumes/.{name}.lock"), FlockOperation::LockExclusive)
    }

    fn acquire_lock(&self, name: &str, operation: FlockOperation) -> Result<StoreLock, StoreError> {
        let file = self.open_lock_file(name)?;
        let locked = rustix::fs::flock(&file, operation);
        locked.map_err(|error| io_error("lock", &self.root.join(name))(error.into()))?;
        Ok(StoreLock { file })
    }

    /// Takes an exclusive lock, or returns `None` if it is held.
    fn try_lock(&self, name: &str) -> Result<Option<StoreLock>, StoreError> {
        let file = self.open_lock_file(name)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(StoreLock { file })),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(io_error("lock", &self.root.join(name))(error.into())),
        }
    }

    fn open_lock_file(&self, name: &str) -> Result<File, StoreError> {
        let path = self.root.join(name);
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        options.open(&path).map_err(io_error("open", &path))
    }

    /// Stores a manifest or config.
    pub fn put_blob(&self, bytes: &[u8]) -> Result<Digest, StoreError> {
        let digest = Digest::compute(bytes);
        files::write_atomic(&self.root.join("tmp"), &self.blob_path(&digest), bytes)?;
        Ok(digest)
    }

    /// Reads a manifest or config. Returns `None` if it is missing or does not match its digest.
    pub fn read_blob(&self, digest: &Digest) -> Option<Vec<u8>> {
        let bytes = files::read(&self.blob_path(digest), image::MAX_DOCUMENT_BYTES).ok()?;
        (Digest::compute(&bytes) == *digest).then_some(bytes)
    }

    fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.root.join("blobs").join(digest.hex())
    }

    fn layer_path(&self, digest: &Digest) -> PathBuf {
        self.root.join("layers").join(digest.hex())
    }

    /// Returns the directory with a layer's files.
    pub fn layer_dir(&self, digest: &Digest) -> PathBuf {
        self.layer_path(digest).join("fs")
    }

    /// Returns a layer's metadata, or `None` if the layer is missing.
    pub fn layer_metadata(&self, digest: &Digest) -> Option<LayerMetadata> {
        let bytes = files::read(&self.layer_path(digest).join("about.json"), 4096).ok()?;
        serde_json::from_slice(&bytes).ok()
    }

    /// Creates an empty directory to unpack a layer into. The caller must hold the layer's lock.
    pub fn begin_layer(&self, digest: &Digest) -> Result<PathBuf, StoreError> {
        let path = self.partial_layer_path(digest);
        remove_tree(&path).map_err(io_error("remove", &path))?;
        for path in [&path, &path.join("fs")] {
            fs::DirBuilder::new().mode(0o755).create(path).map_err(io_error("create", path))?;
        }
        Ok(path.join("fs"))
    }

    /// Commits an unpacked layer to the store. The caller must hold the layer's lock.
    pub fn finish_layer(&self, digest: &Digest, bytes: u64, entries: u64) -> Result<(), StoreError> {
        let (from, to) = (self.partial_layer_path(digest), self.layer_path(digest));
        let metadata = LayerMetadata { bytes, entries, boot_id: self.boot_id.clone() };
        let path = from.join("about.json");
        let text = serde_json::to_vec(&metadata).map_err(|error| io_error("write", &path)(error.into()))?;
        fs::write(&path, text).map_err(io_error("write", &path))?;
        remove_tree(&to).map_err(io_error("remove", &to))?;
        fs::rename(&from, &to).map_err(io_error("rename", &from))
    }

    /// Removes a partly unpacked layer.
    pub fn abandon_layer(&self, digest: &Digest) {
        if let Err(error) = remove_tree(&self.partial_layer_path(digest)) {
            tracing::warn!(%error, %digest, "cannot remove a partially unpacked layer");
        }
    }

    fn partial_layer_path(&self, digest: &Digest) -> PathBuf {
        self.root.join("tmp").join(digest.hex())
    }

    /// Syncs unsynced layers to disk and marks them, so that they survive a reboot.
    pub fn sync(&self, layers: &[Digest]) -> Result<(), StoreError> {
        let markers = layers.iter().map(|digest| self.layer_path(digest).join("synced"));
        let missing: Vec<PathBuf> = markers.filter(|path| !path.exists()).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let root = File::open(&self.root).map_err(io_error("open", &self.root))?;
        rustix::fs::syncfs(&root).map_err(|error| io_error("sync", &self.root)(error.into()))?;
        for path in missing {
            match File::create(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error("create", &path)(error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Points a name at an image, replacing any previous target.
    pub fn put_name_record(
        &self,
        reference: &Reference,
        manifest: Digest,
        remote_digest: Option<Digest>,
    ) -> Result<(), StoreError> {
        let record = NameRecord { name: reference.to_string(), manifest, remote_digest };
        let path = self.name_path(reference);
        let text = serde_json::to_vec(&record).map_err(|error| io_error("write", &path)(error.into()))?;
        files::write_atomic(&self.root.join("tmp"), &path, &text)
    }

    fn name_path(&self, reference: &Reference) -> PathBuf {
        self.root.join("names").join(Digest::compute(reference.to_string().as_bytes()).hex())
    }

    /// Returns the stored record of a name.
    pub fn read_name_record(&self, reference: &Reference) -> Option<NameRecord> {
        let text = files::read(&self.name_path(reference), 64 << 10).ok()?;
        serde_json::from_slice(&text).ok().filter(|record: &NameRecord| record.name == reference.to_string())
    }

    /// Returns the image with this name if it is complete, and updates its last use.
    pub fn find_image(&self, reference: &Reference, platform: &Platform) -> Result<Option<Image>, ImageError> {
        let Some(record) = self.read_name_record(reference) else { return Ok(None) };
        let found = self.image(&record.manifest, platform)?;
        if found.is_some() {
            touch(&self.name_path(reference));
        }
        Ok(found)
    }

    /// Returns the image of a manifest if it is complete.
    pub fn image(&self, manifest: &Digest, platform: &Platform) -> Result<Option<Image>, ImageError> {
        let Some(text) = self.read_blob(manifest) else { return Ok(None) };
        let parsed = Manifest::parse(&text)?;
        let Some(config) = parsed.config.as_ref().and_then(|config| self.read_blob(&config.digest)) else {
            return Ok(None);
        };
        let (config, _) = image::parse_config(&config, platform)?;
        let layers: Vec<Digest> = parsed.layers.iter().map(|layer| layer.digest).collect();
        if layers.iter().any(|layer| self.layer_metadata(layer).is_none()) {
            return Ok(None);
        }
        let layer_dirs = layers.iter().map(|layer| self.layer_dir(layer)).collect();
        Ok(Some(Image { manifest: *manifest, layers, layer_dirs, config }))
    }

    /// Returns the directory of a named volume. The name must have been validated.
    pub fn volume_dir(&self, name: &str) -> PathBuf {
        self.root.join("volumes").join(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn amd64() -> Platform {
        Platform { os: "linux".into(), architecture: "amd64".into(), variant: String::new() }
    }

    /// Puts an image of one layer into a store.
    fn add_image(store: &ImageStore, name: &str, bytes: u64) -> (Reference, Digest) {
        let layer = Digest::compute(name.as_bytes());
        fs::write(store.begin_layer(&layer).unwrap().join("file"), name).unwrap();
        store.finish_layer(&layer, bytes, 1).unwrap();
        let config = store.put_blob(format!("{{\"note\":{name:?}}}").as_bytes()).unwrap();
        let manifest = serde_json::json!({"schemaVersion": 2, "config": {"digest": config, "size": 1},
            "layers": [{"mediaType": "x.tar", "digest": layer, "size": 1}]});
        let manifest = store.put_blob(manifest.to_string().as_bytes()).unwrap();
        let reference = Reference::parse(name).unwrap();
        store.put_name_record(&reference, manifest, None).unwrap();
        (reference, layer)
    }

    #[test]
    fn image_is_found_only_while_complete() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path().join("images")).unwrap();
        let (reference, layer) = add_image(&store, "a", 1);
        let image = store.find_image(&reference, &amd64()).unwrap().unwrap();
        assert_eq!((image.layers, image.layer_dirs), (vec![layer], vec![store.layer_dir(&layer)]));
        assert_eq!(store.find_image(&Reference::parse("b").unwrap(), &amd64()).unwrap(), None);
        fs::remove_file(store.layer_path(&layer).join("about.json")).unwrap();
        assert_eq!(store.find_image(&reference, &amd64()).unwrap(), None);
    }

    #[test]
    fn a_directory_with_foreign_files_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let (foreign, unmanaged) = (directory.path().join("tmp"), directory.path().join("lost+found"));
        fs::create_dir(&foreign).unwrap();
        fs::write(foreign.join("photo"), "x").unwrap();
        assert!(matches!(ImageStore::open(directory.path()), Err(StoreError::ForeignFiles(path)) if path == foreign));
        assert!(foreign.join("photo").exists());
        // Entries outside the managed directories are allowed, as on a dedicated disk.
        fs::rename(&foreign, &unmanaged).unwrap();
        ImageStore::open(directory.path()).unwrap();
        ImageStore::open(directory.path()).unwrap();
        assert!(unmanaged.join("photo").exists());
    }

    #[test]
    fn torn_and_partial_layers_are_removed_at_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("images");
        let mut store = ImageStore::open(&root).unwrap();
        store.boot_id = "an earlier boot".to_owned();
        let (torn, torn_layer) = add_image(&store, "torn", 1);
        let (synced, synced_layer) = add_image(&store, "whole", 1);
        store.sync(&[synced_layer]).unwrap();
        store.begin_layer(&Digest::compute(b"unfinished")).unwrap();
        // Nothing is removed while a helper holds the store.
        let store_lock = store.lock_shared().unwrap();
        let store = ImageStore::open(&root).unwrap();
        assert!(store.find_image(&torn, &amd64()).unwrap().is_some());
        drop(store_lock);
        let store = ImageStore::open(&root).unwrap();
        // The background removal releases the store lock when it is done.
        rustix::fs::flock(store.open_lock_file("lock").unwrap(), FlockOperation::LockExclusive).unwrap();
        assert_eq!(store.find_image(&torn, &amd64()).unwrap(), None);
        assert!(!store.layer_path(&torn_layer).exists());
        assert!(store.find_image(&synced, &amd64()).unwrap().is_some());
        assert_eq!(fs::read_dir(root.join("tmp")).unwrap().count(), 0);
    }

    #[test]
    fn unused_images_are_removed_after_the_delay_or_oldest_first_above_the_size_limit() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path().join("images")).unwrap();
        let now = SystemTime::now();
        let images = ["a", "b", "c"].map(|name| add_image(&store, name, 100));
        let rootfs_record = crate::rootfs::RootfsRecord::create_for_test(&store, "task", &images[0].0, &amd64());
        for (age, (reference, _)) in [300, 200, 100].into_iter().zip(&images) {
            let file = File::options().write(true).open(store.name_path(reference)).unwrap();
            file.set_modified(now - Duration::from_secs(age)).unwrap();
        }
        let collect = |delay: Option<u64>, max: Option<u64>| {
            let policy = GcPolicy { delay: delay.map(Duration::from_secs), max_bytes: max };
            store.collect_garbage(&policy, now).unwrap().map(|collected| collected.removed_images)
        };
        let present = || images.each_ref().map(|(_, layer)| store.layer_dir(layer).exists());
        assert_eq!(collect(None, None), Some(0));
        assert_eq!(collect(Some(250), None), Some(0), "an image in use is kept");
        assert_eq!(collect(None, Some(250)), Some(1));
        assert_eq!(present(), [true, false, true]);
        let store_lock = store.lock_shared().unwrap();
        assert_eq!(collect(Some(0), None), None, "the store is locked");
        drop(store_lock);
        fs::remove_file(rootfs_record).unwrap();
        assert_eq!(collect(Some(50), None), Some(2));
        assert_eq!(present(), [false; 3]);
        assert_eq!(fs::read_dir(store.root.join("blobs")).unwrap().count(), 0);
    }

    #[test]
    fn store_users_do_not_wait_for_layer_removal() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path().join("images")).unwrap();
        let (_, layer) = add_image(&store, "a", 1);
        let policy = GcPolicy { delay: Some(Duration::ZERO), max_bytes: None };
        let (_, trash, _store_lock) = store.unlink_garbage(&policy, SystemTime::now()).unwrap().unwrap();
        assert!(!store.layer_dir(&layer).exists());
        rustix::fs::flock(store.open_lock_file("lock").unwrap(), FlockOperation::NonBlockingLockShared).unwrap();
        // The same layer can be unpacked again meanwhile.
        store.begin_layer(&layer).unwrap();
        assert!(trash[0].join("fs/file").exists());
        assert_eq!(
            store.collect_garbage(&policy, SystemTime::now()).unwrap(),
            None,
            "only one collection runs at a time"
        );
    }

    #[test]
    fn partial_layers_block_nothing_while_they_await_removal() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path().join("images")).unwrap();
        let layer = Digest::compute(b"unfinished");
        fs::write(store.begin_layer(&layer).unwrap().join("file"), "x").unwrap();
        let trash = store.trash_partial_layers();
        store.begin_layer(&layer).unwrap();
        assert!(trash[0].join("fs/file").exists());
        // If the agent is killed now, the next one empties the trash.
        let all_trash = store.trash_partial_layers();
        assert!(all_trash.len() == 2 && all_trash.contains(&trash[0]), "{all_trash:?}");
    }

    #[test]
    fn nothing_is_removed_while_store_records_are_unreadable() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("images");
        let store = ImageStore::open(&root).unwrap();
        let (reference, layer) = add_image(&store, "a", 1);
        let record = crate::rootfs::RootfsRecord::create_for_test(&store, "task", &reference, &amd64());
        let manifest = store.blob_path(&store.read_name_record(&reference).unwrap().manifest);
        let (metadata, backup) = (store.layer_path(&layer).join("about.json"), directory.path().join("aside"));
        let policy = GcPolicy { delay: Some(Duration::ZERO), max_bytes: None };
        for path in [record, store.name_path(&reference), manifest, metadata.clone()] {
            fs::rename(&path, &backup).unwrap();
            // A symlink loop exists but cannot be opened.
            std::os::unix::fs::symlink(&path, &path).unwrap();
            if path == metadata {
                ImageStore::open(&root).unwrap();
            } else {
                assert!(store.collect_garbage(&policy, SystemTime::now()).is_err(), "{}", path.display());
            }
            fs::rename(&backup, &path).unwrap();
            assert!(store.find_image(&reference, &amd64()).unwrap().is_some(), "{}", path.display());
        }
    }

    #[test]
    fn gc_delay_counts_from_the_release_of_the_last_rootfs() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path().join("images")).unwrap();
        let (reference, layer) = add_image(&store, "a", 1);
        crate::rootfs::RootfsRecord::create_for_test(&store, "task", &reference, &amd64());
        let name_file = File::options().write(true).open(store.name_path(&reference)).unwrap();
        name_file.set_modified(SystemTime::now() - Duration::from_secs(300)).unwrap();
        crate::rootfs::release(&store, "task").unwrap();
        let policy = GcPolicy { delay: Some(Duration::from_secs(200)), max_bytes: None };
        assert_eq!(store.collect_garbage(&policy, SystemTime::now()).unwrap().unwrap().removed_images, 0);
        assert!(store.layer_dir(&layer).exists());
    }
}
