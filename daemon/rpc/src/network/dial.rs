//! Dials a peer (DNS, TCP, TLS, HTTP/2), and the pool slot that holds the connection and diagnoses its failure.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioIo, TokioTimer};
use nomadd_model::Text;
use nomadd_runtime::TaskKind;
use nomadd_text::without_errno;
use rustls::pki_types::ServerName;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tonic::body::Body;

use super::monitored::{CloseReason, ConnectionStats, MonitoredStream, Silence};
use super::multiplex;
use super::refusal::{self, Refusal};
use super::{Limits, Shared, Spawn, Upgrade, WINDOW};
use crate::error::{Reachability, RpcError};
use crate::tls::{explain_dialer_error, not_tls};
use crate::tunnel::Tunnel;

/// Why a connection failed or closed.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    Refused,
    Silent,
    Lost(String),
    Address(String),
    Security(String),
    /// The peer does not use TLS.
    NotTls,
    Busy,
    /// This agent is shutting down.
    Stopping,
}

impl Failure {
    pub(crate) fn into_rpc_error(self, address: &str) -> RpcError {
        let address = address.to_owned();
        match self {
            Self::Refused => RpcError::ConnectionRefused { address },
            Self::Silent => RpcError::Silent { address },
            Self::Lost(reason) => RpcError::Lost { address, reason: without_errno(&reason).into_owned() },
            Self::Address(reason) => RpcError::Address { address, reason: without_errno(&reason).into_owned() },
            Self::Security(reason) => RpcError::Security { address, reason },
            Self::NotTls => RpcError::Security { address, reason: not_tls() },
            Self::Busy => RpcError::Busy,
            Self::Stopping => RpcError::Unreachable,
        }
    }
    pub(crate) fn reach(&self) -> Reachability {
        self.clone().into_rpc_error("").reach()
    }
    fn from_connect_error(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
                Self::Silent
            }
            _ => Self::Lost(error.to_string()),
        }
    }
}

/// The name that the certificate of a server in `region` must have.
pub(crate) fn server_name(region: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(format!("server.{region}.nomad")).ok()
}

/// An established connection.
#[derive(Debug)]
pub(crate) struct OpenConnection {
    pub(crate) send: SendRequest<Body>,
    stats: Arc<ConnectionStats>,
    ended: watch::Receiver<bool>,
    stopping: nomadd_runtime::Tasks,
}

/// How long to wait for the close reason of a connection after a call on it has failed.
const CLOSE_GRACE: Duration = Duration::from_millis(250);

impl OpenConnection {
    /// Why a call on this connection failed: the connection's close reason if known, else `otherwise`.
    pub(crate) async fn failure(&self, otherwise: impl FnOnce() -> Failure) -> Failure {
        let mut ended = self.ended.clone();
        if self.stats.close_reason().is_none() {
            drop(timeout(CLOSE_GRACE, ended.wait_for(|ended| *ended)).await);
        }
        if self.stopping.is_cancelled() {
            return Failure::Stopping;
        }
        let first = self.stats.first();
        match (refusal::read(&first), self.stats.close_reason()) {
            (Some((Refusal::Security, explanation)), _) => Failure::Security(explanation),
            (Some((Refusal::Busy, _)), _) => Failure::Busy,
            // A TLS record where HTTP/2 should begin.
            (None, _) if matches!(first.first(), Some(0x15 | 0x16)) => Failure::Security(
                "it uses TLS on this port: set tls { rpc = true } and certificates here, too".to_owned(),
            ),
            (None, _) if first.starts_with(b"HTTP/1") => {
                Failure::Security("this is an HTTP server: use the RPC port (ports.rpc), not the HTTP port".to_owned())
            }
            (None, Some(CloseReason::Failed { tls: Some(error), .. })) => {
                Failure::Security(explain_dialer_error(&error))
            }
            (None, Some(CloseReason::Failed { text, .. })) => Failure::Lost(text),
            (None, Some(CloseReason::Closed)) => Failure::Lost("the peer closed it".to_owned()),
            (None, Some(CloseReason::Silent)) => Failure::Silent,
            (None, None) => otherwise(),
        }
    }
}

/// A DNS lookup in progress.
type PendingLookup = Mutex<Option<futures_util::future::Shared<BoxFuture<'static, Result<Vec<SocketAddr>, String>>>>>;

/// The pool entry for one address and class.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) address: String,
    pub(crate) region: Text,
    pub(crate) calls: Arc<Semaphore>,
    /// Keeps subscriptions to data from taking the streams that heartbeats need.
    pub(crate) watches: Arc<Semaphore>,
    live: ArcSwapOption<OpenConnection>,
    /// Held while dialling. Stores the time and failure of the last attempt.
    dialling: Arc<tokio::sync::Mutex<Option<(Instant, Failure)>>>,
    used: Mutex<Instant>,
    lookup: PendingLookup,
    /// The multiplexed stream for small calls. `opening` is set while a task opens or runs it.
    pub(crate) multiplexer: ArcSwapOption<multiplex::Multiplexer>,
    pub(crate) opening: AtomicBool,
}

impl Slot {
    pub(crate) fn new(address: String, region: Text, limits: &Limits) -> Self {
        Self {
            address,
            region,
            calls: Arc::new(Semaphore::new(limits.calls_per_connection)),
            watches: Arc::new(Semaphore::new(limits.watches_per_connection)),
            live: ArcSwapOption::empty(),
            dialling: Arc::default(),
            used: Mutex::new(Instant::now()),
            lookup: Mutex::default(),
            multiplexer: ArcSwapOption::empty(),
            opening: AtomicBool::new(false),
        }
    }

    pub(crate) fn unused_for(&self, span: Duration, now: Instant) -> bool {
        now.duration_since(*self.used.lock().unwrap_or_else(PoisonError::into_inner)) >= span
    }

