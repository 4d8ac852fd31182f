//! Splits a file that is known to parse into tokens, comments and line ends included.

/// The file's syntax, which determines where spaces are significant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    /// HCL2 whose `${…}` hold expressions.
    Job,
    /// HCL2 whose `${…}` may be plain text, as in an agent's configuration.
    Data,
    /// HCL1: no expressions, and keys with dots.
    Hcl1,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenKind {
    Word,
    Number,
    /// An operator or a bracket.
    Symbol,
    /// A quote or the start of a heredoc.
    TextStart,
    /// The literal part of a string or heredoc, outside template sequences.
    Text,
    TextEnd,
    /// The start of a template sequence: `${` or `%{`, with a `~` if it has one.
    SequenceStart,
    SequenceEnd,
    LineComment,
    BlockComment,
    Newline,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub kind: TokenKind,
    pub text: &'a str,
    pub offset: usize,
}

impl Token<'_> {
    pub fn is_symbol(&self, symbol: &str) -> bool {
        self.kind == TokenKind::Symbol && self.text == symbol
    }

    /// 1 if it opens a bracket, -1 if it closes one.
    pub fn nesting_delta(&self) -> isize {
        match (self.kind, self.text) {
            (TokenKind::SequenceStart, _) | (TokenKind::Symbol, "{" | "[" | "(") => 1,
            (TokenKind::SequenceEnd, _) | (TokenKind::Symbol, "}" | "]" | ")") => -1,
            _ => 0,
        }
    }
}

const LONG_SYMBOLS: [&str; 9] = ["...", "==", "!=", "<=", ">=", "&&", "||", "=>", "::"];

pub(super) fn tokenize(source: &str, syntax: Syntax) -> Vec<Token<'_>> {
    let mut lexer = Lexer { source, syntax, pos: 0, output: Vec::new() };
    lexer.lex_code(false);
    lexer.output
}

struct Lexer<'a> {
    source: &'a str,
    syntax: Syntax,
    pos: usize,
    output: Vec<Token<'a>>,
}

fn length_while(text: &str, accept: impl Fn(char) -> bool) -> usize {
    text.find(|c| !accept(c)).unwrap_or(text.len())
}

/// The length of the first line without its line end.
fn line_length(text: &str) -> usize {
    text.split_once('\n').map_or(text.len(), |(line, _)| line.strip_suffix('\r').unwrap_or(line).len())
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '-') || !c.is_ascii()
}

fn number_length(text: &str) -> usize {
    let digits = |from: usize| from + length_while(&text[from..], |c| c.is_ascii_digit());
    let mut end = digits(0);
    for prefixes in [&["."][..], &["e+", "e-", "E+", "E-", "e", "E"]] {
        if let Some(prefix) = prefixes.iter().find(|prefix| text[end..].starts_with(**prefix))
            && digits(end + prefix.len()) > end + prefix.len()
        {
            end = digits(end + prefix.len());
        }
    }
    end
}

/// The length of an HCL1 string, in whose `${ }` quotes and escapes have no meaning.
fn hcl1_string_length(text: &str) -> usize {
    let (bytes, mut pos, mut braces) = (text.as_bytes(), 1, 0_usize);
    while let Some(byte) = bytes.get(pos) {
        match byte {
            b'"' if braces == 0 => return pos + 1,
            b'\\' if braces == 0 => pos += 1,
            b'{' if braces > 0 || bytes[pos - 1] == b'$' => braces += 1,
            b'}' if braces > 0 => braces -= 1,
            _ => {}
        }
        pos += 1;
    }
    text.len()
}

/// The length of an HCL1 heredoc, up to the end of its closing line.
fn hcl1_heredoc_length(text: &str) -> usize {
    let mut lines = text.split_inclusive('\n');
    let opening_line = lines.next().unwrap_or_default();
    let tag = opening_line[2..].strip_prefix('-').unwrap_or(&opening_line[2..]).trim();
    let body: usize = lines.take_while(|line| line.trim() != tag).map(str::len).sum();
    opening_line.len() + body + line_length(&text[opening_line.len() + body..])
}

