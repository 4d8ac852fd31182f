//! The HTTP listener: connection limits, timeouts, TLS, and the middleware around every request.
//!
//! "Client" means an HTTP client. `park` serves each connection, and frees its buffers while a blocking query waits.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts as _, WebSocketUpgrade};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};
use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use nix::sys::socket::{setsockopt, sockopt};
use nomadd_rpc::CaRemovalSignal;
use nomadd_runtime::TaskKind;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tower::Service as _;
use tower_http::compression::Compression;
use tower_http::compression::predicate::{Predicate, SizeAbove};

use crate::app::App;
use crate::authorize::{self, Authorization};
use crate::error::ApiError;
use crate::forward::{self, DispatchOutcome};
use crate::linger::LingeringStream;
use crate::park::{self, ParkHandle};
use crate::request::{ApiRequest, parse_query};
use crate::{request_log, route};

/// The timeout for a request head, and for an idle connection. It exceeds clients' idle timeouts (90 s in Go), so that
/// none reuses a connection that is being closed.
const HEAD_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum size of a request head, which also limits body read-ahead, in bytes.
const MAX_HEAD_BYTES: usize = 64 << 10;

/// The TCP keepalive idle time and probe interval, in seconds. Nine unanswered probes close the connection, which ends
/// its exec session or stream.
const KEEPALIVE_SECS: u32 = 15;

/// How long a connection over the per-client limit waits for a slot, which is freed when another connection of that
/// client closes.
const SLOT_WAIT: Duration = Duration::from_millis(200);
/// The maximum number of connections that wait for a slot, across all clients.
const MAX_WAITING: usize = 1024;

/// The limits of the listener.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The maximum number of connections per IP address; 0 means no limit.
    pub connections_per_client: usize,
    /// The TLS handshake timeout.
    pub handshake_timeout: Duration,
}

/// The HTTP address cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot serve the HTTP API at {address}; {}", bind_error_hint(.source))]
pub struct ListenError {
    address: SocketAddr,
    #[source]
    source: std::io::Error,
}

fn bind_error_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrNotAvailable => {
            "this host does not have that address; change bind_addr or addresses.http"
        }
        _ => "is another agent running there? Choose another port with ports.http",
    }
}

/// A bound listener. Binding comes first, so that a port conflict is found before anything else starts.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
}

