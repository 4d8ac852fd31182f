//! Converts (lowers) the HCL syntax tree of a data file, which has only literal values, to a tree of values with
//! positions.

use std::collections::BTreeMap;

use super::{DataError, Entry, MAX_DEPTH, Node, NumberMode, Position};
use crate::source::{File, Span};
use crate::tree::{Body, Expression, Item, Kind};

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

    fn check_depth(&self, depth: usize, span: Span) -> Result<(), DataError> {
        if depth > MAX_DEPTH {
            let message = format!("blocks are nested more than {MAX_DEPTH} deep");
            return Err(DataError { position: self.position(span), message });
        }
        Ok(())
    }

    pub fn body(&self, body: &Body, depth: usize) -> Result<Entries, DataError> {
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

    fn value(&self, value: &Expression, depth: usize) -> Result<Node, DataError> {
        self.check_depth(depth, value.span)?;
        let not_literal = |span| DataError {
            position: self.position(span),
            message: "only literal values are allowed here".to_owned(),
        };
        Ok(match &value.kind {
            Kind::Null => Node::Null,
            Kind::Bool(flag) => Node::Bool(*flag),
            Kind::Number(number) => match self.numbers {
                NumberMode::AsValues => Node::Number(number.to_f64()),
                NumberMode::AsWritten => Node::Text(self.file.slice(value.span).to_owned()),
            },
            Kind::Text(text) => Node::Text(text.to_string()),
            Kind::List(items) => {
                let entry = |item: &Expression| {
                    Ok(Entry { position: self.position(item.span), node: self.value(item, depth + 1)? })
                };
                Node::List(items.iter().map(entry).collect::<Result<_, _>>()?)
            }
            Kind::Object(items) => {
                let mut entries = Entries::new();
                for (key, item) in items {
                    let Kind::Text(name) = &key.kind else { return Err(not_literal(key.span)) };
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

fn set_attribute(entries: &mut Entries, key: &str, entry: Entry) -> Result<(), DataError> {
    match entries.get(key) {
        // `meta = { … }` is the same as `meta { … }`, which may be repeated.
        Some(old) if !matches!((&old.node, &entry.node), (Node::Block(_) | Node::List(_), Node::Block(_))) => {
            let first_line = old.position.line;
            let message = format!("invalid HCL: {key:?} is already set on line {first_line}");
            Err(DataError { position: entry.position, message })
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
