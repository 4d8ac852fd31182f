//! `yamldecode` and `yamlencode`. Aliases are charged to the budget (the limit, in bytes, on evaluating one job file),
//! so that a small document cannot expand to a huge value.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use saphyr_parser::{Event, Parser, ScalarStyle};

use super::{Arguments, FunctionError, FunctionResult, encoding};
use crate::number::Number;
use crate::value::{MAX_DEPTH, MAX_VALUE_BYTES, Value};

/// A collection that is being read: its items so far, for a map the key whose value comes next, and its anchor ID (0
/// for none).
enum OpenCollection {
    List(Vec<Value>, usize),
    Map(BTreeMap<Arc<str>, Value>, Option<Arc<str>>, usize),
}

pub(super) fn decode(a: &Arguments<'_>, text: &str) -> FunctionResult {
    let invalid = |message: String| FunctionError::Argument(0, message);
    let mut stack: Vec<OpenCollection> = Vec::new();
    let mut anchors: HashMap<usize, Value> = HashMap::new();
    let mut root = None;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| invalid(format!("not valid YAML: {error}")))?;
        let line = span.start.line();
        let (value, anchor) = match event {
            Event::SequenceStart(anchor, _) => {
                stack.push(OpenCollection::List(Vec::new(), anchor));
                (None, 0)
            }
            Event::MappingStart(anchor, _) => {
                stack.push(OpenCollection::Map(BTreeMap::new(), None, anchor));
                (None, 0)
            }
            Event::SequenceEnd | Event::MappingEnd => match stack.pop() {
                Some(OpenCollection::List(items, anchor)) => (Some(Value::tuple(items)), anchor),
                Some(OpenCollection::Map(items, _, anchor)) => (Some(Value::object(items)), anchor),
                None => (None, 0),
            },
            Event::Scalar(text, style, anchor, tag) => {
                let kind = tag.filter(|tag| tag.is_yaml_core_schema()).map(|tag| tag.suffix.clone());
                (
                    Some(
                        decode_scalar(&text, style, kind.as_deref())
                            .map_err(|message| invalid(format!("on line {line}: {message}")))?,
                    ),
                    anchor,
                )
            }
            Event::Alias(anchor) => {
                let value = anchors.get(&anchor).cloned();
                (
                    Some(value.ok_or_else(|| {
                        invalid(format!("on line {line}: reference to an undefined or enclosing anchor"))
                    })?),
                    0,
                )
            }
            Event::DocumentStart(_) if root.is_some() => {
                return Err(invalid("unexpected extra content after value".to_owned()));
            }
            _ => (None, 0),
        };
        if stack.len() > MAX_DEPTH as usize {
            return Err(invalid(format!("on line {line}: nested more than {MAX_DEPTH} deep")));
        }
        let Some(value) = value else { continue };
        if value.size() > MAX_VALUE_BYTES || value.depth() > MAX_DEPTH {
            return Err(invalid(format!("on line {line}: the value is too large")));
        }
        a.charge_budget(value.size())?;
        if anchor != 0 {
            anchors.insert(anchor, value.clone());
        }
        match stack.last_mut() {
            None => root = Some(value),
            Some(OpenCollection::List(items, _)) => items.push(value),
            Some(OpenCollection::Map(items, key, _)) => match key.take() {
                None => {
                    *key = Some(
                        value
                            .to_text()
                            .ok_or_else(|| invalid(format!("on line {line}: a mapping key must be a string")))?,
                    )
                }
                Some(key) if &*key == "<<" => {
                    let Some(map) = value.as_map() else {
                        return Err(invalid(format!("on line {line}: only a mapping can be merged")));
                    };
                    for (key, value) in &map.items {
                        items.entry(Arc::clone(key)).or_insert_with(|| value.clone());
                    }
                }
                Some(key) => {
                    items.insert(key, value);
                }
            },
        }
    }
    Ok(root.unwrap_or(Value::Null))
}