impl Listener {
    /// Binds an address. Port 0 picks a free port.
    pub async fn bind(address: SocketAddr) -> Result<Self, ListenError> {
        let bind_future = async {
            let socket = nomadd_runtime::listen::bind(address).await?;
            // Accepted connections inherit these options.
            setsockopt(&socket, sockopt::KeepAlive, &true)?;
            setsockopt(&socket, sockopt::TcpKeepIdle, &KEEPALIVE_SECS)?;
            setsockopt(&socket, sockopt::TcpKeepInterval, &KEEPALIVE_SECS)?;
            let address = socket.local_addr()?;
            Ok(Self { socket, address })
        };
        bind_future.await.map_err(|source| ListenError { address, source })
    }
    /// The address that is bound.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Returns the TLS configuration and a signal that closes connections when a CA is removed. It is called per
/// connection, so reloaded certificates apply at once.
pub type TlsProvider = Arc<dyn Fn() -> (Arc<rustls::ServerConfig>, Arc<CaRemovalSignal>) + Send + Sync>;

/// Serves the API until the runtime is shut down.
pub fn serve(app: App, listener: Listener, limits: ConnectionLimits, tls: Option<TlsProvider>) {
    let tasks = app.runtime.tasks.clone();
    let listener_state = ListenerState::new(app);
    let limiter = ConnectionLimiter::new(limits.connections_per_client);
    tasks.clone().spawn(TaskKind::HttpListener, async move {
        loop {
            let (socket, peer) = match listener.socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    // This usually means that file descriptors have run out; give connections time to close.
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let slot = match limiter.try_acquire(peer.ip()) {
                Some(slot) => Some(slot),
                None if limiter.waiting.available_permits() > 0 => None,
                None => {
                    reject_connection(socket);
                    continue;
                }
            };
            let (listener_state, limiter) = (Arc::clone(&listener_state), limiter.clone());
            // Each response is a single write, so Nagle's algorithm would only delay it.
            let _unsupported = socket.set_nodelay(true);
            let tls = tls.clone();
            tasks.spawn(TaskKind::HttpConnection, async move {
                let slot = match slot {
                    Some(slot) => Some(slot),
                    None => limiter.wait_for_slot(peer.ip()).await,
                };
                match slot {
                    None => reject_connection(socket),
                    Some(_slot) => match tls {
                        None => serve_connection(socket, listener_state).await,
                        // Boxed, because the handshake future is larger than that of an idle connection.
                        Some(tls) => Box::pin(serve_tls(socket, tls, limits.handshake_timeout, listener_state)).await,
                    },
                }
            });
        }
    });
}

/// The first byte of TLS: a handshake record.
const TLS_RECORD: u8 = 0x16;

/// Serves HTTPS. A plain HTTP request gets an explanatory 400, as in Nomad.
async fn serve_tls(
    socket: TcpStream,
    tls: TlsProvider,
    handshake_timeout: Duration,
    listener_state: Arc<ListenerState>,
) {
    const PLAINTEXT_RESPONSE: &[u8] =
        b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
    let mut first_byte = [0];
    if !matches!(tokio::time::timeout(handshake_timeout, socket.peek(&mut first_byte)).await, Ok(Ok(1))) {
        return;
    }
    if first_byte[0] != TLS_RECORD {
        // Read the request before closing; otherwise a TCP reset would discard the response.
        let reject = async {
            let mut socket = socket;
            socket.write_all(PLAINTEXT_RESPONSE).await?;
            socket.shutdown().await?;
            let mut rest = [0; 4096];
            while socket.read(&mut rest).await? > 0 {}
            std::io::Result::Ok(())
        };
        let _best_effort = tokio::time::timeout(Duration::from_secs(1), reject).await;
        return;
    }
    let (config, ca_removal) = tls();
    let handshake = tokio_rustls::TlsAcceptor::from(config).accept(socket);
    match tokio::time::timeout(handshake_timeout, handshake).await {
        Ok(Ok(stream)) => tokio::select! {
            () = serve_connection(stream, listener_state) => {}
            () = ca_removal.ca_removed() => {}
        },
        Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake failed"),
        Err(_) => tracing::debug!("a TLS handshake timed out"),
    }
}

/// The configured headers for every response.
fn configured_headers(app: &App) -> Vec<(HeaderName, HeaderValue)> {
    let pairs = app.info.response_headers.iter();
    pairs
        .filter_map(|(name, value)| Some((HeaderName::try_from(name).ok()?, HeaderValue::from_str(value).ok()?)))
        .collect()
}

/// Whether a configured response header can be sent.
pub fn is_valid_header(name: &str, value: &str) -> bool {
    HeaderName::try_from(name).is_ok() && HeaderValue::from_str(value).is_ok()
}

/// Serves the API on one byte stream, such as a tunnel from another agent, until it closes. `LingeringStream` closes it
/// gracefully on drop.
pub async fn serve_stream(app: App, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
    let stream = LingeringStream::new(stream, app.runtime.tasks.clone());
    serve_connection(stream, ListenerState::new(app)).await;
}

/// Serves one connection of the Task API, which needs a valid token even while ACLs are off.
pub async fn serve_task_api(app: App, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
    serve_connection(
        stream,
        Arc::new(ListenerState { response_headers: configured_headers(&app), app, needs_token: true }),
    )
    .await;
}

async fn require_token(app: &App, secret: &str) -> Result<(), ApiError> {
    if secret.is_empty() {
        let text = "Unauthorized: the Task API needs a token, such as the task's own (identity { env = true })";
        return Err(ApiError::new(axum::http::StatusCode::UNAUTHORIZED, text));
    }
    authorize::resolve_valid_token(app, secret).await.map(drop)
}

/// The state shared by all connections of a listener.
struct ListenerState {
    app: App,
    response_headers: Vec<(HeaderName, HeaderValue)>,
    needs_token: bool,
}

impl ListenerState {
    fn new(app: App) -> Arc<Self> {
        let response_headers = configured_headers(&app);
        Arc::new(Self { app, response_headers, needs_token: false })
    }
}

/// Serves one connection.
async fn serve_connection(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    listener_state: Arc<ListenerState>,
) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_headers(128)
        .max_buf_size(MAX_HEAD_BYTES)
        .title_case_headers(true);
    park::serve(socket, http, move |request, park_handle| {
        let listener_state = Arc::clone(&listener_state);
        async move {
            let gzip = accepts_gzip(request.headers());
            let response_future = async {
                let started = park_handle.as_ref().map_or_else(Instant::now, |park_handle| park_handle.started);
                let (method, uri) = (request.method().clone(), request.uri().clone());
                let response = handle(&listener_state, request, park_handle).await;
                request_log::log(&method, &uri, response.status(), started.elapsed());
                response
            };
            if gzip {
                return compress(response_future).await;
            }
            Ok::<_, Infallible>(response_future.await)
        }
    })
    .await;
}

