//! The KV store, with the parameters and responses of Consul's `/v1/kv`.

use axum::http::{HeaderValue, Method, StatusCode};
use nomadd_acl::AccessLevel;
use nomadd_model::{Bytes, KvOperation, KvWrite, MAX_KV_VALUE_BYTES, Redacted};
use nomadd_server::kv;
use nomadd_state::Table;

use crate::app::App;
use crate::authorize::denied;
use crate::blocking;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// `/v1/kv/KEY`: read, list, write, delete.
pub async fn handle(app: &App, req: ApiRequest, key: &str) -> ApiResult {
    if ["acquire", "release"].iter().any(|name| req.parameter(name).is_some()) {
        return Err(ApiError::not_implemented("sessions are not supported; use a variable's lock (nomadctl var lock)"));
    }
    if req.is_get() { read(app, req, key).await } else { write(app, req, key).await }
}

fn require_level(req: &ApiRequest, key: &str, level: AccessLevel) -> Result<(), ApiError> {
    match req.authorization.acl.allows_kv(key, level) {
        true => Ok(()),
        false => Err(denied(format_args!("kv {key:?} {{ policy = \"{level}\" }}"))),
    }
}

async fn read(app: &App, req: ApiRequest, key: &str) -> ApiResult {
    let (server, acl) = (app.server()?, &req.authorization.acl);
    let (only_keys, recurse) = (req.flag("keys")?, req.flag("recurse")?);
    if !only_keys && !recurse {
        require_level(&req, key, AccessLevel::Read)?;
    }
    let (meta, state) = blocking::wait_for_change(app, &req, &[Table::Kv]).await?;
    let entries = match (only_keys, recurse) {
        (true, _) => kv::list(server, &state, key, |key| acl.allows_kv(key, AccessLevel::List))?,
        (_, true) => kv::list(server, &state, key, |key| acl.allows_kv(key, AccessLevel::Read))?,
        _ => kv::read(server, &state, key)?.into_iter().collect(),
    };
    let mut response = match &entries[..] {
        [] => response::status(StatusCode::NOT_FOUND),
        _ if only_keys => {
            let mut keys: Vec<&str> = entries
                .iter()
                .map(|entry| up_to_separator(&entry.key, key.len(), req.parameter_or_empty("separator")))
                .collect();
            keys.dedup();
            response::json(&req, &keys)?
        }
        [entry] if !recurse && req.flag("raw")? => {
            let mut response = response::with_content_type("text/plain", entry.value.0.0.clone());
            response.headers_mut().insert("X-Content-Type-Options", HeaderValue::from_static("nosniff"));
            response
        }
        entries => response::json(&req, entries)?,
    };
    response::set_meta_headers(&mut response, &meta);
    response.headers_mut().insert("X-Consul-Index", HeaderValue::from(meta.index.max(1)));
    Ok(response)
}

/// A key up to and including the first separator after the prefix.
fn up_to_separator<'a>(key: &'a str, prefix_length: usize, separator: &str) -> &'a str {
    let found = key.get(prefix_length..).filter(|_| !separator.is_empty()).and_then(|rest| rest.find(separator));
    found.map_or(key, |offset| &key[..prefix_length + offset + separator.len()])
}

async fn write(app: &App, mut req: ApiRequest, key: &str) -> ApiResult {
    let operation = match req.method {
        Method::DELETE if req.flag("recurse")? => KvOperation::DeleteTree,
        Method::DELETE => KvOperation::Delete,
        _ => req.require_put().map(|()| KvOperation::Set)?,
    };
    if operation != KvOperation::DeleteTree {
        require_level(&req, key, AccessLevel::Write)?;
    } else if !req.authorization.acl.allows_kv_tree_write(key) {
        return Err(denied(format_args!("write on every key that starts with {key:?}")));
    }
    let value = Redacted(Bytes(req.bytes_with_limit(MAX_KV_VALUE_BYTES).await?.to_vec()));
    let (flags, cas) = (req.numeric_parameter("flags")?.unwrap_or(0), req.numeric_parameter("cas")?);
    let (index, written) = kv::write(app.server()?, KvWrite { operation, key: key.into(), flags, value, cas }).await?;
    response::write_response(&req, index, &written)
}
