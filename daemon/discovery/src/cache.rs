//! The watch cache: one subscription to the servers per distinct key, shared by all readers on this agent. A key names
//! the data to read, such as a service's instances or a variable.
//!
//! A value stays readable while no server responds. On-demand keys, which only DNS and HTTP callers have requested, are
//! limited in number, because those callers choose the names; the keys of templates do not count against that limit and
//! are never evicted.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use nomadd_model::{SubscriptionKey, SubscriptionValue};
use nomadd_runtime::{Backoff, RandomSource, Runtime, TaskKind};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The maximum number of keys that DNS and HTTP callers can keep subscribed at a time.
pub const MAX_ON_DEMAND_KEYS: usize = 2048;
/// How long a subscription outlives its last reader, so that restarting tasks and polling callers reuse it.
const LINGER: Duration = Duration::from_secs(60);
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The current value of a key, and then its value after each change.
pub type ValueStream = BoxStream<'static, Result<SubscriptionValue, SourceError>>;

/// Where the cache gets its data.
#[async_trait]
pub trait CacheSource: Send + Sync + 'static {
    /// Subscribes to a key. When the stream ends or fails, the cache subscribes again.
    async fn subscribe(&self, key: &SubscriptionKey) -> Result<ValueStream, SourceError>;
}

/// Why a subscription failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct SourceError(String);

impl SourceError {
    /// Wraps the error of a transport.
    pub fn new(cause: impl fmt::Display) -> Self {
        Self(cause.to_string())
    }
}

/// The limit of on-demand keys is reached, and none is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this agent already watches {MAX_ON_DEMAND_KEYS} different names for DNS and HTTP callers; try again later")]
pub struct CacheFull;

/// The cache of an agent; a clone shares it.
#[derive(Clone)]
pub struct Cache(Arc<Inner>);

/// A reader of one key. The key stays subscribed while a reader exists.
#[derive(Clone, Debug)]
pub struct Watch {
    key: Arc<SubscriptionKey>,
    receiver: watch::Receiver<LatestValue>,
}

type LatestValue = Option<Arc<SubscriptionValue>>;

struct Inner {
    source: Arc<dyn CacheSource>,
    runtime: Runtime,
    entries: Mutex<HashMap<Arc<SubscriptionKey>, Entry>>,
}

struct Entry {
    key: Arc<SubscriptionKey>,
    sender: watch::Sender<LatestValue>,
    last_used: Instant,
    /// True until the key is read through `Cache::watch`, as for a template.
    on_demand: bool,
    /// Ends the subscription when the entry is removed.
    _subscription: DropGuard,
}

impl Cache {
    /// An empty cache; it subscribes to nothing until it is read.
    pub fn new(source: Arc<dyn CacheSource>, runtime: Runtime) -> Self {
        Self(Arc::new(Inner { source, runtime, entries: Mutex::default() }))
    }

    /// Reads a key on behalf of a Nomad task.
    pub fn watch(&self, key: SubscriptionKey) -> Watch {
        let mut entries = self.0.lock_entries();
        let entry = entries.entry(Arc::new(key)).or_insert_with_key(|key| self.subscribe(key));
        entry.on_demand = false;
        entry.reader()
    }

    /// Reads a key on behalf of a DNS or HTTP caller. At the limit, the key that has been idle longest is evicted.
    pub fn watch_on_demand(&self, key: SubscriptionKey) -> Result<Watch, CacheFull> {
        let mut entries = self.0.lock_entries();
        if let Some(entry) = entries.get_mut(&key) {
            return Ok(entry.reader());
        }
        if entries.values().filter(|entry| entry.on_demand).count() >= MAX_ON_DEMAND_KEYS {
            let idle = entries.values().filter(|entry| entry.on_demand && entry.sender.receiver_count() == 0);
            let oldest = idle.min_by_key(|entry| entry.last_used).map(|entry| Arc::clone(&entry.key));
            entries.remove(&oldest.ok_or(CacheFull)?);
        }
        Ok(entries.entry(Arc::new(key)).or_insert_with_key(|key| self.subscribe(key)).reader())
    }

