//! The node's metadata: static values from the configuration, and dynamic changes made through the API.
//!
//! A change is persisted before it takes effect. Then the node registers again, so that constraints see it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use nomadd_model::{Node, SharedStr};
use tokio::sync::watch;

use crate::config::ClientConfig;
use crate::node::NodeHandle;
pub use crate::store::MetadataChanges;
use crate::store::{Store, StoreError};

/// The size limit of all dynamic keys and values.
const MAX_BYTES: usize = 65_536;

/// Why metadata was not changed.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The request has no changes.
    #[error("missing required Meta object")]
    NoChanges,
    /// A key is empty.
    #[error("metadata keys must not be empty")]
    EmptyKey,
    /// A key is not a valid identifier, so no constraint could refer to it.
    #[error("{0:?} is invalid; metadata keys must be valid dotted hcl identifiers")]
    InvalidKey(String),
    /// The size limit is exceeded.
    #[error("the dynamic node metadata would be {0} bytes; {MAX_BYTES} are allowed")]
    LimitExceeded(usize),
    /// The change cannot be persisted.
    #[error("failed to apply dynamic node metadata")]
    Store(#[from] StoreError),
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

impl MetadataError {
    /// Whether the request is at fault, not this node.
    pub const fn is_bad_request(&self) -> bool {
        matches!(self, Self::NoChanges | Self::EmptyKey | Self::InvalidKey(_) | Self::LimitExceeded(_))
    }
}

/// All metadata of a node, and where it comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The effective metadata.
    pub effective: BTreeMap<SharedStr, SharedStr>,
    /// The dynamic changes.
    pub dynamic: MetadataChanges,
    /// The static metadata from the configuration.
    pub configured: BTreeMap<SharedStr, SharedStr>,
}

/// The dynamic metadata, and the trigger for registering the node again.
#[derive(Debug)]
pub struct DynamicMetadata {
    changes: Mutex<MetadataChanges>,
    registration_requests: watch::Sender<u64>,
}

impl DynamicMetadata {
    /// Loads the persisted changes.
    pub fn restore(store: &Store) -> Result<Self, StoreError> {
        Ok(Self { changes: Mutex::new(store.metadata()?), registration_requests: watch::Sender::new(0) })
    }

    /// Applies the changes on top of the node's static metadata.
    pub fn apply_to(&self, node: &mut Node) {
        let changes = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        node.meta = overlay(std::mem::take(&mut node.meta), &changes);
    }

    /// Makes the node register again, because its fingerprint has changed.
    pub fn request_registration(&self) {
        self.registration_requests.send_modify(|count| *count += 1);
    }

    /// The counter that makes the node register again when it is incremented.
    pub fn registration_trigger(&self) -> watch::Sender<u64> {
        self.registration_requests.clone()
    }

    /// Notifies whenever the node must register again.
    pub fn registration_requests(&self) -> watch::Receiver<u64> {
        self.registration_requests.subscribe()
    }

    /// The static, dynamic and effective metadata.
    pub fn read(&self, config: &ClientConfig) -> Metadata {
        build_metadata(config, &self.changes.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets keys, or unsets them with `None`. Blocks until the change is persisted.
    pub fn change(
        &self,
        config: &ClientConfig,
        store: &Store,
        node: &NodeHandle,
        requested: MetadataChanges,
    ) -> Result<Metadata, MetadataError> {
        validate(&requested)?;
        let mut changes = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        let next = merge_changes(&changes, requested, &configured_meta(config));
        let size = next.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, |value| value.len())).sum();
        if size > MAX_BYTES {
            return Err(MetadataError::LimitExceeded(size));
        }
        store.put_metadata(&next)?;
        *changes = next;
        let metadata = build_metadata(config, &changes);
        node.change(|node| node.meta.clone_from(&metadata.effective));
        self.request_registration();
        Ok(metadata)
    }
}

fn build_metadata(config: &ClientConfig, changes: &MetadataChanges) -> Metadata {
    let configured = configured_meta(config);
    Metadata { effective: overlay(configured.clone(), changes), dynamic: changes.clone(), configured }
}

