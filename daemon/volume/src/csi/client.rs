//! gRPC calls to a CSI plugin over its Unix socket, with timeouts and retries.
//!
//! Each call opens a new connection. Calls are rare, and a restarted plugin then needs no special handling.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use tokio::net::UnixStream;
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use crate::csi::wire::StringMap;

/// The timeout of one attempt at a volume operation.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout of an identity or capability query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ATTEMPTS: u32 = 3;
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
/// A plugin's error message is truncated to this length.
const MAX_MESSAGE_CHARS: usize = 1024;

/// A call that failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{call} failed ({code:?}): {message}")]
pub struct CallError {
    /// The name of the call, such as `NodeStageVolume`.
    pub call: &'static str,
    /// The gRPC status.
    pub code: Code,
    /// The plugin's message, with the request's secrets redacted.
    pub message: String,
}

impl CallError {
    /// Whether the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        use Code::{Aborted, Cancelled, DeadlineExceeded, FailedPrecondition, ResourceExhausted, Unavailable};
        matches!(
            self.code,
            Unavailable | DeadlineExceeded | Aborted | Cancelled | ResourceExhausted | FailedPrecondition
        )
    }
}

/// Treats a missing volume or snapshot as success, which is right for every call that undoes something.
pub fn ignore_not_found<T>(result: Result<T, CallError>) -> Result<(), CallError> {
    match result {
        Err(error) if error.code != Code::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A gRPC client for one plugin socket.
#[derive(Clone, Debug)]
pub struct CsiClient {
    socket: PathBuf,
    timeout: Duration,
}

impl CsiClient {
    /// A client of the plugin at `socket`, whose path may be longer than the 107 bytes of a socket address.
    pub fn new(socket: PathBuf) -> Self {
        Self { socket, timeout: CALL_TIMEOUT }
    }

    /// Sets the timeout of one attempt at a volume operation.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends an identity or capability query, without retries. `path` is like `/csi.v1.Identity/Probe`.
    pub async fn query<Resp>(&self, path: &'static str) -> Result<Resp, CallError>
    where
        Resp: prost::Message + Default + 'static,
    {
        let response = self.call_once(path, super::wire::Empty {}, QUERY_TIMEOUT.min(self.timeout)).await;
        response.map_err(|status| call_error(path, &status, &StringMap::new()))
    }

    /// Runs an idempotent volume operation. The values of `secrets` are removed from an error's message.
    pub async fn call<Req, Resp>(
        &self,
        path: &'static str,
        request: Req,
        secrets: &StringMap,
    ) -> Result<Resp, CallError>
    where
        Req: prost::Message + Clone + 'static,
        Resp: prost::Message + Default + 'static,
    {
        let (mut attempt, mut backoff) =
            (1, nomadd_runtime::Backoff::new(INITIAL_BACKOFF, INITIAL_BACKOFF * MAX_ATTEMPTS));
        loop {
            match self.call_once(path, request.clone(), self.timeout).await {
                Ok(response) => return Ok(response),
                Err(status) if attempt < MAX_ATTEMPTS && matches!(status.code(), Code::Unavailable | Code::Aborted) => {
                    backoff.sleep().await;
                    attempt += 1;
                }
                Err(status) => return Err(call_error(path, &status, secrets)),
            }
        }
    }

    async fn call_once<Req, Resp>(&self, path: &'static str, request: Req, timeout: Duration) -> Result<Resp, Status>
    where
        Req: prost::Message + 'static,
        Resp: prost::Message + Default + 'static,
    {
        let call = async {
            let endpoint = Endpoint::from_static("http://localhost");
            let channel = endpoint.connect_with_connector(Connector(self.socket.clone())).await;
            let mut grpc = tonic::client::Grpc::new(channel.map_err(|error| self.unavailable_status(&error))?);
            grpc.ready().await.map_err(|error| self.unavailable_status(&error))?;
            let mut request = tonic::Request::new(request);
            request.set_timeout(timeout);
            match grpc.unary(request, PathAndQuery::from_static(path), ProstCodec::default()).await {
                Ok(response) => Ok(response.into_inner()),
                // Only a status that was created locally has a source: the connection broke, as when the plugin
                // crashes.
                Err(status) if std::error::Error::source(&status).is_some() => Err(self.unavailable_status(&status)),
                Err(status) => Err(status),
            }
        };
        let started = tokio::time::Instant::now();
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(message)) => Ok(message),
            Ok(Err(status)) if started.elapsed() < timeout => Err(status),
            _ => Err(Status::deadline_exceeded(format!("the plugin did not respond within {timeout:?}"))),
        }
    }

    fn unavailable_status(&self, mut error: &dyn std::error::Error) -> Status {
        while let Some(source) = error.source() {
            error = source;
        }
        let error = nomadd_text::error_chain(error);
        Status::unavailable(format!("cannot reach the plugin at {}: {error}", self.socket.display()))
    }
}

fn call_error(path: &'static str, status: &Status, secrets: &StringMap) -> CallError {
    let message = redact(status.message(), secrets);
    CallError { call: path.rsplit('/').next().unwrap_or(path), code: status.code(), message }
}

/// Redacts the values of `secrets` from a plugin's message and truncates it.
pub(super) fn redact(message: &str, secrets: &StringMap) -> String {
    // The longest first, because one secret may contain another.
    let mut values: Vec<_> = secrets.values().filter(|value| !value.is_empty()).collect();
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    let redacted = values.iter().fold(message.to_owned(), |text, value| text.replace(*value, "\0"));
    redacted.chars().take(MAX_MESSAGE_CHARS).collect::<String>().replace('\0', "[REDACTED]")
}

/// Connects through a file descriptor, so that the path length does not matter and a symlink planted by the plugin's
/// task is not followed.
async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let file = std::fs::File::from(nix::fcntl::open(socket, flags, Mode::empty())?);
    if !file.metadata()?.file_type().is_socket() {
        return Err(io::Error::other("it is not a socket"));
    }
    UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd())).await
}

struct Connector(PathBuf);

impl tower_service::Service<http::Uri> for Connector {
    type Response = TokioIo<UnixStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        let socket = self.0.clone();
        Box::pin(async move { connect(&socket).await.map(TokioIo::new) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_contain_no_secret() {
        let secrets = StringMap::from([("a".into(), "key".into()), ("b".into(), "key-two".into())]);
        let error = call_error("/csi.v1.Node/NodeStageVolume", &Status::internal("rbd --id key key-two"), &secrets);
        assert_eq!(error.to_string(), "NodeStageVolume failed (Internal): rbd --id [REDACTED] [REDACTED]");
    }

    #[tokio::test]
    async fn rejects_a_symlink_instead_of_the_socket() {
        let dir = tempfile::tempdir().unwrap();
        let _listener = tokio::net::UnixListener::bind(dir.path().join("other")).unwrap();
        std::os::unix::fs::symlink("other", dir.path().join("csi.sock")).unwrap();
        assert!(connect(&dir.path().join("other")).await.is_ok());
        assert_eq!(connect(&dir.path().join("csi.sock")).await.unwrap_err().to_string(), "it is not a socket");
    }
}
