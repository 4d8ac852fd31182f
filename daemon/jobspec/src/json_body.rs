//! Converts a job file in JSON to the syntax tree. The schema determines which members are blocks and how many labels
//! they have.

use std::sync::Arc;

use crate::diagnostic::ParseResult;
use crate::hcl2;
use crate::json::{Member, Node, NodeKind, parse};
use crate::schema::{BlockSchema, BodyKind, JOB_FILE, Schema};
use crate::source::Span;
use crate::tree::{Attribute, Block, Body, Expression, ExpressionKind, Item, Label};

/// Whether a text is JSON: its first character is a brace.
pub(crate) fn is_json(source: &str) -> bool {
    source.trim_start().starts_with('{')
}

/// Parses a job file.
pub(crate) fn parse_body(source: &str) -> ParseResult<Body> {
    let node = parse(source)?;
    convert_body(&node, BodyKind::Schema(&JOB_FILE))
}

/// Parses a variable file, in which each member is a variable.
pub(crate) fn parse_attributes(source: &str) -> ParseResult<Body> {
    convert_body(&parse(source)?, BodyKind::Schemaless)
}

fn convert_body(node: &Node, content: BodyKind) -> ParseResult<Body> {
    let mut items = Vec::new();
    match &node.kind {
        NodeKind::Object(members) => {
            for member in members {
                convert_member(member, content, &mut items)?;
            }
        }
        NodeKind::Array(nodes) => {
            for node in nodes {
                items.extend(convert_body(node, content)?.items);
            }
        }
        _ => {}
    }
    Ok(Body { items })
}

fn convert_member(member: &Member, content: BodyKind, items: &mut Vec<Item>) -> ParseResult<()> {
    let BodyKind::Schema(schema) = content else { return convert_attribute(member, items) };
    let is_structured = matches!(member.node.kind, NodeKind::Object(_) | NodeKind::Array(_));
    match schema.block(&member.name) {
        _ if member.name == "//" => Ok(()),
        _ if matches!(member.node.kind, NodeKind::Null) => Ok(()),
        Some(nested) if is_structured => {
            let mut labels = Vec::new();
            convert_blocks(
                &member.name,
                member.name_span,
                nested.content,
                nested.labels().len(),
                &member.node,
                &mut labels,
                items,
            )
        }
        None if member.name == "dynamic" => convert_dynamic(schema, &member.node, items),
        _ => convert_attribute(member, items),
    }
}

/// Converts the blocks of one type: one level of objects per label, and lists for repeated blocks.
fn convert_blocks(
    kind: &str,
    kind_span: Span,
    content: BodyKind,
    label_count: usize,
    node: &Node,
    labels: &mut Vec<Label>,
    items: &mut Vec<Item>,
) -> ParseResult<()> {
    match &node.kind {
        NodeKind::Array(nodes) => {
            nodes.iter().try_for_each(|node| convert_blocks(kind, kind_span, content, label_count, node, labels, items))
        }
        NodeKind::Object(members) if labels.len() < label_count => members.iter().try_for_each(|member| {
            labels.push(Label { text: member.name.clone(), span: member.name_span });
            let result = convert_blocks(kind, kind_span, content, label_count, &member.node, labels, items);
            labels.pop();
            result
        }),
        NodeKind::Object(_) => {
            // Errors point at the label, which distinguishes this block from others of its type.
            let kind_span = labels.first().map_or(kind_span, |label| label.span);
            let body = convert_body(node, content)?;
            items.push(Item::Block(Block {
                kind: kind.to_owned(),
                kind_span,
                labels: labels.clone(),
                brace_span: node.span,
                body,
            }));
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Converts `"dynamic": {"port": {"for_each": …, "labels": …, "content": {…}}}`.
fn convert_dynamic(schema: &Schema, node: &Node, items: &mut Vec<Item>) -> ParseResult<()> {
    match &node.kind {
        NodeKind::Array(nodes) => nodes.iter().try_for_each(|node| convert_dynamic(schema, node, items)),
        NodeKind::Object(members) => members.iter().try_for_each(|member| {
            let content =
                schema.block(&member.name).map_or(BodyKind::Schemaless, |nested: &BlockSchema| nested.content);
            convert_dynamic_blocks(member, content, &member.node, items)
        }),
        _ => Ok(()),
    }
}

fn convert_dynamic_blocks(
    kind_member: &Member,
    content: BodyKind,
    node: &Node,
    items: &mut Vec<Item>,
) -> ParseResult<()> {
    let members = match &node.kind {
        NodeKind::Array(nodes) => {
            return nodes.iter().try_for_each(|node| convert_dynamic_blocks(kind_member, content, node, items));
        }
        NodeKind::Object(members) => members,
        _ => return Ok(()),
    };
    let mut parts = Vec::new();
    for member in members {
        if member.name == "content" {
            convert_blocks("content", member.name_span, content, 0, &member.node, &mut Vec::new(), &mut parts)?;
        } else {
            convert_attribute(member, &mut parts)?;
        }
    }
    let label = Label { text: kind_member.name.clone(), span: kind_member.name_span };
    let block = Block {
        kind: "dynamic".to_owned(),
        kind_span: kind_member.name_span,
        labels: vec![label],
        brace_span: node.span,
        body: Body { items: parts },
    };
    items.push(Item::Block(block));
    Ok(())
}

fn convert_attribute(member: &Member, items: &mut Vec<Item>) -> ParseResult<()> {
    let span = member.name_span.to(member.node.span);
    let value = convert_expression(&member.node)?;
    items.push(Item::Attribute(Attribute { name: member.name.clone(), name_span: member.name_span, span, value }));
    Ok(())
}

/// Converts JSON to an expression, parsing strings as templates.
fn convert_expression(node: &Node) -> ParseResult<Expression> {
    let kind = match &node.kind {
        NodeKind::Null => ExpressionKind::Null,
        NodeKind::Bool(bool) => ExpressionKind::Bool(*bool),
        NodeKind::Number(number) => ExpressionKind::Number(number.clone()),
        NodeKind::Text(text) => return hcl2::parse_template(text, node.span),
        NodeKind::Array(nodes) => {
            ExpressionKind::List(nodes.iter().map(convert_expression).collect::<ParseResult<_>>()?)
        }
        NodeKind::Object(members) => {
            let items = members.iter().map(|member| {
                let key = if member.name.contains("${") || member.name.contains("%{") {
                    hcl2::parse_template(&member.name, member.name_span)?
                } else {
                    Expression { span: member.name_span, kind: ExpressionKind::Text(Arc::from(member.name.as_str())) }
                };
                Ok((key, convert_expression(&member.node)?))
            });
            ExpressionKind::Object(items.collect::<ParseResult<_>>()?)
        }
    };
    Ok(Expression { span: node.span, kind })
}
