//! The merged configuration before decoding, used to find the keys that a reload changes.

use std::collections::{BTreeMap, BTreeSet};

use crate::tree::{Entry, Node};

/// The merged keys and values of all files and flags.
#[derive(Clone, Debug, Default)]
pub struct RawConfig(pub(crate) BTreeMap<String, Entry>);

impl RawConfig {
    /// Returns the paths of the keys that differ, such as `client.node_class`. Values are omitted because some are
    /// secrets.
    pub fn differences(&self, other: &Self) -> Vec<String> {
        let mut changed_keys = Vec::new();
        collect_differences("", &self.0, &other.0, &mut changed_keys);
        changed_keys
    }
}

fn collect_differences(
    path: &str,
    left: &BTreeMap<String, Entry>,
    right: &BTreeMap<String, Entry>,
    changed_keys: &mut Vec<String>,
) {
    let empty = BTreeMap::new();
    let names: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
    for name in names {
        let key_path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        let node = |side: &'_ BTreeMap<String, Entry>| side.get(name).map(|entry| entry.node.clone());
        match (node(left), node(right)) {
            // A block that exists on only one side is compared with an empty one.
            (Some(Node::Block(left)), Some(Node::Block(right))) => {
                collect_differences(&key_path, &left, &right, changed_keys)
            }
            (Some(Node::Block(left)), None) => collect_differences(&key_path, &left, &empty, changed_keys),
            (None, Some(Node::Block(right))) => collect_differences(&key_path, &empty, &right, changed_keys),
            (Some(left), Some(right)) if values_equal(&left, &right) => {}
            _ => changed_keys.push(key_path),
        }
    }
}

/// Compares values and ignores their positions.
fn values_equal(left: &Node, right: &Node) -> bool {
    match (left, right) {
        (Node::Text(left), Node::Text(right)) => left == right,
        (Node::Number(left), Node::Number(right)) => left == right,
        (Node::Bool(left), Node::Bool(right)) => left == right,
        (Node::Null, Node::Null) => true,
        (Node::List(left), Node::List(right)) => {
            left.len() == right.len()
                && left.iter().zip(right).all(|(left, right)| values_equal(&left.node, &right.node))
        }
        (Node::Block(left), Node::Block(right)) => {
            left.len() == right.len()
                && left.iter().zip(right).all(|((name, left), (other_name, right))| {
                    name == other_name && values_equal(&left.node, &right.node)
                })
        }
        _ => false,
    }
}
