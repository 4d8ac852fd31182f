//! Pulls one image: the manifest, the config, and the missing layers, several at a time. If another `nomadd-image`
//! process is pulling a layer, the pull waits for it. An interrupted download resumes at its offset until the request's
//! idle timeout expires.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{BufRead as _, Read as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use nomadd_oci::image::{Descriptor, MAX_DOCUMENT_BYTES, Manifest, parse_config};
use nomadd_oci::store::StoreLock;
use nomadd_oci::wire::{
    Credentials, HelperEvent, Limits, MAX_MESSAGE_BYTES, Platform, Progress, RegistryConnectionSettings, Request,
};
use nomadd_oci::{Digest, ImageStore, Reference};
use tokio::time::{Instant, sleep, timeout};

use crate::credentials;
use crate::layer::LayerWriter;
use crate::process::{self, Failure};
use crate::registry::{Endpoint, Registry};
use crate::retry::RegistryFailure;

/// The number of layers downloaded concurrently.
const MAX_CONCURRENT_LAYERS: usize = 3;
/// The interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the `pull` subcommand. Reads the request from standard input and exits as soon as that pipe closes.
pub fn main() -> ExitCode {
    let finished = Arc::new(AtomicBool::new(false));
    let result = run(&finished);
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            process::report_failure(failure);
            ExitCode::FAILURE
        }
    }
}

fn run(finished: &Arc<AtomicBool>) -> Result<(), Failure> {
    process::set_resource_limits().map_err(Failure::from_local_error)?;
    let mut line = String::new();
    std::io::stdin().lock().take(MAX_MESSAGE_BYTES as u64).read_line(&mut line).map_err(Failure::from_local_error)?;
    let Request::Pull { store, reference, platform, credentials, access, idle_timeout_ms, limits } =
        serde_json::from_str(&line).map_err(Failure::from_local_error)?
    else {
        return Err(Failure::unrecoverable("expected a pull request"));
    };
    drop(line);
    exit_when_stdin_closes(Arc::clone(finished));
    let store = ImageStore::from_existing(store);
    let reference = Reference::parse(&reference).map_err(|error| Failure::unrecoverable(error.to_string()))?;
    let idle_timeout = Duration::from_millis(idle_timeout_ms.max(1));
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().map_err(Failure::from_local_error)?;
    let (has_manifest, last_activity, progress_state) =
        (Cell::new(false), Cell::new(Instant::now()), RefCell::default());
    let pull = Pull {
        store: &store,
        reference: &reference,
        platform,
        idle_timeout,
        limits,
        has_manifest,
        last_activity,
        progress_state,
    };
    let pulled_image = runtime.block_on(pull.pull_image(&credentials, &access));
    // A blocking thread may still wait for another process's layer lock, which must not delay a failed pull.
    runtime.shutdown_background();
    let pulled_image = pulled_image?;
    // Set the flag before reporting success, because the agent then closes standard input.
    finished.store(true, Ordering::SeqCst);
    process::print_json_line(&HelperEvent::Ready { manifest: pulled_image.manifest });
    // Also sync layers that were already present: a failed pull may have left them unsynced, and the next boot would
    // remove them.
    if let Err(error) = store.sync(&pulled_image.layers) {
        eprintln!("{}", nomadd_text::error_chain(&error));
    }
    Ok(())
}

/// Exits the process when the agent stops waiting for an unfinished pull.
fn exit_when_stdin_closes(finished: Arc<AtomicBool>) {
    std::thread::spawn(move || {
        let mut byte = [0];
        while std::io::stdin().read(&mut byte).is_ok_and(|read| read > 0) {}
        if !finished.load(Ordering::SeqCst) {
            std::process::exit(1);
        }
    });
}

struct Pull<'a> {
    store: &'a ImageStore,
    reference: &'a Reference,
    platform: Platform,
    idle_timeout: Duration,
    limits: Limits,
    /// Whether the registry has sent a manifest, which proves that the image exists and is accessible.
    has_manifest: Cell<bool>,
    /// The time of the last data from the registry.
    last_activity: Cell<Instant>,
    progress_state: RefCell<ProgressState>,
}

