//! Writes TOML in the layout of the Go encoder that consul-template uses: values first, then indented tables.

use crate::error::{CallError, CallResult, fail};
use crate::value::{Map, Value};

type Entries = Vec<(String, Value)>;

pub(super) fn encode_document(map: &Map) -> CallResult<String> {
    let mut text = String::new();
    write_table(&mut text, &[], map.entries().clone().into_iter().collect())?;
    Ok(text)
}

fn as_table(value: &Value) -> Option<Entries> {
    match value {
        Value::Map(map) => Some(map.entries().clone().into_iter().collect()),
        Value::Record(record) if record.display_text.is_none() => {
            Some(record.fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect())
        }
        _ => None,
    }
}

/// The tables that a value is written as, and the brackets of their headers.
fn as_tables(value: &Value) -> Option<(Vec<Entries>, &'static str, &'static str)> {
    match value {
        Value::List(items) if !items.is_empty() => {
            Some((items.iter().map(as_table).collect::<Option<_>>()?, "[[", "]]"))
        }
        other => Some((vec![as_table(other)?], "[", "]")),
    }
}

fn write_table(text: &mut String, path: &[String], entries: Entries) -> CallResult<()> {
    let indent = "  ".repeat(path.len());
    let mut nested = Vec::new();
    for (name, value) in entries {
        match as_tables(&value) {
            Some(tables_and_brackets) => nested.push((name, tables_and_brackets)),
            None if value == Value::Nil => {}
            None => *text += &format!("{indent}{} = {}\n", format_key(&name)?, format_inline(&value)?),
        }
    }
    for (name, (tables, open, close)) in nested {
        let path = [path, &[format_key(&name)?]].concat();
        for entries in tables {
            let gap = if path.len() == 1 || open == "[[" { "\n" } else { "" };
            *text += &format!("{gap}{indent}{open}{}{close}\n", path.join("."));
            write_table(text, &path, entries)?;
        }
    }
    Ok(())
}

fn format_key(name: &str) -> CallResult<String> {
    let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    if is_bare { Ok(name.to_owned()) } else { format_inline(&name.into()) }
}

fn format_inline(value: &Value) -> CallResult<String> {
    if let Some(entries) = as_table(value) {
        let pairs =
            entries.iter().map(|(name, value)| Ok(format!("{} = {}", format_key(name)?, format_inline(value)?)));
        return Ok(format!("{{{}}}", pairs.collect::<CallResult<Vec<_>>>()?.join(", ")));
    }
    match value {
        Value::Nil => fail!("TOML cannot represent null in a list"),
        Value::Bool(_) | Value::Int(_) => Ok(value.to_string()),
        Value::Float(number) => Ok(format!("{number:?}").to_lowercase()),
        Value::List(items) => {
            Ok(format!("[{}]", items.iter().map(format_inline).collect::<CallResult<Vec<_>>>()?.join(", ")))
        }
        text => Ok(serde_json::to_string(&text.to_string()).map_err(CallError::new)?.replace('\x7f', "\\u007f")),
    }
}