fn configured_meta(config: &ClientConfig) -> BTreeMap<SharedStr, SharedStr> {
    config.meta.iter().map(|(key, value)| (SharedStr::from(key), SharedStr::from(value))).collect()
}

fn overlay(mut meta: BTreeMap<SharedStr, SharedStr>, changes: &MetadataChanges) -> BTreeMap<SharedStr, SharedStr> {
    for (key, value) in changes {
        match value {
            Some(value) => meta.insert(key.clone(), value.clone()),
            None => meta.remove(key),
        };
    }
    meta
}

/// Merges new changes into the existing ones. Unsetting a key that is only dynamic removes its entry.
fn merge_changes(
    changes: &MetadataChanges,
    requested: MetadataChanges,
    configured: &BTreeMap<SharedStr, SharedStr>,
) -> MetadataChanges {
    let mut next = changes.clone();
    next.extend(requested);
    next.retain(|key, value| value.is_some() || configured.contains_key(key));
    next
}

fn validate(requested: &MetadataChanges) -> Result<(), MetadataError> {
    if requested.is_empty() {
        return Err(MetadataError::NoChanges);
    }
    for key in requested.keys() {
        if key.is_empty() {
            return Err(MetadataError::EmptyKey);
        }
        if !key.split('.').all(is_identifier) {
            return Err(MetadataError::InvalidKey(key.to_string()));
        }
    }
    Ok(())
}

/// Whether a segment of a key is an HCL identifier.
fn is_identifier(segment: &str) -> bool {
    let mut chars = segment.chars();
    chars.next().is_some_and(|first| first.is_alphabetic() || first == '_')
        && chars.all(|character| character.is_alphanumeric() || matches!(character, '_' | '-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(pairs: &[(&str, &str)]) -> BTreeMap<SharedStr, SharedStr> {
        pairs.iter().map(|(key, value)| (SharedStr::from(*key), SharedStr::from(*value))).collect()
    }

    fn changes(pairs: &[(&str, Option<&str>)]) -> MetadataChanges {
        pairs.iter().map(|(key, value)| (SharedStr::from(*key), value.map(SharedStr::from))).collect()
    }

    #[test]
    fn changes_override_the_configuration_and_can_be_unset() {
        let configured = meta(&[("rack", "r1"), ("zone", "a")]);
        let first = merge_changes(
            &MetadataChanges::new(),
            changes(&[("rack", Some("r9")), ("tier", Some("gold"))]),
            &configured,
        );
        assert_eq!(overlay(configured.clone(), &first), meta(&[("rack", "r9"), ("tier", "gold"), ("zone", "a")]));
        let second = merge_changes(&first, changes(&[("rack", None), ("tier", None)]), &configured);
        assert_eq!(second, changes(&[("rack", None)]), "unsetting a dynamic-only key removes its entry");
        assert_eq!(overlay(configured.clone(), &second), meta(&[("zone", "a")]));
        let third = merge_changes(&second, changes(&[("rack", Some("r1"))]), &configured);
        assert_eq!(overlay(configured, &third), meta(&[("rack", "r1"), ("zone", "a")]));
    }

    #[test]
    fn keys_must_be_dotted_hcl_identifiers() {
        for (key, is_valid) in
            [("rack", true), ("a.b-c._d", true), ("größe", true), ("1a", false), ("a b", false), ("a..b", false)]
        {
            assert_eq!(validate(&changes(&[(key, None)])).is_ok(), is_valid, "{key}");
        }
        let error_message = |requested: &[(&str, Option<&str>)]| validate(&changes(requested)).unwrap_err().to_string();
        assert_eq!(error_message(&[]), "missing required Meta object");
        assert_eq!(error_message(&[("", Some("x"))]), "metadata keys must not be empty");
        assert_eq!(
            error_message(&[("-", Some("x"))]),
            "\"-\" is invalid; metadata keys must be valid dotted hcl identifiers"
        );
    }
}
