//! Functions that write and read other formats: base64, JSON, CSV, URLs. `charge_budget` counts their cost, in bytes,
//! against the limit on evaluating one job file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Arguments, Function, FunctionError, FunctionResult, yaml};
use crate::json;
use crate::value::{ListKind, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function { name: "base64decode", parameters: &["str"], run: base64decode },
    Function {
        name: "base64encode",
        parameters: &["str"],
        run: |a| Ok(Value::text(STANDARD.encode(a.text(0)?.as_bytes()))),
    },
    Function { name: "csvdecode", parameters: &["str"], run: csvdecode },
    Function { name: "jsondecode", parameters: &["str"], run: jsondecode },
    Function { name: "jsonencode", parameters: &["val"], run: |a| Ok(Value::text(to_json_string(a.value(0)))) },
    Function { name: "urlencode", parameters: &["str"], run: urlencode },
    Function { name: "yamldecode", parameters: &["src"], run: |a| yaml::decode(a, &a.text(0)?) },
    Function { name: "yamlencode", parameters: &["value"], run: |a| Ok(Value::text(yaml::encode(a.value(0)))) },
];

fn base64decode(a: &Arguments<'_>) -> FunctionResult {
    let bytes = STANDARD
        .decode(a.text(0)?.as_bytes())
        .map_err(|error| FunctionError::Call(format!("failed to decode base64 data: {error}").to_lowercase()))?;
    String::from_utf8(bytes).map(Value::text).map_err(|_| "the decoded data is not valid UTF-8".into())
}

fn jsondecode(a: &Arguments<'_>) -> FunctionResult {
    let text = a.text(0)?;
    // A decoded value takes much more memory than the two bytes that may encode it.
    let value_count = text.bytes().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count();
    a.charge_budget(128 * value_count as u64)?;
    let node = json::parse(&text)
        .map_err(|diagnostic| FunctionError::Argument(0, diagnostic.detail.trim_end_matches('.').to_owned()))?;
    Ok(node.to_value())
}

/// Encodes compact JSON with sorted keys. `<`, `>` and `&` are escaped as in Go.
pub(crate) fn to_json_string(value: &Value) -> String {
    let mut out = String::new();
    write_json(value, &mut out);
    out
}

fn write_json(value: &Value, out: &mut String) {
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(bool) => out.push_str(if *bool { "true" } else { "false" }),
        Value::Number(number) => {
            let _ = write!(out, "{number}");
        }
        Value::Text(text) => write_json_string(text, out),
        Value::List(list) => {
            out.push('[');
            for (index, item) in list.items.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                write_json(item, out);
            }
            out.push(']');
        }
        Value::Map(map) => {
            out.push('{');
            for (index, (key, item)) in map.items.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                write_json_string(key, out);
                out.push(':');
                write_json(item, out);
            }
            out.push('}');
        }
    }
}

fn write_json_string(text: &str, out: &mut String) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\u{1f}' => {
                let _ = write!(out, "\\u{:04x}", c as u32);
            }
            c => out.push(c),
        }
    }
    out.push('"');
}

fn csvdecode(a: &Arguments<'_>) -> FunctionResult {
    let text = a.text(0)?;
    let csv_error = |error: csv::Error| FunctionError::Argument(0, error.to_string());
    let mut reader = csv::ReaderBuilder::new().has_headers(true).from_reader(text.as_bytes());
    let headers = reader.headers().map_err(csv_error)?.clone();
    let names: Vec<Arc<str>> = headers.iter().map(Arc::from).collect();
    let mut seen = BTreeSet::new();
    if let Some(duplicate) = names.iter().find(|name| !seen.insert(*name)) {
        return Err(FunctionError::Argument(0, format!("duplicate column name {duplicate:?}")));
    }
    let mut rows = Vec::new();
    for record in reader.records() {
        let record = record.map_err(csv_error)?;
        a.charge_budget(64 * names.len() as u64)?;
        let row: BTreeMap<_, _> = names.iter().cloned().zip(record.iter().map(Value::text)).collect();
        rows.push(Value::object(row));
    }
    Ok(Value::list(ListKind::List, rows))
}

fn urlencode(a: &Arguments<'_>) -> FunctionResult {
    let mut out = String::new();
    for byte in a.text(0)?.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => out.push(byte as char),
            b' ' => out.push('+'),
            _ => {
                let _ = write!(out, "%{byte:02X}");
            }
        }
    }
    Ok(Value::text(out))
}
