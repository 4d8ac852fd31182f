//! An API request: its method, path, parameters and body.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::ws::WebSocketUpgrade;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use nomadd_filter::parse_bool;
use nomadd_model::SharedStr;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::authorize::{Authorization, NamespaceFilter};
use crate::error::ApiError;
use crate::park::ParkHandle;
use crate::route::Access;

/// The largest body of an ordinary request, in bytes.
const MAX_BODY_BYTES: usize = 16 << 20;
/// The largest body that is read without a permit from `LARGE_BODY_PERMITS`, in bytes.
const SMALL_BODY_BYTES: usize = 1 << 20;
/// How many larger bodies are read at the same time.
static LARGE_BODY_PERMITS: Semaphore = Semaphore::const_new(4);
/// The largest snapshot that may be restored, in bytes.
pub const MAX_SNAPSHOT_BYTES: usize = 2 << 30;
/// How long a client may take to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the rest of a rejected body is read and discarded.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum and default wait of a blocking query.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// The maximum number of JSON objects in a request; a job with 2,000 groups has fewer. Each can take two bytes of body
/// but kilobytes of memory.
const MAX_JSON_OBJECTS: usize = 50_000;
/// The maximum number of query parameters.
const MAX_PARAMETERS: usize = 256;

/// A request.
pub struct ApiRequest {
    /// Its method; `POST` is treated as `PUT` where Nomad does.
    pub method: Method,
    /// The path and query as received.
    pub uri: Uri,
    /// The parameters, in order.
    pub parameters: Vec<(String, String)>,
    /// The headers.
    pub headers: HeaderMap,
    /// The unread body. The mutex only makes the request `Sync`; it is never contended.
    pub body: Mutex<Body>,
    /// The WebSocket upgrade, if the client requested one.
    pub upgrade: Option<WebSocketUpgrade>,
    /// Lets a blocking query be parked: dropped to save memory while it waits, then replayed from the start. `None` if
    /// the request is not eligible.
    pub(crate) park_handle: Option<ParkHandle>,
    /// The caller's permissions. Empty until the route's access rule has been enforced.
    pub authorization: Authorization,
    /// The route's access rule.
    pub(crate) required_access: Access,
}

impl ApiRequest {
    /// The first value of a parameter; "" if it has no value.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
    /// A parameter's value, "" when it is absent.
    pub fn parameter_or_empty(&self, name: &str) -> &str {
        self.parameter(name).unwrap_or_default()
    }
    /// A boolean parameter: false if absent, true if present without a value.
    pub fn flag(&self, name: &str) -> Result<bool, ApiError> {
        match self.parameter(name) {
            None => Ok(false),
            Some("") => Ok(true),
            Some(text) => parse_bool(text).ok_or_else(|| {
                ApiError::bad_request(format!(
                    "Failed to parse value of {name:?} ({text:?}) as a bool: true or false is expected"
                ))
            }),
        }
    }
    /// Whether the caller accepts possibly outdated data from any server (`stale`).
    pub fn is_stale(&self) -> bool {
        self.parameter("stale").is_some_and(enables_stale)
    }
    /// A numeric parameter; `None` if absent or empty.
    pub fn numeric_parameter<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ApiError> {
        match self.parameter(name) {
            None | Some("") => Ok(None),
            Some(text) => text.parse().map(Some).map_err(|_| {
                ApiError::bad_request(format!("Failed to parse value of {name:?} ({text:?}): a number is expected"))
            }),
        }
    }
    /// Whether the method is GET or HEAD.
    pub fn is_get(&self) -> bool {
        self.method == Method::GET || self.method == Method::HEAD
    }
    /// Whether the method is PUT or POST.
    pub fn is_put_or_post(&self) -> bool {
        self.method == Method::PUT || self.method == Method::POST
    }
    /// Rejects methods other than GET and HEAD.
    pub fn require_get(&self) -> Result<(), ApiError> {
        if self.is_get() { Ok(()) } else { Err(ApiError::method_not_allowed()) }
    }
    /// Rejects methods other than PUT and POST.
    pub fn require_put(&self) -> Result<(), ApiError> {
        if self.is_put_or_post() { Ok(()) } else { Err(ApiError::method_not_allowed()) }
    }

