//! The template functions that read Nomad variables: `nomadVar`, `nomadVarExists`, `nomadVarList` and
//! `nomadVarListSafe`.

use nomadd_model::{DataKey, SharedStr, VariableMetadata};

use super::{WhenEmpty, check_region, cut};
use crate::error::{CallResult, fail};
use crate::functions::{Call, time_record};
use crate::value::{MapKind, Value};

/// A parsed `path[@namespace[.region]]`.
struct Query {
    path: SharedStr,
    namespace: SharedStr,
    /// `path@namespace.region` with the defaults filled in, as Nomad shows it.
    canonical: String,
}

fn parse_query(call: &Call<'_>) -> CallResult<Query> {
    let (path, scope) = cut(call.str_or(0, "")?.trim(), '@');
    let (namespace, region) = cut(scope, '.');
    check_region(call, region)?;
    let path = path.trim_matches('/');
    if path.len() > 128 || !path.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '~' | '/')) {
        fail!("invalid path {path:?}: a path has at most 128 letters, digits and characters of -_~/");
    }
    let namespace = if namespace.is_empty() { &call.pass.request.namespace } else { namespace };
    let canonical = format!("{path}@{namespace}.{}", call.pass.request.region);
    Ok(Query { path: path.into(), namespace: namespace.into(), canonical })
}

fn variable_key(call: &Call<'_>) -> CallResult<(DataKey, String)> {
    let Query { path, namespace, canonical } = parse_query(call)?;
    if path.is_empty() {
        fail!("the path of the variable is empty");
    }
    Ok((DataKey::Variable { namespace, path }, canonical))
}

pub(super) fn items(call: &Call<'_>) -> CallResult {
    let (key, canonical) = variable_key(call)?;
    let label = format!("nomad.var.block({canonical})");
    let Some(variable) = call.pass.read(key, &label).and_then(|value| value.variable.as_ref()) else {
        call.pass.mark_missing(&label);
        return Ok(Value::empty_map(MapKind::Items(Value::Nil)));
    };
    let mut fields = metadata_fields(&variable.metadata());
    fields.push(("Metadata", metadata(&variable.metadata())));
    fields.push(("Items", Value::map(MapKind::Strings, variable.items.iter())));
    let parent = Value::record("NomadVariable", fields);
    let items = variable.items.iter().map(|(key, value)| (key, Value::variable_item(key, value, &parent)));
    Ok(Value::map(MapKind::Items(parent.clone()), items))
}

pub(super) fn exists(call: &Call<'_>) -> CallResult {
    let (key, canonical) = variable_key(call)?;
    Ok(call.pass.read(key, &format!("nomad.var.get({canonical})")).is_some_and(|value| value.variable.is_some()).into())
}

pub(super) fn list(call: &Call<'_>, when_empty: WhenEmpty) -> CallResult {
    let Query { path, namespace, canonical } = parse_query(call)?;
    let label = format!("nomad.var.list({canonical})");
    let value = call.pass.read(DataKey::Variables { namespace, prefix: path }, &label);
    let mut variables: Vec<_> = value.iter().flat_map(|value| &value.variables).collect();
    if variables.is_empty() && when_empty == WhenEmpty::Wait {
        call.pass.mark_missing(&label);
    }
    variables.sort_by_key(|variable| (&variable.namespace, &variable.path));
    Ok(Value::list(variables.into_iter().map(metadata)))
}

fn metadata(variable: &VariableMetadata) -> Value {
    Value::stringer("NomadVarMeta", &variable.path, metadata_fields(variable))
}

fn metadata_fields(variable: &VariableMetadata) -> Vec<(&'static str, Value)> {
    let time = |nanos: i64| time_record(jiff::Timestamp::from_nanosecond(nanos.into()).unwrap_or_default());
    vec![
        ("Namespace", variable.namespace.as_str().into()),
        ("Path", variable.path.as_str().into()),
        ("CreateIndex", variable.create_index.into()),
        ("ModifyIndex", variable.modify_index.into()),
        ("CreateTime", time(variable.create_time)),
        ("ModifyTime", time(variable.modify_time)),
    ]
}
