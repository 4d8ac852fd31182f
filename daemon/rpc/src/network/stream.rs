//! A bidirectional byte tunnel over one HTTP/2 stream, with HTTP/2 flow control.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::sync::PollSender;
use tonic::{Status, Streaming};

/// The maximum size of one message, in bytes.
const MAX_CHUNK: usize = 32 << 10;
/// How many messages may wait for HTTP/2's window.
const MAX_QUEUED: usize = 4;

/// The receiver of the messages to send.
pub(crate) type Outgoing = mpsc::Receiver<Bytes>;

/// One end of a tunnel.
pub(crate) struct StreamTunnel {
    incoming: Streaming<Bytes>,
    unread: Bytes,
    outgoing: PollSender<Bytes>,
}

/// Creates the channel for outgoing messages.
pub(crate) fn outgoing_channel() -> (mpsc::Sender<Bytes>, Outgoing) {
    mpsc::channel(MAX_QUEUED)
}

impl StreamTunnel {
    pub(crate) fn new(incoming: Streaming<Bytes>, outgoing: mpsc::Sender<Bytes>) -> Self {
        Self { incoming, unread: Bytes::new(), outgoing: PollSender::new(outgoing) }
    }
}

fn to_io_error(status: &Status) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, format!("the tunnel broke: {}", status.message()))
}

impl AsyncRead for StreamTunnel {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(Pin::new(&mut self.incoming).poll_next(cx)) {
                Some(Ok(bytes)) => self.unread = bytes,
                Some(Err(status)) => return Poll::Ready(Err(to_io_error(&status))),
                None => return Poll::Ready(Ok(())),
            }
        }
        let count = self.unread.len().min(buf.remaining());
        let chunk = self.unread.split_to(count);
        buf.put_slice(chunk.chunk());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for StreamTunnel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let closed = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the tunnel is closed");
        ready!(self.outgoing.poll_reserve(cx)).map_err(closed)?;
        let chunk = buf.get(..buf.len().min(MAX_CHUNK)).unwrap_or_default();
        self.outgoing.send_item(Bytes::copy_from_slice(chunk)).map_err(closed)?;
        Poll::Ready(Ok(chunk.len()))
    }
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.close();
        Poll::Ready(Ok(()))
    }
}
