//! Maps validation errors of a task back to positions in the job file.
//!
//! Validation sees only the job, so it identifies an error by group, task and key. These are looked up in the
//! unevaluated syntax tree.

use crate::diagnostic::{Diagnostic, Errors, SpanDiagnostic};
use crate::source::{File, Span};
use crate::tree::{Block, Body, Item};
use crate::{Source, hcl1, hcl2, json_body};

/// A validation error of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskError<'a> {
    pub group: &'a str,
    pub task: &'a str,
    /// The path from the task to the invalid key, such as `config`, `mount`, `source`.
    pub path: Vec<&'a str>,
    /// The error message.
    pub message: &'a str,
}

/// Returns the errors as diagnostics in a file that `parse` has accepted. A missing or ambiguous key gets the position
/// of its enclosing block. An error whose task cannot be identified is omitted.
pub fn locate_task_errors(source: Source<'_>, errors: &[TaskError<'_>]) -> Errors {
    let text = &*nomadd_text::normalize_bom_and_newlines(source.text);
    let body = match json_body::is_json(text) {
        true => json_body::parse_body(text),
        // Both syntaxes give names the same positions.
        false => hcl2::parse_body(text).or_else(|_| hcl1::parse_body(text)),
    };
    let body = body.unwrap_or_default();
    let file = File::new(source.name, text);
    let diagnostics = errors.iter().filter_map(|error| {
        let span = find_span(&body, error)?;
        Some(Diagnostic::from_span_diagnostic(&file, SpanDiagnostic::new(span, "Invalid task", error.message)))
    });
    Errors(diagnostics.collect())
}

fn find_span(body: &Body, error: &TaskError<'_>) -> Option<Span> {
    let job = Element { span: Span::default(), body: Some(body) }.child("job", None)?;
    // A task directly in the job forms its own group.
    let group = job.child("group", Some(error.group)).unwrap_or(job);
    let mut element = group.child("task", Some(error.task))?;
    for name in &error.path {
        let Some(child) = element.child(name, None) else { break };
        element = child;
    }
    Some(element.span)
}

/// A block or an argument.
#[derive(Clone, Copy)]
struct Element<'t> {
    /// The span of its name.
    span: Span,
    /// The body, if it is a block.
    body: Option<&'t Body>,
}

impl<'t> Element<'t> {
    fn from_block(block: &'t Block) -> Self {
        Self { span: block.header_span(), body: Some(&block.body) }
    }

    /// Returns the child with this name and, if given, label, provided that it is unique. A dynamic block matches any
    /// label.
    fn child(self, name: &str, label: Option<&str>) -> Option<Self> {
        let has_label = |block: &Block, label: &str| block.labels.first().is_some_and(|first| first.text == label);
        let mut found = self.body?.items.iter().filter_map(|item| match item {
            Item::Attribute(attribute) => {
                (attribute.name == name).then_some(Self { span: attribute.name_span, body: None })
            }
            Item::Block(block) if block.kind == "dynamic" && has_label(block, name) => {
                Self::from_block(block).child("content", None)
            }
            Item::Block(block) => (block.kind == name && label.is_none_or(|label| has_label(block, label)))
                .then(|| Self::from_block(block)),
        });
        let first = found.next();
        first.filter(|_| found.next().is_none())
    }
}
