//! Data files (agent configuration; namespace, node pool, volume and variable specifications) as one tree of plain
//! values with positions, whether they are HCL or JSON.
//!
//! Blocks and objects become `Node::Block`, labels become keys of an inner block, repeated blocks a `Node::List`.
//! `Lowerer` does this conversion for an HCL syntax tree. Nothing is evaluated: `${…}` stays as it is written.

mod json;
mod lower;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use crate::hcl1::{self, Grammar};
use crate::hcl2;
use crate::source::File;
use lower::Lowerer;

/// The maximum nesting depth.
pub const MAX_DEPTH: usize = 32;
/// The maximum file size in bytes.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// A position in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The file, or `command line`.
    pub file: String,
    /// The line, from 1; 0 if the position is unknown.
    pub line: usize,
    /// The column, from 1.
    pub column: usize,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line == 0 { f.write_str(&self.file) } else { write!(f, "{}:{}:{}", self.file, self.line, self.column) }
    }
}

/// An error in a data file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{position}: {message}")]
pub struct DataFileError {
    /// The position of the error.
    pub position: Position,
    /// The message, with the key, the value and the remedy.
    pub message: String,
}

/// A value with its position.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The position of the key, or of the value itself in a list.
    pub position: Position,
    /// The value.
    pub node: Node,
}

/// A value.
#[derive(Clone, Debug)]
pub enum Node {
    /// A string.
    Text(String),
    /// A number.
    Number(f64),
    /// True or false.
    Bool(bool),
    /// `null`.
    Null,
    /// A list, or a repeated block.
    List(Vec<Entry>),
    /// A block or an object.
    Block(BTreeMap<String, Entry>),
}

impl Node {
    /// Returns the name of the value's type, with an article, for error messages.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Text(_) => "a string",
            Self::Number(_) => "a number",
            Self::Bool(_) => "true or false",
            Self::Null => "nothing",
            Self::List(_) => "a list",
            Self::Block(_) => "a block",
        }
    }
    /// Describes the value for an error message.
    pub fn describe(&self) -> String {
        match self {
            Self::Text(text) => format!("{text:?}"),
            Self::Number(number) => number.to_string(),
            Self::Bool(flag) => flag.to_string(),
            other => other.type_name().to_owned(),
        }
    }
}

/// How unquoted numbers are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberMode {
    /// As `Node::Number`.
    AsValues,
    /// As `Node::Text` with the digits of the file, so that `1.10` and `0123` lose nothing. Fractions in JSON stay
    /// numbers.
    AsWritten,
}

/// Parses a file. It is JSON if its name ends with `.json` or its text starts with `{`, and HCL otherwise.
pub fn parse(file: &str, text: &str) -> Result<BTreeMap<String, Entry>, DataFileError> {
    parse_with(file, text, NumberMode::AsValues)
}

/// As `parse`, with a choice of how numbers are read.
pub fn parse_with(file: &str, text: &str, numbers: NumberMode) -> Result<BTreeMap<String, Entry>, DataFileError> {
    let text = &*nomadd_text::normalize_bom_and_newlines(text);
    if text.len() > MAX_FILE_BYTES {
        let message = format!("the file has {} bytes; the limit is {MAX_FILE_BYTES}", text.len());
        return Err(DataFileError { position: Position { file: file.to_owned(), line: 0, column: 0 }, message });
    }
    if file.ends_with(".json") || text.trim_start().starts_with('{') {
        return json::parse(file, text, numbers);
    }
    // Heredocs and the ends of comments must not depend on the editor that saved the file.
    let text = text.replace("\r\n", "\n");
    let lowerer = Lowerer { file: File::new(file, &text), numbers };
    // These files are HCL1 by origin, where `${` and `%{` are ordinary text. HCL2 would interpret them.
    let has_templates = text.contains("${") || text.contains("%{");
    // Only the HCL1 parser ends a comment at a lone CR, which a file with mixed line ends may have.
    if !has_templates
        && !text.contains('\r')
        && let Ok(body) = hcl2::parse_body(&text)
        && let Ok(entries) = lowerer.body(&body, 0)
    {
        return Ok(entries);
    }
    let body = hcl1::parse(&text, Grammar::Data).map_err(|error| {
        let message = match &*error.summary {
            hcl1::TOO_DEEP => format!("blocks are nested more than {MAX_DEPTH} deep"),
            hcl1::NOT_A_VALUE => error.detail.clone(),
            _ => format!("invalid HCL: {}", error.detail),
        };
        DataFileError { position: lowerer.position(error.span), message: with_hint(message, error.suggestion.clone()) }
    })?;
    lowerer.body(&body, 0)
}

fn with_hint(message: String, hint: Option<String>) -> String {
    match hint {
        Some(hint) => format!("{message}; {hint}"),
        None => message,
    }
}
