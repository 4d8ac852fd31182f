//! Checks a configuration file against the schema and merges it into the earlier ones.
//!
//! A schema `Key` is a tuple of name, type and support status. An `Entry` is a parsed value (`Node`) with its position.

use std::collections::BTreeMap;

use crate::problem::{DataFileError, Warning};
use crate::schema::{APPENDED_LISTS, Key, Kind, REPLACED_BLOCKS, RESETTABLE_BLOCKS, RESETTABLE_BOOLS, Support};
use crate::tree::{Entry, Node};
use nomadd_model::Duration;
use nomadd_text::closest_match;

/// The errors and warnings collected so far.
#[derive(Debug, Default)]
pub struct Diagnostics {
    pub problems: Vec<DataFileError>,
    pub warnings: Vec<Warning>,
}

/// Checks keys and types. Drops unknown keys with a warning, and converts values such as `"5"` to the expected type.
pub fn check_against_schema(
    path: &str,
    entries: &mut BTreeMap<String, Entry>,
    schema: &'static [Key],
    diagnostics: &mut Diagnostics,
) {
    entries.retain(|name, entry| {
        let key_path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        let Some(key) = schema.iter().find(|key| key.0 == name) else {
            let suggestion = closest_match(name, schema.iter().map(|key| key.0))
                .map(|suggestion| format!(" Did you mean {suggestion:?}?"))
                .unwrap_or_default();
            diagnostics.warnings.push(Warning {
                position: entry.position.clone(),
                message: format!("unknown key {key_path:?}: it is ignored.{suggestion}"),
            });
            return false;
        };
        if matches!(entry.node, Node::Null) {
            return false;
        }
        check_value(&key_path, entry, key, diagnostics);
        true
    });
}

fn check_value(key_path: &str, entry: &mut Entry, key: &'static Key, diagnostics: &mut Diagnostics) {
    let problems_before = diagnostics.problems.len();
    convert(key_path, entry, key.1, diagnostics);
    if diagnostics.problems.len() > problems_before {
        return;
    }
    match key.2 {
        Support::Supported => {}
        Support::Ignored => diagnostics.warnings.push(Warning {
            position: entry.position.clone(),
            message: format!("{key_path:?} is not supported and has no effect."),
        }),
        Support::Rejected if is_enabled(&entry.node) => diagnostics.problems.push(DataFileError {
            position: entry.position.clone(),
            message: format!(
                "{key_path:?} enables a safeguard that nomadd does not support; remove the key to start without it."
            ),
        }),
        Support::Rejected => {}
    }
}

fn is_enabled(node: &Node) -> bool {
    match node {
        Node::Bool(flag) => *flag,
        Node::Text(text) => !text.is_empty(),
        Node::Number(number) => *number != 0.0,
        Node::List(list) => !list.is_empty(),
        Node::Block(block) => !block.is_empty(),
        Node::Null => false,
    }
}

fn convert(key_path: &str, entry: &mut Entry, kind: Kind, diagnostics: &mut Diagnostics) {
    let type_mismatch = |expected: &str, entry: &Entry| DataFileError {
        position: entry.position.clone(),
        message: format!("{key_path:?} must be {expected}, not {}", entry.node.describe()),
    };
    match (kind, &mut entry.node) {
        // Repeated blocks, or a JSON list of objects, are merged as in Nomad.
        (Kind::Any, Node::List(list)) if list.iter().all(|item| matches!(item.node, Node::Block(_))) => {
            entry.node = Node::Block(flatten(key_path, list, diagnostics));
        }
        (Kind::Any, _)
        | (Kind::Text, Node::Text(_))
        | (Kind::Number, Node::Number(_))
        | (Kind::Bool, Node::Bool(_)) => {}
        (Kind::Text, Node::Number(number)) => entry.node = Node::Text(number.to_string()),
        (Kind::Number, Node::Text(text)) if text.trim().parse::<f64>().is_ok() => {
            entry.node = Node::Number(text.trim().parse().unwrap_or_default());
        }
        (Kind::Bool, Node::Text(text)) if matches!(text.as_str(), "true" | "false" | "1" | "0") => {
            entry.node = Node::Bool(matches!(text.as_str(), "true" | "1"));
        }
        (Kind::Duration, Node::Text(text)) => {
            if let Err(error) = Duration::parse(text) {
                diagnostics.problems.push(DataFileError {
                    position: entry.position.clone(),
                    message: format!("{key_path:?}: {error}"),
                });
            }
        }
        (Kind::TextList, Node::List(list)) => {
            for item in list.iter_mut() {
                convert(key_path, item, Kind::Text, diagnostics);
            }
        }
        // A single string counts as a list of one.
        (Kind::TextList, Node::Text(text)) => {
            let single = Entry { position: entry.position.clone(), node: Node::Text(text.clone()) };
            entry.node = Node::List(vec![single]);
        }
        (Kind::Map, Node::Block(block)) => {
            for (name, item) in block.iter_mut() {
                match &item.node {
                    Node::Bool(flag) => item.node = Node::Text(flag.to_string()),
                    _ => convert(&format!("{key_path}.{name}"), item, Kind::Text, diagnostics),
                }
            }
        }
        (Kind::Map, Node::List(list)) => {
            entry.node = Node::Block(flatten(key_path, list, diagnostics));
            convert(key_path, entry, kind, diagnostics);
        }
        (Kind::Block(schema), Node::Block(block)) => check_against_schema(key_path, block, schema, diagnostics),
        (Kind::Block(schema), Node::List(list)) if list.iter().all(|item| matches!(item.node, Node::Block(_))) => {
            // In a repeated block, the later one overrides the earlier.
            let mut merged = BTreeMap::new();
            for item in list.drain(..) {
                if let Node::Block(block) = item.node {
                    merge_entries(&mut merged, block, &mut diagnostics.warnings);
                }
            }
            check_against_schema(key_path, &mut merged, schema, diagnostics);
            entry.node = Node::Block(merged);
        }
        (Kind::LabeledBlocks(schema), Node::Block(block)) => {
            for (name, item) in block.iter_mut() {
                convert(&format!("{key_path}.{name}"), item, Kind::Block(schema), diagnostics);
            }
        }
        (Kind::LabeledBlocks(_), Node::List(list)) => {
            entry.node = Node::Block(flatten(key_path, list, diagnostics));
            convert(key_path, entry, kind, diagnostics);
        }
        (Kind::NamedBlocks(schema), Node::Block(_) | Node::List(_)) => {
            let blocks = match std::mem::replace(&mut entry.node, Node::Null) {
                Node::List(list) => list,
                node => vec![Entry { position: entry.position.clone(), node }],
            };
            let mut clusters = BTreeMap::new();
            for mut block in blocks {
                convert(key_path, &mut block, Kind::Block(schema), diagnostics);
                let Node::Block(keys) = &block.node else { continue };
                let name = match keys.get("name").map(|name| &name.node) {
                    Some(Node::Text(name)) if !name.is_empty() => name.clone(),
                    _ => "default".to_owned(),
                };
                merge_entries(&mut clusters, BTreeMap::from([(name, block)]), &mut diagnostics.warnings);
            }
            entry.node = Node::Block(clusters);
        }
        (kind, _) => diagnostics.problems.push(type_mismatch(describe_kind(kind), entry)),
    }
}

