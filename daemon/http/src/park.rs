//! Parks blocking queries to save memory. A parked request keeps only its head and the future that it waits for, and is
//! replayed from the start when that completes.
//!
//! A connection with a request in flight holds 24 KiB of buffers and the request's future; a parked one holds a tenth
//! of that. `blocking` offers the future to wait for, and the connection's task then drops the HTTP state.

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
pub(crate) type Wait = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Serves one connection, alternating between serving HTTP and being parked.
pub(crate) async fn serve<S, A, F>(socket: S, http: http1::Builder, answer: A)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    A: Fn(Request<Incoming>, Option<ParkHandle>) -> F,
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    let parking = Arc::<Parking>::default();
    let mut stream = Stream { inner: socket, before: Vec::new(), at: 0, parking: Arc::clone(&parking) };
    loop {
        // Boxed, so that its memory is freed while the request is parked.
        let busy = Box::pin(serve_until_parked(stream, &http, &parking, &answer));
        let Some((back, parked, ahead)) = busy.await else { return };
        stream = back;
        if !stream.wait_parked(parked, &ahead).await {
            return;
        }
    }
}

/// Serves HTTP until a request can be parked. Returns the stream, the parked request and any bytes read after it.
async fn serve_until_parked<S, A, F>(
    stream: Stream<S>,
    http: &http1::Builder,
    parking: &Arc<Parking>,
    answer: &A,
) -> Option<(Stream<S>, Parked, Vec<u8>)>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    A: Fn(Request<Incoming>, Option<ParkHandle>) -> F,
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let park_handle = ParkHandle::of(parking, &request);
        answer(request, park_handle)
    });
    let mut served = http.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let parked = poll_fn(|context| match Pin::new(&mut served).poll(context) {
        Poll::Ready(Ok(())) => Poll::Ready(None),
        Poll::Ready(Err(error)) => {
            tracing::debug!(%error, "a connection ended early");
            Poll::Ready(None)
        }
        Poll::Pending => parking.take().map_or(Poll::Pending, |parked| Poll::Ready(Some(parked))),
    });
    let parked = parked.await?;
    let parts = served.into_parts()?;
    // Copy the remaining bytes, usually none, so that they do not keep the whole buffer alive.
    Some((parts.io.into_inner(), parked, parts.read_buf.to_vec()))
}

/// The state through which a request asks its connection to park it.
#[derive(Default)]
struct Parking {
    state: Mutex<ParkingState>,
    /// Whether the stream has written data that is not yet flushed.
    unsent: AtomicBool,
}

#[derive(Default)]
struct ParkingState {
    offered: Option<Parked>,
    /// The start and the deadline of the parked request that is read next.
    replay: Option<(Instant, Instant)>,
}

/// A parked request.
struct Parked {
    head: Arc<[u8]>,
    started: Instant,
    until: Instant,
    wait: Wait,
}

/// The handle through which an eligible request can be parked.
pub(crate) struct ParkHandle {
    parking: Arc<Parking>,
    head: Arc<[u8]>,
    /// When the request first arrived.
    pub(crate) started: Instant,
    /// The original deadline, if the request was parked before.
    pub(crate) until: Option<Instant>,
}

impl Parking {
    fn state(&self) -> MutexGuard<'_, ParkingState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the request offered for parking, once all earlier responses are flushed.
    fn take(&self) -> Option<Parked> {
        if self.unsent.load(Ordering::Relaxed) { None } else { self.state().offered.take() }
    }
}

impl ParkHandle {
    /// Returns a handle for a blocking GET query, which can be replayed from its head alone.
    fn of(parking: &Arc<Parking>, request: &Request<Incoming>) -> Option<Self> {
        let (started, until) = parking.state().replay.take().unzip();
        let waits = |pair: &str| pair.strip_prefix("index=").is_some_and(|index| !matches!(index, "" | "0"));
        let plain = request.method() == Method::GET
            && request.uri().query().is_some_and(|query| query.split('&').any(waits))
            && request.body().is_end_stream()
            && ![header::UPGRADE, header::EXPECT].iter().any(|name| request.headers().contains_key(name));
        let head = plain.then(|| head(request)).flatten()?;
        Some(Self { parking: Arc::clone(parking), head, started: started.unwrap_or_else(Instant::now), until })
    }

    /// Awaits `wait` until the connection parks the request. In that case this never returns, and the request is
    /// replayed.
    pub(crate) async fn wait_or_park(&self, until: Instant, wait: Wait) {
        self.parking.state().offered =
            Some(Parked { head: Arc::clone(&self.head), started: self.started, until, wait });
        poll_fn(|context| {
            let mut state = self.parking.state();
            let Some(parked) = &mut state.offered else { return Poll::Pending };
            let done = parked.wait.as_mut().poll(context);
            if done.is_ready() {
                state.offered = None;
            }
            done
        })
        .await;
    }
}

/// Serializes the head of a request.
fn head(request: &Request<Incoming>) -> Option<Arc<[u8]>> {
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
struct Stream<S> {
    inner: S,
    before: Vec<u8>,
    at: usize,
    parking: Arc<Parking>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream<S> {
    /// Waits while a request is parked; `ahead` is the input read after it. Returns whether the client is still
    /// connected, in which case the request is queued for replay.
    async fn wait_parked(&mut self, parked: Parked, ahead: &[u8]) -> bool {
        let Parked { head, started, until, mut wait } = parked;
        let mut ahead = [ahead, self.before.get(self.at..).unwrap_or_default()].concat();
        (self.before, self.at) = (Vec::new(), 0);
        let there = poll_fn(|context| {
            if wait.as_mut().poll(context).is_ready() {
                return Poll::Ready(true);
            }
            // No input is expected, but reading detects a client that disconnects.
            while ahead.len() < MAX_PARKED_BYTES {
                let mut bytes = [0; 256];
                let mut buffer = ReadBuf::new(&mut bytes);
                match Pin::new(&mut self.inner).poll_read(context, &mut buffer) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Ok(())) if !buffer.filled().is_empty() => ahead.extend_from_slice(buffer.filled()),
                    Poll::Ready(_) => return Poll::Ready(false),
                }
            }
            Poll::Pending
        });
        if !there.await {
            return false;
        }
        self.before = [&head[..], &ahead[..]].concat();
        self.parking.state().replay = Some((started, until));
        true
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.before.is_empty() {
            return Pin::new(&mut this.inner).poll_read(context, buffer);
        }
        let rest = this.before.get(this.at..).unwrap_or_default();
        let count = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..count]);
        this.at += count;
        if this.at >= this.before.len() {
            (this.before, this.at) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.parking.unsent.store(true, Ordering::Relaxed);
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.parking.unsent.store(true, Ordering::Relaxed);
        Pin::new(&mut self.inner).poll_write_vectored(context, parts)
    }
    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.inner).poll_flush(context);
        if matches!(flushed, Poll::Ready(Ok(()))) {
            self.parking.unsent.store(false, Ordering::Relaxed);
        }
        flushed
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
