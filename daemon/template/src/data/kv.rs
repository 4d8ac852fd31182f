//! The template functions `key`, `keyExists`, `keyOrDefault`, `ls`, `safeLs`, `tree` and `safeTree`, which read the
//! Consul-compatible key-value store.

use nomadd_model::{KvEntry, MAX_KV_KEY_BYTES, SharedStr, SubscriptionKey};

use super::consul::{check_parameters, subscription_name};
use super::{WhenEmpty, split_at_first};
use crate::error::{CallResult, fail};
use crate::functions::Call;
use crate::value::Value;

/// Which keys under a prefix a listing includes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Depth {
    Children,
    All,
}

/// Parses `path[?ns=x][@dc]` into the path and the name under which the agent subscribes to its changes.
fn parse_query<'a>(call: &Call<'a>) -> CallResult<(&'a str, SharedStr)> {
    let (path, datacenter) = split_at_first(call.str(0)?, '@');
    let (path, parameters) = split_at_first(path, '?');
    check_parameters(parameters)?;
    let path = path.trim_start_matches('/');
    if path.len() > MAX_KV_KEY_BYTES || path.contains(char::is_control) {
        fail!("invalid key: a key has at most {MAX_KV_KEY_BYTES} bytes and no control characters");
    }
    Ok((path, subscription_name(call, path, datacenter)))
}

fn read_entry<'a>(call: &Call<'a>, dependency_kind: &str) -> CallResult<(Option<&'a KvEntry>, String)> {
    let (path, key) = parse_query(call)?;
    if path.is_empty() {
        fail!("the key is empty");
    }
    let dependency_name = format!("kv.{dependency_kind}({key})");
    Ok((
        call.render_pass.read(SubscriptionKey::Kv { key }, &dependency_name).and_then(|value| value.entries.first()),
        dependency_name,
    ))
}

fn entry_value(entry: &KvEntry) -> Value {
    Value::from_bytes(entry.value.0.0.clone())
}

pub(super) fn key(call: &Call<'_>) -> CallResult {
    let (entry, dependency_name) = read_entry(call, "block")?;
    if entry.is_none() {
        call.render_pass.mark_missing(&dependency_name);
    }
    Ok(entry.map_or("".into(), entry_value))
}

pub(super) fn exists(call: &Call<'_>) -> CallResult {
    Ok(read_entry(call, "get")?.0.is_some().into())
}

pub(super) fn key_or_default(call: &Call<'_>) -> CallResult {
    let default = call.str(1)?;
    Ok(read_entry(call, "get")?.0.filter(|entry| !entry.value.0.0.is_empty()).map_or(default.into(), entry_value))
}

/// Lists the keys under a prefix. As in Consul, it is a string prefix, not a path prefix: `a` also matches `ab`.
pub(super) fn list(call: &Call<'_>, depth: Depth, when_empty: WhenEmpty) -> CallResult {
    let (path, prefix) = parse_query(call)?;
    let dependency_name = format!("kv.list({prefix})");
    let entries = call
        .render_pass
        .read(SubscriptionKey::KvTree { prefix }, &dependency_name)
        .into_iter()
        .flat_map(|value| &value.entries);
    let pair = |entry: &KvEntry| {
        let key = entry.key.strip_prefix(path)?.trim_start_matches('/');
        let is_hidden = if depth == Depth::Children { key.contains('/') } else { key.ends_with('/') };
        let fields = vec![
            ("Path", entry.key.as_str().into()),
            ("Key", key.into()),
            ("Value", entry_value(entry)),
            ("CreateIndex", entry.create_index.into()),
            ("ModifyIndex", entry.modify_index.into()),
            ("LockIndex", entry.lock_index.into()),
            ("Flags", entry.flags.into()),
            ("Session", "".into()),
        ];
        (!key.is_empty() && !is_hidden).then(|| Value::record("KeyPair", fields))
    };
    let pairs: Vec<Value> = entries.filter_map(pair).collect();
    if pairs.is_empty() && when_empty == WhenEmpty::Wait {
        call.render_pass.mark_missing(&dependency_name);
    }
    Ok(Value::list(pairs))
}
