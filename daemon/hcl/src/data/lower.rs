//! Converts (lowers) the HCL syntax tree of a data file, which has only literal values, to a tree of values with
//! positions.

use std::collections::BTreeMap;

use super::{DataFileError, Entry, MAX_DEPTH, Node, NumberMode, Position};
use crate::source::{File, Span};
use crate::tree::{Body, Expression, ExpressionKind, Item};

type Entries = BTreeMap<String, Entry>;

pub(super) struct Lowerer<'a> {
    pub file: File<'a>,
    pub numbers: NumberMode,
}

impl Lowerer<'_> {
    pub fn position(&self, span: Span) -> Position {
        let (line, column) = self.file.position(span.start);
        Position { file: self.file.name.to_owned(), line, column }
    }

    fn check_depth(&self, depth: usize, span: Span) -> Result<(), DataFileError> {
        if depth > MAX_DEPTH {
            let message = format!("blocks are nested more than {MAX_DEPTH} deep");
            return Err(DataFileError { position: self.position(span), message });
        }
        Ok(())
    }

    pub fn body(&self, body: &Body, depth: usize) -> Result<Entries, DataFileError> {
        let mut entries = Entries::new();
        for item in &body.items {
            match item {
                Item::Attribute(attribute) => {
                    let node = self.value(&attribute.value, depth + 1)?;
                    set_attribute(
                        &mut entries,
                        &attribute.name,
                        Entry { position: self.position(attribute.name_span), node },
                    )?;
                }
                Item::Block(block) => {
                    let depth = depth + 1 + block.labels.len();
                    self.check_depth(depth, block.brace_span)?;
                    let position = self.position(block.kind_span);
                    let mut node = Node::Block(self.body(&block.body, depth)?);
                    for label in block.labels.iter().rev() {
                        node = Node::Block(Entries::from([(
                            label.text.clone(),
                            Entry { position: position.clone(), node },
                        )]));
                    }
                    merge_block(&mut entries, &block.kind, Entry { position, node }, !block.labels.is_empty());
                }
            }
        }
        Ok(entries)
    }

    fn value(&self, value: &Expression, depth: usize) -> Result<Node, DataFileError> {
        self.check_depth(depth, value.span)?;
        let not_literal = |span| DataFileError {
            position: self.position(span),
            message: "only literal values are allowed here".to_owned(),
        };
        Ok(match &value.kind {
            ExpressionKind::Null => Node::Null,
            ExpressionKind::Bool(flag) => Node::Bool(*flag),
            ExpressionKind::Number(number) => match self.numbers {
                NumberMode::AsValues => Node::Number(number.to_f64()),
                NumberMode::AsWritten => Node::Text(self.file.slice(value.span).to_owned()),
            },
            ExpressionKind::Text(text) => Node::Text(text.to_string()),
            ExpressionKind::List(items) => {
                let entry = |item: &Expression| {
                    Ok(Entry { position: self.position(item.span), node: self.value(item, depth + 1)? })
                };
                Node::List(items.iter().map(entry).collect::<Result<_, _>>()?)
            }
            ExpressionKind::Object(items) => {
                let mut entries = Entries::new();
                for (key, item) in items {
                    let ExpressionKind::Text(name) = &key.kind else { return Err(not_literal(key.span)) };
                    set_attribute(
                        &mut entries,
                        name,
                        Entry { position: self.position(key.span), node: self.value(item, depth + 1)? },
                    )?;
                }
                Node::Block(entries)
            }
            _ => return Err(not_literal(value.span)),
        })
    }
}

fn set_attribute(entries: &mut Entries, key: &str, entry: Entry) -> Result<(), DataFileError> {
    match entries.get(key) {
        // `meta = { … }` is the same as `meta { … }`, which may be repeated.
        Some(old) if !matches!((&old.node, &entry.node), (Node::Block(_) | Node::List(_), Node::Block(_))) => {
            let first_line = old.position.line;
            let message = format!("invalid HCL: {key:?} is already set on line {first_line}");
            Err(DataFileError { position: entry.position, message })
        }
        _ => {
            merge_block(entries, key, entry, false);
            Ok(())
        }
    }
}

/// Adds a block to earlier ones of its type. Labelled blocks are keyed by label, and others form a list.
fn merge_block(entries: &mut BTreeMap<String, Entry>, key: &str, entry: Entry, labelled: bool) {
    let Some(existing) = entries.get_mut(key) else {
        entries.insert(key.to_owned(), entry);
        return;
    };
    match (&mut existing.node, entry.node) {
        (Node::Block(old), Node::Block(new)) if labelled => {
            for (label, inner) in new {
                merge_block(old, &label, inner, false);
            }
        }
        (Node::List(list), node) => list.push(Entry { position: entry.position, node }),
        (_, node) => {
            let first = existing.clone();
            existing.node = Node::List(vec![first, Entry { position: entry.position, node }]);
        }
    }
}
