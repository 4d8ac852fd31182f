//! Asks the metadata service of a platform, in the platform's own way. Answers are bounded in size and time.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{Method, Request, StatusCode};
use nomadd_http1::Options;
use serde_json::{Map, Value};
use tokio::net::TcpStream;

use super::{Cloud, attributes};

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 2 });
/// The most bytes of an answer: GCE sends all that people gave the machine, at most 512 KB before it is JSON.
const MOST: usize = 2 << 20;

/// Why a platform says nothing.
#[derive(Debug, thiserror::Error)]
pub(super) enum AskError {
    /// It cannot be reached, or does not say what it should.
    #[error("its metadata service gives no usable answer")]
    Unusable(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// It does not let this machine ask.
    #[error("its metadata service answers {status} to {path}")]
    Refused {
        /// The HTTP status.
        status: StatusCode,
        /// What was asked for.
        path: String,
    },
    /// Nothing came.
    #[error("its metadata service has not answered within {0:?}")]
    Late(Duration),
}

/// What the platform says of this machine, as `attributes::of` takes it.
pub(super) async fn ask(cloud: Cloud, service: SocketAddr) -> Result<Value, AskError> {
    let (path, header) = match cloud {
        Cloud::Aws => return ask_aws(service).await,
        Cloud::Azure => ("/metadata/instance?api-version=2019-06-04&format=json", Some(("metadata", "true"))),
        Cloud::DigitalOcean => ("/metadata/v1.json", None),
        Cloud::Gce => ("/computeMetadata/v1/instance/?recursive=true&alt=json", Some(("metadata-flavor", "Google"))),
    };
    let document = value(service, Method::GET, path, header).await?.unwrap_or_default();
    serde_json::from_str(&document).map_err(unusable)
}

/// AWS has a path for each value, and wants a token with each request, unless the machine was set up to do without.
async fn ask_aws(service: SocketAddr) -> Result<Value, AskError> {
    let lifetime = Some(("x-aws-ec2-metadata-token-ttl-seconds", "60"));
    // Like AWS' own programs, it asks without a token where it gets none.
    let token = value(service, Method::PUT, "/latest/api/token", lifetime).await.ok().flatten();
    let header = token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token));
    let mut told = Map::new();
    for &(_, place) in attributes::AWS {
        let path = format!("/latest/meta-data/{place}");
        if let Some(text) = value(service, Method::GET, &path, header).await? {
            told.insert(place.to_owned(), Value::String(text));
        }
    }
    Ok(Value::Object(told))
}

/// The text at a path; `None`: this machine has no such thing.
async fn value(
    service: SocketAddr,
    method: Method,
    path: &str,
    header: Option<(&str, &str)>,
) -> Result<Option<String>, AskError> {
    let answered = tokio::time::timeout(PATIENCE, exchange(service, method, path, header)).await;
    match answered.map_err(|_| AskError::Late(PATIENCE))?? {
        (StatusCode::OK, text) => Ok(Some(text)),
        (StatusCode::NOT_FOUND, _) => Ok(None),
        (status, _) => Err(AskError::Refused { status, path: path.to_owned() }),
    }
}

/// One request, on a connection of its own.
async fn exchange(
    service: SocketAddr,
    method: Method,
    path: &str,
    header: Option<(&str, &str)>,
) -> Result<(StatusCode, String), AskError> {
    let mut request = Request::builder().method(method).uri(path).header("host", service.ip().to_string());
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(unusable)?;
    let stream = TcpStream::connect(service).await.map_err(unusable)?;
    let response = nomadd_http1::send(stream, request, Options::default()).await.map_err(unusable)?;
    let status = response.status();
    let body = Limited::new(response.into_body(), MOST).collect().await.map_err(AskError::Unusable)?;
    Ok((status, String::from_utf8_lossy(&body.to_bytes()).trim().to_owned()))
}

fn unusable(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> AskError {
    AskError::Unusable(error.into())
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

    type Answer = fn(&Request<Incoming>) -> (StatusCode, &'static str);

    /// A metadata service on this host.
    async fn serve(answer: Answer) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let answering = service_fn(move |request: Request<Incoming>| {
                    let (status, text) = answer(&request);
                    std::future::ready(Response::builder().status(status).body(Full::new(Bytes::from(text))))
                });
                drop(Builder::new().serve_connection(TokioIo::new(stream), answering).await);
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
    async fn aws_is_asked_with_a_token_and_without_one_where_it_gives_none() {
        let answers: [Answer; 2] = [with_tokens, without_tokens];
        for answer in answers {
            let told = ask(Cloud::Aws, serve(answer).await).await.unwrap();
            let found = attributes::of(Cloud::Aws, &told);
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
    async fn a_service_that_lets_nobody_in_is_no_machine_without_attributes() {
        let service = serve(|_| (StatusCode::UNAUTHORIZED, "")).await;
        let refused = ask(Cloud::Aws, service).await.unwrap_err().to_string();
        assert_eq!(refused, "its metadata service answers 401 Unauthorized to /latest/meta-data/ami-id");
    }
}