fn decode_scalar(text: &str, style: ScalarStyle, tag: Option<&str>) -> Result<Value, String> {
    let number = || parse_plain_number(text).map(Value::Number);
    match tag {
        Some("str") => return Ok(Value::text(text)),
        Some("int" | "float") => return number().ok_or_else(|| format!("cannot parse {text:?} as a number")),
        _ => {}
    }
    if style != ScalarStyle::Plain {
        return Ok(Value::text(text));
    }
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Value::Bool(true),
        "false" | "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Value::Bool(false),
        _ => number().unwrap_or_else(|| Value::text(text)),
    })
}

fn parse_plain_number(text: &str) -> Option<Number> {
    let parse_radix = |digits: &str, radix| i64::from_str_radix(digits, radix).ok().map(Number::from);
    if let Some(digits) = text.strip_prefix("0x") {
        return parse_radix(digits, 16);
    }
    if let Some(digits) = text.strip_prefix("0o") {
        return parse_radix(digits, 8);
    }
    if let Some(digits) = text.strip_prefix("0b") {
        return parse_radix(digits, 2);
    }
    if !text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '-' | '+' | '.')) {
        return None;
    }
    Number::parse(&text.replace('_', ""))
}

/// Encodes in block style, with quoted strings, sorted keys, and literal blocks for multi-line strings.
pub(super) fn encode(value: &Value) -> String {
    let mut out = String::new();
    write(value, 0, WritePosition::LineStart, &mut out);
    out
}

/// Where a value is written: at the start of a line, after a dash, or after a key's colon.
#[derive(Clone, Copy, PartialEq)]
enum WritePosition {
    LineStart,
    AfterDash,
    AfterKey,
}

fn write(value: &Value, indent: usize, position: WritePosition, out: &mut String) {
    let pad = |out: &mut String, indent: usize| out.push_str(&" ".repeat(indent));
    let space = if position == WritePosition::LineStart { "" } else { " " };
    match value {
        Value::List(list) if !list.items.is_empty() => {
            // A list starts below its key at the key's indent. Within a list, the first dash follows on the same line.
            let indent = if position == WritePosition::AfterKey { indent.saturating_sub(2) } else { indent };
            for (index, item) in list.items.iter().enumerate() {
                match (index, position) {
                    (0, WritePosition::AfterDash) => out.push(' '),
                    (0, WritePosition::AfterKey) => {
                        out.push('\n');
                        pad(out, indent);
                    }
                    _ => pad(out, indent),
                }
                out.push('-');
                write(item, indent + 2, WritePosition::AfterDash, out);
            }
        }
        Value::Map(map) if !map.items.is_empty() => {
            for (index, (key, item)) in map.items.iter().enumerate() {
                match (index, position) {
                    (0, WritePosition::AfterDash) => out.push(' '),
                    (0, WritePosition::AfterKey) => {
                        out.push('\n');
                        pad(out, indent);
                    }
                    _ => pad(out, indent),
                }
                out.push_str(&encoding::to_json_string(&Value::text(key)));
                out.push(':');
                write(item, indent + 2, WritePosition::AfterKey, out);
            }
        }
        Value::List(_) => {
            out.push_str(space);
            out.push_str("[]\n");
        }
        Value::Map(_) => {
            out.push_str(space);
            out.push_str("{}\n");
        }
        Value::Text(text)
            if text.contains('\n')
                && !text.starts_with([' ', '\n'])
                && !text.contains(|c: char| c.is_control() && c != '\n') =>
        {
            out.push_str(space);
            out.push_str(match (text.ends_with("\n\n"), text.ends_with('\n')) {
                (true, _) => "|+\n",
                (false, true) => "|\n",
                (false, false) => "|-\n",
            });
            for line in text.trim_end_matches('\n').split('\n') {
                if !line.is_empty() {
                    pad(out, indent.max(2));
                }
                out.push_str(line);
                out.push('\n');
            }
            let trailing = text.len() - text.trim_end_matches('\n').len();
            out.push_str(&"\n".repeat(trailing.saturating_sub(1)));
        }
        scalar => {
            out.push_str(space);
            out.push_str(&encoding::to_json_string(scalar));
            out.push('\n');
        }
    }
}
