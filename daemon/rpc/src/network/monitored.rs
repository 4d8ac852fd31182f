//! A stream wrapper that records a connection's first bytes and close reason, and detects an unresponsive peer.
//!
//! Both sides send an HTTP/2 ping every second. A connection that receives nothing for `Limits::read_timeout` is dead,
//! even if the kernel still considers it open. Both dialer and listener use this wrapper.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::rejection::MAX_REJECTION_SIZE;
use crate::tls::CaRemovalSignal;
use crate::tunnel::Tunnel;

/// Why a connection closed.
#[derive(Clone, Debug)]
pub(crate) enum CloseReason {
    /// The other side closed it.
    Closed,
    /// An I/O or TLS error occurred.
    Failed {
        /// The error's text.
        text: String,
        /// The TLS error, if it was one.
        tls: Option<rustls::Error>,
    },
    /// Nothing was received for too long.
    Unresponsive,
}

/// Observations about a connection, shared with the code that diagnoses its failure.
#[derive(Debug)]
pub(crate) struct ConnectionStats {
    close_reason: Mutex<Option<CloseReason>>,
    first_bytes: Mutex<Vec<u8>>,
    opened_at: Instant,
    /// When data was last received, in milliseconds since `opened_at`.
    last_received: AtomicU64,
}

impl Default for ConnectionStats {
    fn default() -> Self {
        let (close_reason, first_bytes) = <_>::default();
        Self { close_reason, first_bytes, opened_at: Instant::now(), last_received: AtomicU64::new(0) }
    }
}

