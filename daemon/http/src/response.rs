//! Builds responses: JSON with Nomad's headers, plain text and streams.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Response, StatusCode, header};
use nomadd_server::{Server, status};
use serde::Serialize;
use serde_json::ser::{PrettyFormatter, Serializer};

use crate::error::ApiError;
use crate::page;
use crate::request::ApiRequest;

// These are sent in title case, as Nomad's clients expect.
const INDEX_HEADER: HeaderName = HeaderName::from_static("x-nomad-index");
const KNOWN_LEADER_HEADER: HeaderName = HeaderName::from_static("x-nomad-knownleader");
const LAST_CONTACT_HEADER: HeaderName = HeaderName::from_static("x-nomad-lastcontact");

/// The result of a handler.
pub type ApiResult = Result<Response<Body>, ApiError>;

/// The query metadata of a read, sent as `X-Nomad-*` headers.
#[derive(Clone, Debug, Default)]
pub struct QueryMeta {
    /// The index of the data that was read.
    pub index: u64,
    /// The lowest index to report; see [`min_index`].
    min_index: u64,
    /// Whether the server knows a leader.
    pub known_leader: bool,
    /// The time since the server's last contact with the leader, which bounds staleness. Zero unless the read is
    /// `stale`.
    pub last_contact: Duration,
    /// The token of the next page.
    pub next_token: Option<String>,
}

impl QueryMeta {
    /// The metadata for a read of this server's state at `index`.
    pub fn new(server: &Server, req: &ApiRequest, index: u64) -> Self {
        let last_contact = if req.is_stale() { server.raft().last_contact() } else { Duration::ZERO };
        Self {
            index,
            min_index: min_index(req.uri.path()),
            known_leader: status::has_leader(server),
            last_contact,
            next_token: None,
        }
    }

    /// The index for `X-Nomad-Index` and the body's `Index`.
    pub fn reported_index(&self) -> u64 {
        self.index.max(self.min_index)
    }

    /// The last contact in nanoseconds, as JSON bodies report it.
    pub fn last_contact_nanos(&self) -> u64 {
        u64::try_from(self.last_contact.as_nanos()).unwrap_or(u64::MAX)
    }
}

/// The index to report while a table has never been written. Nomad reports 0 for jobs and what belongs to them, and 1,
/// which lets the next query block, for everything else.
fn min_index(path: &str) -> u64 {
    let resource = path.split('/').nth(2).unwrap_or_default();
    let singular = resource.strip_suffix('s').unwrap_or(resource);
    u64::from(!matches!(singular, "job" | "evaluation" | "allocation" | "deployment"))
}

/// A JSON response with the query metadata headers.
pub fn query_response<T: Serialize + ?Sized>(req: &ApiRequest, meta: &QueryMeta, body: &T) -> ApiResult {
    let mut response = json(req, body)?;
    set_meta_headers(&mut response, meta);
    Ok(response)
}

/// Sets the query metadata headers.
pub(crate) fn set_meta_headers(response: &mut Response<Body>, meta: &QueryMeta) {
    let headers = response.headers_mut();
    headers.insert(INDEX_HEADER, HeaderValue::from(meta.reported_index()));
    headers.insert(KNOWN_LEADER_HEADER, HeaderValue::from_static(if meta.known_leader { "true" } else { "false" }));
    headers.insert(
        LAST_CONTACT_HEADER,
        HeaderValue::from(u64::try_from(meta.last_contact.as_millis()).unwrap_or(u64::MAX)),
    );
    if let Some(token) =
        meta.next_token.as_deref().and_then(|token| HeaderValue::from_str(&page::encode_token(token)).ok())
    {
        headers.insert("X-Nomad-Nexttoken", token);
    }
}

/// A JSON response to a write, with the write's index as a header.
pub fn write_response<T: Serialize + ?Sized>(req: &ApiRequest, index: u64, body: &T) -> ApiResult {
    let mut response = json(req, body)?;
    response.headers_mut().insert(INDEX_HEADER, HeaderValue::from(index.max(1)));
    Ok(response)
}

/// Like [`write_response`], with the query metadata fields that Nomad embeds in the body.
pub fn write_response_with_meta<T: Serialize + ?Sized>(req: &ApiRequest, index: u64, body: &T) -> ApiResult {
    let mut value = serde_json::to_value(body).map_err(ApiError::internal)?;
    if let Some(fields) = value.as_object_mut() {
        fields.insert("Index".into(), index.into());
        fields.insert("KnownLeader".into(), false.into());
        fields.insert("LastContact".into(), 0.into());
        fields.insert("NextToken".into(), "".into());
    }
    write_response(req, index, &value)
}

/// Like [`write_response`], with the index also in the body.
pub fn write_response_with_index<T: Serialize + ?Sized>(req: &ApiRequest, index: u64, body: &T) -> ApiResult {
    let mut value = serde_json::to_value(body).map_err(ApiError::internal)?;
    value["Index"] = index.into();
    write_response(req, index, &value)
}

/// Like [`query_response`], with the query metadata also in the body.
pub fn query_response_with_meta<T: Serialize + ?Sized>(req: &ApiRequest, meta: &QueryMeta, body: &T) -> ApiResult {
    let mut value = serde_json::to_value(body).map_err(ApiError::internal)?;
    if let Some(fields) = value.as_object_mut() {
        fields.insert("Index".into(), meta.reported_index().into());
        fields.insert("KnownLeader".into(), meta.known_leader.into());
        fields.insert("LastContact".into(), meta.last_contact_nanos().into());
        fields.insert("NextToken".into(), "".into());
    }
    query_response(req, meta, &value)
}

/// Like [`query_response`], for JSON that is already serialized.
pub fn query_response_from_body(meta: &QueryMeta, bytes: impl Into<Body>) -> ApiResult {
    let mut response = json_bytes(bytes);
    set_meta_headers(&mut response, meta);
    Ok(response)
}

/// Sets the index header of a write.
pub(crate) fn set_index_header(response: &mut Response<Body>, index: u64) {
    response.headers_mut().insert(INDEX_HEADER, HeaderValue::from(index.max(1)));
}

/// A JSON response without metadata.
pub fn json<T: Serialize + ?Sized>(req: &ApiRequest, body: &T) -> ApiResult {
    Ok(json_bytes(serialize_for_request(req, body)?))
}

/// Serializes a body: compact, or indented by four spaces if the request has `pretty`.
pub fn serialize_for_request<T: Serialize + ?Sized>(req: &ApiRequest, body: &T) -> Result<Vec<u8>, ApiError> {
    serialize(body, req.flag("pretty")?).map_err(ApiError::internal)
}

/// Serializes a body, compact or indented.
pub fn serialize<T: Serialize + ?Sized>(body: &T, pretty: bool) -> serde_json::Result<Vec<u8>> {
    if !pretty {
        return serde_json::to_vec(body);
    }
    let mut bytes = Vec::with_capacity(1024);
    body.serialize(&mut Serializer::with_formatter(&mut bytes, PrettyFormatter::with_indent(b"    ")))?;
    bytes.push(b'\n');
    Ok(bytes)
}

/// A response from JSON that is already serialized.
pub fn json_bytes(bytes: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(bytes.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// A response with the given content type.
pub fn with_content_type(content_type: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// An empty 200 response.
pub fn empty() -> Response<Body> {
    Response::new(Body::empty())
}

/// An empty response with the given status.
pub fn status(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}
