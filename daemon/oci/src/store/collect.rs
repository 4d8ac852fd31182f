//! What is removed from the store, and when: names that nothing uses, by their age or the oldest first when the layers
//! take too much room; then blobs and layers that no name and no root refers to.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use super::{Name, Store, StoreError, StoreLock, files, lock_name, remove_tree, system, touch};
use crate::digest::Digest;
use crate::image::{self, Manifest};
use crate::root::Record;

/// How the names begin of what was put away to be removed.
const TRASH_PREFIX: &str = "gone.";
static NEXT: AtomicU64 = AtomicU64::new(0);

/// When images go.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Policy {
    /// How long after its last use an image is kept; none is for ever.
    pub delay: Option<Duration>,
    /// How many bytes the layers may take; none is any number. What is in use stays all the same.
    pub max_bytes: Option<u64>,
}

/// What was removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Collected {
    /// Names of images.
    pub images: usize,
    /// Layers.
    pub layers: usize,
    /// Bytes of layers that stay.
    pub bytes: u64,
}

struct NameEntry {
    path: PathBuf,
    manifest: Digest,
    used: SystemTime,
}

impl Store {
    /// Removes what may go; none if somebody uses the store just now (then a later time will do).
    pub fn collect(&self, policy: &Policy, now: SystemTime) -> Result<Option<Collected>, StoreError> {
        let Some((collected, trash, hold)) = self.unlink_garbage(policy, now)? else { return Ok(None) };
        empty_trash(&trash, hold);
        Ok(Some(collected))
    }

