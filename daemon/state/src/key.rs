//! The key of a job, variable or volume: its namespace and ID.
//!
//! `NamespacedKeyRef` allows lookups by borrowed strings, without allocating.

use std::cmp::Ordering;
use std::fmt;

use equivalent::{Comparable, Equivalent};
use nomadd_model::{SharedStr, api_struct};

api_struct! {
    /// Names a job, or anything else that has an ID within a namespace: a variable, a volume.
    #[derive(Eq, PartialOrd, Ord, Hash)]
    pub struct NamespacedKey {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
    }
}

impl NamespacedKey {
    /// Creates a key that shares the given strings.
    pub fn new(namespace: &SharedStr, id: &SharedStr) -> Self {
        Self { namespace: namespace.clone(), id: id.clone() }
    }
}

impl fmt::Display for NamespacedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.id)
    }
}

/// A borrowed key.
#[derive(Clone, Copy)]
pub(crate) struct NamespacedKeyRef<'a>(pub &'a str, pub &'a str);

impl Equivalent<NamespacedKey> for NamespacedKeyRef<'_> {
    fn equivalent(&self, key: &NamespacedKey) -> bool {
        self.compare(key) == Ordering::Equal
    }
}

impl Comparable<NamespacedKey> for NamespacedKeyRef<'_> {
    fn compare(&self, key: &NamespacedKey) -> Ordering {
        self.0.cmp(key.namespace.as_str()).then_with(|| self.1.cmp(key.id.as_str()))
    }
}
