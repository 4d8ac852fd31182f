//! Parses data files (literal values only, such as agent configuration) in JSON.
//!
//! `serde_json` validates the text. It does not report the positions of values, so a second pass builds the tree.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{DataFileError, Entry, MAX_DEPTH, Node, NumberMode, Position, with_hint};
use crate::source::File;

pub(super) fn parse(file: &str, text: &str, numbers: NumberMode) -> Result<BTreeMap<String, Entry>, DataFileError> {
    let error_at = |line, column, message: String| DataFileError {
        position: Position { file: file.to_owned(), line, column },
        message,
    };
    if let Some((line, column)) = find_excess_nesting(text) {
        return Err(error_at(line, column, format!("blocks are nested more than {MAX_DEPTH} deep")));
    }
    serde_json::from_str::<Value>(text).map_err(|error| {
        let line_start = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
        // An unclosed string is reported at column 0 of the next line.
        let offset = if error.column() == 0 { usize::saturating_sub(line_start, 1) } else { line_start };
        let message = with_hint(format!("invalid JSON: {error}"), nomadd_text::lookalike_hint(text, offset));
        error_at(error.line(), error.column(), message)
    })?;
    match (Reader { file: File::new(file, text), rest: text, numbers }).entry().node {
        Node::Block(block) => Ok(block),
        other => Err(error_at(1, 1, format!("the file must contain an object, not {}", other.type_name()))),
    }
}

/// Returns the line and column at which nesting exceeds `MAX_DEPTH`, before a recursive parser sees the text.
fn find_excess_nesting(text: &str) -> Option<(usize, usize)> {
    let (mut depth, mut line, mut column, mut in_string, mut escaped) = (0_usize, 1, 0, false, false);
    for c in text.chars() {
        column += 1;
        match c {
            '\n' => (line, column, in_string, escaped) = (line + 1, 0, false, false),
            _ if escaped => escaped = false,
            '\\' if in_string => escaped = true,
            '"' => in_string = !in_string,
            '{' | '[' | '(' if !in_string => {
                depth += 1;
                if depth > MAX_DEPTH {
                    return Some((line, column));
                }
            }
            '}' | ']' | ')' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}

/// Builds the tree from text that is known to be valid JSON.
struct Reader<'a> {
    file: File<'a>,
    rest: &'a str,
    numbers: NumberMode,
}

impl Reader<'_> {
    fn entry(&mut self) -> Entry {
        self.skip_separators();
        let (line, column) = self.file.position((self.file.text.len() - self.rest.len()) as u32);
        let node = if self.consume('{') {
            let mut block = BTreeMap::new();
            while !self.consume('}') {
                let Entry { position, node: Node::Text(key) } = self.entry() else { break };
                insert(&mut block, key, Entry { position, node: self.entry().node });
            }
            Node::Block(block)
        } else if self.consume('[') {
            let mut items = Vec::new();
            while !self.consume(']') && !self.rest.is_empty() {
                items.push(self.entry());
            }
            Node::List(items)
        } else {
            self.scalar()
        };
        Entry { position: Position { file: self.file.name.to_owned(), line, column }, node }
    }

    fn scalar(&mut self) -> Node {
        let mut values = serde_json::Deserializer::from_str(self.rest).into_iter::<Value>();
        let value = values.next().and_then(Result::ok);
        self.rest = value.as_ref().and_then(|_| self.rest.get(values.byte_offset()..)).unwrap_or_default();
        match value {
            Some(Value::Bool(flag)) => Node::Bool(flag),
            Some(Value::Number(number)) if self.numbers == NumberMode::AsWritten && !number.is_f64() => {
                Node::Text(number.to_string())
            }
            Some(Value::Number(number)) => Node::Number(number.as_f64().unwrap_or_default()),
            Some(Value::String(text)) => Node::Text(text),
            _ => Node::Null,
        }
    }

    fn skip_separators(&mut self) {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
    }

    fn consume(&mut self, bracket: char) -> bool {
        self.skip_separators();
        self.rest.strip_prefix(bracket).map(|rest| self.rest = rest).is_some()
    }
}

/// Merges objects that repeat a key, as repeated blocks are merged. For other values the later one wins.
fn insert(block: &mut BTreeMap<String, Entry>, key: String, entry: Entry) {
    match (block.get_mut(&key).map(|existing| &mut existing.node), entry.node) {
        (Some(Node::Block(old)), Node::Block(new)) => {
            for (key, entry) in new {
                insert(old, key, entry);
            }
        }
        (_, node) => {
            block.insert(key, Entry { position: entry.position, node });
        }
    }
}
