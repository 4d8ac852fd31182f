//! Formats HCL files in the canonical layout of `nomad fmt`.
//!
//! Only the spaces between tokens change. Comments, line breaks, heredocs and order are preserved.

mod lexer;
mod spacing;
#[cfg(test)]
mod tests;

use unicode_segmentation::UnicodeSegmentation as _;

use crate::diagnostic::{Diagnostic, SpanDiagnostic};
use crate::hcl1::{self, Grammar};
use crate::hcl2;
use crate::source::{File, Span};
use crate::tree::Item;
use lexer::{Syntax, Token, TokenKind};

const INDENT: usize = 2;
/// Aligned assignments and comments are not padded beyond this column, or one huge key would multiply the size of a
/// file.
const MAX_ALIGNMENT: usize = 512;

/// Formats a job file or a data file (one with only literal values, such as agent configuration). `name` is the file's
/// name in errors.
pub fn format(name: &str, text: &str) -> Result<String, Box<Diagnostic>> {
    let text = nomadd_text::normalize_bom_and_newlines(text);
    let to_diagnostic = |diagnostic| Box::new(Diagnostic::from_span_diagnostic(&File::new(name, &text), diagnostic));
    let syntax = detect_syntax(&text).map_err(to_diagnostic)?;
    let tokens = lexer::tokenize(&text, syntax);
    let formatted = layout(&tokens, syntax);
    // Removing a space can join two tokens, as in `1 . 2`. Such a file is not formatted.
    let mut reformatted = lexer::tokenize(&formatted, syntax).into_iter();
    if let Some(changed) = tokens.iter().find(|token| reformatted.next().is_none_or(|new| new.text != token.text)) {
        let span = Span::new(changed.offset, changed.offset + changed.text.len());
        let detail = "The canonical spacing would change what this means. Put parentheses around it.";
        return Err(to_diagnostic(SpanDiagnostic::new(span, "Cannot be formatted", detail)));
    }
    Ok(formatted)
}

/// Detects the syntax in which the file will be parsed. On failure, returns the HCL2 error.
fn detect_syntax(text: &str) -> Result<Syntax, SpanDiagnostic> {
    match hcl2::parse_body(text) {
        Ok(body) => {
            let is_job = body.items.iter().any(|item| matches!(item, Item::Block(block) if block.kind == "job"));
            Ok(if is_job { Syntax::Job } else { Syntax::Data })
        }
        Err(diagnostic) => {
            let body = hcl1::parse(text, Grammar::Data).or_else(|_| hcl1::parse_body(text));
            let is_hcl1 =
                body.is_ok_and(|body| hcl1::has_no_hcl2_features(&body)) && !text.trim_start().starts_with('{');
            if is_hcl1 { Ok(Syntax::Hcl1) } else { Err(diagnostic) }
        }
    }
}

/// A line as up to three cells (its text, assignment and comment) that are aligned with those of its neighbours.
struct Line<'a> {
    /// The indentation and everything before the assignment.
    text: String,
    /// From `=` on, if the value ends in this line.
    assignment: Option<String>,
    comment: Option<String>,
    newline: &'a str,
}

fn layout(tokens: &[Token<'_>], syntax: Syntax) -> String {
    let mut open_brackets = Vec::new();
    let mut lines: Vec<Line<'_>> = tokens
        .split_inclusive(|token| token.kind == TokenKind::Newline)
        .map(|tokens| split_cells(tokens, &mut open_brackets, syntax))
        .collect();
    align(&mut lines, |line| &mut line.assignment);
    align(&mut lines, |line| &mut line.comment);
    lines.iter().flat_map(|line| [line.text.as_str(), line.newline]).collect()
}

fn split_cells<'a>(tokens: &[Token<'a>], open_brackets: &mut Vec<isize>, syntax: Syntax) -> Line<'a> {
    let (tokens, newline) = match tokens {
        [rest @ .., last] if last.kind == TokenKind::Newline => (rest, last.text),
        _ => (tokens, ""),
    };
    let (code, comment) = match tokens {
        [code @ .., last] if !code.is_empty() && last.kind == TokenKind::LineComment => {
            (code, Some(last.text.to_owned()))
        }
        _ => (tokens, None),
    };
    let equals = code.iter().skip(1).position(|token| token.is_symbol("=")).map(|index| index + 1);
    let (before_assignment, value) =
        code.split_at(equals.filter(|index| net_brackets(&code[*index..]) == 0).unwrap_or(code.len()));
    let indent = if code.is_empty() { 0 } else { indent_depth(open_brackets, net_brackets(code)) * INDENT };
    Line {
        text: " ".repeat(indent) + &spacing::join(before_assignment, syntax),
        assignment: (!value.is_empty()).then(|| spacing::join(value, syntax)),
        comment,
        newline,
    }
}

fn net_brackets(tokens: &[Token<'_>]) -> isize {
    tokens.iter().map(Token::nesting_delta).sum()
}

/// The depth of a line that opens `net` brackets more than it closes. One line indents by one level, however many it
/// opens.
fn indent_depth(open_brackets: &mut Vec<isize>, mut net: isize) -> usize {
    if net > 0 {
        open_brackets.push(net);
        return open_brackets.len() - 1;
    }
    while net < 0
        && let Some(brackets) = open_brackets.pop()
    {
        net += brackets;
        if net > 0 {
            open_brackets.push(net);
        }
    }
    open_brackets.len()
}

/// Appends a cell to the text of its line, in one column for each run of lines that have the cell.
fn align<'a>(lines: &mut [Line<'a>], cell: impl for<'l> Fn(&'l mut Line<'a>) -> &'l mut Option<String>) {
    let mut cells: Vec<_> = lines.iter_mut().map(|line| (cell(line).take(), &mut line.text)).collect();
    for run in cells.chunk_by_mut(|a, b| a.0.is_some() && b.0.is_some()) {
        let width = |text: &str| text.graphemes(true).count();
        let column = run.iter().map(|(_, text)| width(text)).max().unwrap_or(0).min(MAX_ALIGNMENT);
        for (cell, text) in run {
            if let Some(cell) = cell {
                let padding = " ".repeat(column.saturating_sub(width(text)) + 1);
                text.push_str(&padding);
                text.push_str(cell);
            }
        }
    }
}
