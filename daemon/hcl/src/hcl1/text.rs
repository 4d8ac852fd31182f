//! Strings and heredocs of HCL1. `Grammar::Job` applies to job files, and `Grammar::Data` to others, such as agent
//! configuration.

use super::{Grammar, Parser};
use crate::diagnostic::ParseResult;

impl Parser<'_> {
    /// Reads a string in double quotes. Inside of `${ }`, quotes and escapes are left alone.
    pub(super) fn string(&mut self) -> ParseResult<String> {
        let opened_at = self.pos;
        self.pos += 1;
        let mut text = String::new();
        let mut braces = 0_usize;
        loop {
            let Some(c) = self.peek() else {
                return self.error_at(opened_at, "Unterminated string", "this string is never closed");
            };
            let offset = self.pos;
            self.pos += c.len_utf8();
            match c {
                '"' if braces == 0 => return Ok(text),
                '\n' if braces == 0 => {
                    return self.error_at(opened_at, "Unterminated string", "this string is not closed on its line");
                }
                '\\' if braces == 0 => {
                    text.push(self.escape(offset)?);
                    continue;
                }
                '{' if braces > 0 || self.source[..offset].ends_with('$') => braces += 1,
                '}' if braces > 0 => braces -= 1,
                _ => {}
            }
            text.push(c);
        }
    }

    /// Reads an escape sequence, given the offset of its backslash.
    fn escape(&mut self, offset: usize) -> ParseResult<char> {
        let Some(c) = self.peek() else { return self.syntax_error_at(offset, "this escape sequence is incomplete") };
        self.pos += c.len_utf8();
        let digits = match (c, self.grammar) {
            ('n', _) => return Ok('\n'),
            ('t', _) => return Ok('\t'),
            ('r', _) => return Ok('\r'),
            ('"' | '\\', _) => return Ok(c),
            ('a', Grammar::Job) => return Ok('\u{7}'),
            ('b', Grammar::Job) => return Ok('\u{8}'),
            ('f', Grammar::Job) => return Ok('\u{c}'),
            ('v', Grammar::Job) => return Ok('\u{b}'),
            ('x', Grammar::Data) => 2,
            ('u', _) => 4,
            ('U', _) => 8,
            _ => {
                let printable = c.escape_debug();
                return self.syntax_error_at(
                    offset,
                    format_args!("\\{printable} is not a valid escape sequence; write \\\\ for a backslash"),
                );
            }
        };
        let code = self.rest().get(..digits).and_then(|hex| u32::from_str_radix(hex, 16).ok());
        let Some(escaped) = code.and_then(char::from_u32) else {
            return self.syntax_error_at(
                offset,
                format_args!("\\{c} must be followed by {digits} hexadecimal digits that encode a character"),
            );
        };
        self.pos += digits;
        Ok(escaped)
    }

    /// Reads `<<WORD`, lines, `WORD`. With `<<-`, the indentation that the lines share is removed.
    pub(super) fn heredoc(&mut self) -> ParseResult<String> {
        let opened_at = self.pos;
        let rest = &self.rest()[2..];
        let (indented, rest) = rest.strip_prefix('-').map_or((false, rest), |rest| (true, rest));
        let (opening_line, mut body) = rest.split_once('\n').unwrap_or((rest, ""));
        let tag = opening_line.trim();
        let is_word = tag.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'));
        if tag.is_empty() || (self.grammar == Grammar::Data && !is_word) {
            return self.error_at(
                opened_at,
                "Invalid heredoc",
                "<< must be followed by the heredoc's delimiter, such as EOF",
            );
        }
        let mut lines: Vec<&str> = Vec::new();
        while !body.is_empty() {
            let (line, next) = body.split_once('\n').unwrap_or((body, ""));
            if line.trim() == tag {
                self.pos = self.source.len() - body.len() + line.len();
                let indent_lines = lines.iter().filter(|line| self.grammar == Grammar::Job || !line.trim().is_empty());
                let common_indent =
                    indent_lines.map(|line| line.len() - line.trim_start_matches([' ', '\t']).len()).min();
                let strip_length = if indented { common_indent.unwrap_or(0) } else { 0 };
                return Ok(lines
                    .iter()
                    .map(|line| format!("{}\n", line.get(strip_length..).unwrap_or_default()))
                    .collect());
            }
            lines.push(line.trim_end_matches('\r'));
            body = next;
        }
        self.error_at(opened_at, "Unterminated heredoc", format_args!("this heredoc has no closing {tag} line"))
    }
}
