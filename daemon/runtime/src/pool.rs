//! A bounded pool for CPU-heavy and blocking work, such as scheduling, hashing and file I/O.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// Runs work off the async reactor. Clones share the concurrency limit.
#[derive(Clone, Debug)]
pub struct BlockingPool(Option<Arc<Semaphore>>);

/// The work panicked, or the process is shutting down.
#[derive(Debug, thiserror::Error)]
#[error("the blocking operation did not finish: it panicked, or the agent is shutting down")]
pub struct WorkAborted;

impl BlockingPool {
    /// A pool that runs at most `max` operations at a time.
    pub fn with_threads(max: usize) -> Self {
        Self(Some(Arc::new(Semaphore::new(max.max(1)))))
    }
    /// A pool that runs work on the calling thread, for deterministic tests.
    pub fn inline() -> Self {
        Self(None)
    }
    /// Whether work runs on the calling thread.
    pub fn is_inline(&self) -> bool {
        self.0.is_none()
    }
    /// Waits for a free slot, runs `work` and returns its result.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, WorkAborted> {
        let Some(semaphore) = &self.0 else { return Ok(work()) };
        let permit = Arc::clone(semaphore).acquire_owned().await.map_err(|_| WorkAborted)?;
        let handle = tokio::task::spawn_blocking(move || {
            let output = work();
            drop(permit);
            output
        });
        handle.await.map_err(|_| WorkAborted)
    }
}
