//! Image garbage collection. Removes unused image names (references such as `redis:7`) by age, or least recently used
//! first when the layers exceed the size limit, and then the blobs and layers that no name or container root file
//! system refers to. Layers are first renamed into the store's `tmp` ("the trash") and deleted later. "Helpers" are the
//! `nomadd-image` processes that pull images.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use super::{ImageStore, NameRecord, StoreError, StoreLock, files, io_error, lock_name, remove_tree, touch};
use crate::digest::Digest;
use crate::image::{self, Manifest};
use crate::rootfs::RootfsRecord;

/// The name prefix of entries that await deletion.
const TRASH_PREFIX: &str = "gone.";
static NEXT_TRASH_ID: AtomicU64 = AtomicU64::new(0);

/// The garbage collection policy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcPolicy {
    /// How long an image is kept after its last use. `None` keeps it forever.
    pub delay: Option<Duration>,
    /// The size limit of all layers, if any. Images in use are kept regardless.
    pub max_bytes: Option<u64>,
}

/// The result of a garbage collection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcStats {
    /// The number of removed image names.
    pub removed_images: usize,
    /// The number of removed layers.
    pub removed_layers: usize,
    /// The total size of the remaining layers.
    pub remaining_bytes: u64,
}

struct NameEntry {
    path: PathBuf,
    manifest: Digest,
    last_used: SystemTime,
}

impl ImageStore {
    /// Removes unused data according to `policy`. Returns `None` if the store is in use, in which case the caller
    /// retries later.
    pub fn collect_garbage(&self, policy: &GcPolicy, now: SystemTime) -> Result<Option<GcStats>, StoreError> {
        let Some((stats, trash, store_lock)) = self.unlink_garbage(policy, now)? else { return Ok(None) };
        empty_trash(&trash, store_lock);
        Ok(Some(stats))
    }

