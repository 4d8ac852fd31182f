//! Requests to the `/v1` API of a Consul or a Vault, bounded in time and size. No error contains a header or a body
//! that was sent.

use std::error::Error as _;
use std::path::PathBuf;
use std::time::Duration;

pub use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderValue, LOCATION};
use reqwest::{Url, redirect};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BODY_BYTES: usize = 64 << 20;
const MAX_EXCERPT_CHARS: usize = 300;

/// The address of a service, and how to speak TLS with it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// An `http://` or `https://` URL, `HOST:PORT` for plain HTTP, or `unix://PATH`.
    pub address: String,
    /// A PEM file of CAs. Without it and `ca_path`, those of the host are trusted.
    pub ca_file: Option<PathBuf>,
    /// A directory of such files.
    pub ca_path: Option<PathBuf>,
    /// The client certificate.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// The name to expect in the certificate, if not the host of the address.
    pub server_name: Option<String>,
    /// Whether any certificate is accepted.
    pub skip_verify: bool,
}

/// Why an endpoint cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The address is invalid.
    #[error("the address is not an http://, https:// or unix:// URL")]
    Address,
    /// A certificate or key file cannot be read.
    #[error("cannot read {}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The TLS settings are invalid.
    #[error("cannot set up TLS: {0}")]
    Tls(String),
}

/// Why a request has no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum HttpError {
    /// The path has a `.` or `..` segment, which URL normalization would remove.
    #[error("a path must not have . or .. as a segment")]
    Path,
    /// No connection was made, or it broke.
    #[error("cannot reach {0}: {1}")]
    Unreachable(String, String),
    /// The response took too long.
    #[error("{0} did not respond within {1:?}")]
    Timeout(String, Duration),
    /// The response is too large.
    #[error("the response is larger than {} MiB", MAX_BODY_BYTES >> 20)]
    TooLarge,
}

/// A request. It has no `Debug`, because its headers and body are secret.
pub struct Request {
    /// The method.
    pub method: Method,
    /// The path below `/v1/`, not encoded.
    pub path: String,
    /// The query parameters.
    pub query: Vec<(String, String)>,
    /// The headers.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Option<serde_json::Value>,
    /// How long the whole exchange may take.
    pub timeout: Duration,
}

/// A response of any status.
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Vec<u8>,
}

/// A pool of connections to one endpoint. Clones share it.
#[derive(Clone, Debug)]
pub struct HttpClient {
    client: reqwest::Client,
    base: Url,
    /// The address for messages, without credentials.
    display_address: String,
}

impl Request {
    /// A request without parameters, headers or body.
    pub fn new(method: Method, path: &str, timeout: Duration) -> Self {
        Self { method, path: path.to_owned(), query: Vec::new(), headers: Vec::new(), body: None, timeout }
    }
}

impl Response {
    /// The start of the body, in one line.
    pub fn excerpt(&self) -> String {
        let text: String = String::from_utf8_lossy(&self.body).chars().take(MAX_EXCERPT_CHARS).collect();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

impl HttpClient {
    /// Reads the certificates. Nothing is sent yet.
    pub fn new(endpoint: &Endpoint) -> Result<Self, SetupError> {
        let (address, socket) = (&endpoint.address, endpoint.address.strip_prefix("unix://"));
        let base = match socket {
            Some(_) => "http://localhost".to_owned(),
            None if address.contains("://") => address.clone(),
            None => format!("http://{address}"),
        };
        let base = Url::parse(&base).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let base = base.ok_or(SetupError::Address)?;
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(super::tls::client_config(endpoint, base.scheme() == "https")?)
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .no_proxy();
        if let Some(path) = socket {
            builder = builder.unix_socket(PathBuf::from(path));
        }
        let display_address = if socket.is_some() { address.clone() } else { base.origin().ascii_serialization() };
        Ok(Self { client: builder.build().map_err(|error| SetupError::Tls(root_cause(error)))?, base, display_address })
    }

    /// Sends a request. One temporary redirect is followed, as a Vault standby sends it, but never from https to http.
    pub async fn send(&self, request: Request) -> Result<Response, HttpError> {
        let exchange = async {
            let response = self.exchange(self.url(&request)?, &request).await?;
            let location = response.headers.get(LOCATION).and_then(|value| Url::parse(value.to_str().ok()?).ok());
            match location.filter(|url| response.status == 307 && ["https", self.base.scheme()].contains(&url.scheme()))
            {
                Some(url) => self.exchange(url, &request).await,
                None => Ok(response),
            }
        };
        let timeout = || Err(HttpError::Timeout(self.display_address.clone(), request.timeout));
        tokio::time::timeout(request.timeout, exchange).await.unwrap_or_else(|_| timeout())
    }

    fn url(&self, request: &Request) -> Result<Url, HttpError> {
        if request.path.split('/').any(|segment| matches!(segment, "." | "..")) {
            return Err(HttpError::Path);
        }
        let mut url = self.base.clone();
        url.path_segments_mut()
            .map_err(|()| HttpError::Path)?
            .pop_if_empty()
            .push("v1")
            .extend(request.path.split('/'));
        if !request.query.is_empty() {
            url.query_pairs_mut().extend_pairs(&request.query);
        }
        Ok(url)
    }

    async fn exchange(&self, url: Url, request: &Request) -> Result<Response, HttpError> {
        let unreachable = |reason| HttpError::Unreachable(self.display_address.clone(), reason);
        let mut builder = self.client.request(request.method.clone(), url);
        for (name, value) in &request.headers {
            let invalid = |_| unreachable(format!("the value of {name} has characters that a header cannot hold"));
            let mut value = HeaderValue::from_str(value).map_err(invalid)?;
            value.set_sensitive(true);
            builder = builder.header(*name, value);
        }
        if let Some(body) = &request.body {
            builder = builder.header("content-type", "application/json").body(body.to_string());
        }
        let mut response = builder.send().await.map_err(|error| unreachable(root_cause(error)))?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| unreachable(root_cause(error)))? {
            if body.len() + chunk.len() > MAX_BODY_BYTES {
                return Err(HttpError::TooLarge);
            }
            body.extend_from_slice(&chunk);
        }
        Ok(Response { status: response.status().as_u16(), headers: std::mem::take(response.headers_mut()), body })
    }
}

/// The innermost cause, such as "Connection refused".
fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last();
    nomadd_text::without_errno(&cause.map_or_else(|| error.to_string(), ToString::to_string)).into_owned()
}
