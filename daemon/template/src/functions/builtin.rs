//! The functions that Go's `text/template` defines.

use std::cmp::Ordering;

use super::{Call, Function, arity_range, fixed_arity, printf, variadic};
use crate::error::{CallError, CallResult, fail};
use crate::value::Value;

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("not", 1, |c| Ok((!c.value(0).is_truthy()).into())),
    fixed_arity("len", 1, |c| Ok(length(c.value(0))?.into())),
    variadic("index", 1, |c| c.arguments_from(1).iter().try_fold(c.value(0).clone(), |value, key| index(&value, key))),
    arity_range("slice", 1, 3, slice),
    variadic("eq", 2, |c| {
        Ok(c.arguments_from(1).iter().try_fold(false, |any, other| Ok(any || equal(c.value(0), other)?))?.into())
    }),
    fixed_arity("ne", 2, |c| Ok((!equal(c.value(0), c.value(1))?).into())),
    fixed_arity("lt", 2, |c| compare(c, Ordering::is_lt)),
    fixed_arity("le", 2, |c| compare(c, Ordering::is_le)),
    fixed_arity("gt", 2, |c| compare(c, Ordering::is_gt)),
    fixed_arity("ge", 2, |c| compare(c, Ordering::is_ge)),
    variadic("print", 0, |c| Ok(print(c.arguments).into())),
    variadic("println", 0, |c| {
        Ok((c.arguments.iter().map(Value::to_string).collect::<Vec<_>>().join(" ") + "\n").into())
    }),
    variadic("printf", 1, |c| printf::format(c.str(0)?, c.arguments_from(1))),
    variadic("html", 0, |c| Ok(gotmpl::html_escape(&print(c.arguments)).into())),
    variadic("js", 0, |c| Ok(gotmpl::js_escape(&print(c.arguments)).into())),
    variadic("urlquery", 0, |c| Ok(query_escape(&print(c.arguments)).into())),
    variadic("call", 1, |c| fail!("non-function of type {}", c.value(0).type_name())),
];

/// Go's `fmt.Sprint`, which puts a space between two operands unless one is a string.
fn print(values: &[Value]) -> String {
    let mut text = String::new();
    for (index, value) in values.iter().enumerate() {
        if index > 0 && value.kind() != "string" && values[index - 1].kind() != "string" {
            text.push(' ');
        }
        text += &value.to_string();
    }
    text
}

fn query_escape(text: &str) -> String {
    gotmpl::url_encode(text).replace("%20", "+")
}

fn length(value: &Value) -> CallResult<usize> {
    match value {
        Value::List(items) => Ok(items.len()),
        Value::Map(map) => Ok(map.entries().len()),
        other => {
            other.as_bytes().map(<[u8]>::len).ok_or_else(|| CallError(format!("len of type {}", other.type_name())))
        }
    }
}

fn checked_index(key: &Value, end: usize) -> CallResult<usize> {
    match key {
        Value::Int(index) => usize::try_from(*index)
            .ok()
            .filter(|index| *index < end)
            .ok_or_else(|| CallError(format!("index out of range: {index}"))),
        other => fail!("cannot index with type {}", other.type_name()),
    }
}

fn index(value: &Value, key: &Value) -> CallResult {
    match (value, value.as_bytes()) {
        (Value::Map(map), _) => Ok(map.get(&key.to_string()).unwrap_or_else(|| map.zero_value())),
        (Value::List(items), _) => Ok(items[checked_index(key, items.len())?].clone()),
        (_, Some(bytes)) => Ok(Value::Int(bytes[checked_index(key, bytes.len())?].into())),
        (other, None) => fail!("can't index item of type {}", other.type_name()),
    }
}

pub(super) fn slice(call: &Call<'_>) -> CallResult {
    let length = length(call.value(0))?;
    let bound = |index, default| call.arguments.get(index).map_or(Ok(default), |key| checked_index(key, length + 1));
    let (start, end) = (bound(1, 0)?, bound(2, length)?);
    if start > end {
        fail!("invalid slice index: {start} > {end}");
    }
    match call.value(0) {
        Value::List(items) => Ok(Value::list(&items[start..end])),
        _ => Ok(Value::from_bytes(call.bytes(0)?[start..end].to_vec())),
    }
}

fn incompatible_types_error(left: &Value, right: &Value) -> CallError {
    CallError(format!("incompatible types for comparison: {} and {}", left.type_name(), right.type_name()))
}

fn equal(left: &Value, right: &Value) -> CallResult<bool> {
    match (left, right) {
        (Value::Nil, _) | (_, Value::Nil) | (Value::Bool(_), Value::Bool(_)) => Ok(left == right),
        (Value::Record(_), Value::Record(_)) if left.as_str().is_none() => Ok(left == right),
        _ => Ok(order(left, right)? == Some(Ordering::Equal)),
    }
}

fn order(left: &Value, right: &Value) -> CallResult<Option<Ordering>> {
    match (left, right, left.as_bytes().zip(right.as_bytes())) {
        (Value::Int(left), Value::Int(right), _) => Ok(left.partial_cmp(right)),
        (Value::Float(left), Value::Float(right), _) => Ok(left.partial_cmp(right)),
        (_, _, Some((left, right))) => Ok(left.partial_cmp(right)),
        _ => Err(incompatible_types_error(left, right)),
    }
}

fn compare(call: &Call<'_>, predicate: fn(Ordering) -> bool) -> CallResult {
    Ok(order(call.value(0), call.value(1))?.is_some_and(predicate).into())
}
