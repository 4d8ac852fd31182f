//! Data files in JSON. Values have no line or column, only syntax errors do.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Entry, MAX_DEPTH, Node, Numbers, Place, Problem};

pub(super) fn parse(file: &str, text: &str, numbers: Numbers) -> Result<BTreeMap<String, Entry>, Problem> {
    let problem =
        |line, column, sentence: String| Problem { place: Place { file: file.to_owned(), line, column }, sentence };
    if let Some((line, column)) = too_deep(text) {
        return Err(problem(line, column, format!("blocks are nested more than {MAX_DEPTH} deep")));
    }
    let value: Value = serde_json::from_str(text)
        .map_err(|error| problem(error.line(), error.column(), format!("this is not JSON: {error}")))?;
    let place = Place { file: file.to_owned(), line: 0, column: 0 };
    match from_json(&value, &place, numbers).node {
        Node::Block(block) => Ok(block),
        other => Err(problem(1, 1, format!("the file must hold an object, not {}", other.word()))),
    }
}

/// The place at which brackets are nested too deeply for a parser that recurses.
fn too_deep(text: &str) -> Option<(usize, usize)> {
    let (mut depth, mut line, mut column, mut in_text, mut escaped) = (0_usize, 1, 0, false, false);
    for c in text.chars() {
        column += 1;
        match c {
            '\n' => (line, column, in_text, escaped) = (line + 1, 0, false, false),
            _ if escaped => escaped = false,
            '\\' if in_text => escaped = true,
            '"' => in_text = !in_text,
            '{' | '[' | '(' if !in_text => {
                depth += 1;
                if depth > MAX_DEPTH {
                    return Some((line, column));
                }
            }
            '}' | ']' | ')' if !in_text => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}

fn from_json(value: &Value, place: &Place, numbers: Numbers) -> Entry {
    let node = match value {
        Value::Null => Node::Null,
        Value::Bool(flag) => Node::Bool(*flag),
        Value::Number(number) if numbers == Numbers::AsWritten && !number.is_f64() => Node::Text(number.to_string()),
        Value::Number(number) => Node::Number(number.as_f64().unwrap_or_default()),
        Value::String(text) => Node::Text(text.clone()),
        Value::Array(items) => Node::List(items.iter().map(|item| from_json(item, place, numbers)).collect()),
        Value::Object(fields) => {
            Node::Block(fields.iter().map(|(key, field)| (key.clone(), from_json(field, place, numbers))).collect())
        }
    };
    Entry { place: place.clone(), node }
}
