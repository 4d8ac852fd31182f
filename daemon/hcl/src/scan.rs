//! A pre-scan of brackets, quotes, comments and heredocs that runs before the parser.
//!
//! The parser reports an unclosed bracket or quote where it gave up, but users need the position where it was opened.
//! The scan also bounds nesting, which protects the recursive code after it.

use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::source::Span;

pub(crate) const UNCLOSED_BLOCK: &str = "Unclosed configuration block";

/// The limit on an object literal's lines and items, because the parser compares each key with all earlier ones.
const MAX_OBJECT_ITEMS: usize = 4_000;

/// The maximum nesting of brackets, strings and templates.
const MAX_DEPTH: usize = 120;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Delimiter {
    /// `{` of a block or object, with where its line begins and where the first word of that line is.
    Brace {
        line_start: usize,
        first_word: usize,
    },
    /// `{` of an object, with how many items it may still have.
    Object {
        remaining: usize,
    },
    Parenthesis,
    Bracket,
    /// `${` or `%{`.
    Template,
    Quote,
    /// A heredoc, with the start and end offsets of its tag (such as `EOT`).
    Heredoc {
        tag: (usize, usize),
    },
}

struct Scanner<'a> {
    bytes: &'a [u8],
    source: &'a str,
    pos: usize,
    open_delimiters: Vec<(Delimiter, usize)>,
    /// Unclosed `%{ if }` and `%{ for }` directives: nesting depth, keyword and offset.
    directives: Vec<(usize, &'static str, usize)>,
    /// The last non-whitespace byte outside strings, which distinguishes a block's brace from an object's.
    last_code_byte: u8,
    /// The opening and closing offsets of a block whose closing brace is indented like that of an outer block.
    misindented_block: Option<(usize, usize)>,
    /// A cache for `current_line`: the line's start, its first word, and the offset up to which newlines were searched.
    line_cache: (usize, usize, usize),
}

fn indent_end(text: &[u8], start: usize) -> usize {
    start + text[start..].iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count()
}

/// Checks that everything that is opened is closed.
pub(crate) fn scan(source: &str) -> ParseResult<()> {
    Scanner {
        bytes: source.as_bytes(),
        source,
        pos: 0,
        open_delimiters: Vec::new(),
        directives: Vec::new(),
        last_code_byte: b'\n',
        misindented_block: None,
        line_cache: (0, indent_end(source.as_bytes(), 0), 0),
    }
    .run()
}

