//! The client, its requests and its responses.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::net::sockopt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use crate::address::Address;
use crate::basic::BasicAuth;
use crate::error::ApiError;
use crate::tls::{Tls, TlsFailure, TlsSettings};

/// The characters that are percent-encoded in path segments and parameters.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// The size limit for a buffered response.
const MAX_RESPONSE_BYTES: usize = 1 << 30;
/// The header with the token.
pub(crate) const TOKEN_HEADER: &str = "X-Nomad-Token";
/// The timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle time and interval of TCP keepalive probes. Nine unanswered probes close the connection. Without them, a
/// blocking query would hang forever if the agent's host disappeared.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// A client of one agent.
#[derive(Clone)]
pub struct Client {
    /// The agent's address.
    pub address: Address,
    /// The region to query. If empty, it is the agent's own.
    pub region: String,
    /// The namespace to query. If empty, it is `default`.
    pub namespace: String,
    /// The ACL token. If empty, none is sent.
    pub token: String,
    /// Basic auth credentials for a proxy in front of the agent.
    pub basic: Option<BasicAuth>,
    /// The TLS configuration for `https://` addresses. `None` trusts the system's CAs.
    pub tls: Option<Tls>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("address", &self.address)
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

/// The query metadata from a response's headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// The Raft index of the read or write.
    pub index: u64,
    /// Whether a leader is known.
    pub known_leader: bool,
    /// The time since the server's last contact with the leader, in milliseconds.
    pub last_contact: u64,
    /// The token of the next page. It is empty on the last page.
    pub next_token: String,
}

/// A response body with its query metadata.
#[derive(Clone, Debug)]
pub struct ApiResponse<T> {
    /// The body.
    pub value: T,
    /// The query metadata.
    pub meta: Meta,
}

/// A request builder.
#[derive(Clone, Debug)]
pub struct Request {
    method: Method,
    path: String,
    parameters: Vec<(String, String)>,
    headers: Vec<(String, String)>,
    body: Bytes,
}

impl Request {
    fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), parameters: Vec::new(), headers: Vec::new(), body: Bytes::new() }
    }
    /// Creates a GET request. `path` starts with `/v1/` and is already escaped (see [`encode_path_segment`]).
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path)
    }
    /// Creates a PUT request.
    pub fn put(path: impl Into<String>) -> Self {
        Self::new(Method::PUT, path)
    }
    /// Creates a POST request, for routes that do not accept PUT.
    pub fn post(path: impl Into<String>) -> Self {
        Self::new(Method::POST, path)
    }
    /// Creates a DELETE request.
    pub fn delete(path: impl Into<String>) -> Self {
        Self::new(Method::DELETE, path)
    }
    /// Creates a request with any method. Returns `None` if the method is invalid.
    pub fn with_method(method: &str, path: impl Into<String>) -> Option<Self> {
        Some(Self::new(method.parse().ok()?, path))
    }
    /// Adds a parameter; an empty value adds nothing.
    #[must_use]
    pub fn query(mut self, name: &str, value: impl ToString) -> Self {
        let value = value.to_string();
        if !value.is_empty() {
            self.parameters.push((name.to_owned(), value));
        }
        self
    }
    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }
    /// Sets a JSON body.
    pub fn json<T: Serialize + ?Sized>(mut self, body: &T) -> Result<Self, ApiError> {
        self.body = serde_json::to_vec(body).map_err(ApiError::Decode)?.into();
        Ok(self)
    }
    /// Sets a raw body.
    #[must_use]
    pub fn bytes(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }
    fn has_parameter(&self, name: &str) -> bool {
        self.parameters.iter().any(|(key, _)| key == name)
    }
    fn has_header(&self, name: &str) -> bool {
        self.headers.iter().any(|(key, _)| key.eq_ignore_ascii_case(name))
    }
}

