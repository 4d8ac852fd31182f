//! Errors with a position, a source line and a suggestion.
//!
//! `SpanDiagnostic` is the internal form, with a byte span. `Diagnostic` is the public form, whose first line has
//! Nomad's format.

use std::borrow::Cow;
use std::fmt;
use std::ops::{Deref, DerefMut};

use crate::source::{File, Span};

/// An error with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The file as it was named by the caller.
    pub file: String,
    /// The line, from 1; 0 if the error has no position.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// The line in which the span ends.
    pub end_line: usize,
    /// The column after the span.
    pub end_column: usize,
    /// A short title.
    pub summary: String,
    /// The explanation, in full sentences.
    pub detail: String,
    /// The source line of the error.
    pub source_line: String,
    /// A hint, such as the name that was probably meant.
    pub suggestion: Option<String>,
}

impl Diagnostic {
    /// Creates a diagnostic for a file as a whole.
    pub fn without_position(file: &str, summary: &str, detail: String) -> Self {
        let (summary, file) = (summary.to_owned(), file.to_owned());
        Self {
            file,
            line: 0,
            column: 0,
            end_line: 0,
            end_column: 0,
            summary,
            detail,
            source_line: String::new(),
            suggestion: None,
        }
    }

    /// Returns the first line: position, summary and detail, as Nomad prints them.
    pub fn one_line(&self) -> String {
        let Self { file, line, column, end_line, end_column, summary, detail, .. } = self;
        if *line == 0 {
            format!("{file}: {summary}; {detail}")
        } else if line == end_line {
            format!("{file}:{line},{column}-{end_column}: {summary}; {detail}")
        } else {
            format!("{file}:{line},{column}-{end_line},{end_column}: {summary}; {detail}")
        }
    }

    pub fn from_span_diagnostic(file: &File<'_>, diagnostic: SpanDiagnostic) -> Self {
        let SpanDiagnosticDetails { span, summary, detail, suggestion } = *diagnostic.0;
        let ((line, column), (end_line, end_column)) = (file.position(span.start), file.position(span.end));
        // One replacement for each control character keeps the carets aligned and the terminal safe.
        let printable = |c: char| if c != '\t' && nomadd_text::is_terminal_control(c) { '\u{fffd}' } else { c };
        let source_line = file.line(line).chars().take(MAX_LINE_CHARS).map(printable).collect();
        let (file, summary) = (file.name.to_owned(), summary.into_owned());
        Self { file, line, column, end_line, end_column, summary, detail, source_line, suggestion }
    }
}

/// Longer source lines are truncated.
const MAX_LINE_CHARS: usize = 400;

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.one_line())?;
        if self.line != 0 {
            let number = self.line.to_string();
            let indent: String =
                self.source_line.chars().take(self.column - 1).map(|c| if c == '\t' { '\t' } else { ' ' }).collect();
            let indent = format!("{indent:<width$}", width = (self.column - 1).min(MAX_LINE_CHARS));
            let line_end = self.source_line.chars().count() + 1;
            let end = if self.line == self.end_line { self.end_column } else { line_end };
            let carets = "^".repeat(end.min(line_end).saturating_sub(self.column).max(1));
            let blank = " ".repeat(number.len());
            write!(f, "\n  {number} | {}\n  {blank} | {indent}{carets}", self.source_line)?;
        }
        if let Some(suggestion) = &self.suggestion {
            write!(f, "\n  {suggestion}")?;
        }
        Ok(())
    }
}

/// All errors of a file, in source order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Errors(pub Vec<Diagnostic>);

impl std::error::Error for Errors {}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, diagnostic) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            diagnostic.fmt(f)?;
        }
        Ok(())
    }
}

impl Errors {
    /// Formats one line per error, without source lines, as the API returns them.
    pub fn one_line_messages(&self) -> String {
        self.0.iter().map(Diagnostic::one_line).collect::<Vec<_>>().join("\n")
    }
}

impl From<Diagnostic> for Errors {
    fn from(diagnostic: Diagnostic) -> Self {
        Self(vec![diagnostic])
    }
}

/// An error at a span of the text being parsed.
#[derive(Clone, Debug)]
pub struct SpanDiagnostic(Box<SpanDiagnosticDetails>);

#[derive(Clone, Debug)]
pub struct SpanDiagnosticDetails {
    pub span: Span,
    pub summary: Cow<'static, str>,
    pub detail: String,
    pub suggestion: Option<String>,
}

impl Deref for SpanDiagnostic {
    type Target = SpanDiagnosticDetails;
    fn deref(&self) -> &SpanDiagnosticDetails {
        &self.0
    }
}

impl DerefMut for SpanDiagnostic {
    fn deref_mut(&mut self) -> &mut SpanDiagnosticDetails {
        &mut self.0
    }
}

pub type ParseResult<T> = Result<T, SpanDiagnostic>;

impl SpanDiagnostic {
    pub fn new(span: Span, summary: impl Into<Cow<'static, str>>, detail: impl Into<String>) -> Self {
        Self(Box::new(SpanDiagnosticDetails { span, summary: summary.into(), detail: detail.into(), suggestion: None }))
    }

    /// Adds a hint.
    pub fn with_hint(mut self, suggestion: impl Into<String>) -> Self {
        self.suggestion = Some(suggestion.into());
        self
    }

    /// Adds a hint if this syntax error is probably caused by something in `source` that an editor does not show.
    pub fn with_invisible_char_hint(self, source: &str) -> Self {
        let offset = self.span.start as usize;
        match nomadd_text::lookalike_hint(source, offset).or_else(|| heredoc_trailing_space_hint(source, offset)) {
            Some(hint) => self.with_hint(hint),
            None => self,
        }
    }
}

/// Finds a `<<TAG` with trailing whitespace at or before `offset`. The heredoc's body is then parsed as HCL, so the
/// error can appear lines later.
fn heredoc_trailing_space_hint(source: &str, offset: usize) -> Option<String> {
    let end = offset + source.get(offset..)?.lines().next().map_or(0, str::len);
    let has_trailing_space = |line: &str| {
        let tag = line.trim_end().rsplit_once("<<").map_or("", |(_, tag)| tag);
        let is_tag = !tag.is_empty() && tag.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'));
        is_tag && line.ends_with([' ', '\t'])
    };
    let line = source[..end].lines().position(has_trailing_space)? + 1;
    Some(format!("nothing may follow <<WORD in line {line}, not even a blank"))
}
