//! Pulls one image: manifest, configuration, and the layers that the store does not have yet, a few at a time. A layer
//! that another helper pulls just now is waited for; a connection that breaks is taken up where it broke, until nothing
//! has come for as long as the request allows.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{BufRead as _, Read as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use nomadd_oci::image::{Descriptor, MOST_BYTES, Manifest, read_config};
use nomadd_oci::store::Hold;
use nomadd_oci::wire::{Credentials, Event, LONGEST, Limits, Platform, Progress, RegistryAccess, Request};
use nomadd_oci::{Digest, Reference, Store};
use tokio::time::{Instant, sleep, timeout};

use crate::credentials;
use crate::fault::Fault;
use crate::layer::Incoming;
use crate::process::{self, Failure};
use crate::registry::{Endpoint, Registry};

/// How many layers come at a time.
const AT_A_TIME: usize = 3;
/// How often progress is told.
const TELL_EVERY: Duration = Duration::from_millis(500);

/// Reads a request from standard input and pulls; ends at once when the other end of standard input goes.
pub fn main() -> ExitCode {
    let finished = Arc::new(AtomicBool::new(false));
    let done = run(&finished);
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            process::fail(failure);
            ExitCode::FAILURE
        }
    }
}

fn run(finished: &Arc<AtomicBool>) -> Result<(), Failure> {
    process::limit().map_err(Failure::host)?;
    let mut line = String::new();
    std::io::stdin().lock().take(LONGEST as u64).read_line(&mut line).map_err(Failure::host)?;
    let Request::Pull { store, reference, platform, credentials, access, patience_ms, limits } =
        serde_json::from_str(&line).map_err(Failure::host)?
    else {
        return Err(Failure::pointless("the request is not one to pull"));
    };
    drop(line);
    watch(Arc::clone(finished));
    let store = Store::at(store);
    let reference = Reference::parse(&reference).map_err(|error| Failure::pointless(error.to_string()))?;
    let patience = Duration::from_millis(patience_ms.max(1));
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().map_err(Failure::host)?;
    let (has_begun, came, told) = (Cell::new(false), Cell::new(Instant::now()), RefCell::default());
    let pull = Pull { store: &store, reference: &reference, platform, patience, limits, has_begun, came, told };
    let here = runtime.block_on(pull.all(&credentials, &access));
    // A thread of it may wait for a layer that another helper pulls, which holds up nobody who has failed.
    runtime.shutdown_background();
    let here = here?;
    // From here on it is nobody's loss. Before it is said: who hears it waits no longer.
    finished.store(true, Ordering::SeqCst);
    process::say(&Event::Ready { manifest: here.manifest });
    // Also those that were there: a pull that came to nothing has left them, and the next boot would take them.
    if let Err(error) = store.sync(&here.layers) {
        eprintln!("{}", nomadd_text::error_chain(&error));
    }
    Ok(())
}

/// Ends this process when nobody waits for it any more.
fn watch(finished: Arc<AtomicBool>) {
    std::thread::spawn(move || {
        let mut byte = [0];
        while std::io::stdin().read(&mut byte).is_ok_and(|read| read > 0) {}
        if !finished.load(Ordering::SeqCst) {
            std::process::exit(1);
        }
    });
}

struct Pull<'a> {
    store: &'a Store,
    reference: &'a Reference,
    platform: Platform,
    patience: Duration,
    limits: Limits,
    /// Whether the registry has sent a manifest: the image is there, and for us.
    has_begun: Cell<bool>,
    /// When the registry has sent something last.
    came: Cell<Instant>,
    told: RefCell<Told>,
}

/// An image that is in the store, where it stays as long as this is there.
struct Here {
    manifest: Digest,
    layers: Vec<Digest>,
    _kept: Hold,
}

#[derive(Default)]
struct Told {
    progress: Progress,
    at: Option<Instant>,
}

