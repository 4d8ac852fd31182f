//! An HTTP/1.1 client over any byte stream: TCP, TLS, a Unix socket or a stream within an RPC connection.
//!
//! The caller connects, sets the `Host` header and applies timeouts. This crate spawns no async task, so it also runs
//! in the deterministic whole-cluster test, which uses virtual time.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::Builder;
pub use hyper::client::conn::http1::SendRequest;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Connection settings. The default is hyper's.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Writes `Content-Type` instead of `content-type`.
    pub title_case_headers: bool,
    /// Limits the read buffer and with it the response head, in bytes. At least 8 KiB are used.
    pub max_buffer: Option<usize>,
}

/// Sends one request. Reading the response body drives the connection, and dropping the body closes it.
pub async fn send<S, B>(stream: S, request: Request<B>, options: Options) -> hyper::Result<Response<ResponseBody>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    let (mut sender, mut connection) = handshake(stream, options).await?;
    let mut response = pin!(sender.send_request(request));
    let response = poll_fn(|context| {
        let _closed = Pin::new(&mut connection).poll(context);
        response.as_mut().poll(context)
    })
    .await?;
    Ok(response.map(|body| ResponseBody { body, connection }))
}

/// Sets up a connection for several requests. The caller must spawn or poll the [`Connection`].
pub async fn handshake<S, B>(stream: S, options: Options) -> hyper::Result<(SendRequest<B>, Connection)>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    let mut builder = Builder::new();
    builder.title_case_headers(options.title_case_headers);
    if let Some(size) = options.max_buffer {
        // hyper panics below this size.
        builder.max_buf_size(size.max(8192));
    }
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    Ok((sender, Connection(Some(Box::pin(connection.with_upgrades())))))
}

/// The future that does a connection's I/O. It has no error of its own: a failure reaches the request or its body.
#[must_use = "requests make no progress unless the connection is polled"]
pub struct Connection(Option<Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>>);

impl Future for Connection {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.0.as_mut().is_some_and(|connection| connection.as_mut().poll(context).is_pending()) {
            return Poll::Pending;
        }
        // Dropping it fails the requests that are still queued.
        self.0 = None;
        Poll::Ready(())
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("open", &self.0.is_some()).finish()
    }
}

/// A response body that owns its connection.
#[derive(Debug)]
pub struct ResponseBody {
    body: Incoming,
    connection: Connection,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let _closed = Pin::new(&mut self.connection).poll(context);
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Empty};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Sends a GET to a peer that writes `reply` through a small buffer and then closes the stream.
    async fn get(reply: String) -> hyper::Result<Response<ResponseBody>> {
        let (client, mut server) = tokio::io::duplex(256);
        tokio::spawn(async move {
            let mut request = [0; 256];
            let length = server.read(&mut request).await.unwrap();
            assert_eq!(&request[..length], b"GET /path HTTP/1.1\r\nHost: test\r\n\r\n");
            server.write_all(reply.as_bytes()).await.unwrap();
        });
        let request = Request::get("/path").header("host", "test").body(Empty::<Bytes>::new()).unwrap();
        send(client, request, Options { title_case_headers: true, ..Options::default() }).await
    }

    #[tokio::test]
    async fn body_drives_the_connection() {
        let body = "x".repeat(10_000);
        let response = get(format!("HTTP/1.1 200 OK\r\ncontent-length: 10000\r\n\r\n{body}")).await.unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), body);
    }

    #[tokio::test]
    async fn early_close_is_an_error() {
        assert!(get(String::new()).await.is_err());
        let response = get("HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nabc".to_owned()).await.unwrap();
        assert!(response.into_body().collect().await.is_err());
    }
}