fn flatten(key_path: &str, list: &mut Vec<Entry>, diagnostics: &mut Diagnostics) -> BTreeMap<String, Entry> {
    let mut merged = BTreeMap::new();
    for item in list.drain(..) {
        match item.node {
            Node::Block(block) => merged.extend(block),
            other => {
                let message = format!("{key_path:?} must be a block; {} in a list is ignored", other.type_name());
                diagnostics.warnings.push(Warning { position: item.position, message });
            }
        }
    }
    merged
}

fn describe_kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Text => "a string",
        Kind::Number => "a number",
        Kind::Bool => "true or false",
        Kind::Duration => "a duration such as \"30s\"",
        Kind::TextList => "a list of strings",
        Kind::Map | Kind::Block(_) | Kind::LabeledBlocks(_) | Kind::NamedBlocks(_) => "a block",
        Kind::Any => "any value",
    }
}

/// Merges the entries of a later file into those of the earlier ones by Nomad's rules, and warns about settings that
/// the merge discards.
pub fn merge_entries(
    earlier: &mut BTreeMap<String, Entry>,
    later: BTreeMap<String, Entry>,
    warnings: &mut Vec<Warning>,
) {
    overlay_block(earlier, later, false, warnings);
}

/// `resettable` is true in and below the `RESETTABLE_BLOCKS`, where a later file can reset a boolean to `false`.
fn overlay_block(
    earlier: &mut BTreeMap<String, Entry>,
    later: BTreeMap<String, Entry>,
    resettable: bool,
    warnings: &mut Vec<Warning>,
) {
    for (name, entry) in later {
        let Some(existing) = earlier.get_mut(&name) else {
            earlier.insert(name, entry);
            continue;
        };
        match (&mut existing.node, entry.node) {
            // An empty block replaces nothing.
            (Node::Block(old), Node::Block(new)) if new.is_empty() || !REPLACED_BLOCKS.contains(&name.as_str()) => {
                overlay_block(old, new, resettable || RESETTABLE_BLOCKS.contains(&name.as_str()), warnings);
            }
            (Node::Block(old), Node::Block(new)) => {
                for (key, discarded) in old.iter().filter(|(key, _)| !new.contains_key(*key)) {
                    let message = format!(
                        "{key:?} has no effect: the {name:?} block at {} replaces this one; repeat the key there",
                        entry.position
                    );
                    warnings.push(Warning { position: discarded.position.clone(), message });
                }
                *existing = Entry { position: entry.position, node: Node::Block(new) };
            }
            (Node::List(old), Node::List(new)) if APPENDED_LISTS.contains(&name.as_str()) => old.extend(new),
            (Node::Bool(true), Node::Bool(false)) if !resettable && !RESETTABLE_BOOLS.contains(&name.as_str()) => {
                let first = &existing.position;
                let message = format!("{name:?} stays true: a later file cannot reset it; change it at {first}.");
                warnings.push(Warning { position: entry.position, message });
            }
            (_, node) => *existing = Entry { position: entry.position, node },
        }
    }
}