    /// The namespace that the request names, or `default`.
    pub fn namespace(&self) -> SharedStr {
        match self.parameter_or_empty("namespace") {
            "" => SharedStr::from("default"),
            namespace => SharedStr::from(namespace),
        }
    }
    /// The namespaces that a list covers.
    pub fn namespace_filter(&self) -> NamespaceFilter {
        NamespaceFilter::new(self.namespace(), self.required_access, &self.authorization)
    }
    /// The namespace of a write: the parameter, else the body's, else `default`.
    pub fn namespace_for(&self, body_namespace: Option<&str>) -> SharedStr {
        match (self.parameter("namespace"), body_namespace) {
            (Some(from_query), _) if !from_query.is_empty() => SharedStr::from(from_query),
            (_, Some(from_body)) if !from_body.is_empty() => SharedStr::from(from_body),
            _ => SharedStr::from("default"),
        }
    }
    /// The index that a blocking query waits to exceed; 0 does not block.
    pub fn min_index(&self) -> Result<u64, ApiError> {
        match self.parameter_or_empty("index") {
            "" => Ok(0),
            text => text.parse().map_err(|_| ApiError::bad_request("Invalid index")),
        }
    }
    /// How long a blocking query waits.
    pub fn wait_time(&self) -> Result<Duration, ApiError> {
        match self.parameter_or_empty("wait") {
            "" => Ok(MAX_WAIT),
            text => {
                let duration =
                    nomadd_model::Duration::parse(text).map_err(|_| ApiError::bad_request("Invalid wait time"))?;
                Ok(if duration.0 <= 0 { MAX_WAIT } else { duration.to_std().min(MAX_WAIT) })
            }
        }
    }

    /// The original deadline of a blocking query that was parked and has been replayed.
    pub fn replayed_deadline(&self) -> Option<Instant> {
        self.park_handle.as_ref()?.deadline
    }
    /// Awaits `wait`, which ends by the deadline. If the request is parked meanwhile, this never returns and the
    /// request is replayed.
    pub async fn wait_or_park(&self, deadline: Instant, wait: impl Future<Output = ()> + Send + 'static) {
        match &self.park_handle {
            Some(park_handle) => park_handle.wait_or_park(deadline, Box::pin(wait)).await,
            None => wait.await,
        }
    }

    /// Takes the body, for streaming.
    pub fn take_body(&mut self) -> Body {
        std::mem::take(self.body.get_mut().unwrap_or_else(PoisonError::into_inner))
    }
    /// Reads the whole body.
    pub async fn bytes(&mut self) -> Result<Bytes, ApiError> {
        self.bytes_with_limit(MAX_BODY_BYTES).await
    }
    /// Reads the whole body, up to a limit in bytes.
    pub async fn bytes_with_limit(&mut self, limit: usize) -> Result<Bytes, ApiError> {
        let body = self.take_body();
        tokio::time::timeout(BODY_TIMEOUT, collect(body, limit)).await.unwrap_or_else(|_| {
            Err(ApiError::new(
                StatusCode::REQUEST_TIMEOUT,
                format!("the request's body did not arrive within {} s", BODY_TIMEOUT.as_secs()),
            ))
        })
    }
    /// Reads the body as JSON.
    pub async fn json<T: DeserializeOwned>(&mut self) -> Result<T, ApiError> {
        decode(&self.bytes().await?)
    }
    /// Reads the body as JSON; an empty body gives the default value.
    pub async fn json_or_default<T: DeserializeOwned + Default>(&mut self) -> Result<T, ApiError> {
        let bytes = self.bytes().await?;
        if bytes.is_empty() { Ok(T::default()) } else { decode(&bytes) }
    }
}

/// Whether a value of `stale` enables it. Every value does except an explicit false.
pub(crate) fn enables_stale(value: &str) -> bool {
    parse_bool(value) != Some(false)
}

/// Collects a body. Large bodies need a permit, which bounds the memory of concurrent requests.
async fn collect(mut body: Body, limit: usize) -> Result<Bytes, ApiError> {
    let too_large =
        || ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("the request's body has more than {limit} bytes"));
    if usize::try_from(body.size_hint().lower()).map_or(true, |declared| declared > limit) {
        drain(body, limit).await;
        return Err(too_large());
    }
    let (mut first_chunk, mut buffer, mut permit) = (Bytes::new(), Vec::new(), None);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError::bad_request(format!("cannot read the request body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        let length = first_chunk.len() + buffer.len() + data.len();
        if length > limit {
            drop((first_chunk, buffer, permit));
            drain(body, limit).await;
            return Err(too_large());
        }
        if length > SMALL_BODY_BYTES && permit.is_none() {
            permit = LARGE_BODY_PERMITS.acquire().await.ok();
        }
        // Most bodies arrive in one chunk, which needs no copy.
        if first_chunk.is_empty() && buffer.is_empty() {
            first_chunk = data;
        } else {
            if buffer.is_empty() {
                buffer.extend_from_slice(&std::mem::take(&mut first_chunk));
            }
            buffer.extend_from_slice(&data);
        }
    }
    Ok(if buffer.is_empty() { first_chunk } else { Bytes::from(buffer) })
}

