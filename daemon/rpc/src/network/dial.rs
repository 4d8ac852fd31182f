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
use nomadd_model::SharedStr;
use nomadd_runtime::TaskKind;
use nomadd_text::without_errno;
use rustls::pki_types::ServerName;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tonic::body::Body;

use super::monitored::{CloseReason, ConnectionStats, MonitoredStream, ReadTimeout};
use super::multiplex;
use super::rejection::{self, RejectionKind};
use super::{CONNECTION_WINDOW, Http2Executor, Limits, NetworkShared, UpgradeMode};
use crate::error::{Reachability, RpcError};
use crate::tls::{explain_dialer_error, not_tls_message};
use crate::tunnel::Tunnel;

/// Why a connection failed or closed.
#[derive(Clone, Debug)]
pub(crate) enum ConnectionFailure {
    Refused,
    Unresponsive,
    Lost(String),
    Unresolvable(String),
    Security(String),
    /// The peer does not use TLS.
    NotTls,
    Busy,
    /// This agent is shutting down.
    Stopping,
}

impl ConnectionFailure {
    pub(crate) fn into_rpc_error(self, address: &str) -> RpcError {
        let address = address.to_owned();
        match self {
            Self::Refused => RpcError::ConnectionRefused { address },
            Self::Unresponsive => RpcError::Unresponsive { address },
            Self::Lost(reason) => RpcError::ConnectionLost { address, reason: without_errno(&reason).into_owned() },
            Self::Unresolvable(reason) => {
                RpcError::Unresolvable { address, reason: without_errno(&reason).into_owned() }
            }
            Self::Security(reason) => RpcError::Security { address, reason },
            Self::NotTls => RpcError::Security { address, reason: not_tls_message() },
            Self::Busy => RpcError::Busy,
            Self::Stopping => RpcError::Unreachable,
        }
    }
    pub(crate) fn reachability(&self) -> Reachability {
        self.clone().into_rpc_error("").reachability()
    }
    fn from_connect_error(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
                Self::Unresponsive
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
    pub(crate) sender: SendRequest<Body>,
    stats: Arc<ConnectionStats>,
    closed: watch::Receiver<bool>,
    tasks: nomadd_runtime::Tasks,
}

/// How long to wait for the close reason of a connection after a call on it has failed.
const CLOSE_GRACE: Duration = Duration::from_millis(250);

impl OpenConnection {
    /// Why a call on this connection failed: the connection's close reason if known, else `fallback`.
    pub(crate) async fn failure(&self, fallback: impl FnOnce() -> ConnectionFailure) -> ConnectionFailure {
        let mut closed = self.closed.clone();
        if self.stats.close_reason().is_none() {
            drop(timeout(CLOSE_GRACE, closed.wait_for(|closed| *closed)).await);
        }
        if self.tasks.is_cancelled() {
            return ConnectionFailure::Stopping;
        }
        let first_bytes = self.stats.first_bytes();
        match (rejection::parse(&first_bytes), self.stats.close_reason()) {
            (Some((RejectionKind::Security, explanation)), _) => ConnectionFailure::Security(explanation),
            (Some((RejectionKind::Busy, _)), _) => ConnectionFailure::Busy,
            // A TLS record where HTTP/2 should begin.
            (None, _) if matches!(first_bytes.first(), Some(0x15 | 0x16)) => ConnectionFailure::Security(
                "it uses TLS on this port: set tls { rpc = true } and certificates here, too".to_owned(),
            ),
            (None, _) if first_bytes.starts_with(b"HTTP/1") => ConnectionFailure::Security(
                "this is an HTTP server: use the RPC port (ports.rpc), not the HTTP port".to_owned(),
            ),
            (None, Some(CloseReason::Failed { tls: Some(error), .. })) => {
                ConnectionFailure::Security(explain_dialer_error(&error))
            }
            (None, Some(CloseReason::Failed { text, .. })) => ConnectionFailure::Lost(text),
            (None, Some(CloseReason::Closed)) => ConnectionFailure::Lost("the peer closed it".to_owned()),
            (None, Some(CloseReason::Unresponsive)) => ConnectionFailure::Unresponsive,
            (None, None) => fallback(),
        }
    }
}

/// A DNS lookup in progress.
type PendingLookup = Mutex<Option<futures_util::future::Shared<BoxFuture<'static, Result<Vec<SocketAddr>, String>>>>>;

/// The pool entry for one address and traffic class (Raft, small calls or bulk).
#[derive(Debug)]
pub(crate) struct PoolSlot {
    pub(crate) address: String,
    pub(crate) region: SharedStr,
    pub(crate) call_permits: Arc<Semaphore>,
    /// Keeps watches (subscriptions to services and variables) from taking the HTTP/2 streams that heartbeats need.
    pub(crate) watch_permits: Arc<Semaphore>,
    connection: ArcSwapOption<OpenConnection>,
    /// Held while dialling. Stores the time and failure of the last attempt.
    dial_lock: Arc<tokio::sync::Mutex<Option<(Instant, ConnectionFailure)>>>,
    last_used: Mutex<Instant>,
    lookup: PendingLookup,
    /// The multiplexed stream for small calls. `is_opening_multiplexer` is set while a task opens or runs it.
    pub(crate) multiplexer: ArcSwapOption<multiplex::Multiplexer>,
    pub(crate) is_opening_multiplexer: AtomicBool,
}

impl PoolSlot {
    pub(crate) fn new(address: String, region: SharedStr, limits: &Limits) -> Self {
        Self {
            address,
            region,
            call_permits: Arc::new(Semaphore::new(limits.max_calls_per_connection)),
            watch_permits: Arc::new(Semaphore::new(limits.max_watches_per_connection)),
            connection: ArcSwapOption::empty(),
            dial_lock: Arc::default(),
            last_used: Mutex::new(Instant::now()),
            lookup: Mutex::default(),
            multiplexer: ArcSwapOption::empty(),
            is_opening_multiplexer: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_unused_for(&self, duration: Duration, now: Instant) -> bool {
        now.duration_since(*self.last_used.lock().unwrap_or_else(PoisonError::into_inner)) >= duration
    }

    fn live_connection(&self) -> Option<Arc<OpenConnection>> {
        self.connection.load_full().filter(|connection| !connection.sender.is_closed())
    }

    /// Returns the connection, dialling if necessary. Concurrent callers share one attempt and its result.
    ///
    /// The attempt continues after its callers time out. A vote request's timeout is shorter than the time needed to
    /// skip an unresponsive address of a name, so votes could otherwise never get through.
    pub(crate) async fn get_or_dial(
        self: &Arc<Self>,
        shared: &Arc<NetworkShared>,
    ) -> Result<Arc<OpenConnection>, ConnectionFailure> {
        let requested_at = Instant::now();
        *self.last_used.lock().unwrap_or_else(PoisonError::into_inner) = requested_at;
        if let Some(connection) = self.live_connection() {
            return Ok(connection);
        }
        let mut last_failure = Arc::clone(&self.dial_lock).lock_owned().await;
        if let Some(connection) = self.live_connection() {
            return Ok(connection);
        }
        if let Some((failed_at, failure)) = &*last_failure
            && *failed_at >= requested_at
        {
            return Err(failure.clone());
        }
        let (slot, network) = (Arc::clone(self), Arc::clone(shared));
        let dial_task = shared.runtime.tasks.spawn(TaskKind::RpcConnection, async move {
            let result = dial(&network, &slot).await.map(Arc::new);
            *last_failure = result.as_ref().err().map(|failure| (Instant::now(), failure.clone()));
            if let Ok(connection) = &result {
                slot.connection.store(Some(Arc::clone(connection)));
            }
            result
        });
        dial_task.await.ok().flatten().unwrap_or(Err(ConnectionFailure::Stopping))
    }

    /// Drops a broken connection, unless it has already been replaced.
    pub(crate) fn discard(&self, connection: &Arc<OpenConnection>) {
        let current = self.connection.load();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, connection)) {
            self.connection.compare_and_swap(&*current, None);
        }
    }
}

/// Resolves `HOST:PORT`. A lookup that outlasts the connect timeout continues, and the next dial uses its result: if
/// the first name server is down, every lookup takes five seconds.
async fn resolve(
    shared: &NetworkShared,
    address: &str,
    pending_lookup: &PendingLookup,
) -> Result<Vec<SocketAddr>, ConnectionFailure> {
    let lock_pending = || pending_lookup.lock().unwrap_or_else(PoisonError::into_inner);
    let start_lookup = || {
        let (sockets, address) = (Arc::clone(&shared.config.sockets), address.to_owned());
        async move { sockets.resolve(&address).await.map_err(|error| error.to_string()) }.boxed().shared()
    };
    let lookup = lock_pending().get_or_insert_with(start_lookup).clone();
    let Ok(found) = timeout(shared.config.limits.connect_timeout, lookup).await else {
        return Err(ConnectionFailure::Unresolvable("the DNS lookup timed out".to_owned()));
    };
    *lock_pending() = None;
    found.map_err(ConnectionFailure::Unresolvable)
}

/// Opens a plain TCP connection. `Tunnel` is any boxed duplex byte stream.
pub(crate) async fn connect(
    shared: &NetworkShared,
    address: &str,
    lookup: &PendingLookup,
) -> Result<Tunnel, ConnectionFailure> {
    let (sockets, limits) = (&shared.config.sockets, &shared.config.limits);
    let mut failure = ConnectionFailure::Unresolvable("the name has no address".to_owned());
    for resolved in resolve(shared, address, lookup).await? {
        failure = match timeout(limits.connect_timeout, sockets.connect(resolved)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => ConnectionFailure::from_connect_error(&error),
            Err(_) => ConnectionFailure::Unresponsive,
        };
    }
    Err(failure)
}

async fn tls_handshake(shared: &NetworkShared, stream: Tunnel, region: &str) -> Result<Tunnel, ConnectionFailure> {
    let Some(tls) = shared.tls.current() else { return Ok(stream) };
    let name = server_name(region).ok_or_else(|| {
        ConnectionFailure::Security(format!("the region {region:?} cannot be part of a certificate's name"))
    })?;
    let connector = TlsConnector::from(Arc::clone(&tls.client));
    match timeout(shared.config.limits.handshake_timeout, connector.connect(name, stream)).await {
        Err(_) => Err(ConnectionFailure::Unresponsive),
        Ok(Ok(stream)) => Ok(Box::new(stream)),
        Ok(Err(error)) => Err(match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidMessage(_) | rustls::Error::InappropriateMessage { .. }) => {
                ConnectionFailure::NotTls
            }
            Some(error) => ConnectionFailure::Security(explain_dialer_error(error)),
            None => ConnectionFailure::Lost(format!("during the TLS handshake: {error}")),
        }),
    }
}