impl<'a> Lexer<'a> {
    fn rest(&self) -> &'a str {
        &self.source[self.pos..]
    }

    fn emit(&mut self, kind: TokenKind, length: usize) {
        if length > 0 {
            self.output.push(Token { kind, text: &self.rest()[..length], offset: self.pos });
            self.pos += length;
        }
    }

    /// Reads code up to the end of the file or of the enclosing template sequence. The parser has already bounded the
    /// nesting.
    fn lex_code(&mut self, in_sequence: bool) {
        let is_hcl1 = self.syntax == Syntax::Hcl1;
        let mut braces = 0_usize;
        while let Some(c) = self.rest().chars().next() {
            let rest = self.rest();
            match c {
                '\n' => self.emit(TokenKind::Newline, 1),
                '\r' if rest.starts_with("\r\n") => self.emit(TokenKind::Newline, 2),
                _ if c.is_whitespace() => self.pos += c.len_utf8(),
                _ if c == '#' || rest.starts_with("//") => self.emit(TokenKind::LineComment, line_length(rest)),
                _ if rest.starts_with("/*") => {
                    self.emit(TokenKind::BlockComment, rest[2..].find("*/").map_or(rest.len(), |end| end + 4));
                }
                '"' if is_hcl1 => self.emit(TokenKind::Word, hcl1_string_length(rest)),
                '"' => {
                    self.emit(TokenKind::TextStart, 1);
                    self.lex_text(None);
                }
                _ if rest.starts_with("<<") && is_hcl1 => self.emit(TokenKind::Word, hcl1_heredoc_length(rest)),
                _ if rest.starts_with("<<") => {
                    let opening_line = &rest[..line_length(rest)];
                    self.emit(TokenKind::TextStart, opening_line.len());
                    self.lex_text(Some(opening_line[2..].strip_prefix('-').unwrap_or(&opening_line[2..])));
                }
                '}' if in_sequence && braces == 0 => return self.emit(TokenKind::SequenceEnd, 1),
                '~' if in_sequence && rest.starts_with("~}") => return self.emit(TokenKind::SequenceEnd, 2),
                '{' | '}' => {
                    braces = if c == '{' { braces + 1 } else { braces.saturating_sub(1) };
                    self.emit(TokenKind::Symbol, 1);
                }
                _ if is_hcl1 && (is_word_char(c) || matches!(c, '.' | '+')) => {
                    let length =
                        length_while(rest, |c| (is_word_char(c) || matches!(c, '.' | '+')) && !c.is_whitespace());
                    self.emit(TokenKind::Word, length);
                }
                '0'..='9' => self.emit(TokenKind::Number, number_length(rest)),
                _ if is_word_char(c) && c != '-' => self.emit(TokenKind::Word, length_while(rest, is_word_char)),
                _ => {
                    let long_symbol = LONG_SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol));
                    self.emit(TokenKind::Symbol, long_symbol.map_or(1, |symbol| symbol.len()));
                }
            }
        }
    }

    /// Reads the inside and the end of a string, or of the heredoc that `tag` ends.
    fn lex_text(&mut self, tag: Option<&str>) {
        let mut length = 0;
        loop {
            let remaining = &self.rest().as_bytes()[length..];
            let end = match (remaining, tag) {
                ([], _) => Some(0),
                ([b'"', ..], None) => Some(1),
                ([b'\n', ..], Some(tag)) => {
                    let line = &self.rest()[length + 1..];
                    let after = line.trim_start_matches([' ', '\t']).strip_prefix(tag);
                    after.filter(|after| !after.starts_with(is_word_char)).map(|after| 1 + line.len() - after.len())
                }
                _ => None,
            };
            if let Some(end) = end {
                self.emit(TokenKind::Text, length);
                return self.emit(TokenKind::TextEnd, end);
            }
            match remaining {
                [b'\\', _, ..] if tag.is_none() => length += 2,
                [b'$', b'$', b'{', ..] | [b'%', b'%', b'{', ..] => length += 3,
                [b'$' | b'%', b'{', ..] => {
                    self.emit(TokenKind::Text, std::mem::take(&mut length));
                    self.lex_sequence();
                }
                _ => length += 1,
            }
        }
    }

    fn lex_sequence(&mut self) {
        let (first, start) = (self.output.len(), self.pos);
        self.emit(TokenKind::SequenceStart, if self.rest()[2..].starts_with('~') { 3 } else { 2 });
        self.lex_code(true);
        if self.syntax != Syntax::Job || is_runtime_variable(&self.output[first..]) {
            self.output.truncate(first);
            self.output.push(Token { kind: TokenKind::Text, text: &self.source[start..self.pos], offset: start });
        }
    }
}

/// Whether a sequence is a name such as `${attr.kernel.name}`, which is copied into the job with its spaces.
fn is_runtime_variable(sequence: &[Token<'_>]) -> bool {
    let [start, root, next, ..] = sequence else { return false };
    let is_name = root.kind == TokenKind::Word
        && (next.is_symbol(".") || next.is_symbol("[") || next.kind == TokenKind::SequenceEnd);
    start.text.starts_with('$') && is_name && !matches!(root.text, "var" | "local")
}
