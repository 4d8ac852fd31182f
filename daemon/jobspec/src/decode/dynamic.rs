//! Parses dynamic blocks and computes their iterations. These are charged to the evaluation budget, a limit in bytes on
//! the work for one file.

use std::sync::Arc;

use nomadd_text::closest_match;

use super::BlockInstance;
use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::evaluate::{Evaluator, Scope};
use crate::source::Span;
use crate::tree::{self, Block, Body, Expression, Item, Label};
use crate::value::Value;

/// The iterator variable of one generated block.
pub(super) type Iteration = [(Arc<str>, Value); 1];

/// The parts of a dynamic block.
pub(super) struct DynamicBlock<'t> {
    pub(super) kind: &'t str,
    pub(super) kind_span: Span,
    header_span: Span,
    brace_span: Span,
    for_each: &'t Expression,
    iterator: Arc<str>,
    labels: Option<&'t Expression>,
    content: &'t Body,
}

impl<'t> DynamicBlock<'t> {
    pub(super) fn parse(block: &'t Block) -> ParseResult<Self> {
        let [label] = &*block.labels else {
            let span = block.labels.get(1).map_or(block.brace_span, |label| label.span);
            return Err(SpanDiagnostic::new(
                span,
                "Invalid dynamic block",
                "A dynamic block has one label: the type of the blocks that it generates.",
            ));
        };
        let (mut for_each, mut iterator, mut labels, mut content) = (None, None, None, None);
        for item in &block.body.items {
            match item {
                Item::Attribute(attribute) => match attribute.name.as_str() {
                    "for_each" => for_each = Some(&attribute.value),
                    "labels" => labels = Some(&attribute.value),
                    "iterator" => iterator = Some(iterator_name(&attribute.value)?),
                    name => {
                        let mut detail = format!(
                            "An argument named {name:?} is not expected here: a dynamic block has for_each, iterator, labels and a content block."
                        );
                        if let Some(suggestion) = closest_match(name, ["for_each", "iterator", "labels"]) {
                            detail.push_str(&format!(" Did you mean {suggestion:?}?"));
                        }
                        return Err(SpanDiagnostic::new(attribute.name_span, "Unsupported argument", detail));
                    }
                },
                Item::Block(inner) if inner.kind == "content" && content.is_none() => content = Some(&inner.body),
                Item::Block(inner) if inner.kind == "content" => {
                    return Err(SpanDiagnostic::new(
                        inner.kind_span,
                        "Extraneous dynamic content block",
                        "A dynamic block has one content block, and this is the second.",
                    ));
                }
                Item::Block(inner) => {
                    let detail = format!(
                        "Blocks of type {:?} are not expected here: put the generated body in the content block.",
                        inner.kind
                    );
                    return Err(SpanDiagnostic::new(inner.kind_span, "Unsupported block type", detail));
                }
            }
        }
        let header_span = block.header_span();
        let for_each = for_each.ok_or_else(|| {
            SpanDiagnostic::new(
                header_span,
                "Missing required argument",
                "The argument \"for_each\" is required, but no definition was found.",
            )
        })?;
        let content = content.ok_or_else(|| {
            SpanDiagnostic::new(
                header_span,
                "Missing dynamic content block",
                "A dynamic block needs a content block, which is the body of each generated block.",
            )
        })?;
        let iterator = iterator.unwrap_or_else(|| Arc::from(label.text.as_str()));
        Ok(Self {
            kind: &label.text,
            kind_span: label.span,
            header_span,
            brace_span: block.brace_span,
            for_each,
            iterator,
            labels,
            content,
        })
    }

    /// Evaluates `for_each` into one iterator variable per generated block.
    pub(super) fn iterations(&self, evaluator: &Evaluator<'_>, scope: &Scope<'_>) -> ParseResult<Vec<Iteration>> {
        let value = evaluator.evaluate(self.for_each, scope)?;
        let Some(pairs) = value.pairs() else {
            let detail = match &value {
                Value::Null => "A list, set or map is required for for_each, but this is null.".to_owned(),
                other => {
                    format!("A list, set or map is required for for_each, but this is a {}.", other.type_name())
                }
            };
            return Err(SpanDiagnostic::new(self.for_each.span, "Invalid dynamic for_each value", detail));
        };
        evaluator.charge_budget(self.for_each.span, 256 * pairs.len() as u64)?;
        let iterations = pairs.into_iter().map(|(key, value)| {
            let fields = [(Arc::from("key"), key), (Arc::from("value"), value)];
            [(Arc::clone(&self.iterator), Value::object(fields.into_iter().collect()))]
        });
        Ok(iterations.collect())
    }

    pub(super) fn labels(&self, evaluator: &Evaluator<'_>, scope: &Scope<'_>) -> ParseResult<Vec<Label>> {
        let Some(expression) = self.labels else { return Ok(Vec::new()) };
        let value = evaluator.evaluate(expression, scope)?;
        evaluator.charge_budget(expression.span, value.size())?;
        let invalid_label = |detail: &str| SpanDiagnostic::new(expression.span, "Invalid dynamic block label", detail);
        let list =
            value.as_list().ok_or_else(|| invalid_label("The labels of a dynamic block are a list of strings."))?;
        let labels = list.items.iter().map(|item| {
            let text = item
                .to_text()
                .filter(|text| !text.is_empty())
                .ok_or_else(|| invalid_label("A label must be a non-empty string."))?;
            Ok(Label { text: text.to_string(), span: expression.span })
        });
        labels.collect()
    }

    pub(super) fn instance(&self, labels: Vec<Label>) -> BlockInstance<'t> {
        BlockInstance {
            kind: self.kind,
            kind_span: self.kind_span,
            header_span: self.header_span,
            brace_span: self.brace_span,
            labels,
            body: self.content,
        }
    }
}

fn iterator_name(expression: &Expression) -> ParseResult<Arc<str>> {
    match &expression.kind {
        tree::ExpressionKind::Reference(reference) if reference.steps.is_empty() => Ok(Arc::clone(&reference.root)),
        tree::ExpressionKind::Text(name) => Ok(Arc::clone(name)),
        _ => Err(SpanDiagnostic::new(
            expression.span,
            "Invalid expression",
            "A single name is required here: the variable that holds the current element.",
        )),
    }
}