/// Escapes one segment of a path, such as a job's id.
pub fn encode_path_segment(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

impl Client {
    /// Creates a client without region, namespace, token and basic auth credentials, which trusts the system's CAs.
    pub fn new(address: Address) -> Self {
        Self { address, region: String::new(), namespace: String::new(), token: String::new(), basic: None, tls: None }
    }

    /// The path and query of a request, with the client's region and namespace.
    pub(crate) fn target(&self, request: &Request) -> String {
        let mut target = request.path.clone();
        let mut separator = if target.contains('?') { '&' } else { '?' };
        let mut add = |name: &str, value: &str| {
            target.push(separator);
            target.push_str(name);
            target.push('=');
            target.push_str(&encode_path_segment(value));
            separator = '&';
        };
        for (name, value) in &request.parameters {
            add(name, value);
        }
        if !self.region.is_empty() && !request.has_parameter("region") {
            add("region", &self.region);
        }
        if !self.namespace.is_empty() && !request.has_parameter("namespace") {
            add("namespace", &self.namespace);
        }
        target
    }

    /// The value of the Host header.
    pub(crate) fn host(&self) -> String {
        match &self.address {
            Address::Tcp { host, port } | Address::Tls { host, port } if host.contains(':') => {
                format!("[{host}]:{port}")
            }
            Address::Tcp { host, port } | Address::Tls { host, port } => format!("{host}:{port}"),
            Address::Unix(_) => "localhost".to_owned(),
        }
    }

    /// Describes a request as Go's errors do: `Get "http://127.0.0.1:4646/v1/jobs"`.
    pub(crate) fn describe_request(&self, request: &Request) -> String {
        let method = request.method.as_str();
        let (first, rest) = method.split_at_checked(1).unwrap_or((method, ""));
        format!("{first}{} \"{}{}\"", rest.to_lowercase(), self.address, self.target(request))
    }

    /// Opens a connection for a request.
    pub(crate) async fn connect(&self, request: &Request) -> Result<Box<dyn Stream>, ApiError> {
        let unreachable = |error| ApiError::Unreachable {
            request: self.describe_request(request),
            address: self.address.clone(),
            error,
        };
        let connecting = async {
            Ok::<Box<dyn Stream>, ApiError>(match &self.address {
                Address::Tcp { host, port } => Box::new(dial(host, *port).await.map_err(unreachable)?),
                Address::Tls { host, port } => {
                    let stream = dial(host, *port).await.map_err(unreachable)?;
                    let tls_error = |text: String| ApiError::Tls { request: self.describe_request(request), text };
                    let tls = match &self.tls {
                        Some(tls) => tls.clone(),
                        None => Tls::load(&TlsSettings::default()).map_err(|error| tls_error(error.to_string()))?,
                    };
                    Box::new(tls.connect(host, stream).await.map_err(|TlsFailure(text)| tls_error(text))?)
                }
                Address::Unix(path) => Box::new(UnixStream::connect(path).await.map_err(unreachable)?),
            })
        };
        let timed_out = || std::io::Error::new(std::io::ErrorKind::TimedOut, "connection timed out after 10 s");
        tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|_| Err(unreachable(timed_out())))
    }

    /// Converts a connection error, and reports the TLS cause if there is one.
    pub(crate) fn connection_error(
        &self,
        description: &str,
        error: Box<dyn std::error::Error + Send + Sync>,
    ) -> ApiError {
        match TlsFailure::find_in(error.as_ref()) {
            Some(TlsFailure(text)) => ApiError::Tls { request: description.to_owned(), text },
            None => ApiError::Broken(error),
        }
    }

    /// Sends a request and returns the response with its body unread. A status other than 2xx is an error.
    pub async fn send(&self, request: Request) -> Result<Response<Incoming>, ApiError> {
        let response = self.send_any_status(request).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status().as_u16();
        let body =
            Limited::new(response.into_body(), 1 << 20).collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        Err(ApiError::Status { status, body: String::from_utf8_lossy(&body).trim().to_owned() })
    }

    /// The former name of [`Self::send_any_status`].
    #[deprecated(note = "renamed to `send_any_status`")]
    pub async fn send_any(&self, request: Request) -> Result<Response<Incoming>, ApiError> {
        self.send_any_status(request).await
    }

    /// Like [`Self::send`], but accepts any status.
    pub async fn send_any_status(&self, request: Request) -> Result<Response<Incoming>, ApiError> {
        let stream = self.connect(&request).await?;
        let description = self.describe_request(&request);
        let connection_error = |error: hyper::Error| self.connection_error(&description, Box::new(error));
        let (mut sender, connection) =
            nomadd_http1::handshake(stream, nomadd_http1::Options::default()).await.map_err(connection_error)?;
        // The connection task ends when the response has been read or dropped.
        tokio::spawn(connection);
        let mut builder = hyper::Request::builder()
            .method(request.method.clone())
            .uri(self.target(&request))
            .header(HOST, self.host());
        // The request's own headers override the client's defaults.
        if !self.token.is_empty() && !request.has_header(TOKEN_HEADER) {
            builder = builder.header(TOKEN_HEADER, &self.token);
        }
        if let Some(basic) = self.basic.as_ref().filter(|_| !request.has_header(AUTHORIZATION.as_str())) {
            builder = builder.header(AUTHORIZATION, basic.header_value());
        }
        if !request.body.is_empty() {
            builder = builder.header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        for (name, value) in &request.headers {
            builder = builder.header(name, value);
        }
        let prepared = builder.body(Full::new(request.body)).map_err(|error| ApiError::Broken(Box::new(error)))?;
        sender.send_request(prepared).await.map_err(connection_error)
    }

    /// Sends a request and reads the whole response.
    pub async fn bytes(&self, request: Request) -> Result<ApiResponse<Bytes>, ApiError> {
        let response = self.send(request).await?;
        let meta = parse_meta(&response);
        let collected = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await.map_err(|error| {
            if error.is::<http_body_util::LengthLimitError>() {
                ApiError::TooLarge(MAX_RESPONSE_BYTES)
            } else {
                ApiError::Broken(error)
            }
        })?;
        Ok(ApiResponse { value: collected.to_bytes(), meta })
    }

    /// Sends a request and decodes the JSON response. An empty body counts as `null`.
    pub async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<ApiResponse<T>, ApiError> {
        let ApiResponse { value, meta } = self.bytes(request).await?;
        let text: &[u8] = if value.is_empty() { b"null" } else { &value };
        Ok(ApiResponse { value: serde_json::from_slice(text).map_err(ApiError::Decode)?, meta })
    }
}

/// A TCP, TLS or Unix socket connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

async fn dial(host: &str, port: u16) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
    Ok(stream)
}

fn parse_meta<B>(response: &Response<B>) -> Meta {
    // A page token may contain a name with non-ASCII characters.
    let text = |name: &str| {
        let value = response.headers().get(name).map(HeaderValue::as_bytes).unwrap_or_default();
        str::from_utf8(value).unwrap_or_default()
    };
    Meta {
        index: text("X-Nomad-Index").parse().unwrap_or_default(),
        known_leader: text("X-Nomad-KnownLeader") == "true",
        last_contact: text("X-Nomad-LastContact").parse().unwrap_or_default(),
        next_token: text("X-Nomad-NextToken").to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_token_may_contain_non_ascii_characters() {
        let response = Response::builder().header("X-Nomad-NextToken", "default.jäger").body(()).unwrap();
        assert_eq!(parse_meta(&response).next_token, "default.jäger");
    }

    #[tokio::test]
    async fn connections_use_tcp_keepalive() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = dial("127.0.0.1", listener.local_addr().unwrap().port()).await.unwrap();
        assert!(sockopt::socket_keepalive(&socket).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&socket).unwrap(), KEEPALIVE_INTERVAL);
        assert_eq!(sockopt::tcp_keepintvl(&socket).unwrap(), KEEPALIVE_INTERVAL);
    }
}
