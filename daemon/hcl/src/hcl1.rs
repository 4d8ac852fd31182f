//! The HCL1 parser, for files that hcl-rs rejects: quoted keys, trailing commas, several arguments on one line.
//!
//! HCL1 has no expressions, so `${ }` is kept verbatim. The result is the same tree as for HCL2. Errors never quote a
//! value, because it may be an unquoted secret.

mod text;

use std::fmt::Display;
use std::sync::Arc;

use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::number::Number;
use crate::source::Span;
use crate::tree::{Attribute, Block, Body, Expression, ExpressionKind, Item, Label};

/// The summary of errors about nesting.
pub(crate) const TOO_DEEP: &str = "Nesting too deep";
/// The summary of errors about a bare word where a value is expected.
pub(crate) const NOT_A_VALUE: &str = "Invalid value";

const MAX_DEPTH: usize = 64;

/// The kind of file, which decides a few points of the grammar.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Grammar {
    /// A job file. Line ends count as whitespace, and commas in lists are optional.
    Job,
    /// Any other file, such as agent configuration. `null`, `key: value` and keys that begin with a digit are allowed;
    /// a key and its `=` or `{` share a line.
    Data,
}

/// Parses a job file.
pub fn parse_body(source: &str) -> ParseResult<Body> {
    parse(source, Grammar::Job)
}

pub(crate) fn parse(source: &str, grammar: Grammar) -> ParseResult<Body> {
    Parser { source, grammar, pos: 0 }.items(0, None).map_err(|diagnostic| {
        match nomadd_text::lookalike_hint(source, diagnostic.span.start as usize) {
            Some(hint) => diagnostic.with_hint(hint),
            None => diagnostic,
        }
    })
}

/// Returns whether the file uses no HCL2 feature, so that it may be read as HCL1 without `-hcl1`.
pub fn has_no_hcl2_features(body: &Body) -> bool {
    body.items.iter().all(|item| match item {
        Item::Attribute(attribute) => is_literal_value(&attribute.value),
        Item::Block(block) => {
            let has_literal_labels = block.labels.iter().all(|label| !label.text.contains("${"));
            has_literal_labels
                && !matches!(block.kind.as_str(), "variable" | "variables" | "locals" | "dynamic")
                && has_no_hcl2_features(&block.body)
        }
    })
}

fn is_literal_value(value: &Expression) -> bool {
    match &value.kind {
        ExpressionKind::Text(text) => {
            let sequences = text
                .match_indices("${")
                .map(|(offset, _)| (offset, ["var.", "local."]))
                .chain(text.match_indices("%{").map(|(offset, _)| (offset, ["if ", "for "])));
            // HCL1 has no template escapes or functions, so the task would receive them verbatim.
            let is_escaped = text.contains("$${") || text.contains("%%{");
            let is_call = |inside: &str| {
                let is_name_char = |ch: char| ch.is_ascii_alphanumeric() || ch == '_';
                inside.trim_start_matches(is_name_char).starts_with('(')
            };
            !is_escaped
                && sequences.into_iter().all(|(offset, prefixes)| {
                    let inside = text[offset + 2..].trim_start_matches(['~', ' ']);
                    !is_call(inside) && !prefixes.iter().any(|word| inside.starts_with(word))
                })
        }
        ExpressionKind::List(items) => items.iter().all(is_literal_value),
        ExpressionKind::Object(items) => items.iter().all(|(_, value)| is_literal_value(value)),
        _ => true,
    }
}

struct Parser<'a> {
    source: &'a str,
    grammar: Grammar,
    pos: usize,
}

impl<'a> Parser<'a> {
    fn rest(&self) -> &'a str {
        self.source.get(self.pos..).unwrap_or_default()
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn error_at<T>(&self, offset: usize, summary: &'static str, detail: impl Display) -> ParseResult<T> {
        let length = self.source.get(offset..).and_then(|rest| rest.chars().next()).map_or(0, char::len_utf8);
        Err(SpanDiagnostic::new(Span::new(offset, offset + length), summary, detail.to_string()))
    }

    fn syntax_error_at<T>(&self, offset: usize, detail: impl Display) -> ParseResult<T> {
        self.error_at(offset, "Invalid HCL1", detail)
    }

