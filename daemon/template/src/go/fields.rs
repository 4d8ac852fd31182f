//! Resolves `.Name` in a Go template on each kind of value, as a field, key or method.

use std::collections::BTreeMap;

use crate::error::{CallResult, fail};
use crate::functions::{self, Call};
use crate::pass::RenderPass;
use crate::value::{Map, MapKind, Value};

pub(super) fn resolve_field(receiver: &Value, name: &str, render_pass: &RenderPass, arguments: &[Value]) -> CallResult {
    if let Some(result) = functions::call_method(receiver, name, &Call { render_pass, arguments }) {
        return result;
    }
    if !arguments.is_empty() {
        fail!("{name} is not a method but has arguments");
    }
    let error_on_missing_key = render_pass.request.error_on_missing_key;
    match receiver {
        Value::Record(record) => match (record.get(name), &record.display_text) {
            (Some(value), _) => Ok(value.clone()),
            (None, Some(text)) if name == "String" => Ok(Value::Str(text.clone())),
            (None, _) => {
                let field_names: Vec<&str> = record.fields.iter().map(|(field, _)| *field).collect();
                fail!("can't evaluate field {name} in type {}, which has {}", record.type_name, field_names.join(", "))
            }
        },
        Value::Map(map) => match items_method(map, name).or_else(|| map.get(name)) {
            Some(value) => Ok(value),
            None if error_on_missing_key => fail!("map has no entry for key {name:?}"),
            None => Ok(map.zero_value()),
        },
        Value::Nil if error_on_missing_key => fail!("nil data; no entry for key {name:?}"),
        Value::Nil => Ok(Value::Nil),
        other => fail!("can't evaluate field {name} in type {}", other.type_name()),
    }
}

/// The methods of a Nomad variable's items, which shadow items of the same name.
fn items_method(map: &Map, name: &str) -> Option<Value> {
    let MapKind::VariableItems(parent) = &map.kind else { return None };
    let items = map.entries();
    let tuple = |(key, item): (&String, &Value)| {
        Value::record("NomadVarTuple", vec![("K", key.into()), ("V", item.to_string().into())])
    };
    match name {
        "Keys" => Some(Value::list(items.keys())),
        "Values" => Some(Value::list(items.values().map(Value::to_string))),
        "Tuples" => Some(Value::list(items.iter().map(tuple))),
        "ItemsMap" => Some(Value::map(MapKind::Any, items.iter().map(|(key, item)| (key, item.to_string())))),
        "Metadata" => parent.field("Metadata"),
        "Parent" => Some(parent.clone()),
        _ => None,
    }
}

/// The methods of consul-template's `scratch`, a key-value store that lasts for one rendering of the template.
pub(super) fn scratch_method(
    store: &mut BTreeMap<String, Value>,
    name: &str,
    render_pass: &RenderPass,
    arguments: &[Value],
) -> CallResult {
    let arity = match name {
        "Key" | "Get" | "MapValues" => 1,
        "Set" | "SetX" => 2,
        "MapSet" | "MapSetX" => 3,
        _ => fail!("scratch has no method {name}; it has Key, Get, Set, SetX, MapSet, MapSetX and MapValues"),
    };
    if arguments.len() != arity {
        fail!("scratch.{name} takes {arity} arguments, got {}", arguments.len());
    }
    let call = Call { render_pass, arguments };
    let key = call.str(0)?;
    match name {
        "Key" => return Ok(store.contains_key(key).into()),
        "Get" => return Ok(store.get(key).cloned().unwrap_or(Value::Nil)),
        "Set" => _ = store.insert(key.to_owned(), call.value(1).clone()),
        "SetX" => _ = store.entry(key.to_owned()).or_insert_with(|| call.value(1).clone()),
        "MapValues" => match store.get(key) {
            Some(Value::Map(map)) => return Ok(Value::list(map.entries().values())),
            _ => return Ok(Value::list::<Value>([])),
        },
        _ => {
            let Value::Map(map) = store.entry(key.to_owned()).or_insert_with(|| Value::empty_map(MapKind::Any)) else {
                fail!("scratch.{name}: the value of {key:?} is not a map");
            };
            if name == "MapSet" || map.get(call.str(1)?).is_none() {
                functions::insert_unless_cyclic(map, call.str(1)?, call.value(2))?;
            }
        }
    }
    Ok("".into())
}