    /// Takes out what may go, and answers where its layers are now, with what was left unfinished. Removing those may
    /// take minutes, in which tasks begin: the hold keeps from the store only who removes something, too.
    pub(super) fn unlink_garbage(
        &self,
        policy: &Policy,
        now: SystemTime,
    ) -> Result<Option<(Collected, Vec<PathBuf>, StoreLock)>, StoreError> {
        let Some(hold) = self.try_lock_exclusive()? else { return Ok(None) };
        let mut trash = self.trash_partial_layers();
        let mut collected = Collected::default();
        let records = Record::all(self)?;
        let locked = self.locked()?;
        let in_use: BTreeSet<Digest> = records.iter().map(|record| record.manifest).chain(locked.clone()).collect();
        let mut names = self.names()?;
        // A pull that is killed cannot note that its image was wanted until then.
        names.iter().filter(|name| locked.contains(&name.manifest)).for_each(|name| touch(&name.path));
        names.sort_by_key(|name| name.used);
        let (mut idle, mut kept): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| !in_use.contains(&name.manifest));
        let is_due = |name: &NameEntry| {
            let age = now.duration_since(name.used).unwrap_or_default();
            policy.delay.is_some_and(|delay| age >= delay)
        };
        let mut evicted: Vec<NameEntry> = idle.extract_if(.., |name| is_due(name)).collect();
        let live_set = |idle: &[NameEntry], kept: &[NameEntry]| -> Result<LiveSet, StoreError> {
            let manifests = idle.iter().chain(kept).map(|name| name.manifest).chain(in_use.iter().copied());
            self.reachable(manifests, records.iter().flat_map(|record| &record.layers))
        };
        let mut keeping = live_set(&idle, &kept)?;
        while policy.max_bytes.is_some_and(|max| self.bytes_of(&keeping.layers) > max) && !idle.is_empty() {
            evicted.push(idle.remove(0));
            keeping = live_set(&idle, &kept)?;
        }
        kept.append(&mut idle);
        for name in &evicted {
            fs::remove_file(&name.path).map_err(system("remove", &name.path))?;
            collected.images += 1;
        }
        sweep(&self.root.join("blobs"), &keeping.blobs, |path| fs::remove_file(path))?;
        // Half a layer is never one, and one that comes again is not unpacked there.
        collected.layers = sweep(&self.root.join("layers"), &keeping.layers, |path| {
            trash.push(self.move_to_trash(path)?);
            Ok(())
        })?;
        sweep(&self.root.join("locks"), &(&keeping.layers | &keeping.blobs), |path| fs::remove_file(path))?;
        collected.bytes = self.bytes_of(&keeping.layers);
        hold.share().map_err(system("lock", &self.root))?;
        Ok(Some((collected, trash, hold)))
    }

    /// Notes that an image was used until now, by whatever name.
    pub(crate) fn mark_used(&self, manifest: &Digest) {
        let names = self.names().unwrap_or_default();
        names.iter().filter(|name| name.manifest == *manifest).for_each(|name| touch(&name.path));
    }

    /// What somebody has the lock of: manifests of images that are pulled, and layers that are unpacked. To be called alone.
    fn locked(&self) -> Result<BTreeSet<Digest>, StoreError> {
        let directory = self.root.join("locks");
        let mut locked = BTreeSet::new();
        for entry in fs::read_dir(&directory).map_err(system("read", &directory))? {
            let path = entry.map_err(system("read", &directory))?.path();
            if let Some(digest) = digest_of(&path)
                && self.try_lock(&lock_name(&digest))?.is_none()
            {
                locked.insert(digest);
            }
        }
        Ok(locked)
    }

    fn names(&self) -> Result<Vec<NameEntry>, StoreError> {
        let directory = self.root.join("names");
        let mut names = Vec::new();
        for entry in fs::read_dir(&directory).map_err(system("read", &directory))? {
            let path = entry.map_err(system("read", &directory))?.path();
            let text = files::find(&path, 64 << 10).map_err(system("read", &path))?;
            match text.and_then(|text| serde_json::from_slice::<Name>(&text).ok()) {
                Some(Name { manifest, .. }) => {
                    let used = fs::metadata(&path).and_then(|metadata| metadata.modified());
                    names.push(NameEntry { manifest, used: used.map_err(system("read", &path))?, path });
                }
                // It names nothing.
                None => remove_tree(&path).map_err(system("remove", &path))?,
            }
        }
        Ok(names)
    }

    fn reachable<'a>(
        &self,
        manifests: impl Iterator<Item = Digest>,
        more: impl Iterator<Item = &'a Digest>,
    ) -> Result<LiveSet, StoreError> {
        let mut keep = LiveSet { blobs: BTreeSet::new(), layers: more.map(Digest::hex).collect() };
        for digest in manifests {
            keep.blobs.insert(digest.hex());
            let path = self.blob_path(&digest);
            let text = files::find(&path, image::MAX_DOCUMENT_BYTES).map_err(system("read", &path))?;
            let Some(Ok(manifest)) = text.map(|text| Manifest::read(&text)) else { continue };
            keep.blobs.extend(manifest.config.iter().map(|config| config.digest.hex()));
            keep.layers.extend(manifest.layers.iter().map(|layer| layer.digest.hex()));
        }
        Ok(keep)
    }

    fn bytes_of(&self, layers: &BTreeSet<String>) -> u64 {
        let digests = layers.iter().filter_map(|hex| Digest::parse(&format!("sha256:{hex}")).ok());
        digests.filter_map(|digest| self.layer_metadata(&digest)).map(|about| about.bytes).sum()
    }

    /// Puts layers of an earlier boot away that were not noted as synced. To be called alone.
    pub(super) fn trash_torn_layers(&self) {
        let is_torn = |path: &Path| {
            // What cannot be read now, as when too many files are open, may be in use.
            let Ok(text) = files::find(&path.join("about.json"), 4096) else { return false };
            let about = text.and_then(|text| serde_json::from_slice::<super::LayerMetadata>(&text).ok());
            let is_earlier = |boot: &str| !self.boot.is_empty() && boot != self.boot;
            about.is_none_or(|about| is_earlier(&about.boot) && !path.join("synced").exists())
        };
        let entries = fs::read_dir(self.root.join("layers")).into_iter().flatten().flatten();
        for path in entries.map(|entry| entry.path()).filter(|path| is_torn(path)) {
            if let Err(error) = self.move_to_trash(&path) {
                tracing::warn!(%error, path = %path.display(), "cannot remove a layer that may be incomplete after a crash");
            }
        }
    }

    /// Puts away what helpers that were killed left, and nothing of those that work; answers where that is, with what was
    /// put away before and is still there. To be called alone.
    pub(super) fn trash_partial_layers(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.root.join("tmp")).into_iter().flatten().flatten();
        let is_away = |entry: &fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(TRASH_PREFIX.as_bytes());
        let (away, left): (Vec<_>, Vec<_>) = entries.partition(is_away);
        let mut trash: Vec<PathBuf> = away.iter().map(fs::DirEntry::path).collect();
        for path in left.iter().map(fs::DirEntry::path) {
            // Held until the layer is away: nobody begins it anew meanwhile. What cannot be locked counts as somebody's.
            let lock = digest_of(&path).map(|layer| self.try_lock(&lock_name(&layer)).ok().flatten());
            if matches!(lock, Some(None)) {
                continue;
            }
            match self.move_to_trash(&path) {
                Ok(away) => trash.push(away),
                // A layer that was finished since the folder was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(%error, path = %path.display(), "cannot remove the files of an interrupted pull")
                }
            }
        }
        trash
    }

    /// Moves something to where nobody comes across it while it is removed, by a name that nothing has. To be called
    /// alone.
    fn move_to_trash(&self, path: &Path) -> io::Result<PathBuf> {
        loop {
            let away = self.root.join("tmp").join(format!("{TRASH_PREFIX}{}", NEXT.fetch_add(1, Ordering::Relaxed)));
            if fs::symlink_metadata(&away).is_err() {
                return fs::rename(path, &away).map(|()| away);
            }
        }
    }

    /// Removes what a helper that was killed left, unless somebody has the store just now.
    pub fn remove_partial_layers(&self) {
        if let Ok(Some(hold)) = self.try_lock_exclusive() {
            let trash = self.trash_partial_layers();
            if hold.share().is_ok() {
                empty_trash(&trash, hold);
            }
        }
    }
}

/// Removes what was put away, which may take minutes. The hold keeps from the store only who removes something, too.
/// What stays, or an agent that is killed leaves, goes the next time.
pub(super) fn empty_trash(trash: &[PathBuf], _hold: StoreLock) {
    for path in trash {
        if let Err(error) = remove_tree(path) {
            tracing::warn!(%error, path = %path.display(), "cannot empty the image store's trash");
        }
    }
}

/// The digest that a file or folder of the store is called by.
fn digest_of(path: &Path) -> Option<Digest> {
    Digest::parse(&format!("sha256:{}", path.file_name()?.to_str()?)).ok()
}

struct LiveSet {
    blobs: BTreeSet<String>,
    layers: BTreeSet<String>,
}

/// Removes the entries of a directory that are not to be kept.
fn sweep(
    directory: &Path,
    keep: &BTreeSet<String>,
    mut remove: impl FnMut(&Path) -> io::Result<()>,
) -> Result<usize, StoreError> {
    let mut removed = 0;
    for entry in fs::read_dir(directory).map_err(system("read", directory))? {
        let entry = entry.map_err(system("read", directory))?;
        if entry.file_name().to_str().is_none_or(|name| !keep.contains(name)) {
            remove(&entry.path()).map_err(system("remove", &entry.path()))?;
            removed += 1;
        }
    }
    Ok(removed)
}