impl Pull<'_> {
    /// Brings what is missing of the image from the first mirror that has it, or else from its registry.
    async fn all(&self, credentials: &Credentials, access: &RegistryAccess) -> Result<Here, Failure> {
        let mut refusals = String::new();
        // A job's own password is for its registry alone.
        let of_agent = Credentials { own: None, soft_fail: true, ..credentials.clone() };
        for mirror in &access.mirrors {
            match self.pull_from(Endpoint::mirror(mirror), &of_agent, access).await {
                Ok(here) => return Ok(here),
                Err(failure) => refusals.push_str(&format!("; the mirror {mirror} failed too: {}", failure.reason)),
            }
        }
        let pulled = self.pull_from(Endpoint::registry(self.reference.registry()), credentials, access).await;
        pulled.map_err(|Failure { reason, again }| Failure { reason: reason + &refusals, again })
    }

    async fn pull_from(
        &self,
        endpoint: Endpoint,
        credentials: &Credentials,
        access: &RegistryAccess,
    ) -> Result<Here, Failure> {
        self.has_begun.set(false);
        self.came.set(Instant::now());
        self.told.take();
        let auth = credentials::find(credentials, &endpoint.name)?;
        let registry = Registry::connect(endpoint, self.reference, auth, access, self.patience).await?;
        if let Some(here) = self.unchanged(&registry).await {
            return Ok(here);
        }
        let (bytes, manifest, remote) = self.manifest(&registry).await?;
        let refuse = |error: nomadd_oci::image::ImageError| Failure::pointless(error.to_string());
        manifest.check_layers(self.limits.layers).map_err(refuse)?;
        let Some(config) = &manifest.config else {
            return Err(Failure::pointless("its manifest names no configuration"));
        };
        let config = self.persist(|| self.small(&registry, config)).await?;
        read_config(&config, &self.platform).map_err(refuse)?;

        let mut layers: Vec<&Descriptor> = Vec::new();
        for layer in &manifest.layers {
            if !layers.iter().any(|known| known.digest == layer.digest) {
                layers.push(layer);
            }
        }
        self.tell(|progress| progress.layers = layers.len());
        let coming = self.store.begin_image(self.reference, &config, &bytes).map_err(Failure::host)?;
        let missing: Vec<_> = layers.iter().filter(|layer| self.store.about(&layer.digest).is_none()).collect();
        self.tell(|progress| {
            progress.layers_done = layers.len() - missing.len();
            progress.bytes = missing.iter().map(|layer| layer.size).fold(0, u64::saturating_add);
        });
        let (registry, image) = (&registry, &coming);
        let each = missing.into_iter().map(|layer| async move {
            let done = self.layer(registry, layer).await;
            // Also when it has failed: the next pull is to find the others.
            image.renew();
            done
        });
        futures_util::stream::iter(each).buffer_unordered(AT_A_TIME).try_collect::<()>().await?;
        let layers = layers.iter().map(|layer| layer.digest).collect();
        let manifest = coming.manifest();
        let kept = coming.finish(self.reference, remote).map_err(Failure::host)?;
        Ok(Here { manifest, layers, _kept: kept })
    }

    /// The image that is here, if its name still means it. To ask for a digest alone is no pull: registries count those and allow few,
    /// and tasks may begin every minute.
    async fn unchanged(&self, registry: &Registry) -> Option<Here> {
        let hold = self.store.hold().ok()?;
        let remote = self.store.name(self.reference)?.remote?;
        let image = self.store.find(self.reference, &self.platform).ok()??;
        let kept = self.store.keep(&image.manifest).ok()?;
        drop(hold);
        let here = Here { manifest: image.manifest, layers: image.layers, _kept: kept };
        (registry.digest().await? == remote).then_some(here)
    }

    /// The manifest for this platform, as bytes and read, and the digest of what the registry means by the image's name.
    async fn manifest(&self, registry: &Registry) -> Result<(Vec<u8>, Manifest, Digest), Failure> {
        let (mut wanted, mut first) = (self.reference.digest().copied(), None);
        // An index may name another one, but not without end.
        for _ in 0..3 {
            let bytes = self.persist(|| registry.manifest(wanted.as_ref())).await?;
            self.has_begun.set(true);
            let remote = *first.get_or_insert_with(|| Digest::of(&bytes));
            let refuse = |error: nomadd_oci::image::ImageError| Failure::pointless(error.to_string());
            let manifest = Manifest::read(&bytes).map_err(refuse)?;
            if manifest.manifests.is_empty() {
                return Ok((bytes, manifest, remote));
            }
            wanted = Some(manifest.choose(&self.platform).map_err(refuse)?.digest);
        }
        Err(Failure::pointless("its index names one index after the other"))
    }

    /// A blob that is kept in memory.
    async fn small(&self, registry: &Registry, of: &Descriptor) -> Result<Vec<u8>, Fault> {
        let refuse = |reason: String| Err(Fault::from(Failure::pointless(reason)));
        if of.size > MOST_BYTES {
            return refuse(format!("its configuration of {} bytes is longer than 1 MB", of.size));
        }
        let (mut stream, _) = registry.blob(&of.digest, 0).await?;
        let mut bytes = Vec::new();
        while let Some(more) = self.patiently(stream.next()).await? {
            match more {
                Ok(more) => bytes.extend_from_slice(&more),
                Err(error) => return Err(Failure::host(error).into()),
            }
            if bytes.len() as u64 > of.size {
                return refuse("its configuration is longer than its manifest says".to_owned());
            }
        }
        match Digest::of(&bytes) == of.digest {
            true => Ok(bytes),
            false => refuse(format!("its configuration has not the digest {}", of.digest)),
        }
    }

    /// Asks the registry until it answers; gives up where that is of no use, or when nothing has come for too long.
    async fn persist<T, A: Future<Output = Result<T, Fault>>>(&self, ask: impl Fn() -> A) -> Result<T, Failure> {
        let mut tries = 0;
        loop {
            match ask().await {
                Ok(answer) => {
                    self.came.set(Instant::now());
                    return Ok(answer);
                }
                Err(fault) => self.pause(fault, &mut tries).await?,
            }
        }
    }

    /// Waits until the registry may be asked again.
    async fn pause(&self, fault: Fault, tries: &mut u32) -> Result<(), Failure> {
        *tries += 1;
        let idle = self.came.get().elapsed();
        let pause = fault.pause(self.has_begun.get(), *tries, idle, self.patience)?;
        // Nodes that a registry has turned away together must not come back together.
        let jitter = RandomState::new().hash_one(*tries) % 250;
        sleep(pause + pause * jitter as u32 / 1000).await;
        Ok(())
    }

    /// One layer, unless it is there by the time it is its turn.
    async fn layer(&self, registry: &Registry, layer: &Descriptor) -> Result<(), Failure> {
        let Descriptor { digest, size, .. } = layer;
        let (store, of) = (self.store.clone(), *digest);
        let locked = tokio::task::spawn_blocking(move || store.lock_layer(&of)).await.map_err(Failure::host)?;
        let _lock = locked.map_err(Failure::host)?;
        if self.store.about(digest).is_some() {
            self.tell(|progress| {
                progress.layers_done += 1;
                progress.bytes_done = progress.bytes_done.saturating_add(*size);
            });
            return Ok(());
        }
        let named = |failure: Failure| Failure { reason: format!("its layer {digest}: {}", failure.reason), ..failure };
        let mut incoming = Incoming::begin(self.store, *digest, Some(*size), self.limits).map_err(named)?;
        // The registry was not asked for anything while another helper had the layer.
        self.came.set(Instant::now());
        let mut tries = 0;
        while let Err(fault) = self.stream(registry, layer, &mut incoming, &mut tries).await {
            if incoming.is_over() {
                return Err(named(fault.failure));
            }
            self.pause(fault, &mut tries).await.map_err(named)?;
        }
        incoming.finish().await.map_err(named)?;
        self.tell(|progress| progress.layers_done += 1);
        Ok(())
    }

    /// Takes what a connection brings until the layer is whole.
    async fn stream(
        &self,
        registry: &Registry,
        layer: &Descriptor,
        incoming: &mut Incoming<'_>,
        tries: &mut u32,
    ) -> Result<(), Fault> {
        let (mut stream, continues) = registry.blob(&layer.digest, incoming.taken).await?;
        let mut known = if continues { 0 } else { incoming.taken };
        while let Some(bytes) = self.patiently(stream.next()).await? {
            let broken = |error| {
                Failure::worthwhile(format!("the registry's connection broke: {}", nomadd_text::error_chain(&error)))
            };
            let bytes = match bytes {
                Ok(bytes) => bytes,
                Err(_) if incoming.taken >= layer.size => break,
                Err(error) => return Err(broken(error).into()),
            };
            self.came.set(Instant::now());
            let skip = usize::try_from(known).unwrap_or(usize::MAX).min(bytes.len());
            known -= skip as u64;
            if skip < bytes.len() {
                incoming.take(&bytes[skip..]).await?;
                *tries = 0;
            }
            let came = (bytes.len() - skip) as u64;
            self.tell(|progress| progress.bytes_done = progress.bytes_done.saturating_add(came));
        }
        match incoming.taken < layer.size {
            true => {
                let reason = format!("it ends after {} of {} bytes", incoming.taken, layer.size);
                Err(Failure::worthwhile(reason).into())
            }
            false => Ok(()),
        }
    }

    /// Waits for what a registry does next, but not for ever.
    async fn patiently<T>(&self, next: impl Future<Output = T>) -> Result<T, Failure> {
        let late = |_| {
            let seconds = self.patience.as_secs_f64();
            Failure::worthwhile(format!("the registry {} has sent nothing for {seconds} s", self.reference.registry()))
        };
        timeout(self.patience, next).await.map_err(late)
    }

    fn tell(&self, change: impl FnOnce(&mut Progress)) {
        let mut told = self.told.borrow_mut();
        let before = told.progress;
        change(&mut told.progress);
        let due = told.at.is_none_or(|at| at.elapsed() >= TELL_EVERY);
        if due || told.progress.layers_done != before.layers_done || told.progress.layers != before.layers {
            told.at = Some(Instant::now());
            process::say(&Event::Progress(told.progress));
        }
    }
}