    /// Describes the next character for an error.
    fn describe_next(&self) -> String {
        match self.peek() {
            None => "the end of the file".to_owned(),
            Some('\n' | '\r') => "the end of the line".to_owned(),
            Some(c) => format!("{c:?}"),
        }
    }

    /// Skips white space, line ends and comments.
    fn skip_whitespace(&mut self) -> ParseResult<()> {
        self.skip_while(char::is_whitespace)
    }

    fn skip_while(&mut self, is_blank: fn(char) -> bool) -> ParseResult<()> {
        loop {
            let rest = self.rest().trim_start_matches(is_blank);
            self.pos = self.source.len() - rest.len();
            if rest.starts_with('#') || rest.starts_with("//") {
                self.pos += rest.find(['\r', '\n']).unwrap_or(rest.len());
            } else if let Some(inside) = rest.strip_prefix("/*") {
                let Some(end) = inside.find("*/") else {
                    return self.syntax_error_at(self.pos, "this comment is never closed");
                };
                self.pos += end + 4;
            } else {
                return Ok(());
            }
        }
    }

    fn check_depth(&self, depth: usize) -> ParseResult<()> {
        if depth > MAX_DEPTH {
            return self.error_at(
                self.pos,
                TOO_DEEP,
                format_args!("blocks and values are nested more than {MAX_DEPTH} deep"),
            );
        }
        Ok(())
    }

    /// Reads items up to the end of the file, or up to the brace that closes the one at `opened_at`.
    fn items(&mut self, depth: usize, opened_at: Option<usize>) -> ParseResult<Body> {
        let mut items = Vec::new();
        loop {
            self.skip_whitespace()?;
            match (self.peek(), opened_at) {
                (None, None) => return Ok(Body { items }),
                (None, Some(opened_at)) => {
                    return self.error_at(opened_at, "Unclosed configuration block", "this brace is never closed");
                }
                (Some('}'), Some(_)) => {
                    self.pos += 1;
                    return Ok(Body { items });
                }
                (Some('}'), None) => {
                    return self.syntax_error_at(self.pos, "this closing brace has no matching opening brace");
                }
                (Some(','), Some(_)) if self.grammar == Grammar::Job => self.pos += 1,
                (Some(','), _) if self.grammar == Grammar::Data && !items.is_empty() => self.pos += 1,
                _ => items.push(self.item(depth)?),
            }
        }
    }

    /// Reads `key = value`, `key { … }` or `key "label" { … }`.
    fn item(&mut self, depth: usize) -> ParseResult<Item> {
        self.check_depth(depth)?;
        let Some(name) = self.name()? else {
            return self
                .syntax_error_at(self.pos, format_args!("a key is expected here, not {}", self.describe_next()));
        };
        let mut labels = Vec::new();
        loop {
            match self.grammar {
                Grammar::Job => self.skip_whitespace()?,
                Grammar::Data => self.skip_while(|c| c.is_whitespace() && c != '\n')?,
            }
            match (self.peek(), self.grammar) {
                (Some('='), _) | (Some(':'), Grammar::Data) if labels.is_empty() => {
                    self.pos += 1;
                    self.skip_whitespace()?;
                    // An object after an equals sign is a block too.
                    if self.peek() == Some('{') {
                        break;
                    }
                    let value = self.value(depth)?;
                    let span = name.span.to(value.span);
                    return Ok(Item::Attribute(Attribute { name: name.text, name_span: name.span, span, value }));
                }
                (Some('{'), _) => break,
                _ => self.check_depth(labels.len())?,
            }
            let Some(label) = self.name()? else {
                let (key, found) = (&name.text, self.describe_next());
                return self.syntax_error_at(
                    self.pos,
                    format_args!("an equals sign or a block is expected after {key:?}, not {found}"),
                );
            };
            labels.push(label);
        }
        let brace_span = Span::new(self.pos, self.pos + 1);
        self.pos += 1;
        let body = self.items(depth + 1, Some(brace_span.start as usize))?;
        Ok(Item::Block(Block { kind: name.text, kind_span: name.span, labels, brace_span, body }))
    }

