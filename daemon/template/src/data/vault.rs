//! The template functions `secret`, `secrets` and `pkiCert`. They read Vault's responses, which the agent fetches with
//! the task's own token.

use std::collections::BTreeMap;

use nomadd_model::Redacted;
use serde_json::Value as Json;

use crate::error::{CallResult, fail};
use crate::functions::Call;
use crate::request::{SecretOperation, SecretQuery};
use crate::value::{MapKind, Value};

const MAX_PATH_BYTES: usize = 1024;

/// `secret "path[?version=N]" ["key=value"...]`. Further arguments make it a write.
pub(super) fn secret(call: &Call<'_>) -> CallResult {
    let operation = if call.arguments.len() > 1 { SecretOperation::Write } else { SecretOperation::Read };
    let response = fetch(call, operation)?;
    let auth = &response["auth"];
    let auth = (!auth.is_null()).then(|| {
        let names = [
            ("ClientToken", "client_token"),
            ("Accessor", "accessor"),
            ("Policies", "policies"),
            ("Metadata", "metadata"),
            ("LeaseDuration", "lease_duration"),
            ("Renewable", "renewable"),
        ];
        Value::record("SecretAuth", names.map(|(field, key)| (field, json_to_value(&auth[key]))).into())
    });
    let data =
        if response["data"].is_object() { json_to_value(&response["data"]) } else { Value::empty_map(MapKind::Any) };
    let fields = vec![
        ("RequestID", string_value(&response["request_id"])),
        ("LeaseID", string_value(&response["lease_id"])),
        ("LeaseDuration", response["lease_duration"].as_i64().unwrap_or(0).into()),
        ("Renewable", (response["renewable"] == true).into()),
        ("Data", data),
        ("Warnings", string_list(&response["warnings"])),
        ("Auth", auth.unwrap_or(Value::Nil)),
        ("WrapInfo", Value::Nil),
    ];
    Ok(if response.is_null() { Value::Nil } else { Value::record("Secret", fields) })
}

pub(super) fn secrets(call: &Call<'_>) -> CallResult {
    let response = fetch(call, SecretOperation::List)?;
    let mut names: Vec<&str> =
        response["data"]["keys"].as_array().into_iter().flatten().filter_map(Json::as_str).collect();
    names.sort_unstable();
    Ok(Value::list(names))
}

/// `pkiCert "path" ["key=value"...]`. It shares its certificate with a `secret` call that has the same arguments.
pub(super) fn pki_cert(call: &Call<'_>) -> CallResult {
    let response = fetch(call, SecretOperation::Write)?;
    let data = &response["data"];
    if response.is_null() {
        return Ok(Value::Nil);
    } else if !data["certificate"].is_string() {
        fail!("Vault's response has no certificate; the path must be one such as pki/issue/ROLE");
    }
    let pem_text = |block: &Json| block.as_str().map_or(String::new(), |text| format!("{}\n", text.trim_end()));
    let mut fields = vec![
        ("Cert", pem_text(&data["certificate"]).into()),
        ("Key", pem_text(&data["private_key"]).into()),
        ("CA", pem_text(&data["issuing_ca"]).into()),
        ("CAChain", Value::list(data["ca_chain"].as_array().into_iter().flatten().map(pem_text))),
    ];
    // Templates for early versions of consul-template write `.Data.Cert`.
    fields.push(("Data", Value::record("PemEncoded", fields.clone())));
    Ok(Value::record("PemEncoded", fields))
}

/// The response, or null while it has not arrived.
fn fetch(call: &Call<'_>, operation: SecretOperation) -> CallResult<Json> {
    if !call.render_pass.request.has_vault {
        fail!("the task has no Vault token: add a vault block to the task, its group or its job");
    }
    let path = call.str(0)?.trim().trim_matches('/');
    if path.is_empty() || path.len() > MAX_PATH_BYTES || path.contains(char::is_control) {
        fail!("invalid path: it has 1 to {MAX_PATH_BYTES} bytes and no control characters");
    }
    let query = SecretQuery { operation, path: path.to_owned(), data: Redacted(parameters(call)?) };
    Ok(call.render_pass.read_secret(query).and_then(|response| serde_json::from_str(response).ok()).unwrap_or_default())
}

/// The parameters of a write: `key=value` strings, or maps.
fn parameters(call: &Call<'_>) -> CallResult<BTreeMap<String, String>> {
    let mut data = BTreeMap::new();
    for index in 1..call.arguments.len() {
        if let Value::Map(map) = call.value(index) {
            data.extend(map.entries().iter().map(|(key, value)| (key.clone(), value.to_string())));
            continue;
        }
        match call.str(index)?.split_once('=') {
            Some((key, value)) => _ = data.insert(key.trim().to_owned(), value.trim().to_owned()),
            None if call.str(index)?.is_empty() => {}
            None => fail!("argument {} is not of the form key=value", index + 1),
        }
    }
    Ok(data)
}

fn string_value(json: &Json) -> Value {
    json.as_str().unwrap_or_default().into()
}

fn string_list(json: &Json) -> Value {
    Value::list(json.as_array().into_iter().flatten().map(string_value))
}

/// Unlike `parseJSON`, this keeps integers, which Vault's client prints with all their digits.
fn json_to_value(json: &Json) -> Value {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(value) => (*value).into(),
        Json::Number(number) => number.as_i64().map_or_else(|| number.as_f64().unwrap_or(0.0).into(), Value::Int),
        Json::String(text) => text.into(),
        Json::Array(items) => Value::list(items.iter().map(json_to_value)),
        Json::Object(map) => Value::map(MapKind::Any, map.iter().map(|(key, value)| (key, json_to_value(value)))),
    }
}

/// The values in a response that must not appear in an error.
pub(crate) fn secret_values(response: &str) -> Vec<String> {
    let mut response: Json = serde_json::from_str(response).unwrap_or_default();
    let mut pending: Vec<Json> =
        ["data", "auth"].iter().filter_map(|key| Some(response.get_mut(key)?.take())).collect();
    let mut values = Vec::new();
    while let Some(json) = pending.pop() {
        match json {
            Json::String(text) => values.push(text),
            Json::Number(number) => values.push(number.to_string()),
            Json::Array(items) => pending.extend(items),
            Json::Object(map) => pending.extend(map.into_values()),
            Json::Null | Json::Bool(_) => {}
        }
    }
    values
}