async fn dial(shared: &Arc<NetworkShared>, slot: &PoolSlot) -> Result<OpenConnection, ConnectionFailure> {
    if shared.runtime.tasks.is_cancelled() {
        return Err(ConnectionFailure::Stopping);
    }
    let limits = shared.config.limits;
    let connect = || connect(shared, &slot.address, &slot.lookup);
    let ca_removal = shared.tls.ca_removal_signal();
    let stream = match tls_handshake(shared, connect().await?, &slot.region).await {
        // The cluster is migrating to TLS and this peer has not switched yet.
        Err(ConnectionFailure::NotTls) if shared.config.upgrade_mode == UpgradeMode::AllowPlaintext => {
            connect().await?
        }
        stream => stream?,
    };
    let (stream, stats) = MonitoredStream::new(stream, ReadTimeout(limits.read_timeout), ca_removal);
    let mut builder = Builder::new(Http2Executor(shared.runtime.clone()));
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(limits.ping_interval)
        // `MonitoredStream` has the stricter timeout, and distinguishes an unresponsive peer from a close.
        .keep_alive_timeout(limits.read_timeout * 8);
    let (sender, connection) =
        builder.handshake(TokioIo::new(stream)).await.map_err(|error| ConnectionFailure::Lost(error.to_string()))?;
    let (closed_tx, closed) = watch::channel(false);
    drop(shared.runtime.tasks.spawn(TaskKind::RpcConnection, async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a connection to another agent closed");
        }
        closed_tx.send_replace(true);
    }));
    Ok(OpenConnection { sender, stats, closed, tasks: shared.runtime.tasks.clone() })
}