impl ConnectionStats {
    /// The time since data was last received.
    pub(crate) fn idle_time(&self) -> Duration {
        self.opened_at.elapsed().saturating_sub(Duration::from_millis(self.last_received.load(Ordering::Relaxed)))
    }
    fn record_receive(&self, now: Instant) {
        let since = now.saturating_duration_since(self.opened_at).as_millis();
        self.last_received.store(u64::try_from(since).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
    /// The close reason, if the connection has closed.
    pub(crate) fn close_reason(&self) -> Option<CloseReason> {
        self.close_reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
    /// The first bytes received, which hold the reason if the peer rejected the connection (see `rejection`).
    pub(crate) fn first_bytes(&self) -> Vec<u8> {
        self.first_bytes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
    fn record_close(&self, close_reason: CloseReason) {
        self.close_reason.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(close_reason);
    }
}

/// The idle time after which a connection counts as dead.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadTimeout(pub(crate) Duration);

/// If this process itself was stalled for this long, the peer gets more time.
const LOCAL_STALL: Duration = Duration::from_millis(500);

/// A stream that updates its [`ConnectionStats`]. `Tunnel` is any boxed duplex byte stream.
pub(crate) struct MonitoredStream {
    inner: Tunnel,
    stats: Arc<ConnectionStats>,
    read_timeout: Duration,
    last_received: Instant,
    timer: Pin<Box<Sleep>>,
    /// How many more of the first bytes to record.
    prefix_remaining: usize,
    /// Set when a CA is removed from `tls.ca_file`, which closes the connection.
    ca_removal: Arc<CaRemovalSignal>,
}

impl MonitoredStream {
    pub(crate) fn new(
        inner: Tunnel,
        read_timeout: ReadTimeout,
        ca_removal: Arc<CaRemovalSignal>,
    ) -> (Self, Arc<ConnectionStats>) {
        let stats = Arc::<ConnectionStats>::default();
        let last_received = Instant::now();
        let timer = Box::pin(tokio::time::sleep_until(last_received + read_timeout.0));
        let stream = Self {
            inner,
            stats: Arc::clone(&stats),
            read_timeout: read_timeout.0,
            last_received,
            timer,
            prefix_remaining: MAX_REJECTION_SIZE,
            ca_removal,
        };
        (stream, stats)
    }

    /// Called while I/O is pending. Returns an error once nothing has been received for too long.
    fn poll_read_timeout(&mut self, cx: &mut Context<'_>) -> Option<io::Error> {
        while self.timer.as_mut().poll(cx).is_ready() {
            let (now, deadline) = (Instant::now(), self.last_received + self.read_timeout);
            if now < deadline {
                self.timer.as_mut().reset(deadline);
            } else if now > self.timer.deadline() + LOCAL_STALL {
                self.timer.as_mut().reset(now + LOCAL_STALL);
            } else {
                self.stats.record_close(CloseReason::Unresponsive);
                return Some(io::Error::new(io::ErrorKind::TimedOut, "the peer stopped responding"));
            }
        }
        None
    }

    fn record_failure(&self, error: io::Error) -> io::Error {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()).cloned();
        self.stats.record_close(CloseReason::Failed { text: error.to_string(), tls });
        error
    }
}

impl AsyncRead for MonitoredStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Checked at least once a second, when a ping arrives.
        if this.ca_removal.is_ca_removed() {
            let reason = "a CA was removed from tls.ca_file after the connection was opened";
            return Poll::Ready(Err(this.record_failure(io::Error::new(io::ErrorKind::PermissionDenied, reason))));
        }
        let filled_before = buf.filled().len();
        match Pin::new(&mut this.inner).poll_read(cx, buf) {
            Poll::Ready(Ok(())) => {
                let received = buf.filled().get(filled_before..).unwrap_or_default();
                if received.is_empty() {
                    this.stats.record_close(CloseReason::Closed);
                } else {
                    this.last_received = Instant::now();
                    this.stats.record_receive(this.last_received);
                    if this.prefix_remaining > 0 {
                        let count = received.len().min(this.prefix_remaining);
                        this.prefix_remaining -= count;
                        let mut first = this.stats.first_bytes.lock().unwrap_or_else(PoisonError::into_inner);
                        first.extend_from_slice(received.get(..count).unwrap_or_default());
                    }
                }
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(this.record_failure(error))),
            Poll::Pending => this.poll_read_timeout(cx).map_or(Poll::Pending, |error| Poll::Ready(Err(error))),
        }
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match Pin::new(&mut this.inner).poll_write(cx, buf) {
            Poll::Ready(result) => Poll::Ready(result.map_err(|error| this.record_write_failure(error))),
            Poll::Pending => this.poll_read_timeout(cx).map_or(Poll::Pending, |error| Poll::Ready(Err(error))),
        }
    }
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match Pin::new(&mut this.inner).poll_flush(cx) {
            Poll::Ready(result) => Poll::Ready(result.map_err(|error| this.record_write_failure(error))),
            Poll::Pending => this.poll_read_timeout(cx).map_or(Poll::Pending, |error| Poll::Ready(Err(error))),
        }
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match Pin::new(&mut this.inner).poll_shutdown(cx) {
            Poll::Pending => this.poll_read_timeout(cx).map_or(Poll::Pending, |error| Poll::Ready(Err(error))),
            result => result,
        }
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match Pin::new(&mut this.inner).poll_write_vectored(cx, bufs) {
            Poll::Ready(result) => Poll::Ready(result.map_err(|error| this.record_write_failure(error))),
            Poll::Pending => this.poll_read_timeout(cx).map_or(Poll::Pending, |error| Poll::Ready(Err(error))),
        }
    }
    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

impl MonitoredStream {
    /// After a failed write, first reads what the peer sent before it closed, because that explains more than the write
    /// error.
    fn record_write_failure(&mut self, error: io::Error) -> io::Error {
        let mut storage = [0_u8; MAX_REJECTION_SIZE];
        let mut buf = ReadBuf::new(&mut storage);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        drop(Pin::new(&mut *self).poll_read(&mut cx, &mut buf));
        self.record_failure(error)
    }
}

/// A stream whose first byte has been read and is replayed.
pub(crate) struct PrefixedStream {
    pub(crate) first_byte: Option<u8>,
    pub(crate) inner: Tunnel,
}

impl AsyncRead for PrefixedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buf.remaining() > 0
            && let Some(first) = self.first_byte.take()
        {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}
impl AsyncWrite for PrefixedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}
