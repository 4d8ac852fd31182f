//! The template functions that read Nomad variables: `nomadVar`, `nomadVarExists`, `nomadVarList` and
//! `nomadVarListSafe`.

use nomadd_model::{SharedStr, SubscriptionKey, VariableMetadata};

use super::{WhenEmpty, check_region, split_at_first};
use crate::error::{CallResult, fail};
use crate::functions::{Call, time_record};
use crate::value::{MapKind, Value};

/// A parsed `path[@namespace[.region]]`.
struct VariableQuery {
    path: SharedStr,
    namespace: SharedStr,
    /// `path@namespace.region` with the defaults filled in, as Nomad shows it.
    qualified_path: String,
}

fn parse_query(call: &Call<'_>) -> CallResult<VariableQuery> {
    let (path, namespace_and_region) = split_at_first(call.str_or(0, "")?.trim(), '@');
    let (namespace, region) = split_at_first(namespace_and_region, '.');
    check_region(call, region)?;
    let path = path.trim_matches('/');
    if path.len() > 128 || !path.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '~' | '/')) {
        fail!("invalid path {path:?}: a path has at most 128 letters, digits and characters of -_~/");
    }
    let namespace = if namespace.is_empty() { &call.render_pass.request.namespace } else { namespace };
    let qualified_path = format!("{path}@{namespace}.{}", call.render_pass.request.region);
    Ok(VariableQuery { path: path.into(), namespace: namespace.into(), qualified_path })
}

fn variable_key(call: &Call<'_>) -> CallResult<(SubscriptionKey, String)> {
    let VariableQuery { path, namespace, qualified_path } = parse_query(call)?;
    if path.is_empty() {
        fail!("the path of the variable is empty");
    }
    Ok((SubscriptionKey::Variable { namespace, path }, qualified_path))
}

pub(super) fn items(call: &Call<'_>) -> CallResult {
    let (key, qualified_path) = variable_key(call)?;
    let dependency_name = format!("nomad.var.block({qualified_path})");
    let Some(variable) = call.render_pass.read(key, &dependency_name).and_then(|value| value.variable.as_ref()) else {
        call.render_pass.mark_missing(&dependency_name);
        return Ok(Value::empty_map(MapKind::VariableItems(Value::Nil)));
    };
    let mut fields = metadata_fields(&variable.metadata());
    fields.push(("Metadata", metadata_value(&variable.metadata())));
    fields.push(("Items", Value::map(MapKind::Strings, variable.items.iter())));
    let parent = Value::record("NomadVariable", fields);
    let items = variable.items.iter().map(|(key, value)| (key, Value::variable_item(key, value, &parent)));
    Ok(Value::map(MapKind::VariableItems(parent.clone()), items))
}

pub(super) fn exists(call: &Call<'_>) -> CallResult {
    let (key, qualified_path) = variable_key(call)?;
    Ok(call
        .render_pass
        .read(key, &format!("nomad.var.get({qualified_path})"))
        .is_some_and(|value| value.variable.is_some())
        .into())
}

pub(super) fn list(call: &Call<'_>, when_empty: WhenEmpty) -> CallResult {
    let VariableQuery { path, namespace, qualified_path } = parse_query(call)?;
    let dependency_name = format!("nomad.var.list({qualified_path})");
    let value = call.render_pass.read(SubscriptionKey::Variables { namespace, prefix: path }, &dependency_name);
    let mut variables: Vec<_> = value.iter().flat_map(|value| &value.variables).collect();
    if variables.is_empty() && when_empty == WhenEmpty::Wait {
        call.render_pass.mark_missing(&dependency_name);
    }
    variables.sort_by_key(|variable| (&variable.namespace, &variable.path));
    Ok(Value::list(variables.into_iter().map(metadata_value)))
}

fn metadata_value(variable: &VariableMetadata) -> Value {
    Value::record_with_display_text("NomadVarMeta", &variable.path, metadata_fields(variable))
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