    /// Unlinks garbage and returns the trash paths of removed and partial layers. Deleting those may take minutes, so
    /// the returned lock is shared: tasks can start, but no other collection can run.
    pub(super) fn unlink_garbage(
        &self,
        policy: &GcPolicy,
        now: SystemTime,
    ) -> Result<Option<(GcStats, Vec<PathBuf>, StoreLock)>, StoreError> {
        let Some(store_lock) = self.try_lock_exclusive()? else { return Ok(None) };
        let mut trash = self.trash_partial_layers();
        let mut stats = GcStats::default();
        let records = RootfsRecord::read_all(self)?;
        let locked = self.locked_digests()?;
        let in_use: BTreeSet<Digest> = records.iter().map(|record| record.manifest).chain(locked.clone()).collect();
        let mut names = self.read_names()?;
        // A killed pull cannot update its image's last use, so do it here.
        names.iter().filter(|name| locked.contains(&name.manifest)).for_each(|name| touch(&name.path));
        names.sort_by_key(|name| name.last_used);
        let (mut unused, mut retained): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| !in_use.contains(&name.manifest));
        let is_expired = |name: &NameEntry| {
            let age = now.duration_since(name.last_used).unwrap_or_default();
            policy.delay.is_some_and(|delay| age >= delay)
        };
        let mut evicted: Vec<NameEntry> = unused.extract_if(.., |name| is_expired(name)).collect();
        let live_set = |unused: &[NameEntry], retained: &[NameEntry]| -> Result<LiveSet, StoreError> {
            let manifests = unused.iter().chain(retained).map(|name| name.manifest).chain(in_use.iter().copied());
            self.reachable(manifests, records.iter().flat_map(|record| &record.layers))
        };
        let mut live = live_set(&unused, &retained)?;
        while policy.max_bytes.is_some_and(|max| self.total_bytes(&live.layers) > max) && !unused.is_empty() {
            evicted.push(unused.remove(0));
            live = live_set(&unused, &retained)?;
        }
        retained.append(&mut unused);
        for name in &evicted {
            fs::remove_file(&name.path).map_err(io_error("remove", &name.path))?;
            stats.removed_images += 1;
        }
        sweep(&self.root.join("blobs"), &live.blobs, |path| fs::remove_file(path))?;
        // Move layers to the trash first, so that a partly deleted layer is never used and can be pulled again.
        stats.removed_layers = sweep(&self.root.join("layers"), &live.layers, |path| {
            trash.push(self.move_to_trash(path)?);
            Ok(())
        })?;
        sweep(&self.root.join("locks"), &(&live.layers | &live.blobs), |path| fs::remove_file(path))?;
        stats.remaining_bytes = self.total_bytes(&live.layers);
        store_lock.downgrade().map_err(io_error("lock", &self.root))?;
        Ok(Some((stats, trash, store_lock)))
    }

    /// Updates the last use of all names of an image.
    pub(crate) fn mark_used(&self, manifest: &Digest) {
        let names = self.read_names().unwrap_or_default();
        names.iter().filter(|name| name.manifest == *manifest).for_each(|name| touch(&name.path));
    }

    /// Returns the locked digests: manifests being pulled and layers being unpacked. Requires the exclusive store lock.
    fn locked_digests(&self) -> Result<BTreeSet<Digest>, StoreError> {
        let directory = self.root.join("locks");
        let mut locked = BTreeSet::new();
        for entry in fs::read_dir(&directory).map_err(io_error("read", &directory))? {
            let path = entry.map_err(io_error("read", &directory))?.path();
            if let Some(digest) = digest_of(&path)
                && self.try_lock(&lock_name(&digest))?.is_none()
            {
                locked.insert(digest);
            }
        }
        Ok(locked)
    }

    fn read_names(&self) -> Result<Vec<NameEntry>, StoreError> {
        let directory = self.root.join("names");
        let mut names = Vec::new();
        for entry in fs::read_dir(&directory).map_err(io_error("read", &directory))? {
            let path = entry.map_err(io_error("read", &directory))?.path();
            let text = files::read_optional(&path, 64 << 10).map_err(io_error("read", &path))?;
            match text.and_then(|text| serde_json::from_slice::<NameRecord>(&text).ok()) {
                Some(NameRecord { manifest, .. }) => {
                    let last_used = fs::metadata(&path).and_then(|metadata| metadata.modified());
                    names.push(NameEntry { manifest, last_used: last_used.map_err(io_error("read", &path))?, path });
                }
                // The name file is invalid.
                None => remove_tree(&path).map_err(io_error("remove", &path))?,
            }
        }
        Ok(names)
    }

    fn reachable<'a>(
        &self,
        manifests: impl Iterator<Item = Digest>,
        extra_layers: impl Iterator<Item = &'a Digest>,
    ) -> Result<LiveSet, StoreError> {
        let mut live = LiveSet { blobs: BTreeSet::new(), layers: extra_layers.map(Digest::hex).collect() };
        for digest in manifests {
            live.blobs.insert(digest.hex());
            let path = self.blob_path(&digest);
            let text = files::read_optional(&path, image::MAX_DOCUMENT_BYTES).map_err(io_error("read", &path))?;
            let Some(Ok(manifest)) = text.map(|text| Manifest::parse(&text)) else { continue };
            live.blobs.extend(manifest.config.iter().map(|config| config.digest.hex()));
            live.layers.extend(manifest.layers.iter().map(|layer| layer.digest.hex()));
        }
        Ok(live)
    }

    fn total_bytes(&self, layers: &BTreeSet<String>) -> u64 {
        let digests = layers.iter().filter_map(|hex| Digest::parse(&format!("sha256:{hex}")).ok());
        digests.filter_map(|digest| self.layer_metadata(&digest)).map(|layer_metadata| layer_metadata.bytes).sum()
    }

    /// Moves unsynced layers from an earlier boot to the trash. Requires the exclusive store lock.
    pub(super) fn trash_unsynced_layers(&self) {
        let may_be_incomplete = |path: &Path| {
            // Keep the layer on a transient read error, such as too many open files, because it may be in use.
            let Ok(text) = files::read_optional(&path.join("about.json"), 4096) else { return false };
            let layer_metadata = text.and_then(|text| serde_json::from_slice::<super::LayerMetadata>(&text).ok());
            let is_earlier_boot = |boot: &str| !self.boot_id.is_empty() && boot != self.boot_id;
            layer_metadata
                .is_none_or(|layer_metadata| is_earlier_boot(&layer_metadata.boot_id) && !path.join("synced").exists())
        };
        let entries = fs::read_dir(self.root.join("layers")).into_iter().flatten().flatten();
        for path in entries.map(|entry| entry.path()).filter(|path| may_be_incomplete(path)) {
            if let Err(error) = self.move_to_trash(&path) {
                tracing::warn!(%error, path = %path.display(), "cannot remove a layer that may be incomplete after a crash");
            }
        }
    }

    /// Moves partial layers of killed helpers to the trash and returns all trash paths, including older ones. Requires
    /// the exclusive store lock.
    pub(super) fn trash_partial_layers(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.root.join("tmp")).into_iter().flatten().flatten();
        let is_trash = |entry: &fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(TRASH_PREFIX.as_bytes());
        let (trashed, partial): (Vec<_>, Vec<_>) = entries.partition(is_trash);
        let mut trash: Vec<PathBuf> = trashed.iter().map(fs::DirEntry::path).collect();
        for path in partial.iter().map(fs::DirEntry::path) {
            // Hold the lock during the move so that no helper restarts the layer. A layer that cannot be locked counts
            // as in use.
            let lock = digest_of(&path).map(|layer| self.try_lock(&lock_name(&layer)).ok().flatten());
            if matches!(lock, Some(None)) {
                continue;
            }
            match self.move_to_trash(&path) {
                Ok(trashed) => trash.push(trashed),
                // The layer was finished after the directory was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(%error, path = %path.display(), "cannot remove the files of an interrupted pull")
                }
            }
        }
        trash
    }

    /// Moves an entry to a unique trash path. Requires the exclusive store lock.
    fn move_to_trash(&self, path: &Path) -> io::Result<PathBuf> {
        loop {
            let trash_path =
                self.root.join("tmp").join(format!("{TRASH_PREFIX}{}", NEXT_TRASH_ID.fetch_add(1, Ordering::Relaxed)));
            if fs::symlink_metadata(&trash_path).is_err() {
                return fs::rename(path, &trash_path).map(|()| trash_path);
            }
        }
    }

    /// Removes partial layers of killed helpers, unless the store is in use.
    pub fn remove_partial_layers(&self) {
        if let Ok(Some(store_lock)) = self.try_lock_exclusive() {
            let trash = self.trash_partial_layers();
            if store_lock.downgrade().is_ok() {
                empty_trash(&trash, store_lock);
            }
        }
    }
}