    /// Reads a word or a quoted string; `None` where there is neither.
    fn name(&mut self) -> ParseResult<Option<Label>> {
        let start = self.pos;
        let text = match self.peek() {
            Some('"') => self.string()?,
            Some(c) if c.is_alphabetic() || c == '_' || (c.is_numeric() && self.grammar == Grammar::Data) => {
                self.take_while(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.')).to_owned()
            }
            _ => return Ok(None),
        };
        Ok(Some(Label { text, span: Span::new(start, self.pos) }))
    }

    fn take_while(&mut self, accept: fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let length = rest.find(|c| !accept(c)).unwrap_or(rest.len());
        self.pos += length;
        &rest[..length]
    }

    fn value(&mut self, depth: usize) -> ParseResult<Expression> {
        self.check_depth(depth)?;
        let start = self.pos;
        let kind = match self.peek() {
            Some('"') => ExpressionKind::Text(Arc::from(self.string()?)),
            Some('<') if self.rest().starts_with("<<") => ExpressionKind::Text(Arc::from(self.heredoc()?)),
            Some('[') => self.list(depth)?,
            Some('{') => {
                self.pos += 1;
                body_to_object(self.items(depth + 1, Some(start))?)
            }
            _ => self.bare_literal()?,
        };
        Ok(Expression { span: Span::new(start, self.pos), kind })
    }

    fn list(&mut self, depth: usize) -> ParseResult<ExpressionKind> {
        let opened_at = self.pos;
        self.pos += 1;
        let mut items = Vec::new();
        loop {
            self.skip_whitespace()?;
            match self.peek() {
                None => return self.error_at(opened_at, "Unclosed bracket", "this bracket is never closed"),
                Some(']') => {
                    self.pos += 1;
                    return Ok(ExpressionKind::List(items));
                }
                Some(',') if self.grammar == Grammar::Job || !items.is_empty() => self.pos += 1,
                _ => {
                    items.push(self.value(depth + 1)?);
                    self.skip_whitespace()?;
                    if self.grammar == Grammar::Data && !matches!(self.peek(), None | Some(',' | ']')) {
                        return self.syntax_error_at(
                            self.pos,
                            format_args!("a comma is expected here, not {}", self.describe_next()),
                        );
                    }
                }
            }
        }
    }

    /// Reads a number, `true`, `false` or `null`.
    fn bare_literal(&mut self) -> ParseResult<ExpressionKind> {
        let start = self.pos;
        match self.take_while(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '+' | '.')) {
            "" => self.syntax_error_at(start, format_args!("a value is expected here, not {}", self.describe_next())),
            "true" => Ok(ExpressionKind::Bool(true)),
            "false" => Ok(ExpressionKind::Bool(false)),
            "null" if self.grammar == Grammar::Data => Ok(ExpressionKind::Null),
            word => match parse_number(word) {
                Some(number) => Ok(ExpressionKind::Number(number)),
                None if word.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '-' | '+')) => {
                    self.syntax_error_at(start, "invalid number; strings and durations need quotes: \"10s\"")
                }
                None => self.error_at(
                    start,
                    NOT_A_VALUE,
                    "only literal values are allowed here, no variables, functions or conditions; strings need quotes",
                ),
            },
        }
    }
}

/// Parses a decimal or hexadecimal number.
fn parse_number(word: &str) -> Option<Number> {
    let unsigned = word.strip_prefix('-').unwrap_or(word);
    let Some(digits) = unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X")) else {
        return Number::parse(word);
    };
    let number = Number::from(num_bigint::BigInt::from(u64::from_str_radix(digits, 16).ok()?));
    Some(if word.starts_with('-') { number.negate() } else { number })
}

/// An object among values, such as in a list.
fn body_to_object(body: Body) -> ExpressionKind {
    let items = body.items.into_iter().map(|item| match item {
        Item::Attribute(attribute) => (attribute.name, attribute.name_span, attribute.value),
        Item::Block(block) => {
            let value = Expression { span: block.brace_span, kind: body_to_object(block.body) };
            (block.kind, block.kind_span, value)
        }
    });
    ExpressionKind::Object(
        items
            .map(|(name, span, value)| (Expression { span, kind: ExpressionKind::Text(Arc::from(name)) }, value))
            .collect(),
    )
}
