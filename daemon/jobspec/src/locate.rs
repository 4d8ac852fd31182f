//! Places for what is found wrong with a task after its file was read: whoever checks the job has no file, and names group,
//! task and key.
//!
//! These are looked up in the tree as it is written; nothing is evaluated.

use crate::diagnostic::{Diagnostic, Errors, Problem};
use crate::source::{File, Span};
use crate::tree::{Block, Body, Item};
use crate::{Source, hcl1, json_body, native};

/// Something that is wrong with a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault<'a> {
    pub group: &'a str,
    pub task: &'a str,
    /// The names on the way from the task to what is wrong: `config`, `mount`, `source`.
    pub path: Vec<&'a str>,
    /// A sentence.
    pub text: &'a str,
}

/// Tells faults at their places in a file that `parse` has read. What is missing, or is there more than once, has the place
/// of the block around it; a task that cannot be told from others has none and is left out.
pub fn locate(source: Source<'_>, faults: &[Fault<'_>]) -> Errors {
    let text = &*nomadd_text::normalize(source.text);
    let body = match json_body::is_json(text) {
        true => json_body::parse_body(text),
        // Names are at the same places in both languages.
        false => native::parse_body(text).or_else(|_| hcl1::parse_body(text)),
    };
    let body = body.unwrap_or_default();
    let file = File::new(source.name, text);
    let told = faults.iter().filter_map(|fault| {
        let span = span(&body, fault)?;
        Some(Diagnostic::at(&file, Problem::new(span, "Invalid task", fault.text)))
    });
    Errors(told.collect())
}

fn span(body: &Body, fault: &Fault<'_>) -> Option<Span> {
    let job = Part { span: Span::default(), body: Some(body) }.inner("job", None)?;
    // A task that stands in the job is a group by itself.
    let group = job.inner("group", Some(fault.group)).unwrap_or(job);
    let mut part = group.inner("task", Some(fault.task))?;
    for name in &fault.path {
        let Some(inner) = part.inner(name, None) else { break };
        part = inner;
    }
    Some(part.span)
}

/// A block or an argument.
#[derive(Clone, Copy)]
struct Part<'t> {
    /// Where its name is.
    span: Span,
    /// What stands in a block.
    body: Option<&'t Body>,
}

impl<'t> Part<'t> {
    fn of(block: &'t Block) -> Self {
        Self { span: block.head(), body: Some(&block.body) }
    }

    /// The only part of a name in this one, and of a label if one is given. What a dynamic block makes may have any label.
    fn inner(self, name: &str, label: Option<&str>) -> Option<Self> {
        let has = |block: &Block, label: &str| block.labels.first().is_some_and(|first| first.text == label);
        let mut found = self.body?.items.iter().filter_map(|item| match item {
            Item::Attribute(attribute) => {
                (attribute.name == name).then_some(Self { span: attribute.name_span, body: None })
            }
            Item::Block(block) if block.kind == "dynamic" && has(block, name) => Self::of(block).inner("content", None),
            Item::Block(block) => {
                (block.kind == name && label.is_none_or(|label| has(block, label))).then(|| Self::of(block))
            }
        });
        let first = found.next();
        first.filter(|_| found.next().is_none())
    }
}