/// Deletes trash entries, which may take minutes. The shared lock only excludes other collections. The next collection
/// deletes any leftovers.
pub(super) fn empty_trash(trash: &[PathBuf], _store_lock: StoreLock) {
    for path in trash {
        if let Err(error) = remove_tree(path) {
            tracing::warn!(%error, path = %path.display(), "cannot empty the image store's trash");
        }
    }
}

/// Parses the digest in the name of a store entry.
fn digest_of(path: &Path) -> Option<Digest> {
    Digest::parse(&format!("sha256:{}", path.file_name()?.to_str()?)).ok()
}

struct LiveSet {
    blobs: BTreeSet<String>,
    layers: BTreeSet<String>,
}

/// Removes the entries of a directory that are not in `live`, and returns their number.
fn sweep(
    directory: &Path,
    live: &BTreeSet<String>,
    mut remove: impl FnMut(&Path) -> io::Result<()>,
) -> Result<usize, StoreError> {
    let mut removed = 0;
    for entry in fs::read_dir(directory).map_err(io_error("read", directory))? {
        let entry = entry.map_err(io_error("read", directory))?;
        if entry.file_name().to_str().is_none_or(|name| !live.contains(name)) {
            remove(&entry.path()).map_err(io_error("remove", &entry.path()))?;
            removed += 1;
        }
    }
    Ok(removed)
}