impl Scanner<'_> {
    fn run(&mut self) -> ParseResult<()> {
        while self.pos < self.bytes.len() {
            match self.open_delimiters.last().map(|(delimiter, _)| *delimiter) {
                Some(Delimiter::Quote) => self.scan_quoted()?,
                Some(Delimiter::Heredoc { tag }) => self.scan_heredoc(tag)?,
                _ => self.scan_code()?,
            }
        }
        match self.open_delimiters.last() {
            None => Ok(()),
            Some(&(delimiter, offset)) => Err(self.unclosed_error(delimiter, offset)),
        }
    }

    fn peek(&self, ahead: usize) -> u8 {
        self.bytes.get(self.pos + ahead).copied().unwrap_or(0)
    }

    fn push(&mut self, delimiter: Delimiter, length: usize) -> ParseResult<()> {
        if self.open_delimiters.len() >= MAX_DEPTH {
            let detail = format!("Brackets, templates and strings are nested more than {MAX_DEPTH} deep here.");
            return Err(SpanDiagnostic::new(Span::new(self.pos, self.pos + length), "Nesting too deep", detail));
        }
        self.open_delimiters.push((delimiter, self.pos));
        self.pos += length;
        Ok(())
    }

    fn scan_code(&mut self) -> ParseResult<()> {
        let byte = self.peek(0);
        match byte {
            b'#' => self.skip_line(),
            b'/' if self.peek(1) == b'/' => self.skip_line(),
            b'/' if self.peek(1) == b'*' => match self.source.get(self.pos + 2..).and_then(|rest| rest.find("*/")) {
                Some(length) => self.pos += length + 4,
                None => {
                    let span = Span::new(self.pos, self.pos + 2);
                    return Err(SpanDiagnostic::new(
                        span,
                        "Unterminated comment",
                        "This comment is not closed by */ before the end of the file.",
                    ));
                }
            },
            b'"' => self.push(Delimiter::Quote, 1)?,
            b'<' if self.peek(1) == b'<' => self.heredoc_start()?,
            b'{' if self.starts_object() => self.push(Delimiter::Object { remaining: MAX_OBJECT_ITEMS }, 1)?,
            b'{' => {
                let (line_start, first_word) = self.current_line();
                self.push(Delimiter::Brace { line_start, first_word }, 1)?;
            }
            b',' | b'\n' => {
                self.count_item()?;
                self.pos += 1;
            }
            b'(' => self.push(Delimiter::Parenthesis, 1)?,
            b'[' => self.push(Delimiter::Bracket, 1)?,
            b'}' | b')' | b']' => self.close(byte)?,
            _ => self.pos += 1,
        }
        if !byte.is_ascii_whitespace() {
            self.last_code_byte = byte;
        }
        Ok(())
    }

    /// A brace opens a block only inside a block and after a name or label. Any other opens an object.
    fn starts_object(&self) -> bool {
        let in_block = matches!(self.open_delimiters.last(), None | Some((Delimiter::Brace { .. }, _)));
        !in_block || matches!(self.last_code_byte, b'=' | b'?' | b':' | b'&' | b'|' | b'<' | b'>' | b'!')
    }

    fn count_item(&mut self) -> ParseResult<()> {
        if let Some((Delimiter::Object { remaining }, offset)) = self.open_delimiters.last_mut() {
            if *remaining == 0 {
                let detail = format!("An object literal may have at most {MAX_OBJECT_ITEMS} lines or items.");
                return Err(SpanDiagnostic::new(Span::new(*offset, *offset + 1), "Object too large", detail));
            }
            *remaining -= 1;
        }
        Ok(())
    }

    /// Returns the offsets of the current line and of its first word. Each byte is searched only once.
    fn current_line(&mut self) -> (usize, usize) {
        let (start, first_word, searched_to) = self.line_cache;
        let newline = self.bytes[searched_to..self.pos]
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map(|offset| searched_to + offset + 1);
        let (start, first_word) = newline.map_or((start, first_word), |start| (start, indent_end(self.bytes, start)));
        self.line_cache = (start, first_word, self.pos);
        (start, first_word)
    }

    fn close(&mut self, byte: u8) -> ParseResult<()> {
        let span = Span::new(self.pos, self.pos + 1);
        let closer = byte as char;
        let (closer_line, closer_first_word) = self.current_line();
        match (self.open_delimiters.last(), byte) {
            (Some((Delimiter::Brace { line_start, first_word }, _)), b'}') => {
                let starts_line = closer_first_word == self.pos && closer_line != *line_start;
                if starts_line
                    && closer_first_word - closer_line < first_word - line_start
                    && self.misindented_block.is_none()
                {
                    self.misindented_block = Some((*first_word, self.pos));
                }
            }
            (Some((Delimiter::Template | Delimiter::Object { .. }, _)), b'}')
            | (Some((Delimiter::Parenthesis, _)), b')')
            | (Some((Delimiter::Bracket, _)), b']') => {}
            (None, _) => {
                let detail = format!("This {closer} has no matching opening bracket.");
                return Err(SpanDiagnostic::new(span, "Unexpected closing bracket", detail));
            }
            (Some((delimiter, offset)), _) => {
                let (opener, expected) = match delimiter {
                    Delimiter::Parenthesis => ("(", ')'),
                    Delimiter::Bracket => ("[", ']'),
                    Delimiter::Template => ("${", '}'),
                    _ => ("{", '}'),
                };
                let line = self.line_of(*offset);
                let detail = format!("The {opener} of line {line} must be closed by {expected} before this {closer}.");
                return Err(SpanDiagnostic::new(span, "Unexpected closing bracket", detail));
            }
        }
        self.open_delimiters.pop();
        self.pos += 1;
        Ok(())
    }

    fn line_of(&self, offset: usize) -> usize {
        self.bytes[..offset].iter().filter(|byte| **byte == b'\n').count() + 1
    }

    fn skip_line(&mut self) {
        self.pos = self.bytes[self.pos..]
            .iter()
            .position(|byte| *byte == b'\n')
            .map_or(self.bytes.len(), |length| self.pos + length);
    }

    fn scan_quoted(&mut self) -> ParseResult<()> {
        let (byte, next) = (self.peek(0), self.peek(1));
        match byte {
            b'"' => {
                self.end_string_or_heredoc()?;
                self.pos += 1;
            }
            b'\\' => self.pos += 2,
            b'$' | b'%' if next == byte && self.peek(2) == b'{' => self.pos += 3,
            b'$' | b'%' if next == b'{' => self.template_sequence()?,
            b'\n' => {
                let opened_at = self.open_delimiters.last().map_or(0, |(_, offset)| *offset);
                let span = Span::new(opened_at, self.pos);
                let detail = "A quoted string cannot span lines. Write \\n for a line break, or use a heredoc (<<EOT).";
                return Err(SpanDiagnostic::new(span, "Invalid multi-line string", detail));
            }
            _ => self.pos += 1,
        }
        Ok(())
    }

    fn heredoc_start(&mut self) -> ParseResult<()> {
        let start = self.pos + if self.peek(2) == b'-' { 3 } else { 2 };
        let length = self.bytes[start.min(self.bytes.len())..]
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-') || **byte >= 0x80)
            .count();
        let end = start + length;
        let rest = self.bytes.get(end..).unwrap_or_default();
        if length == 0 || !(rest.starts_with(b"\n") || rest.starts_with(b"\r\n")) {
            // This is not a heredoc; the parser will report the error.
            self.pos += 2;
            return Ok(());
        }
        self.push(Delimiter::Heredoc { tag: (start, end) }, end - self.pos)?;
        self.next_heredoc_line(start, end)
    }

    /// Goes to the start of the next line; leaves the heredoc if that line is its end.
    fn next_heredoc_line(&mut self, start: usize, end: usize) -> ParseResult<()> {
        self.skip_line();
        self.pos = (self.pos + 1).min(self.bytes.len());
        let line = &self.bytes[self.pos..];
        let indent = line.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
        let tag = &self.bytes[start..end];
        let after = line.get(indent + tag.len()).copied().unwrap_or(b'\n');
        if line[indent..].starts_with(tag)
            && !(after.is_ascii_alphanumeric() || matches!(after, b'_' | b'-') || after >= 0x80)
        {
            let length = indent + tag.len();
            self.end_string_or_heredoc()?;
            self.pos += length;
        }
        Ok(())
    }

    /// Scans `${` or `%{`. An `if` or `for` stays in `directives` until its `endif` or `endfor`.
    fn template_sequence(&mut self) -> ParseResult<()> {
        if self.peek(0) == b'%' {
            let rest = self.source.get(self.pos + 2..).unwrap_or_default();
            let rest = rest.strip_prefix('~').unwrap_or(rest).trim_start();
            let keyword = &rest[..rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len())];
            let depth = self.open_delimiters.len();
            let opening_keyword = match keyword {
                "if" => return self.open_directive("if"),
                "for" => return self.open_directive("for"),
                "endif" => Some("if"),
                "endfor" => Some("for"),
                _ => None,
            };
            if let Some(opener) = opening_keyword {
                let last = self
                    .directives
                    .last()
                    .filter(|(open_depth, open_keyword, _)| *open_depth == depth && *open_keyword == opener);
                if last.is_none() {
                    let detail = format!("This %{{ {keyword} }} has no matching %{{ {opener} }}.");
                    return Err(SpanDiagnostic::new(
                        Span::new(self.pos, self.pos + 2),
                        "Unexpected template directive",
                        detail,
                    ));
                }
                self.directives.pop();
            }
        }
        self.push(Delimiter::Template, 2)
    }

    fn open_directive(&mut self, keyword: &'static str) -> ParseResult<()> {
        self.directives.push((self.open_delimiters.len(), keyword, self.pos));
        if self.directives.len() > MAX_DEPTH {
            let detail = format!("Template directives are nested more than {MAX_DEPTH} deep here.");
            return Err(SpanDiagnostic::new(Span::new(self.pos, self.pos + 2), "Nesting too deep", detail));
        }
        self.push(Delimiter::Template, 2)
    }

    /// Leaves a string or heredoc.
    fn end_string_or_heredoc(&mut self) -> ParseResult<()> {
        if let Some((depth, keyword, offset)) = self.directives.last()
            && *depth == self.open_delimiters.len()
        {
            let detail = format!("This %{{ {keyword} }} has no %{{ end{keyword} }} before the end of its string.");
            return Err(SpanDiagnostic::new(Span::new(*offset, offset + 2), "Unclosed template directive", detail));
        }
        self.open_delimiters.pop();
        Ok(())
    }

    fn scan_heredoc(&mut self, (start, end): (usize, usize)) -> ParseResult<()> {
        let (byte, next) = (self.peek(0), self.peek(1));
        match byte {
            b'\n' => self.next_heredoc_line(start, end)?,
            b'$' | b'%' if next == byte && self.peek(2) == b'{' => self.pos += 3,
            b'$' | b'%' if next == b'{' => self.template_sequence()?,
            _ => self.pos += 1,
        }
        Ok(())
    }

    fn unclosed_error(&self, delimiter: Delimiter, offset: usize) -> SpanDiagnostic {
        let end = self.bytes.len();
        let line = self.line_of(offset);
        match delimiter {
            Delimiter::Quote => {
                let detail = format!(
                    "No closing marker was found for the string: the quote that opens in line {line} is never closed."
                );
                SpanDiagnostic::new(Span::new(end, end), "Unterminated template string", detail)
            }
            Delimiter::Heredoc { tag: (start, tag_end) } => {
                let tag = self.source.get(start..tag_end).unwrap_or_default();
                let detail = format!("This heredoc is not terminated: it needs a line that contains only {tag}.");
                SpanDiagnostic::new(Span::new(offset, tag_end), "Unterminated template string", detail)
            }
            Delimiter::Template => {
                let detail = "There is no closing brace for this template sequence before the end of the file.";
                SpanDiagnostic::new(Span::new(offset, offset + 2), "Unclosed template interpolation sequence", detail)
            }
            Delimiter::Parenthesis => SpanDiagnostic::new(
                Span::new(offset, offset + 1),
                "Unclosed parenthesis",
                "There is no closing parenthesis for this before the end of the file.",
            ),
            Delimiter::Bracket => SpanDiagnostic::new(
                Span::new(offset, offset + 1),
                "Unclosed bracket",
                "There is no closing bracket for this list before the end of the file.",
            ),
            Delimiter::Object { .. } => {
                let detail = "There is no closing brace for this object before the end of the file.";
                SpanDiagnostic::new(Span::new(offset, offset + 1), "Unclosed object", detail)
            }
            Delimiter::Brace { .. } => {
                let detail = "There is no closing brace for this block before the end of the file.";
                let diagnostic = SpanDiagnostic::new(Span::new(offset, offset + 1), UNCLOSED_BLOCK, detail);
                match self.misindented_block {
                    Some((first_word, closer)) => {
                        let header = self
                            .source
                            .get(first_word..)
                            .and_then(|rest| rest.lines().next())
                            .unwrap_or_default()
                            .trim_end();
                        let header: String = header.trim_end_matches('{').trim_end().chars().take(60).collect();
                        diagnostic.with_hint(format!(
                            "the missing brace is probably that of `{header}` in line {}: the brace in line {} is \
                             indented for an outer block",
                            self.line_of(first_word),
                            self.line_of(closer)
                        ))
                    }
                    None => diagnostic,
                }
            }
        }
    }
}
