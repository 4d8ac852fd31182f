//! Parks blocking queries to save memory. A parked request keeps only its head and the future that it waits for, and is
//! replayed from the start when that completes.
//!
//! A connection with a request in flight holds 24 KiB of buffers and the request's future; a parked one holds a tenth
//! of that. The module `blocking` supplies the future to wait for, and the connection's task then drops the HTTP state.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{Method, Request, Response, Version, header};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// The maximum size of a parked request head, and of the input buffered while parked, in bytes.
const MAX_PARKED_BYTES: usize = 8 << 10;

/// The future that a parked request waits for.
pub(crate) type WaitFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Serves one connection, alternating between serving HTTP and being parked.
pub(crate) async fn serve<S, A, F>(socket: S, http: http1::Builder, handler: A)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    A: Fn(Request<Incoming>, Option<ParkHandle>) -> F,
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    let parking = Arc::<Parking>::default();
    let mut stream =
        ReplayStream { inner: socket, replay_buffer: Vec::new(), replay_offset: 0, parking: Arc::clone(&parking) };
    loop {
        // Boxed, so that its memory is freed while the request is parked.
        let serving = Box::pin(serve_until_parked(stream, &http, &parking, &handler));
        let Some((returned_stream, parked, read_ahead)) = serving.await else { return };
        stream = returned_stream;
        if !stream.wait_parked(parked, &read_ahead).await {
            return;
        }
    }
}

/// Serves HTTP until a request can be parked. Returns the stream, the parked request and any bytes read after it.
async fn serve_until_parked<S, A, F>(
    stream: ReplayStream<S>,
    http: &http1::Builder,
    parking: &Arc<Parking>,
    handler: &A,
) -> Option<(ReplayStream<S>, ParkedRequest, Vec<u8>)>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    A: Fn(Request<Incoming>, Option<ParkHandle>) -> F,
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let park_handle = ParkHandle::for_request(parking, &request);
        handler(request, park_handle)
    });
    let mut connection = http.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let parked = poll_fn(|context| match Pin::new(&mut connection).poll(context) {
        Poll::Ready(Ok(())) => Poll::Ready(None),
        Poll::Ready(Err(error)) => {
            tracing::debug!(%error, "a connection ended early");
            Poll::Ready(None)
        }
        Poll::Pending => parking.take().map_or(Poll::Pending, |parked| Poll::Ready(Some(parked))),
    });
    let parked = parked.await?;
    let parts = connection.into_parts()?;
    // Copy the remaining bytes, usually none, so that they do not keep the whole buffer alive.
    Some((parts.io.into_inner(), parked, parts.read_buf.to_vec()))
}

/// The state through which a request asks its connection to park it.
#[derive(Default)]
struct Parking {
    state: Mutex<ParkingState>,
    /// Whether the stream has written data that is not yet flushed.
    unflushed: AtomicBool,
}

#[derive(Default)]
struct ParkingState {
    pending_park: Option<ParkedRequest>,
    /// The start and the deadline of the parked request that is read next.
    replay: Option<(Instant, Instant)>,
}

/// A parked request.
struct ParkedRequest {
    head: Arc<[u8]>,
    started: Instant,
    deadline: Instant,
    wait: WaitFuture,
}

/// The handle through which an eligible request can be parked.
pub(crate) struct ParkHandle {
    parking: Arc<Parking>,
    head: Arc<[u8]>,
    /// When the request first arrived.
    pub(crate) started: Instant,
    /// The original deadline, if the request was parked before.
    pub(crate) deadline: Option<Instant>,
}

impl Parking {
    fn state(&self) -> MutexGuard<'_, ParkingState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the request that is waiting to be parked, once all earlier responses are flushed.
    fn take(&self) -> Option<ParkedRequest> {
        if self.unflushed.load(Ordering::Relaxed) { None } else { self.state().pending_park.take() }
    }
}

