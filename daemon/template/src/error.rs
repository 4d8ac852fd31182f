//! Template errors and their positions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The length limit of a message, which may quote values of any size.
const MAX_MESSAGE_CHARS: usize = 600;

/// A position in a template. Both numbers start at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The line.
    pub line: usize,
    /// The column, in characters.
    pub column: usize,
}

impl Position {
    /// The position of a byte offset.
    pub(crate) fn from_offset(text: &str, offset: usize) -> Self {
        let before = &text[..text.floor_char_boundary(offset)];
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        Self { line: before.matches('\n').count() + 1, column: before[line_start..].chars().count() + 1 }
    }
}

/// The class of a [`TemplateError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// The text does not parse, or names a function or variable that does not exist.
    Syntax,
    /// The template calls a function that nomadd cannot provide.
    Unsupported,
    /// The template failed on the data that it was given.
    Execution,
    /// The template is too large, or took too much time, memory or output.
    Limit,
}

/// Why a template was rejected or could not be rendered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub struct TemplateError {
    /// The class of the error.
    pub kind: ErrorKind,
    /// The position, if the error has one.
    pub position: Option<Position>,
    /// The message.
    pub message: String,
}

impl TemplateError {
    /// Creates an error without a position.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, position: None, message: message.into() }
    }

    pub(crate) fn at_offset(kind: ErrorKind, text: &str, offset: usize, message: impl Into<String>) -> Self {
        Self { kind, position: Some(Position::from_offset(text, offset)), message: message.into() }
    }

    /// Appends a hint if an action (`{{ … }}`) on the line of a syntax error contains an invisible or typographic
    /// character.
    pub(crate) fn with_confusable_char_hint(mut self, text: &str, left_delim: &str, right_delim: &str) -> Self {
        let position = self.position.filter(|_| self.kind == ErrorKind::Syntax);
        let line = position.and_then(|position| text.lines().nth(position.line.saturating_sub(1))).unwrap_or_default();
        let mut actions = line.split(left_delim).skip(1).map(|rest| rest.split(right_delim).next().unwrap_or(rest));
        if let Some(hint) = actions.find_map(|action| nomadd_text::lookalike_hint(action, 0)) {
            self.message = format!("{}; {hint}", self.message);
        }
        self
    }

    /// Truncates a long message. Secrets must be redacted first, because a partial secret would no longer be
    /// recognised.
    pub(crate) fn truncated(mut self) -> Self {
        if let Some((end, _)) = self.message.char_indices().nth(MAX_MESSAGE_CHARS) {
            self.message.replace_range(end.., "...");
        }
        self
    }
}

impl fmt::Display for TemplateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Position { line, column }) = self.position {
            write!(f, "line {line}, column {column}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// Why a function failed. The engine adds the function's name and position.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct CallError(pub String);

impl CallError {
    pub(crate) fn new(message: impl fmt::Display) -> Self {
        Self(message.to_string())
    }
}

pub(crate) type CallResult<T = crate::value::Value> = Result<T, CallError>;

/// Returns a [`CallError`] with a formatted message.
macro_rules! fail {
    ($($format:tt)*) => { return Err($crate::error::CallError(format!($($format)*))) };
}
pub(crate) use fail;
