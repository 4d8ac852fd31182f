//! Runs the helper program `nomadd-image` to pull images, with a concurrency limit and a timeout. Nomad tasks that need
//! the same image queue on a per-image lock before they take one of the concurrent pull slots.
//!
//! A pull is killed when its task stops waiting for it. If the agent exits, the helper sees its request pipe close and
//! exits too.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::digest::Digest;
use crate::reference::Reference;
use crate::store::ImageStore;
use crate::wire::{HelperEvent, MAX_MESSAGE_BYTES, Platform, Progress, Recoverability, Request};

/// The maximum number of concurrent pulls.
const MAX_CONCURRENT_PULLS: usize = 6;
/// The number of bytes kept from a helper's standard error.
const MAX_STDERR_BYTES: u64 = 4096;

/// Pulls images.
#[derive(Debug)]
pub struct Puller {
    helper: PathBuf,
    store: ImageStore,
    pull_slots: Semaphore,
    /// The locks of the images currently requested, by full name.
    image_locks: Mutex<BTreeMap<String, Weak<ImageLock>>>,
    /// A counter that orders requests and pulls.
    sequence: AtomicU64,
}

/// Held while an image is pulled. Stores the outcome of the last pull.
type ImageLock = tokio::sync::Mutex<Option<PullOutcome>>;

/// The result of a pull, shared with tasks that requested the image before the pull started. `start_sequence` is a
/// value of `Puller::sequence`.
#[derive(Debug)]
struct PullOutcome {
    start_sequence: u64,
    request: Request,
    max_duration: Duration,
    result: Result<Digest, PullError>,
}

/// A failed pull.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PullError {
    /// The helper reported an error.
    #[error("{reason}")]
    Failed {
        /// The message for the user.
        reason: String,
        /// Whether a retry can succeed.
        recoverability: Recoverability,
    },
    /// The pull timed out.
    #[error("it did not finish within {} s (image_pull_timeout)", .0.as_secs())]
    TimedOut(Duration),
    /// The helper could not be started.
    #[error("cannot run {}", helper.display())]
    Helper {
        /// The helper's path.
        helper: PathBuf,
        /// The underlying error.
        #[source]
        source: Arc<std::io::Error>,
    },
    /// The helper exited without a response.
    #[error("the image helper exited without a result ({status}){stderr}")]
    NoResponse {
        /// The exit status.
        status: String,
        /// The helper's standard error.
        stderr: String,
    },
}

impl PullError {
    /// Returns whether a retry can succeed.
    pub fn recoverability(&self) -> Recoverability {
        match self {
            Self::Failed { recoverability, .. } => *recoverability,
            _ => Recoverability::Recoverable,
        }
    }
}

impl Puller {
    /// Creates a puller that runs `helper` to fill `store`.
    pub fn new(helper: PathBuf, store: ImageStore) -> Self {
        let pull_slots = Semaphore::new(MAX_CONCURRENT_PULLS);
        Self { helper, store, pull_slots, image_locks: Mutex::default(), sequence: AtomicU64::new(0) }
    }

    /// Returns the helper's path.
    pub fn image_helper(&self) -> &std::path::Path {
        &self.helper
    }

    /// Returns the image store.
    pub fn store(&self) -> &ImageStore {
        &self.store
    }

    /// Returns the manifest digest if the complete image is in the store.
    pub async fn find(&self, reference: &Reference, platform: &Platform) -> Option<Digest> {
        let (store, reference, platform) = (self.store.clone(), reference.clone(), platform.clone());
        let found = tokio::task::spawn_blocking(move || store.find_image(&reference, &platform)).await;
        Some(found.ok()?.ok()??.manifest)
    }

    /// Pulls an image, or loads it from an archive, and returns its manifest digest. With `force_pull`, the registry or
    /// archive is consulted even if the image is already stored.
    ///
    /// # Errors
    /// Fails on a registry error, an invalid image or a disk error.
    pub async fn pull(
        &self,
        request: &Request,
        archive: Option<File>,
        force_pull: bool,
        max_duration: Duration,
        progress: impl FnMut(Progress),
    ) -> Result<Digest, PullError> {
        let request_sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let (Request::Pull { reference, platform, .. } | Request::Load { reference, platform, .. }) = request;
        let image_lock = self.image_lock(reference);
        let mut last_outcome = image_lock.lock().await;
        if !force_pull
            && let Ok(reference) = Reference::parse(reference)
            && let Some(manifest) = self.find(&reference, platform).await
        {
            return Ok(manifest);
        }
        // A pull that started after this request is recent enough to share, unless it used different credentials.
        let is_reusable = |last_outcome: &&PullOutcome| {
            last_outcome.start_sequence > request_sequence
                && last_outcome.request == *request
                && last_outcome.max_duration == max_duration
        };
        if let Some(outcome) = last_outcome.as_ref().filter(is_reusable) {
            return outcome.result.clone();
        }
        let (start_sequence, result) = {
            // The semaphore is never closed. The timeout starts once the slot is acquired.
            let _slot = self.pull_slots.acquire().await.ok();
            let start_sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
            let pull = self.run_helper(request, archive, progress);
            (start_sequence, timeout(max_duration, pull).await.unwrap_or(Err(PullError::TimedOut(max_duration))))
        };
        // Different tasks' archives may contain different images under the same name.
        let is_shared = matches!(request, Request::Pull { .. });
        *last_outcome = is_shared.then(|| PullOutcome {
            start_sequence,
            request: request.clone(),
            max_duration,
            result: result.clone(),
        });
        drop(last_outcome);
        if result.is_err() {
            let store = self.store.clone();
            // This only frees space early. The next garbage collection removes any leftovers.
            drop(tokio::task::spawn_blocking(move || store.remove_partial_layers()).await);
        }
        result
    }