    fn open_connection(&self) -> Option<Arc<OpenConnection>> {
        self.live.load_full().filter(|live| !live.send.is_closed())
    }

    /// Returns the connection, dialling if necessary. Concurrent callers share one attempt and its result.
    ///
    /// The attempt continues after its callers time out. A vote request's timeout is shorter than the time needed to
    /// skip an unresponsive address of a name, so votes could otherwise never get through.
    pub(crate) async fn get_or_dial(self: &Arc<Self>, shared: &Arc<Shared>) -> Result<Arc<OpenConnection>, Failure> {
        let requested_at = Instant::now();
        *self.used.lock().unwrap_or_else(PoisonError::into_inner) = requested_at;
        if let Some(live) = self.open_connection() {
            return Ok(live);
        }
        let mut last = Arc::clone(&self.dialling).lock_owned().await;
        if let Some(live) = self.open_connection() {
            return Ok(live);
        }
        if let Some((when, failure)) = &*last
            && *when >= requested_at
        {
            return Err(failure.clone());
        }
        let (slot, network) = (Arc::clone(self), Arc::clone(shared));
        let dialling = shared.runtime.tasks.spawn(TaskKind::RpcConnection, async move {
            let dialled = dial(&network, &slot).await.map(Arc::new);
            *last = dialled.as_ref().err().map(|failure| (Instant::now(), failure.clone()));
            if let Ok(live) = &dialled {
                slot.live.store(Some(Arc::clone(live)));
            }
            dialled
        });
        dialling.await.ok().flatten().unwrap_or(Err(Failure::Stopping))
    }

    /// Drops a broken connection, unless it has already been replaced.
    pub(crate) fn forget(&self, live: &Arc<OpenConnection>) {
        let current = self.live.load();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, live)) {
            self.live.compare_and_swap(&*current, None);
        }
    }
}

/// Resolves `HOST:PORT`. A lookup that outlasts the connect timeout continues, and the next dial uses its result: if
/// the first name server is down, every lookup takes five seconds.
async fn resolve(shared: &Shared, address: &str, pending_lookup: &PendingLookup) -> Result<Vec<SocketAddr>, Failure> {
    let pending_lookup = || pending_lookup.lock().unwrap_or_else(PoisonError::into_inner);
    let begin = || {
        let (sockets, address) = (Arc::clone(&shared.config.sockets), address.to_owned());
        async move { sockets.resolve(&address).await.map_err(|error| error.to_string()) }.boxed().shared()
    };
    let lookup = pending_lookup().get_or_insert_with(begin).clone();
    let Ok(found) = timeout(shared.config.limits.connect, lookup).await else {
        return Err(Failure::Address("the DNS lookup timed out".to_owned()));
    };
    *pending_lookup() = None;
    found.map_err(Failure::Address)
}

/// Opens a plain TCP connection.
pub(crate) async fn connect(shared: &Shared, address: &str, lookup: &PendingLookup) -> Result<Tunnel, Failure> {
    let (sockets, limits) = (&shared.config.sockets, &shared.config.limits);
    let mut failure = Failure::Address("the name has no address".to_owned());
    for address in resolve(shared, address, lookup).await? {
        failure = match timeout(limits.connect, sockets.connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => Failure::from_connect_error(&error),
            Err(_) => Failure::Silent,
        };
    }
    Err(failure)
}

async fn encrypt(shared: &Shared, stream: Tunnel, region: &str) -> Result<Tunnel, Failure> {
    let Some(tls) = shared.tls.current() else { return Ok(stream) };
    let name = server_name(region)
        .ok_or_else(|| Failure::Security(format!("the region {region:?} cannot be part of a certificate's name")))?;
    let connector = TlsConnector::from(Arc::clone(&tls.client));
    match timeout(shared.config.limits.handshake, connector.connect(name, stream)).await {
        Err(_) => Err(Failure::Silent),
        Ok(Ok(stream)) => Ok(Box::new(stream)),
        Ok(Err(error)) => Err(match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidMessage(_) | rustls::Error::InappropriateMessage { .. }) => Failure::NotTls,
            Some(error) => Failure::Security(explain_dialer_error(error)),
            None => Failure::Lost(format!("during the TLS handshake: {error}")),
        }),
    }
}

async fn dial(shared: &Arc<Shared>, slot: &Slot) -> Result<OpenConnection, Failure> {
    if shared.runtime.tasks.is_cancelled() {
        return Err(Failure::Stopping);
    }
    let limits = shared.config.limits;
    let connect = || connect(shared, &slot.address, &slot.lookup);
    let trust = shared.tls.trust();
    let stream = match encrypt(shared, connect().await?, &slot.region).await {
        // The cluster is migrating to TLS and this peer has not switched yet.
        Err(Failure::NotTls) if shared.config.upgrade == Upgrade::Mixed => connect().await?,
        stream => stream?,
    };
    let (stream, stats) = MonitoredStream::new(stream, Silence(limits.silence), trust);
    let mut builder = Builder::new(Spawn(shared.runtime.clone()));
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(WINDOW)
        .keep_alive_interval(limits.ping)
        // `MonitoredStream` has the stricter timeout, and distinguishes an unresponsive peer from a close.
        .keep_alive_timeout(limits.silence * 8);
    let (send, connection) =
        builder.handshake(TokioIo::new(stream)).await.map_err(|error| Failure::Lost(error.to_string()))?;
    let (end, ended) = watch::channel(false);
    drop(shared.runtime.tasks.spawn(TaskKind::RpcConnection, async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a connection to another agent closed");
        }
        end.send_replace(true);
    }));
    Ok(OpenConnection { send, stats, ended, stopping: shared.runtime.tasks.clone() })
}