/// Discards the rest of a body for a short time, because a client that is still sending does not read the response.
async fn drain(mut body: Body, limit: usize) {
    let read = async {
        let mut remaining = 4 * limit;
        while let Some(Ok(frame)) = body.frame().await {
            remaining = remaining.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
            if remaining == 0 {
                break;
            }
        }
    };
    // The response is the same whether the body ended or the timeout passed.
    let _timed_out = tokio::time::timeout(DRAIN_TIMEOUT, read).await;
}

/// Decodes a JSON body.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    if bytes.is_empty() {
        return Err(ApiError::bad_request("Request body is empty"));
    }
    if bytes.len() > MAX_JSON_OBJECTS && count_objects(bytes) > MAX_JSON_OBJECTS {
        let text = format!("the request has more than {MAX_JSON_OBJECTS} objects");
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    // serde_json itself rejects nesting deeper than 128.
    serde_json::from_slice(bytes).map_err(|error| {
        // Use Go's wording where Nomad's clients match it.
        let text = error.to_string();
        if error.is_eof() || text.contains("EOF while parsing") {
            return ApiError::bad_request("unexpected EOF");
        }
        if text.starts_with("expected value") {
            let line = bytes.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
            let character = String::from_utf8_lossy(line.get(error.column().saturating_sub(1)..).unwrap_or_default())
                .chars()
                .next();
            return ApiError::bad_request(format!(
                "invalid character {:?} looking for beginning of value",
                character.unwrap_or('\n')
            ));
        }
        ApiError::bad_request(text)
    })
}

/// An upper bound on the structs that a JSON text decodes to: its objects, plus each `null` in a list, which decodes to
/// a default struct.
fn count_objects(json: &[u8]) -> usize {
    let (mut count, mut quoted, mut escaped, mut previous) = (0, false, false, b' ');
    for &byte in json {
        if quoted {
            quoted = escaped || byte != b'"';
            escaped = !escaped && byte == b'\\';
        } else if !byte.is_ascii_whitespace() {
            count += usize::from(byte == b'{' || (byte == b'n' && previous != b':'));
            quoted = byte == b'"';
            previous = byte;
        }
    }
    count
}

/// Parses a query string; `+` is a space.
pub fn parse_query(query: &str) -> Result<Vec<(String, String)>, ApiError> {
    let mut parameters = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        if parameters.len() == MAX_PARAMETERS {
            return Err(ApiError::bad_request(format!("more than {MAX_PARAMETERS} query parameters")));
        }
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        parameters.push((unescape(key)?, unescape(value)?));
    }
    Ok(parameters)
}

/// Decodes a name or value of a query.
pub(crate) fn unescape(text: &str) -> Result<String, ApiError> {
    let spaced = text.replace('+', " ");
    percent_encoding::percent_decode_str(&spaced)
        .decode_utf8()
        .map(|text| text.into_owned())
        .map_err(|_| ApiError::bad_request(format!("the query parameter {text:?} is not UTF-8")))
}

#[cfg(test)]
mod tests {
    use nomadd_model::JobRegisterRequest;

    use super::*;

    #[test]
    fn rejects_a_body_with_too_many_objects() {
        assert_eq!(count_objects(br#"{"a": null, "b": "\\\"{", "c": [null, {}, "{", 1]}"#), 3);
        for group in ["{}", "null"] {
            let read = |count| {
                let groups = vec![group; count].join(",");
                decode::<JobRegisterRequest>(format!(r#"{{"Job": {{"TaskGroups": [{groups}]}}}}"#).as_bytes())
            };
            assert_eq!(read(3).unwrap().job.unwrap().task_groups.unwrap().len(), 3);
            assert!(read(MAX_JSON_OBJECTS).is_err(), "{group}");
        }
    }
}