    /// Returns the lock shared by all current requests for an image name.
    fn image_lock(&self, name: &str) -> Arc<ImageLock> {
        let mut image_locks = self.image_locks.lock().unwrap_or_else(PoisonError::into_inner);
        image_locks.retain(|_, image_lock| image_lock.strong_count() > 0);
        if let Some(image_lock) = image_locks.get(name).and_then(Weak::upgrade) {
            return image_lock;
        }
        let image_lock = Arc::<ImageLock>::default();
        image_locks.insert(name.to_owned(), Arc::downgrade(&image_lock));
        image_lock
    }

    async fn run_helper(
        &self,
        request: &Request,
        archive: Option<File>,
        mut progress: impl FnMut(Progress),
    ) -> Result<Digest, PullError> {
        let helper_error =
            |source: std::io::Error| PullError::Helper { helper: self.helper.clone(), source: Arc::new(source) };
        let text = serde_json::to_string(request).map_err(|error| helper_error(error.into()))?;
        let mut command = Command::from(crate::locate::helper_command(&self.helper));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        match archive {
            // A load request contains no secrets, so it can be an argument.
            Some(archive) => command.arg("load").arg(&text).stdin(archive),
            None => command.arg("pull").stdin(Stdio::piped()),
        };
        let mut child = KillOnDrop(Some(command.spawn().map_err(helper_error)?));
        let Some(process) = &mut child.0 else { return Err(helper_error(std::io::ErrorKind::BrokenPipe.into())) };
        // Closing this pipe cancels the pull.
        let mut request_pipe = process.stdin.take();
        let Some(stdout) = process.stdout.take() else {
            return Err(helper_error(std::io::ErrorKind::BrokenPipe.into()));
        };
        if let Some(stdin) = &mut request_pipe {
            stdin.write_all(format!("{text}\n").as_bytes()).await.map_err(helper_error)?;
        }
        let mut stdout_reader = BufReader::new(stdout);
        loop {
            let mut line = Vec::new();
            let read = (&mut stdout_reader)
                .take(MAX_MESSAGE_BYTES as u64)
                .read_until(b'\n', &mut line)
                .await
                .map_err(helper_error)?;
            if read == 0 {
                return Err(match child.0.take() {
                    Some(child) => unexpected_exit(child).await,
                    None => helper_error(std::io::ErrorKind::BrokenPipe.into()),
                });
            }
            match serde_json::from_slice(&line) {
                Ok(HelperEvent::Progress(update)) => progress(update),
                Ok(HelperEvent::Ready { manifest }) => {
                    // The helper is still syncing the layers to disk. Let it finish in the background.
                    drop(child.0.take());
                    return Ok(manifest);
                }
                Ok(HelperEvent::Failed { reason, recoverability }) => {
                    return Err(PullError::Failed { reason, recoverability });
                }
                Err(error) => return Err(helper_error(error.into())),
            }
        }
    }
}

/// Kills the helper when the pull is dropped.
struct KillOnDrop(Option<Child>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            // The helper may have exited already.
            drop(child.start_kill());
        }
    }
}

/// Builds the error for a helper that exited without a response.
async fn unexpected_exit(mut child: Child) -> PullError {
    let mut stderr_text = Vec::new();
    if let Some(stderr) = child.stderr.take() {
        // On a read error, report what was read so far.
        drop(stderr.take(MAX_STDERR_BYTES).read_to_end(&mut stderr_text).await);
    }
    let status = child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string());
    let stderr_text = String::from_utf8_lossy(&stderr_text);
    if stderr_text.contains("memory allocation of") {
        let reason = "the registry's response exceeds the memory limit of a pull (512 MB)".to_owned();
        return PullError::Failed { reason, recoverability: Recoverability::Unrecoverable };
    }
    let stderr_text = stderr_text.trim().lines().last().map(|line| format!(": {line}")).unwrap_or_default();
    PullError::NoResponse { status, stderr: stderr_text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Limits;

    #[tokio::test(start_paused = true)]
    async fn the_pull_timeout_excludes_time_in_the_queue() {
        let puller = Puller::new("/no/helper".into(), ImageStore::from_existing("/no/store"));
        let _all_slots = puller.pull_slots.acquire_many(MAX_CONCURRENT_PULLS as u32).await.unwrap();
        let (store, reference, platform) = (PathBuf::new(), String::new(), Platform::host());
        let request = Request::Load { store, reference, platform, limits: Limits::default() };
        let max_duration = Duration::from_secs(1);
        let pull = puller.pull(&request, None, true, max_duration, |_| ());
        assert!(timeout(max_duration * 2, pull).await.is_err(), "the pull is still queued");
    }
}
