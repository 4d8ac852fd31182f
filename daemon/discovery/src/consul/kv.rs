//! `/v1/kv`: Consul's key-value API, without sessions.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Method, StatusCode, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use nomadd_model::{Bytes, KvEntry, KvOperation, KvWrite, MAX_KV_KEY_BYTES, MAX_KV_VALUE_BYTES, Redacted};
use serde_json::{Value, json};

use super::backend::{Backend, KvListing};
use super::query::Query;
use super::{ApiError, ApiResponse, SESSIONS_HINT, response_with_index};

/// How long a caller may take to send a value.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn serve(
    backend: &dyn Backend,
    method: &Method,
    key: &str,
    query: &Query,
    body: Incoming,
) -> Result<ApiResponse, ApiError> {
    if key.len() > MAX_KV_KEY_BYTES {
        return Err(ApiError::BadRequest(format!("a key may have at most {MAX_KV_KEY_BYTES} bytes")));
    }
    if query.uses_session {
        return Err(ApiError::Unsupported("a lock on a key (acquire, release)".to_owned(), SESSIONS_HINT));
    }
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    let is_recursive = if is_read { query.recurse || query.keys } else { query.recurse && method == Method::DELETE };
    if key.is_empty() && !is_recursive {
        return Err(ApiError::BadRequest("Missing key name".to_owned()));
    }
    if is_read {
        return Ok(read_response(key, query, backend.read_kv(&query.token, key, is_recursive, query.blocking).await?));
    }
    let (operation, value) = match *method {
        Method::PUT => (KvOperation::Set, read_value(body).await?),
        Method::DELETE if is_recursive && query.cas.is_some() => {
            return Err(ApiError::BadRequest("Conflicting flags: cas cannot be combined with recurse".to_owned()));
        }
        Method::DELETE if is_recursive => (KvOperation::DeleteTree, Vec::new()),
        Method::DELETE => (KvOperation::Delete, Vec::new()),
        _ => return Err(ApiError::MethodNotAllowed(method.clone())),
    };
    let write =
        KvWrite { operation, key: key.into(), flags: query.flags, value: Redacted(Bytes(value)), cas: query.cas };
    let applied = backend.write_kv(&query.token, write).await?;
    let mut response = ApiResponse::new(applied.to_string().into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

async fn read_value(body: Incoming) -> Result<Vec<u8>, ApiError> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_KV_VALUE_BYTES).collect()).await {
        Ok(Ok(value)) => Ok(value.to_bytes().to_vec()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(ApiError::TooLarge),
        Ok(Err(_)) | Err(_) => Err(ApiError::BadRequest("the request body is incomplete".to_owned())),
    }
}

fn read_response(key: &str, query: &Query, KvListing { index, entries }: KvListing) -> ApiResponse {
    match &entries[..] {
        // Consul returns an empty list when the keys of an empty store are listed.
        [] if !(query.keys && key.is_empty()) => {
            let mut response = response_with_index(index, Vec::new());
            *response.status_mut() = StatusCode::NOT_FOUND;
            response
        }
        _ if query.keys => {
            response_with_index(index, json!(list_keys(&entries, key, &query.separator)).to_string().into())
        }
        [entry] if query.raw && !query.recurse => {
            let mut response = response_with_index(index, entry.value.0.0.clone());
            // A browser must not run a stored value as a page.
            let headers = response.headers_mut();
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
            headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
            response
        }
        _ => response_with_index(index, entries.iter().map(entry_json).collect::<Value>().to_string().into()),
    }
}

/// The keys, each truncated after the first separator that follows the prefix.
fn list_keys<'a>(entries: &'a [KvEntry], prefix: &str, separator: &str) -> Vec<&'a str> {
    let truncate = |entry: &'a KvEntry| {
        let found =
            entry.key.get(prefix.len()..).filter(|_| !separator.is_empty()).and_then(|rest| rest.find(separator));
        found.map_or(&*entry.key, |offset| &entry.key[..prefix.len() + offset + separator.len()])
    };
    let mut keys: Vec<&str> = entries.iter().map(truncate).collect();
    keys.dedup();
    keys
}

fn entry_json(entry: &KvEntry) -> Value {
    let KvEntry { lock_index, key, flags, value, create_index, modify_index } = entry;
    let value = (!value.0.0.is_empty()).then(|| STANDARD.encode(&value.0.0));
    json!({
        "LockIndex": lock_index,
        "Key": key,
        "Flags": flags,
        "Value": value,
        "CreateIndex": create_index,
        "ModifyIndex": modify_index,
    })
}
