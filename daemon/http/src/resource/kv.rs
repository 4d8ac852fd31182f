//! The KV store, with the parameters and responses of Consul's `/v1/kv`.

use axum::http::{HeaderValue, Method, StatusCode};
use nomadd_acl::Level;
use nomadd_model::{Bytes, KvOperation, KvWrite, MAX_KV_VALUE_BYTES, Redacted};
use nomadd_server::kv;
use nomadd_state::Table;

use crate::answer::{self, Answered};
use crate::app::App;
use crate::authorize::denied;
use crate::blocking;
use crate::call::Call;
use crate::failure::Failure;

/// `/v1/kv/KEY`: read, list, write, delete.
pub async fn one(app: &App, call: Call, key: &str) -> Answered {
    if ["acquire", "release"].iter().any(|name| call.parameter(name).is_some()) {
        return Err(Failure::not_implemented("sessions are not supported; use a variable's lock (nomadctl var lock)"));
    }
    if call.is_get() { read(app, call, key).await } else { write(app, call, key).await }
}

fn require(call: &Call, key: &str, level: Level) -> Result<(), Failure> {
    match call.access.acl.allows_kv(key, level) {
        true => Ok(()),
        false => Err(denied(format_args!("kv {key:?} {{ policy = \"{level}\" }}"))),
    }
}

async fn read(app: &App, call: Call, key: &str) -> Answered {
    let (server, acl) = (app.server()?, &call.access.acl);
    let (only_keys, recurse) = (call.switch("keys")?, call.switch("recurse")?);
    if !only_keys && !recurse {
        require(&call, key, Level::Read)?;
    }
    let (meta, state) = blocking::changed(app, &call, &[Table::Kv]).await?;
    let entries = match (only_keys, recurse) {
        (true, _) => kv::list(server, &state, key, |key| acl.allows_kv(key, Level::List))?,
        (_, true) => kv::list(server, &state, key, |key| acl.allows_kv(key, Level::Read))?,
        _ => kv::read(server, &state, key)?.into_iter().collect(),
    };
    let mut response = match &entries[..] {
        [] => answer::status(StatusCode::NOT_FOUND),
        _ if only_keys => {
            let mut keys: Vec<&str> =
                entries.iter().map(|entry| up_to_separator(&entry.key, key.len(), call.text("separator"))).collect();
            keys.dedup();
            answer::json(&call, &keys)?
        }
        [entry] if !recurse && call.switch("raw")? => {
            let mut response = answer::typed("text/plain", entry.value.0.0.clone());
            response.headers_mut().insert("X-Content-Type-Options", HeaderValue::from_static("nosniff"));
            response
        }
        entries => answer::json(&call, entries)?,
    };
    answer::put_meta(&mut response, &meta);
    response.headers_mut().insert("X-Consul-Index", HeaderValue::from(meta.index.max(1)));
    Ok(response)
}

/// A key up to and including the first separator after the prefix.
fn up_to_separator<'a>(key: &'a str, prefix: usize, separator: &str) -> &'a str {
    let found = key.get(prefix..).filter(|_| !separator.is_empty()).and_then(|rest| rest.find(separator));
    found.map_or(key, |at| &key[..prefix + at + separator.len()])
}

async fn write(app: &App, mut call: Call, key: &str) -> Answered {
    let operation = match call.method {
        Method::DELETE if call.switch("recurse")? => KvOperation::DeleteTree,
        Method::DELETE => KvOperation::Delete,
        _ => call.must_put().map(|()| KvOperation::Set)?,
    };
    if operation != KvOperation::DeleteTree {
        require(&call, key, Level::Write)?;
    } else if !call.access.acl.allows_kv_tree_write(key) {
        return Err(denied(format_args!("write on every key that starts with {key:?}")));
    }
    let value = Redacted(Bytes(call.limited(MAX_KV_VALUE_BYTES).await?.to_vec()));
    let (flags, cas) = (call.number("flags")?.unwrap_or(0), call.number("cas")?);
    let (index, written) = kv::write(app.server()?, KvWrite { operation, key: key.into(), flags, value, cas }).await?;
    answer::written(&call, index, &written)
}
