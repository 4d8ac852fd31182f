//! A JSON parser with spans, for job files and variable files in JSON and for `jsondecode`.
//!
//! Numbers stay exact, and objects keep their order and duplicate keys.

use std::sync::Arc;

use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::number::Number;
use crate::source::Span;
use crate::value::Value;

const MAX_DEPTH: usize = 100;

#[derive(Debug)]
pub(crate) struct Node {
    pub span: Span,
    pub kind: NodeKind,
}

#[derive(Debug)]
pub(crate) enum NodeKind {
    Null,
    Bool(bool),
    Number(Number),
    Text(String),
    Array(Vec<Node>),
    Object(Vec<Member>),
}

#[derive(Debug)]
pub(crate) struct Member {
    pub name: String,
    pub name_span: Span,
    pub node: Node,
}

impl Node {
    /// Converts to a value. For a duplicate key, the later member wins.
    pub fn to_value(&self) -> Value {
        match &self.kind {
            NodeKind::Null => Value::Null,
            NodeKind::Bool(bool) => Value::Bool(*bool),
            NodeKind::Number(number) => Value::Number(number.clone()),
            NodeKind::Text(text) => Value::text(text),
            NodeKind::Array(items) => Value::tuple(items.iter().map(Self::to_value).collect()),
            NodeKind::Object(members) => Value::object(
                members.iter().map(|member| (Arc::from(member.name.as_str()), member.node.to_value())).collect(),
            ),
        }
    }
}

/// Parses one JSON document.
pub(crate) fn parse(source: &str) -> ParseResult<Node> {
    let mut parser = Parser { source, bytes: source.as_bytes(), pos: 0 };
    let node = parser.parse_node(0).map_err(|diagnostic| diagnostic.with_invisible_char_hint(source))?;
    parser.skip_whitespace();
    if parser.pos < source.len() {
        return Err(parser.error("Only white space may follow the JSON value.").with_invisible_char_hint(source));
    }
    Ok(node)
}

struct Parser<'a> {
    source: &'a str,
    bytes: &'a [u8],
    pos: usize,
}

