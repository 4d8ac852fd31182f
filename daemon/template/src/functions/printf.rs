//! The template function `printf`. The gotmpl crate formats each scalar; lists, records (Go structs) and `%v` are
//! resolved here first.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use crate::error::{CallError, CallResult};
use crate::value::Value;

pub(super) fn format(format_string: &str, arguments: &[Value]) -> CallResult {
    let mut text = String::new();
    let mut remaining = arguments.iter();
    let mut rest = format_string;
    while let Some(start) = rest.find('%') {
        let flags_length = rest[start + 1..].find(|c: char| !"+-# .".contains(c) && !c.is_ascii_digit());
        let verb_index =
            flags_length.map(|length| start + 1 + length).filter(|index| rest.as_bytes()[*index].is_ascii());
        // Argument indexes, widths from arguments and malformed directives need the whole format string.
        let Some(verb_index) = verb_index.filter(|index| !matches!(rest.as_bytes()[*index], b'[' | b'*')) else {
            return Ok(gotmpl_printf(format_string, arguments)?.into());
        };
        let directive = &rest[start..=verb_index];
        text += &rest[..start];
        if directive.ends_with('%') {
            text.push('%');
        } else if let Some(argument) = remaining.next() {
            text += &format_one(directive, argument)?;
        } else {
            text += &gotmpl_printf(directive, &[])?;
        }
        rest = &rest[verb_index + 1..];
    }
    text += rest;
    if remaining.len() > 0 {
        let extra: Vec<String> = remaining.map(|value| format!("{}={value}", value.type_name())).collect();
        write!(text, "%!(EXTRA {})", extra.join(", ")).map_err(CallError::new)?;
    }
    Ok(text.into())
}

fn format_one(directive: &str, value: &Value) -> CallResult<String> {
    match (directive, value) {
        ("%v", _) | ("%s", Value::Str(_)) | ("%d", Value::Int(_)) => Ok(value.to_string()),
        ("%T", _) => Ok(value.type_name().to_owned()),
        (_, Value::List(items)) => {
            let items: CallResult<Vec<String>> = items.iter().map(|item| format_one(directive, item)).collect();
            Ok(format!("[{}]", items?.join(" ")))
        }
        _ => gotmpl_printf(directive, std::slice::from_ref(value)),
    }
}

/// gotmpl exposes its formatter only as a template function.
fn gotmpl_printf(format_string: &str, arguments: &[Value]) -> CallResult<String> {
    let mut data = BTreeMap::from([(Arc::from("layout"), gotmpl::Value::String(format_string.into()))]);
    let mut action = "{{printf .layout".to_owned();
    for (index, argument) in arguments.iter().enumerate() {
        let scalar = match argument {
            Value::Nil => gotmpl::Value::Nil,
            Value::Bool(value) => gotmpl::Value::Bool(*value),
            Value::Int(value) => gotmpl::Value::Int(*value),
            Value::Float(value) => gotmpl::Value::Float(*value),
            other => gotmpl::Value::String(other.to_string().into()),
        };
        data.insert(format!("a{index}").into(), scalar);
        action += &format!(" .a{index}");
    }
    gotmpl::execute(&(action + "}}"), &gotmpl::Value::Map(data.into())).map_err(CallError::new)
}
