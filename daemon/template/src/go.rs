//! Go's template syntax.
//!
//! The gotmpl crate parses the text and formats numbers. Its own values have no structs, methods, typed maps or binary
//! strings, all of which templates for Nomad rely on, so its syntax tree is evaluated here.

mod blocks;
mod eval;
mod fields;
mod lint;

use std::collections::HashMap;

use gotmpl::parse::{ListNode, Parser};

pub(crate) use eval::render;

use crate::error::{ErrorKind, Position, TemplateError};

/// A template that parses and names only functions, variables and templates that exist.
pub(crate) struct ParsedTemplate<'a> {
    text: &'a str,
    root: ListNode,
    named_templates: HashMap<String, ListNode>,
}

pub(crate) fn parse<'a>(
    text: &'a str,
    left_delim: &str,
    right_delim: &str,
) -> Result<ParsedTemplate<'a>, TemplateError> {
    blocks::check_balanced(text, left_delim, right_delim)?;
    let (root, named_templates) =
        Parser::new(text, left_delim, right_delim).and_then(Parser::parse).map_err(syntax_error)?;
    let named_templates = named_templates.into_iter().map(|define| (define.name.to_string(), define.body)).collect();
    let parsed = ParsedTemplate { text, root, named_templates };
    lint::check(&parsed)?;
    Ok(parsed)
}

fn syntax_error(error: gotmpl::TemplateError) -> TemplateError {
    match error {
        gotmpl::TemplateError::Parse { line, col, message, .. }
        | gotmpl::TemplateError::Lex { line, col, message, .. } => {
            let position = (line > 0).then_some(Position { line, column: col });
            TemplateError { kind: ErrorKind::Syntax, position, message }
        }
        other => TemplateError::new(ErrorKind::Syntax, other.to_string()),
    }
}
