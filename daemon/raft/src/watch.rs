//! Watches on state keys, for blocking queries and the leader's background loops. A key names a whole table or a single
//! object.
//!
//! Watchers are sharded by key hash, so that the thread that applies Raft entries wakes exactly the watchers of a
//! changed key.

use std::collections::BTreeMap;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nomadd_state::WatchKey;
use tokio::sync::Notify;

const SHARDS: usize = 4096;

#[derive(Debug)]
struct Waiter {
    key: WatchKey,
    wake: Arc<Notify>,
}

/// The watchers of this server's state.
#[derive(Debug)]
pub(crate) struct Watchers {
    shards: Box<[Mutex<BTreeMap<u64, Waiter>>]>,
    next_id: AtomicU64,
    /// The number of watchers of single objects; the leader always watches some tables. The lock guarantees that a
    /// watcher added after a read of this count sees the state published before that read.
    object_watcher_count: Mutex<usize>,
}

fn shard(key: &WatchKey) -> usize {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish() as usize % SHARDS
}

fn is_table(key: &WatchKey) -> bool {
    matches!(key, WatchKey::Table(_))
}

impl Default for Watchers {
    fn default() -> Self {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Self { shards, next_id: AtomicU64::new(0), object_watcher_count: Mutex::default() }
    }
}

impl Watchers {
    fn shard(&self, index: usize) -> MutexGuard<'_, BTreeMap<u64, Waiter>> {
        self.shards[index % SHARDS].lock().unwrap_or_else(PoisonError::into_inner)
    }
    fn object_watcher_count(&self) -> MutexGuard<'_, usize> {
        self.object_watcher_count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn watch(self: &Arc<Self>, keys: impl IntoIterator<Item = WatchKey>) -> Watcher {
        let keys: Vec<_> = keys.into_iter().collect();
        let watches_objects = !keys.iter().all(is_table);
        *self.object_watcher_count() += usize::from(watches_objects);
        let wake = Arc::new(Notify::new());
        let mut registrations = Vec::new();
        for key in keys {
            let (id, shard_index) = (self.next_id.fetch_add(1, Ordering::Relaxed), shard(&key));
            self.shard(shard_index).insert(id, Waiter { key, wake: Arc::clone(&wake) });
            registrations.push((shard_index, id));
        }
        Watcher { watchers: Arc::clone(self), registrations, wake, watches_objects }
    }

    /// Wakes the watchers of the changed keys. Usually no single object is watched, and thousands of keys can be
    /// skipped.
    pub(crate) fn wake(&self, mut keys: Vec<WatchKey>) {
        if *self.object_watcher_count() == 0 {
            keys.retain(is_table);
        }
        keys.sort_unstable();
        keys.dedup();
        for key in &keys {
            for waiter in self.shard(shard(key)).values().filter(|waiter| waiter.key == *key) {
                waiter.wake.notify_one();
            }
        }
    }

    /// Wakes all watchers, after the state was replaced or on shutdown.
    pub(crate) fn wake_all(&self) {
        for index in 0..SHARDS {
            self.shard(index).values().for_each(|waiter| waiter.wake.notify_one());
        }
    }
}

/// Watches keys from the time of its creation until it is dropped. To miss no change, create it first, then read the
/// state, then wait.
#[derive(Debug)]
pub struct Watcher {
    watchers: Arc<Watchers>,
    registrations: Vec<(usize, u64)>,
    watches_objects: bool,
    wake: Arc<Notify>,
}

impl Watcher {
    /// Resolves when a key has changed since the watcher was created or last resolved. Spurious wake-ups are possible,
    /// so read the state again.
    pub async fn changed(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        for (shard_index, id) in &self.registrations {
            self.watchers.shard(*shard_index).remove(id);
        }
        *self.watchers.object_watcher_count() -= usize::from(self.watches_objects);
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::NodeId;
    use nomadd_state::Table;

    use super::*;

    fn is_woken(watcher: &Watcher) -> bool {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        std::pin::pin!(watcher.changed()).poll(&mut context).is_ready()
    }

    #[test]
    fn change_wakes_only_the_watchers_of_its_key() {
        let watchers = Arc::new(Watchers::default());
        let jobs = watchers.watch([WatchKey::Table(Table::Jobs)]);
        let node = watchers.watch([WatchKey::Node(NodeId([1; 16])), WatchKey::Table(Table::Jobs)]);
        let other = watchers.watch([WatchKey::Node(NodeId([2; 16]))]);
        watchers.wake(vec![WatchKey::Node(NodeId([1; 16])); 2]);
        assert!(!is_woken(&jobs));
        assert!(is_woken(&node));
        assert!(!is_woken(&node), "only once");
        watchers.wake(vec![WatchKey::Table(Table::Jobs)]);
        assert!(is_woken(&jobs));
        assert!(is_woken(&node));
        assert!(!is_woken(&other));
        watchers.wake_all();
        assert!(is_woken(&other));
    }

    #[test]
    fn dropped_watcher_is_unregistered() {
        let watchers = Arc::new(Watchers::default());
        drop(watchers.watch([WatchKey::Node(NodeId([1; 16])), WatchKey::Table(Table::Jobs)]));
        assert!(*watchers.object_watcher_count() == 0 && (0..SHARDS).all(|index| watchers.shard(index).is_empty()));
    }
}
