//! One asynchronous mutex per key, which exists only while an async task holds or waits for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// Entries of dropped mutexes are removed when the map has grown to a multiple of this.
const SWEEP_THRESHOLD: usize = 64;

#[derive(Debug)]
pub(super) struct KeyedLock<K>(Mutex<BTreeMap<K, Weak<AsyncMutex<()>>>>);

impl<K> Default for KeyedLock<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord> KeyedLock<K> {
    /// Waits until no other task holds the key; waiters are served in order.
    pub(super) async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        self.mutex(key).lock_owned().await
    }

    fn mutex(&self, key: K) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(mutex) = locks.get(&key).and_then(Weak::upgrade) {
            return mutex;
        }
        if locks.len().is_multiple_of(SWEEP_THRESHOLD) {
            locks.retain(|_, mutex| mutex.strong_count() > 0);
        }
        let mutex = Arc::default();
        locks.insert(key, Arc::downgrade(&mutex));
        mutex
    }
}