impl ParkHandle {
    /// Returns a handle for a blocking GET query, which can be replayed from its head alone.
    fn for_request(parking: &Arc<Parking>, request: &Request<Incoming>) -> Option<Self> {
        let (started, deadline) = parking.state().replay.take().unzip();
        let is_blocking_index =
            |pair: &str| pair.strip_prefix("index=").is_some_and(|index| !matches!(index, "" | "0"));
        let is_replayable = request.method() == Method::GET
            && request.uri().query().is_some_and(|query| query.split('&').any(is_blocking_index))
            && request.body().is_end_stream()
            && ![header::UPGRADE, header::EXPECT].iter().any(|name| request.headers().contains_key(name));
        let head = is_replayable.then(|| serialize_head(request)).flatten()?;
        Some(Self { parking: Arc::clone(parking), head, started: started.unwrap_or_else(Instant::now), deadline })
    }

    /// Awaits `wait` until the connection parks the request. In that case this never returns, and the request is
    /// replayed.
    pub(crate) async fn wait_or_park(&self, deadline: Instant, wait: WaitFuture) {
        self.parking.state().pending_park =
            Some(ParkedRequest { head: Arc::clone(&self.head), started: self.started, deadline, wait });
        poll_fn(|context| {
            let mut state = self.parking.state();
            let Some(parked) = &mut state.pending_park else { return Poll::Pending };
            let done = parked.wait.as_mut().poll(context);
            if done.is_ready() {
                state.pending_park = None;
            }
            done
        })
        .await;
    }
}

/// Serializes the head of a request.
fn serialize_head(request: &Request<Incoming>) -> Option<Arc<[u8]>> {
    let version = if request.version() == Version::HTTP_10 { "1.0" } else { "1.1" };
    let mut head = Vec::with_capacity(512);
    write!(head, "{} {} HTTP/{version}\r\n", request.method(), request.uri()).ok()?;
    for (name, value) in request.headers() {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            head.extend_from_slice(part);
        }
    }
    head.extend_from_slice(b"\r\n");
    (head.len() <= MAX_PARKED_BYTES).then(|| head.into())
}

/// A connection's stream, with a buffer of bytes to replay before further input.
struct ReplayStream<S> {
    inner: S,
    replay_buffer: Vec<u8>,
    replay_offset: usize,
    parking: Arc<Parking>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ReplayStream<S> {
    /// Waits while a request is parked; `read_ahead` is the input read after it. Returns whether the client is still
    /// connected, in which case the request is queued for replay.
    async fn wait_parked(&mut self, parked: ParkedRequest, read_ahead: &[u8]) -> bool {
        let ParkedRequest { head, started, deadline, mut wait } = parked;
        let mut read_ahead = [read_ahead, self.replay_buffer.get(self.replay_offset..).unwrap_or_default()].concat();
        (self.replay_buffer, self.replay_offset) = (Vec::new(), 0);
        let still_connected = poll_fn(|context| {
            if wait.as_mut().poll(context).is_ready() {
                return Poll::Ready(true);
            }
            // No input is expected, but reading detects a client that disconnects.
            while read_ahead.len() < MAX_PARKED_BYTES {
                let mut bytes = [0; 256];
                let mut buffer = ReadBuf::new(&mut bytes);
                match Pin::new(&mut self.inner).poll_read(context, &mut buffer) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Ok(())) if !buffer.filled().is_empty() => read_ahead.extend_from_slice(buffer.filled()),
                    Poll::Ready(_) => return Poll::Ready(false),
                }
            }
            Poll::Pending
        });
        if !still_connected.await {
            return false;
        }
        self.replay_buffer = [&head[..], &read_ahead[..]].concat();
        self.parking.state().replay = Some((started, deadline));
        true
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReplayStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.replay_buffer.is_empty() {
            return Pin::new(&mut this.inner).poll_read(context, buffer);
        }
        let rest = this.replay_buffer.get(this.replay_offset..).unwrap_or_default();
        let count = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..count]);
        this.replay_offset += count;
        if this.replay_offset >= this.replay_buffer.len() {
            (this.replay_buffer, this.replay_offset) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReplayStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.parking.unflushed.store(true, Ordering::Relaxed);
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.parking.unflushed.store(true, Ordering::Relaxed);
        Pin::new(&mut self.inner).poll_write_vectored(context, parts)
    }
    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.inner).poll_flush(context);
        if matches!(flushed, Poll::Ready(Ok(()))) {
            self.parking.unflushed.store(false, Ordering::Relaxed);
        }
        flushed
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
