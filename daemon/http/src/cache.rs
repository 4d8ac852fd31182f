//! The response cache. An entry is valid for one Raft index, and is built once for all concurrent requests.
//!
//! The cache is bounded in entries and in bytes. The index is part of the match, so a stale entry is never returned.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use nomadd_runtime::BlockingPool;

use crate::resource::{allocations, jobs};
use crate::watch_throttle::WatchThrottle;

/// The maximum number of entries of one type.
const MAX_ENTRIES: usize = 128;
/// The longest key that is cached, in bytes. Dashboards name each job that they show in the request.
const MAX_KEY_BYTES: usize = 8 << 10;
/// The number of concurrent scans of the state. Each occupies a core, and the scheduler needs some too.
const SCAN_THREADS: usize = 2;

/// A value that can be cached.
pub(crate) trait Cacheable: Clone {
    /// The largest value that is cached, in bytes.
    const MAX_ENTRY_BYTES: usize = 4 << 20;
    /// The maximum total size of the cached values of this type, in bytes.
    const MAX_TOTAL_BYTES: usize = 16 << 20;
    /// The approximate size, in bytes.
    fn size(&self) -> usize;
}

/// A serialized response body and its paging token.
#[derive(Clone, Debug)]
pub struct CachedBody {
    /// The JSON.
    pub bytes: Bytes,
    /// The token of the next page.
    pub next_token: Option<String>,
}

impl Cacheable for CachedBody {
    fn size(&self) -> usize {
        self.bytes.len()
    }
}

/// One entry. Its lock is held while the value is built, so that identical requests wait for it.
type Slot<T> = Arc<Mutex<Option<(u64, T)>>>;

/// The cached values of one type, by key and index.
#[derive(Debug)]
pub(crate) struct IndexedCache<T> {
    slots: Mutex<BTreeMap<String, Slot<T>>>,
}

/// The response caches, the watch throttle, and the pool for expensive reads.
#[derive(Debug)]
pub struct Cache {
    bodies: IndexedCache<CachedBody>,
    /// The sort keys, with the allocation IDs, of long allocation lists.
    pub(crate) allocations: IndexedCache<allocations::SortedPageKeys>,
    /// The pages of `/v1/jobs/statuses`.
    pub(crate) statuses: IndexedCache<jobs::JobStatusPage>,
    /// Limits how often blocking queries on lists are woken.
    pub(crate) throttle: WatchThrottle,
    /// The threads that scan the cluster state, separate from the async runtime's and the scheduler's.
    pub(crate) scan_pool: BlockingPool,
}

impl Default for Cache {
    fn default() -> Self {
        Self {
            bodies: IndexedCache::default(),
            allocations: IndexedCache::default(),
            statuses: IndexedCache::default(),
            throttle: WatchThrottle::default(),
            scan_pool: BlockingPool::with_threads(SCAN_THREADS),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cache {
    /// Returns the body for `key` at `index`, building it with `build` on a miss.
    pub fn get_or_build<E>(
        &self,
        key: &str,
        index: u64,
        build: impl FnOnce() -> Result<CachedBody, E>,
    ) -> Result<CachedBody, E> {
        self.bodies.get_or_build(key, index, |_| build())
    }
}

impl<T> Default for IndexedCache<T> {
    fn default() -> Self {
        Self { slots: Mutex::default() }
    }
}

impl<T: Cacheable> IndexedCache<T> {
    /// Returns the value for `key` at `index`. On a miss, `build` builds it and receives the value cached for another
    /// index, if any.
    pub(crate) fn get_or_build<E>(
        &self,
        key: &str,
        index: u64,
        build: impl FnOnce(Option<&T>) -> Result<T, E>,
    ) -> Result<T, E> {
        if key.len() > MAX_KEY_BYTES {
            return build(None);
        }
        let slot = self.slot(key);
        let mut cached = lock(&slot);
        match &*cached {
            Some((cached_index, value)) if *cached_index == index => return Ok(value.clone()),
            // A newer value is cached: serve this late request without replacing it.
            Some((cached_index, newer)) if *cached_index > index => return build(Some(newer)),
            _ => {}
        }
        let value = build(cached.as_ref().map(|(_, older)| older))?;
        // An evicted entry's memory is freed when its last reader drops it.
        *cached = Some((index, value.clone())).filter(|(_, value)| value.size() <= T::MAX_ENTRY_BYTES);
        drop(cached);
        self.trim(value.size());
        Ok(value)
    }

    fn slot(&self, key: &str) -> Slot<T> {
        let mut slots = lock(&self.slots);
        if let Some(slot) = slots.get(key) {
            return Arc::clone(slot);
        }
        if slots.len() >= MAX_ENTRIES {
            slots.clear();
        }
        Arc::clone(slots.entry(key.to_owned()).or_default())
    }

    /// Evicts everything if the total size is over the limit. Small additions skip the check.
    fn trim(&self, added: usize) {
        if added <= T::MAX_TOTAL_BYTES / MAX_ENTRIES {
            return;
        }
        let mut slots = lock(&self.slots);
        let size =
            |slot: &Slot<T>| slot.try_lock().map_or(0, |cached| cached.as_ref().map_or(0, |(_, value)| value.size()));
        if slots.values().map(size).sum::<usize>() > T::MAX_TOTAL_BYTES {
            slots.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn body_of(text: &str) -> Result<CachedBody, Infallible> {
        Ok(CachedBody { bytes: Bytes::copy_from_slice(text.as_bytes()), next_token: None })
    }

    #[test]
    fn concurrent_requests_share_one_serialization() {
        let (cache, count) = (Cache::default(), AtomicUsize::new(0));
        let barrier = std::sync::Barrier::new(8);
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    barrier.wait();
                    let build = || {
                        count.fetch_add(1, Ordering::Relaxed);
                        body_of("[]")
                    };
                    assert_eq!(cache.get_or_build("jobs", 7, build).unwrap().bytes, "[]");
                });
            }
        });
        assert_eq!(count.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn an_entry_for_another_index_is_never_returned() {
        let cache = Cache::default();
        assert_eq!(cache.get_or_build("jobs", 7, || body_of("seven")).unwrap().bytes, "seven");
        assert_eq!(cache.get_or_build("jobs", 8, || body_of("eight")).unwrap().bytes, "eight");
        assert_eq!(cache.get_or_build("jobs", 7, || body_of("again")).unwrap().bytes, "again");
        assert_eq!(cache.get_or_build("jobs", 8, || body_of("wrong")).unwrap().bytes, "eight");
    }

    #[test]
    fn the_cache_is_bounded() {
        let cache = Cache::default();
        let large = "x".repeat(3 << 20);
        for number in 0..20 {
            cache.get_or_build(&format!("list {number}"), 1, || body_of(&large)).unwrap();
        }
        let slots = lock(&cache.bodies.slots);
        let cached: usize = slots.values().map(|slot| lock(slot).as_ref().map_or(0, |(_, body)| body.size())).sum();
        assert!(cached <= CachedBody::MAX_TOTAL_BYTES, "{cached} bytes");
    }
}
