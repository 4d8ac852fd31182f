//! A stream wrapper that closes gracefully on drop: written data is delivered, and the peer closes first.
//!
//! A TCP socket does this by itself. A tunnel (a byte stream within an RPC connection) is reset on drop, which would
//! lose the last frames of a WebSocket. `listen` wraps tunnels in this type.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use nomadd_runtime::{TaskKind, Tasks};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};

/// How long to wait for the peer to close.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream that closes gracefully on drop.
pub(crate) struct LingeringStream<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> {
    inner: Option<S>,
    tasks: Tasks,
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> LingeringStream<S> {
    pub(crate) fn new(inner: S, tasks: Tasks) -> Self {
        Self { inner: Some(inner), tasks }
    }
    fn inner(&mut self) -> io::Result<Pin<&mut S>> {
        self.inner.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Drop for LingeringStream<S> {
    fn drop(&mut self) {
        let Some(mut inner) = self.inner.take() else { return };
        self.tasks.spawn(TaskKind::Request, async move {
            let close = async {
                inner.shutdown().await?;
                let mut rest = [0; 1024];
                while inner.read(&mut rest).await? > 0 {}
                io::Result::Ok(())
            };
            // A peer that does not close in time is reset.
            let _best_effort = tokio::time::timeout(LINGER_TIMEOUT, close).await;
        });
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncRead for LingeringStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.inner()?.poll_read(cx, buf)
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncWrite for LingeringStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.inner()?.poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner()?.poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner()?.poll_shutdown(cx)
    }
}
