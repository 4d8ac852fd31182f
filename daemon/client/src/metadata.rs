//! The node's metadata: static values from the configuration, and dynamic changes made through the API.
//!
//! A change is persisted before it takes effect. Then the node registers again, so that constraints see it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use nomadd_model::{Node, Text};
use tokio::sync::watch;

use crate::config::ClientConfig;
use crate::node::NodeHandle;
pub use crate::store::Changes;
use crate::store::{Store, StoreError};

/// The size limit of all dynamic keys and values.
const MAX_BYTES: usize = 65_536;

/// Why metadata was not changed.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The request has no changes.
    #[error("missing required Meta object")]
    Nothing,
    /// A key is empty.
    #[error("metadata keys must not be empty")]
    EmptyKey,
    /// A key is not a valid identifier, so no constraint could refer to it.
    #[error("{0:?} is invalid; metadata keys must be valid dotted hcl identifiers")]
    Key(String),
    /// The size limit is exceeded.
    #[error("the dynamic node metadata would be {0} bytes; {MAX_BYTES} are allowed")]
    LimitExceeded(usize),
    /// The change cannot be persisted.
    #[error("failed to apply dynamic node metadata")]
    Store(#[from] StoreError),
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    Stopping,
}

impl MetadataError {
    /// Whether the request is at fault, not this node.
    pub const fn is_bad_request(&self) -> bool {
        matches!(self, Self::Nothing | Self::EmptyKey | Self::Key(_) | Self::LimitExceeded(_))
    }
}

/// All metadata of a node, and where it comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The effective metadata.
    pub all: BTreeMap<Text, Text>,
    /// The dynamic changes.
    pub dynamic: Changes,
    /// The static metadata from the configuration.
    pub fixed: BTreeMap<Text, Text>,
}

/// The dynamic metadata, and the trigger for registering the node again.
#[derive(Debug)]
pub struct DynamicMetadata {
    changes: Mutex<Changes>,
    changed: watch::Sender<u64>,
}

impl DynamicMetadata {
    /// Loads the persisted changes.
    pub fn restore(store: &Store) -> Result<Self, StoreError> {
        Ok(Self { changes: Mutex::new(store.metadata()?), changed: watch::Sender::new(0) })
    }

    /// Applies the changes on top of the node's static metadata.
    pub fn apply_to(&self, node: &mut Node) {
        let changes = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        node.meta = overlay(std::mem::take(&mut node.meta), &changes);
    }

    /// Makes the node register again, because its fingerprint has changed.
    pub fn request_registration(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    /// The counter that makes the node register again when it is incremented.
    pub fn registration_due(&self) -> watch::Sender<u64> {
        self.changed.clone()
    }

    /// Notifies whenever the node must register again.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// The static, dynamic and effective metadata.
    pub fn read(&self, config: &ClientConfig) -> Metadata {
        view(config, &self.changes.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets keys, or unsets them with `None`. Blocks until the change is persisted.
    pub fn change(
        &self,
        config: &ClientConfig,
        store: &Store,
        node: &NodeHandle,
        requested: Changes,
    ) -> Result<Metadata, MetadataError> {
        check(&requested)?;
        let mut changes = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        let next = merged(&changes, requested, &fixed(config));
        let size = next.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, |value| value.len())).sum();
        if size > MAX_BYTES {
            return Err(MetadataError::LimitExceeded(size));
        }
        store.put_metadata(&next)?;
        *changes = next;
        let view = view(config, &changes);
        node.change(|node| node.meta.clone_from(&view.all));
        self.request_registration();
        Ok(view)
    }
}

fn view(config: &ClientConfig, changes: &Changes) -> Metadata {
    let fixed = fixed(config);
    Metadata { all: overlay(fixed.clone(), changes), dynamic: changes.clone(), fixed }
}

fn fixed(config: &ClientConfig) -> BTreeMap<Text, Text> {
    config.meta.iter().map(|(key, value)| (Text::from(key), Text::from(value))).collect()
}

fn overlay(mut meta: BTreeMap<Text, Text>, changes: &Changes) -> BTreeMap<Text, Text> {
    for (key, value) in changes {
        match value {
            Some(value) => meta.insert(key.clone(), value.clone()),
            None => meta.remove(key),
        };
    }
    meta
}

/// Merges new changes into the existing ones. Unsetting a key that is only dynamic removes its entry.
fn merged(changes: &Changes, requested: Changes, fixed: &BTreeMap<Text, Text>) -> Changes {
    let mut next = changes.clone();
    next.extend(requested);
    next.retain(|key, value| value.is_some() || fixed.contains_key(key));
    next
}

fn check(requested: &Changes) -> Result<(), MetadataError> {
    if requested.is_empty() {
        return Err(MetadataError::Nothing);
    }
    for key in requested.keys() {
        if key.is_empty() {
            return Err(MetadataError::EmptyKey);
        }
        if !key.split('.').all(is_identifier) {
            return Err(MetadataError::Key(key.to_string()));
        }
    }
    Ok(())
}

/// Whether a segment of a key is an HCL identifier.
fn is_identifier(word: &str) -> bool {
    let mut letters = word.chars();
    letters.next().is_some_and(|first| first.is_alphabetic() || first == '_')
        && letters.all(|letter| letter.is_alphanumeric() || matches!(letter, '_' | '-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(pairs: &[(&str, &str)]) -> BTreeMap<Text, Text> {
        pairs.iter().map(|(key, value)| (Text::from(*key), Text::from(*value))).collect()
    }

    fn changes(pairs: &[(&str, Option<&str>)]) -> Changes {
        pairs.iter().map(|(key, value)| (Text::from(*key), value.map(Text::from))).collect()
    }

    #[test]
    fn changes_override_the_configuration_and_can_be_unset() {
        let fixed = meta(&[("rack", "r1"), ("zone", "a")]);
        let first = merged(&Changes::new(), changes(&[("rack", Some("r9")), ("tier", Some("gold"))]), &fixed);
        assert_eq!(overlay(fixed.clone(), &first), meta(&[("rack", "r9"), ("tier", "gold"), ("zone", "a")]));
        let second = merged(&first, changes(&[("rack", None), ("tier", None)]), &fixed);
        assert_eq!(second, changes(&[("rack", None)]), "unsetting a dynamic-only key removes its entry");
        assert_eq!(overlay(fixed.clone(), &second), meta(&[("zone", "a")]));
        let third = merged(&second, changes(&[("rack", Some("r1"))]), &fixed);
        assert_eq!(overlay(fixed, &third), meta(&[("rack", "r1"), ("zone", "a")]));
    }

    #[test]
    fn keys_are_what_a_constraint_can_name() {
        for (key, fine) in
            [("rack", true), ("a.b-c._d", true), ("größe", true), ("1a", false), ("a b", false), ("a..b", false)]
        {
            assert_eq!(check(&changes(&[(key, None)])).is_ok(), fine, "{key}");
        }
        let text = |requested: &[(&str, Option<&str>)]| check(&changes(requested)).unwrap_err().to_string();
        assert_eq!(text(&[]), "missing required Meta object");
        assert_eq!(text(&[("", Some("x"))]), "metadata keys must not be empty");
        assert_eq!(text(&[("-", Some("x"))]), "\"-\" is invalid; metadata keys must be valid dotted hcl identifiers");
    }
}