/// Whether the client accepts gzip. Most high-rate clients do not, and skip the compression layer.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    headers
        .get(header::ACCEPT_ENCODING)
        .is_some_and(|value| value.as_bytes().windows(4).any(|window| window == b"gzip"))
}

/// Compresses a response with gzip if that is worthwhile.
async fn compress(response_future: impl Future<Output = Response<Body>> + Send) -> Result<Response<Body>, Infallible> {
    // Small responses gain nothing, and file, event and log streams must not be buffered.
    let predicate = SizeAbove::new(1024).and(KnownLength);
    let mut request = hyper::Request::new(());
    request.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    let mut response_future = Some(response_future);
    let inner = tower::service_fn(move |_| {
        let response_future = response_future.take();
        async move {
            Ok::<_, Infallible>(match response_future {
                Some(response_future) => response_future.await,
                None => Response::default(),
            })
        }
    });
    let mut service = Compression::new(inner).gzip(true).compress_when(predicate);
    Ok(service.call(request).await?.map(Body::new))
}

/// Selects responses of known length, which excludes streams.
#[derive(Clone, Copy, Debug)]
struct KnownLength;

impl Predicate for KnownLength {
    fn should_compress<B: hyper::body::Body>(&self, response: &Response<B>) -> bool {
        response.body().size_hint().exact().is_some()
    }
}

/// Responds with 429 to a client that has too many connections, and closes the connection.
fn reject_connection(socket: TcpStream) {
    const RESPONSE: &[u8] = b"HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 73\r\nConnection: close\r\n\r\nToo many connections from this address (limits.http_max_conns_per_client)";
    // Write directly, because the reactor has not yet seen the new socket as writable.
    let Ok(mut socket) = socket.into_std() else { return };
    // The response fits in the socket buffer. A client that does not read it sees the closed connection.
    let _best_effort = socket.write(RESPONSE);
    // Drain the input: closing with unread bytes would reset the connection and discard the response.
    let mut sink = [0; 4096];
    for _ in 0..16 {
        if !matches!(socket.read(&mut sink), Ok(1..)) {
            break;
        }
    }
}

#[derive(Clone)]
struct ConnectionLimiter {
    max_per_client: usize,
    open: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    /// Notified whenever a connection closes.
    closed: Arc<Notify>,
    /// Limits the connections that wait for a slot.
    waiting: Arc<Semaphore>,
}
struct ConnectionSlot(IpAddr, ConnectionLimiter);

impl ConnectionLimiter {
    fn new(max_per_client: usize) -> Self {
        Self {
            max_per_client,
            open: Arc::default(),
            closed: Arc::default(),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
        }
    }
    /// Waits briefly for a slot. Connections that the client has just closed still count until their async tasks
    /// notice.
    async fn wait_for_slot(&self, peer: IpAddr) -> Option<ConnectionSlot> {
        let _permit = self.waiting.try_acquire().ok()?;
        let deadline = Instant::now() + SLOT_WAIT;
        loop {
            let closed = self.closed.notified();
            tokio::pin!(closed);
            // Register first, so that a close just before the next check is not missed.
            closed.as_mut().enable();
            if let Some(slot) = self.try_acquire(peer) {
                return Some(slot);
            }
            tokio::time::timeout_at(deadline, closed).await.ok()?;
        }
    }
    fn try_acquire(&self, peer: IpAddr) -> Option<ConnectionSlot> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let count = open.entry(peer).or_default();
        if self.max_per_client > 0 && *count >= self.max_per_client {
            return None;
        }
        *count += 1;
        Some(ConnectionSlot(peer, self.clone()))
    }
}
impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.1.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = open.get_mut(&self.0) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.0);
            }
        }
        drop(open);
        self.1.closed.notify_waiters();
    }
}

/// The error for a cross-origin write. It also advises operators of reverse proxies.
const CROSS_ORIGIN_ERROR: &str = "cross-origin requests may only read (Origin does not match Host); a reverse proxy must pass the Host header on \
     unchanged, or set Access-Control-Allow-Origin in http_api_response_headers";