/// An image in the store, protected from garbage collection while this value lives.
struct PulledImage {
    manifest: Digest,
    layers: Vec<Digest>,
    _gc_lock: StoreLock,
}

#[derive(Default)]
struct ProgressState {
    progress: Progress,
    reported_at: Option<Instant>,
}

impl Pull<'_> {
    /// Pulls the missing parts of the image from the first mirror that has it, or else from its registry.
    async fn pull_image(
        &self,
        credentials: &Credentials,
        access: &RegistryConnectionSettings,
    ) -> Result<PulledImage, Failure> {
        let mut mirror_errors = String::new();
        // The task's credentials are only sent to its registry, never to a mirror.
        let agent_credentials = Credentials { task_auth: None, soft_fail: true, ..credentials.clone() };
        for mirror in &access.mirrors {
            match self.pull_from(Endpoint::for_mirror(mirror), &agent_credentials, access).await {
                Ok(pulled_image) => return Ok(pulled_image),
                Err(failure) => {
                    mirror_errors.push_str(&format!("; the mirror {mirror} failed too: {}", failure.reason))
                }
            }
        }
        let pulled = self.pull_from(Endpoint::for_registry(self.reference.registry()), credentials, access).await;
        pulled.map_err(|Failure { reason, recoverability }| Failure { reason: reason + &mirror_errors, recoverability })
    }

    async fn pull_from(
        &self,
        endpoint: Endpoint,
        credentials: &Credentials,
        access: &RegistryConnectionSettings,
    ) -> Result<PulledImage, Failure> {
        self.has_manifest.set(false);
        self.last_activity.set(Instant::now());
        self.progress_state.take();
        let auth = credentials::find(credentials, &endpoint.name)?;
        let registry = Registry::connect(endpoint, self.reference, auth, access, self.idle_timeout).await?;
        if let Some(pulled_image) = self.stored_if_unchanged(&registry).await {
            return Ok(pulled_image);
        }
        let (manifest_bytes, manifest, remote_digest) = self.fetch_manifest(&registry).await?;
        let reject = |error: nomadd_oci::image::ImageError| Failure::unrecoverable(error.to_string());
        manifest.check_layers(self.limits.max_layers).map_err(reject)?;
        let Some(config) = &manifest.config else {
            return Err(Failure::unrecoverable("its manifest names no configuration"));
        };
        let config = self.retry(|| self.fetch_config(&registry, config)).await?;
        parse_config(&config, &self.platform).map_err(reject)?;

        let mut layers: Vec<&Descriptor> = Vec::new();
        for layer in &manifest.layers {
            if !layers.iter().any(|seen| seen.digest == layer.digest) {
                layers.push(layer);
            }
        }
        self.report_progress(|progress| progress.layers = layers.len());
        let pull_lease =
            self.store.begin_pull(self.reference, &config, &manifest_bytes).map_err(Failure::from_local_error)?;
        let missing: Vec<_> =
            layers.iter().filter(|layer| self.store.layer_metadata(&layer.digest).is_none()).collect();
        self.report_progress(|progress| {
            progress.layers_done = layers.len() - missing.len();
            progress.bytes = missing.iter().map(|layer| layer.size).fold(0, u64::saturating_add);
        });
        let (registry, lease) = (&registry, &pull_lease);
        let downloads = missing.into_iter().map(|layer| async move {
            let result = self.pull_layer(registry, layer).await;
            // The lease protects this pull's layers from garbage collection. Renew it after a failure too, so that the
            // next pull finds the finished layers.
            lease.renew();
            result
        });
        futures_util::stream::iter(downloads).buffer_unordered(MAX_CONCURRENT_LAYERS).try_collect::<()>().await?;
        let layers = layers.iter().map(|layer| layer.digest).collect();
        let manifest = pull_lease.manifest();
        let gc_lock = pull_lease.finish(self.reference, remote_digest).map_err(Failure::from_local_error)?;
        Ok(PulledImage { manifest, layers, _gc_lock: gc_lock })
    }

    /// Returns the stored image if its tag still resolves to the same digest. A HEAD request does not count against a
    /// registry's pull rate limit, which matters for tasks that start every minute.
    async fn stored_if_unchanged(&self, registry: &Registry) -> Option<PulledImage> {
        let store_lock = self.store.lock_shared().ok()?;
        let remote_digest = self.store.read_name_record(self.reference)?.remote_digest?;
        let image = self.store.find_image(self.reference, &self.platform).ok()??;
        let gc_lock = self.store.protect_image_from_gc(&image.manifest).ok()?;
        drop(store_lock);
        let pulled_image = PulledImage { manifest: image.manifest, layers: image.layers, _gc_lock: gc_lock };
        (registry.resolve_digest().await? == remote_digest).then_some(pulled_image)
    }

    /// Fetches the manifest for this platform. Returns its bytes, its parsed form, and the digest that the image's name
    /// resolves to.
    async fn fetch_manifest(&self, registry: &Registry) -> Result<(Vec<u8>, Manifest, Digest), Failure> {
        let (mut digest, mut first_digest) = (self.reference.digest().copied(), None);
        // Indexes may be nested, up to a fixed depth.
        for _ in 0..3 {
            let bytes = self.retry(|| registry.fetch_manifest(digest.as_ref())).await?;
            self.has_manifest.set(true);
            let remote_digest = *first_digest.get_or_insert_with(|| Digest::compute(&bytes));
            let reject = |error: nomadd_oci::image::ImageError| Failure::unrecoverable(error.to_string());
            let manifest = Manifest::parse(&bytes).map_err(reject)?;
            if manifest.manifests.is_empty() {
                return Ok((bytes, manifest, remote_digest));
            }
            digest = Some(manifest.select_platform(&self.platform).map_err(reject)?.digest);
        }
        Err(Failure::unrecoverable("its indexes are nested too deeply"))
    }

    /// Fetches the config blob into memory.
    async fn fetch_config(&self, registry: &Registry, descriptor: &Descriptor) -> Result<Vec<u8>, RegistryFailure> {
        let reject = |reason: String| Err(RegistryFailure::from(Failure::unrecoverable(reason)));
        if descriptor.size > MAX_DOCUMENT_BYTES {
            return reject(format!("its configuration of {} bytes is longer than 1 MB", descriptor.size));
        }
        let (mut stream, _) = registry.fetch_blob(&descriptor.digest, 0).await?;
        let mut bytes = Vec::new();
        while let Some(chunk) = self.with_idle_timeout(stream.next()).await? {
            match chunk {
                Ok(chunk) => bytes.extend_from_slice(&chunk),
                Err(error) => return Err(Failure::from_local_error(error).into()),
            }
            if bytes.len() as u64 > descriptor.size {
                return reject("its configuration is longer than its manifest declares".to_owned());
            }
        }
        match Digest::compute(&bytes) == descriptor.digest {
            true => Ok(bytes),
            false => reject(format!("its configuration does not match the digest {}", descriptor.digest)),
        }
    }

    /// Retries a request until it succeeds, fails permanently or exceeds the idle timeout.
    async fn retry<T, A: Future<Output = Result<T, RegistryFailure>>>(
        &self,
        request: impl Fn() -> A,
    ) -> Result<T, Failure> {
        let mut attempts = 0;
        loop {
            match request().await {
                Ok(response) => {
                    self.last_activity.set(Instant::now());
                    return Ok(response);
                }
                Err(failure) => self.backoff(failure, &mut attempts).await?,
            }
        }
    }

    /// Sleeps until the next attempt, or fails if there is to be none.
    async fn backoff(&self, failure: RegistryFailure, attempts: &mut u32) -> Result<(), Failure> {
        *attempts += 1;
        let idle = self.last_activity.get().elapsed();
        let backoff = failure.backoff(self.has_manifest.get(), *attempts, idle, self.idle_timeout)?;
        // Jitter keeps nodes that were throttled together from retrying together.
        let jitter = RandomState::new().hash_one(*attempts) % 250;
        sleep(backoff + backoff * jitter as u32 / 1000).await;
        Ok(())
    }

    /// Downloads one layer, unless it is present once its lock is acquired.
    async fn pull_layer(&self, registry: &Registry, layer: &Descriptor) -> Result<(), Failure> {
        let Descriptor { digest, size, .. } = layer;
        let (store, layer_digest) = (self.store.clone(), *digest);
        let locked = tokio::task::spawn_blocking(move || store.lock_layer(&layer_digest))
            .await
            .map_err(Failure::from_local_error)?;
        let _lock = locked.map_err(Failure::from_local_error)?;
        if self.store.layer_metadata(digest).is_some() {
            self.report_progress(|progress| {
                progress.layers_done += 1;
                progress.bytes_done = progress.bytes_done.saturating_add(*size);
            });
            return Ok(());
        }
        let with_layer_digest =
            |failure: Failure| Failure { reason: format!("its layer {digest}: {}", failure.reason), ..failure };
        let mut writer =
            LayerWriter::start(self.store, *digest, Some(*size), self.limits).map_err(with_layer_digest)?;
        // Time spent waiting for another process's lock does not count as idle.
        self.last_activity.set(Instant::now());
        let mut attempts = 0;
        while let Err(error) = self.stream_layer(registry, layer, &mut writer, &mut attempts).await {
            if writer.has_failed() {
                return Err(with_layer_digest(error.failure));
            }
            self.backoff(error, &mut attempts).await.map_err(with_layer_digest)?;
        }
        writer.finish().await.map_err(with_layer_digest)?;
        self.report_progress(|progress| progress.layers_done += 1);
        Ok(())
    }

    /// Streams a response into the layer until the layer is complete.
    async fn stream_layer(
        &self,
        registry: &Registry,
        layer: &Descriptor,
        writer: &mut LayerWriter<'_>,
        attempts: &mut u32,
    ) -> Result<(), RegistryFailure> {
        let (mut stream, is_resumed) = registry.fetch_blob(&layer.digest, writer.received_bytes).await?;
        let mut bytes_to_skip = if is_resumed { 0 } else { writer.received_bytes };
        while let Some(chunk) = self.with_idle_timeout(stream.next()).await? {
            let connection_lost = |error| {
                Failure::recoverable(format!(
                    "the connection to the registry was lost: {}",
                    nomadd_text::error_chain(&error)
                ))
            };
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(_) if writer.received_bytes >= layer.size => break,
                Err(error) => return Err(connection_lost(error).into()),
            };
            self.last_activity.set(Instant::now());
            let skip = usize::try_from(bytes_to_skip).unwrap_or(usize::MAX).min(chunk.len());
            bytes_to_skip -= skip as u64;
            if skip < chunk.len() {
                writer.write(&chunk[skip..]).await?;
                *attempts = 0;
            }
            let received = (chunk.len() - skip) as u64;
            self.report_progress(|progress| progress.bytes_done = progress.bytes_done.saturating_add(received));
        }
        match writer.received_bytes < layer.size {
            true => {
                let reason = format!("it ends after {} of {} bytes", writer.received_bytes, layer.size);
                Err(Failure::recoverable(reason).into())
            }
            false => Ok(()),
        }
    }

    /// Awaits the next chunk from the registry, for at most the idle timeout.
    async fn with_idle_timeout<T>(&self, next: impl Future<Output = T>) -> Result<T, Failure> {
        let timed_out = |_| {
            let seconds = self.idle_timeout.as_secs_f64();
            Failure::recoverable(format!("the registry {} has sent nothing for {seconds} s", self.reference.registry()))
        };
        timeout(self.idle_timeout, next).await.map_err(timed_out)
    }

    fn report_progress(&self, update: impl FnOnce(&mut Progress)) {
        let mut state = self.progress_state.borrow_mut();
        let before = state.progress;
        update(&mut state.progress);
        let is_due = state.reported_at.is_none_or(|time| time.elapsed() >= PROGRESS_INTERVAL);
        if is_due || state.progress.layers_done != before.layers_done || state.progress.layers != before.layers {
            state.reported_at = Some(Instant::now());
            process::print_json_line(&HelperEvent::Progress(state.progress));
        }
    }
}