impl Parser<'_> {
    fn skip_whitespace(&mut self) {
        while matches!(self.bytes.get(self.pos), Some(b' ' | b'\t' | b'\r' | b'\n')) {
            self.pos += 1;
        }
    }

    fn peek(&self) -> u8 {
        self.bytes.get(self.pos).copied().unwrap_or(0)
    }

    fn error(&self, detail: &str) -> SpanDiagnostic {
        let next = self.source.get(self.pos..).and_then(|rest| rest.chars().next());
        let summary = if next.is_some() { "Invalid JSON" } else { "Unexpected end of JSON" };
        SpanDiagnostic::new(Span::new(self.pos, self.pos + next.map_or(0, char::len_utf8)), summary, detail)
    }

    fn parse_node(&mut self, depth: usize) -> ParseResult<Node> {
        if depth > MAX_DEPTH {
            return Err(SpanDiagnostic::new(
                Span::new(self.pos, self.pos + 1),
                "Nesting too deep",
                format!("JSON may be nested {MAX_DEPTH} deep."),
            ));
        }
        self.skip_whitespace();
        let start = self.pos;
        let kind = match self.peek() {
            b'{' => self.parse_object(depth)?,
            b'[' => self.parse_array(depth)?,
            b'"' => NodeKind::Text(self.parse_string()?),
            b'-' | b'0'..=b'9' => self.parse_number()?,
            _ => {
                let rest = &self.bytes[self.pos..];
                let (length, kind) = if rest.starts_with(b"true") {
                    (4, NodeKind::Bool(true))
                } else if rest.starts_with(b"false") {
                    (5, NodeKind::Bool(false))
                } else if rest.starts_with(b"null") {
                    (4, NodeKind::Null)
                } else {
                    return Err(self.error(
                        "A JSON value is expected here: an object, a list, a string in double quotes, a number, \
                         true, false or null.",
                    ));
                };
                self.pos += length;
                kind
            }
        };
        Ok(Node { span: Span::new(start, self.pos), kind })
    }

    fn parse_object(&mut self, depth: usize) -> ParseResult<NodeKind> {
        self.pos += 1;
        let mut members = Vec::new();
        self.skip_whitespace();
        if self.peek() == b'}' {
            self.pos += 1;
            return Ok(NodeKind::Object(members));
        }
        loop {
            self.skip_whitespace();
            if self.peek() != b'"' {
                return Err(self.error("A member name in double quotes is expected here."));
            }
            let start = self.pos;
            let name = self.parse_string()?;
            let name_span = Span::new(start, self.pos);
            self.skip_whitespace();
            if self.peek() != b':' {
                return Err(self.error("A colon must follow the member name."));
            }
            self.pos += 1;
            let node = self.parse_node(depth + 1)?;
            members.push(Member { name, name_span, node });
            self.skip_whitespace();
            match self.peek() {
                b',' => self.pos += 1,
                b'}' => {
                    self.pos += 1;
                    return Ok(NodeKind::Object(members));
                }
                _ => return Err(self.error("A comma or the closing brace of the object is expected here.")),
            }
        }
    }

    fn parse_array(&mut self, depth: usize) -> ParseResult<NodeKind> {
        self.pos += 1;
        let mut items = Vec::new();
        self.skip_whitespace();
        if self.peek() == b']' {
            self.pos += 1;
            return Ok(NodeKind::Array(items));
        }
        loop {
            items.push(self.parse_node(depth + 1)?);
            self.skip_whitespace();
            match self.peek() {
                b',' => self.pos += 1,
                b']' => {
                    self.pos += 1;
                    return Ok(NodeKind::Array(items));
                }
                _ => return Err(self.error("A comma or the closing bracket of the list is expected here.")),
            }
        }
    }

    fn parse_number(&mut self) -> ParseResult<NodeKind> {
        let start = self.pos;
        while matches!(self.peek(), b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E') {
            self.pos += 1;
        }
        let number = self.source.get(start..self.pos).and_then(Number::parse);
        number.map(NodeKind::Number).ok_or_else(|| {
            SpanDiagnostic::new(
                Span::new(start, self.pos),
                "Invalid JSON",
                "This is not a number, or one of too many digits.",
            )
        })
    }

    fn parse_string(&mut self) -> ParseResult<String> {
        let start = self.pos;
        self.pos += 1;
        let mut out = String::new();
        loop {
            let from = self.pos;
            while !matches!(self.peek(), b'"' | b'\\' | 0..=0x1f) {
                self.pos += 1;
            }
            out.push_str(self.source.get(from..self.pos).unwrap_or_default());
            match self.peek() {
                b'"' => {
                    self.pos += 1;
                    return Ok(out);
                }
                b'\\' => {
                    self.pos += 1;
                    out.push(self.parse_escape()?);
                }
                _ if self.pos >= self.bytes.len() => {
                    return Err(SpanDiagnostic::new(
                        Span::new(start, start + 1),
                        "Unexpected end of JSON",
                        "This string is not closed by a double quote.",
                    ));
                }
                _ => return Err(self.error("Control characters must be written as escapes, such as \\n.")),
            }
        }
    }

    fn parse_escape(&mut self) -> ParseResult<char> {
        let letter = self.peek();
        self.pos += 1;
        Ok(match letter {
            b'"' => '"',
            b'\\' => '\\',
            b'/' => '/',
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let first = self.parse_hex()?;
                if (0xd800..0xdc00).contains(&first) && self.bytes[self.pos..].starts_with(b"\\u") {
                    let checkpoint = self.pos;
                    self.pos += 2;
                    let second = self.parse_hex()?;
                    if (0xdc00..0xe000).contains(&second) {
                        let code = 0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00);
                        return Ok(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER));
                    }
                    self.pos = checkpoint;
                }
                char::from_u32(first).unwrap_or(char::REPLACEMENT_CHARACTER)
            }
            _ => {
                self.pos -= 1;
                return Err(self.error("This is not a valid JSON escape sequence."));
            }
        })
    }

    fn parse_hex(&mut self) -> ParseResult<u32> {
        let digits = self
            .source
            .get(self.pos..self.pos + 4)
            .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let code = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let code = code.ok_or_else(|| self.error("Four hexadecimal digits must follow \\u."))?;
        self.pos += 4;
        Ok(code)
    }
}