    fn subscribe(&self, key: &Arc<SubscriptionKey>) -> Entry {
        let (sender, removed) = (watch::Sender::new(None), CancellationToken::new());
        let subscription = run_subscription(
            Arc::clone(&self.0.source),
            Arc::clone(key),
            sender.clone(),
            self.0.runtime.random.clone(),
        );
        let expiry = expire_when_idle(Arc::downgrade(&self.0), Arc::clone(key));
        let guard = removed.clone().drop_guard();
        self.0.runtime.tasks.spawn(TaskKind::Background, async move {
            tokio::select! {
                biased;
                () = removed.cancelled() => {}
                () = expiry => {}
                () = subscription => {}
            }
        });
        Entry { key: Arc::clone(key), sender, last_used: Instant::now(), on_demand: true, _subscription: guard }
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("keys", &self.0.lock_entries().len()).finish()
    }
}

impl Inner {
    fn lock_entries(&self) -> MutexGuard<'_, HashMap<Arc<SubscriptionKey>, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn reader(&mut self) -> Watch {
        self.last_used = Instant::now();
        Watch { key: Arc::clone(&self.key), receiver: self.sender.subscribe() }
    }
}

impl Watch {
    /// The key that this reads.
    pub fn key(&self) -> &SubscriptionKey {
        &self.key
    }

    /// The value, or `None` until the first response from a server.
    pub fn current(&self) -> Option<Arc<SubscriptionValue>> {
        self.receiver.borrow().clone()
    }

    /// Like [`Self::current`], and marks the value as seen by [`Self::changed`].
    pub fn current_and_mark_seen(&mut self) -> Option<Arc<SubscriptionValue>> {
        self.receiver.borrow_and_update().clone()
    }

    /// Waits for a value that this reader has not seen. It is cancel-safe, and never returns once the cache is dropped.
    pub async fn changed(&mut self) {
        if self.receiver.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// Returns the value, waiting for the first one if necessary.
    pub async fn wait_for_value(&mut self) -> Arc<SubscriptionValue> {
        loop {
            match self.current_and_mark_seen() {
                Some(value) => return value,
                None => self.changed().await,
            }
        }
    }
}

/// Keeps a key subscribed and publishes its values.
async fn run_subscription(
    source: Arc<dyn CacheSource>,
    key: Arc<SubscriptionKey>,
    sender: watch::Sender<LatestValue>,
    random: RandomSource,
) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&random, 1.0);
    loop {
        let started = Instant::now();
        if let Err(error) = publish_updates(&*source, &key, &sender).await {
            tracing::debug!(?key, %error, "a subscription failed; subscribing again");
        }
        // A stream that fails right after its first value must not reset the backoff.
        if started.elapsed() > MAX_BACKOFF {
            backoff.reset();
        }
        backoff.sleep().await;
    }
}

async fn publish_updates(
    source: &dyn CacheSource,
    key: &SubscriptionKey,
    sender: &watch::Sender<LatestValue>,
) -> Result<(), SourceError> {
    let mut updates = source.subscribe(key).await?;
    while let Some(value) = updates.next().await.transpose()? {
        if sender.borrow().as_deref() != Some(&value) {
            sender.send_replace(Some(Arc::new(value)));
        }
    }
    Ok(())
}

/// Removes a key once it has had no reader for [`LINGER`].
async fn expire_when_idle(cache: Weak<Inner>, key: Arc<SubscriptionKey>) {
    loop {
        tokio::time::sleep(LINGER / 2).await;
        let Some(cache) = cache.upgrade() else { return };
        let mut entries = cache.lock_entries();
        let Some(entry) = entries.get_mut(&key) else { return };
        if entry.sender.receiver_count() > 0 {
            entry.last_used = Instant::now();
        } else if entry.last_used.elapsed() >= LINGER {
            entries.remove(&key);
            return;
        }
    }
}