/// Whether a request is a cross-origin write (CSRF). Any web page can make a browser send requests to whatever it can
/// reach, including an agent on loopback. Browsers send `Origin`; other clients do not. Origins allowed by the
/// configured response headers pass.
fn is_cross_origin_write(
    method: &Method,
    path: &str,
    headers: &HeaderMap,
    response_headers: &[(HeaderName, HeaderValue)],
) -> bool {
    // Nomad also runs GC on a GET, which a page can trigger with an image tag and no `Origin`.
    let is_gc = path.starts_with("/v1/client/")
        && percent_encoding::percent_decode_str(path).decode_utf8_lossy().ends_with("/gc");
    let Some(origin) = headers.get(header::ORIGIN) else {
        let site = headers.get("Sec-Fetch-Site");
        return is_gc
            && site.map_or(headers.contains_key(header::REFERER), |site| site != "same-origin" && site != "none");
    };
    if response_headers
        .iter()
        .any(|(name, value)| name == header::ACCESS_CONTROL_ALLOW_ORIGIN && (value == "*" || value == origin))
    {
        return false;
    }
    let is_read = !is_gc && matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS);
    // An exec session also starts as a GET.
    if is_read && !headers.contains_key(header::UPGRADE) {
        return false;
    }
    let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    origin.zip(host).is_none_or(|((_, origin), host)| !origin.eq_ignore_ascii_case(host))
}

/// Handles every request: origin check, forwarding, routing and response headers.
async fn handle(
    listener_state: &ListenerState,
    request: hyper::Request<hyper::body::Incoming>,
    park_handle: Option<ParkHandle>,
) -> Response<Body> {
    let ListenerState { app, response_headers, needs_token } = listener_state;
    if is_cross_origin_write(request.method(), request.uri().path(), request.headers(), response_headers) {
        return ApiError::forbidden(CROSS_ORIGIN_ERROR).into_response();
    }
    if *needs_token {
        let secret = authorize::token_from_headers(request.headers()).to_owned();
        if let Err(error) = require_token(app, &secret).await {
            return error.into_response();
        }
    }
    let request = match forward::forward_unless_local(app, request.map(Body::new)).await {
        Ok(DispatchOutcome::Local(request)) => request,
        // A forwarded response keeps the headers of the agent that served it.
        Ok(DispatchOutcome::Forwarded(response)) => return response,
        Err(error) => return error.into_response(),
    };
    let (mut parts, body) = request.into_parts();
    let upgrade = if parts.headers.contains_key(header::UPGRADE) {
        WebSocketUpgrade::from_request_parts(&mut parts, &()).await.ok()
    } else {
        None
    };
    let is_client_path = parts.uri.path().starts_with("/v1/client/");
    let response_future = async {
        let path = percent_encoding::percent_decode_str(parts.uri.path())
            .decode_utf8()
            .map_err(|_| ApiError::bad_request("the path is not UTF-8"))?;
        let req = ApiRequest {
            method: parts.method,
            uri: parts.uri.clone(),
            parameters: parse_query(parts.uri.query().unwrap_or_default())?,
            headers: parts.headers,
            body: Mutex::new(body),
            upgrade,
            park_handle,
            authorization: Authorization::default(),
            required_access: route::Access::Management,
        };
        route::handle(app, &path, req).await
    };
    let mut response = response_future.await.unwrap_or_else(ApiError::into_response);
    let headers = response.headers_mut();
    headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    if is_client_path {
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
    }
    for (name, value) in response_headers {
        headers.insert(name.clone(), value.clone());
    }
    response
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;

    use super::*;

    #[tokio::test]
    async fn accepted_connections_have_tcp_keepalive() {
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let _client = TcpStream::connect(listener.address()).await.unwrap();
        let (socket, _) = listener.socket.accept().await.unwrap();
        assert!(getsockopt(&socket, sockopt::KeepAlive).unwrap());
        assert_eq!(getsockopt(&socket, sockopt::TcpKeepIdle).unwrap(), KEEPALIVE_SECS);
        assert_eq!(getsockopt(&socket, sockopt::TcpKeepInterval).unwrap(), KEEPALIVE_SECS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_closing_connection_frees_its_slot_for_a_waiting_one() {
        let (limiter, peer) = (ConnectionLimiter::new(1), IpAddr::from([127, 0, 0, 1]));
        let first = limiter.try_acquire(peer).unwrap();
        assert!(limiter.try_acquire(peer).is_none());
        let (second, ()) = tokio::join!(limiter.wait_for_slot(peer), async { drop(first) });
        assert!(second.is_some());
        assert!(limiter.wait_for_slot(peer).await.is_none(), "the second connection still holds the slot");
    }
}
