//! Queries a cloud's metadata service in that cloud's protocol, with limits on size and time.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{Method, Request, StatusCode};
use nomadd_http1::Options;
use serde_json::{Map, Value};
use tokio::net::TcpStream;

use super::{Cloud, attributes};

/// The timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 2 });
/// The size limit of a response. GCE includes all user metadata, up to 512 KB before JSON encoding.
const MAX_RESPONSE_BYTES: usize = 2 << 20;

/// Why the metadata cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    /// The service is unreachable, or its response is invalid.
    #[error("the metadata service gave no usable response")]
    BadResponse(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The service rejected the request.
    #[error("the metadata service responded with {status} to {path}")]
    Rejected {
        /// The HTTP status.
        status: StatusCode,
        /// The requested path.
        path: String,
    },
    /// No response arrived in time.
    #[error("the metadata service did not respond within {0:?}")]
    Timeout(Duration),
}

/// Reads this instance's metadata, in the form that `attributes::from_metadata` takes.
pub(super) async fn query(cloud: Cloud, service: SocketAddr) -> Result<Value, QueryError> {
    let (path, header) = match cloud {
        Cloud::Aws => return query_aws(service).await,
        Cloud::Azure => ("/metadata/instance?api-version=2019-06-04&format=json", Some(("metadata", "true"))),
        Cloud::DigitalOcean => ("/metadata/v1.json", None),
        Cloud::Gce => ("/computeMetadata/v1/instance/?recursive=true&alt=json", Some(("metadata-flavor", "Google"))),
    };
    let document = fetch(service, Method::GET, path, header).await?.unwrap_or_default();
    serde_json::from_str(&document).map_err(bad_response)
}

/// AWS has one path per value, and requires a token unless the instance allows IMDSv1.
async fn query_aws(service: SocketAddr) -> Result<Value, QueryError> {
    let ttl_header = Some(("x-aws-ec2-metadata-token-ttl-seconds", "60"));
    // Like the AWS SDKs, fall back to requests without a token.
    let token = fetch(service, Method::PUT, "/latest/api/token", ttl_header).await.ok().flatten();
    let header = token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token));
    let mut metadata = Map::new();
    for &(_, key) in attributes::AWS {
        let path = format!("/latest/meta-data/{key}");
        if let Some(text) = fetch(service, Method::GET, &path, header).await? {
            metadata.insert(key.to_owned(), Value::String(text));
        }
    }
    Ok(Value::Object(metadata))
}

/// The text at a path; `None` if the instance has no such value.
async fn fetch(
    service: SocketAddr,
    method: Method,
    path: &str,
    header: Option<(&str, &str)>,
) -> Result<Option<String>, QueryError> {
    let result = tokio::time::timeout(REQUEST_TIMEOUT, send_request(service, method, path, header)).await;
    match result.map_err(|_| QueryError::Timeout(REQUEST_TIMEOUT))?? {
        (StatusCode::OK, text) => Ok(Some(text)),
        (StatusCode::NOT_FOUND, _) => Ok(None),
        (status, _) => Err(QueryError::Rejected { status, path: path.to_owned() }),
    }
}

/// One request, on a connection of its own.
async fn send_request(
    service: SocketAddr,
    method: Method,
    path: &str,
    header: Option<(&str, &str)>,
) -> Result<(StatusCode, String), QueryError> {
    let mut request = Request::builder().method(method).uri(path).header("host", service.ip().to_string());
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(bad_response)?;
    let stream = TcpStream::connect(service).await.map_err(bad_response)?;
    let response = nomadd_http1::send(stream, request, Options::default()).await.map_err(bad_response)?;
    let status = response.status();
    let body =
        Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await.map_err(QueryError::BadResponse)?;
    Ok((status, String::from_utf8_lossy(&body.to_bytes()).trim().to_owned()))
}

fn bad_response(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> QueryError {
    QueryError::BadResponse(error.into())
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use hyper::Response;
    use hyper::body::Incoming;
    use hyper::server::conn::http1::Builder;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::net::TcpListener;

    use super::*;

    type Handler = fn(&Request<Incoming>) -> (StatusCode, &'static str);

    /// A metadata service on this host.
    async fn serve(handler: Handler) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = service_fn(move |request: Request<Incoming>| {
                    let (status, text) = handler(&request);
                    std::future::ready(Response::builder().status(status).body(Full::new(Bytes::from(text))))
                });
                drop(Builder::new().serve_connection(TokioIo::new(stream), service).await);
            }
        });
        address
    }

    fn without_tokens(request: &Request<Incoming>) -> (StatusCode, &'static str) {
        match (request.method().as_str(), request.uri().path()) {
            ("GET", "/latest/meta-data/instance-id") => (StatusCode::OK, "i-1"),
            ("GET", "/latest/meta-data/instance-life-cycle") => (StatusCode::OK, "spot\n"),
            ("GET", "/latest/meta-data/placement/availability-zone") => (StatusCode::OK, "eu-west-1a"),
            ("GET", _) => (StatusCode::NOT_FOUND, "<html>"),
            _ => (StatusCode::FORBIDDEN, ""),
        }
    }

    fn with_tokens(request: &Request<Incoming>) -> (StatusCode, &'static str) {
        let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
        match (request.method().as_str(), header("x-aws-ec2-metadata-token")) {
            ("PUT", None) if header("x-aws-ec2-metadata-token-ttl-seconds") == Some("60") => (StatusCode::OK, "secret"),
            ("GET", Some("secret")) => without_tokens(request),
            _ => (StatusCode::UNAUTHORIZED, ""),
        }
    }

    #[tokio::test]
    async fn aws_query_uses_a_token_or_falls_back_to_imdsv1() {
        let handlers: [Handler; 2] = [with_tokens, without_tokens];
        for handler in handlers {
            let metadata = query(Cloud::Aws, serve(handler).await).await.unwrap();
            let found = attributes::from_metadata(Cloud::Aws, &metadata);
            let found: Vec<_> = found.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let expected = [
                "platform.aws.instance-life-cycle=spot",
                "platform.aws.placement.availability-zone=eu-west-1a",
                "unique.platform.aws.instance-id=i-1",
            ];
            assert_eq!(found, expected);
        }
    }

    #[tokio::test]
    async fn rejected_request_is_an_error() {
        let service = serve(|_| (StatusCode::UNAUTHORIZED, "")).await;
        let message = query(Cloud::Aws, service).await.unwrap_err().to_string();
        assert_eq!(message, "the metadata service responded with 401 Unauthorized to /latest/meta-data/ami-id");
    }
}
