//! A lease on an image that is being pulled. It protects the image's layers without locking the store, so garbage
//! collection does not wait for a slow registry. After an interrupted pull, finished layers are kept as long as an
//! unused image would be, and the next pull reuses them.
//!
//! A *name* is the store's record that points a reference (a tag or a digest) at an image.

use std::fs;

use super::{ImageStore, StoreError, StoreLock, touch};
use crate::digest::Digest;
use crate::reference::Reference;

/// An image that is being pulled.
#[derive(Debug)]
pub struct PullLease {
    store: ImageStore,
    manifest: Digest,
    /// A digest-only reference, because no tag may refer to an incomplete image.
    name: Reference,
    gc_lock: StoreLock,
}

impl ImageStore {
    /// Starts a pull. `reference` is any name in the image's repository; `config` and `manifest` are the bytes that the
    /// registry sent.
    pub fn begin_pull(&self, reference: &Reference, config: &[u8], manifest: &[u8]) -> Result<PullLease, StoreError> {
        let _store_lock = self.lock_shared()?;
        self.put_blob(config)?;
        let manifest = self.put_blob(manifest)?;
        let gc_lock = self.protect_image_from_gc(&manifest)?;
        let name = reference.with_digest(manifest);
        if self.read_name_record(&name).is_none() {
            self.put_name_record(&name, manifest, None)?;
        }
        Ok(PullLease { store: self.clone(), manifest, name, gc_lock })
    }
}

impl PullLease {
    /// The digest of its manifest.
    pub fn manifest(&self) -> Digest {
        self.manifest
    }

    /// Updates the image's last use, so that its finished layers are kept for the garbage collection delay.
    pub fn renew(&self) {
        touch(&self.store.name_path(&self.name));
    }

    /// Gives the complete image its requested name. `remote_digest` is the digest that the registry resolves that name
    /// to. The returned lock protects the image.
    pub fn finish(self, reference: &Reference, remote_digest: Digest) -> Result<StoreLock, StoreError> {
        let _store_lock = self.store.lock_shared()?;
        self.store.put_name_record(reference, self.manifest, Some(remote_digest))?;
        // The temporary digest-only name would keep the image after its tag moves. A name with a remote digest was
        // requested explicitly and stays.
        if self.store.read_name_record(&self.name).is_some_and(|name| name.remote_digest.is_none()) {
            // Another pull may have removed it. Garbage collection removes any leftover.
            drop(fs::remove_file(self.store.name_path(&self.name)));
        }
        Ok(self.gc_lock)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::store::GcPolicy;
    use crate::wire::Platform;

    /// Starts a pull of an image with these layers.
    fn start_pull(store: &ImageStore, reference: &Reference, layers: &[Digest]) -> PullLease {
        let descriptor = |digest: &Digest| serde_json::json!({"mediaType": "x.tar", "digest": digest, "size": 1});
        let layers: Vec<_> = layers.iter().map(descriptor).collect();
        let config = descriptor(&Digest::compute(b"{}"));
        let manifest = serde_json::json!({"schemaVersion": 2, "config": config, "layers": layers});
        store.begin_pull(reference, b"{}", manifest.to_string().as_bytes()).unwrap()
    }

    /// Runs garbage collection with a delay of `seconds` and returns the number of removed names.
    fn run_gc(store: &ImageStore, seconds: u64) -> usize {
        let policy = GcPolicy { delay: Some(Duration::from_secs(seconds)), max_bytes: None };
        store.collect_garbage(&policy, SystemTime::now()).unwrap().expect("the store is not locked").removed_images
    }

    #[test]
    fn an_image_being_pulled_survives_garbage_collection() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path().join("images")).unwrap();
        let [first, second] = ["first", "second"].map(|text| Digest::compute(text.as_bytes()));
        let reference = Reference::parse("a").unwrap();
        let lease = start_pull(&store, &reference, &[first, second]);
        store.begin_layer(&first).unwrap();
        store.finish_layer(&first, 1, 1).unwrap();
        let lock = store.lock_layer(&second).unwrap();
        store.begin_layer(&second).unwrap();
        assert_eq!(run_gc(&store, 0), 0);
        let is_stored = |name: &Reference| store.find_image(name, &Platform::host()).unwrap().is_some();
        let by_digest = reference.with_digest(lease.manifest());
        assert!(!is_stored(&by_digest) && !is_stored(&reference), "the image is incomplete");
        store.finish_layer(&second, 1, 1).unwrap();
        drop(lock);
        assert!(is_stored(&by_digest));
        let gc_lock = lease.finish(&reference, Digest::compute(b"index")).unwrap();
        assert!(is_stored(&reference) && !is_stored(&by_digest));
        assert_eq!(run_gc(&store, 0), 0, "the lock protects the image until it is synced");
        drop(gc_lock);
        assert_eq!(run_gc(&store, 0), 1);
        for subdirectory in ["layers", "blobs", "locks"] {
            assert_eq!(fs::read_dir(store.root().join(subdirectory)).unwrap().count(), 0, "{subdirectory}");
        }
    }

    #[test]
    fn layers_of_a_killed_pull_are_retained_for_the_gc_delay() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path().join("images")).unwrap();
        let [first, second] = ["first", "second"].map(|text| Digest::compute(text.as_bytes()));
        let lease = start_pull(&store, &Reference::parse("a").unwrap(), &[first, second]);
        store.begin_layer(&first).unwrap();
        store.finish_layer(&first, 1, 1).unwrap();
        let name_file = File::options().write(true).open(store.name_path(&lease.name)).unwrap();
        name_file.set_modified(SystemTime::now() - Duration::from_secs(300)).unwrap();
        // A collection during the pull updates the last use, because a killed pull process cannot.
        assert_eq!(run_gc(&store, 200), 0);
        drop(lease);
        assert_eq!(run_gc(&store, 200), 0);
        assert!(store.layer_metadata(&first).is_some());
        assert_eq!(run_gc(&store, 0), 1);
        assert!(store.layer_metadata(&first).is_none());
    }
}
