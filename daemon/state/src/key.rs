//! The key of a job, variable or volume: its namespace and ID.
//!
//! `JobKeyRef` allows lookups by borrowed strings, without allocating.

use std::cmp::Ordering;
use std::fmt;

use equivalent::{Comparable, Equivalent};
use nomadd_model::{Text, api_struct};

api_struct! {
    /// Names a job, or anything else that has an ID within a namespace: a variable, a volume.
    #[derive(Eq, PartialOrd, Ord, Hash)]
    pub struct JobKey {
        pub namespace: Text = "Namespace",
        pub id: Text = "ID",
    }
}

impl JobKey {
    /// Creates a key that shares the given strings.
    pub fn new(namespace: &Text, id: &Text) -> Self {
        Self { namespace: namespace.clone(), id: id.clone() }
    }
}

impl fmt::Display for JobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.id)
    }
}

/// A borrowed key.
#[derive(Clone, Copy)]
pub(crate) struct JobKeyRef<'a>(pub &'a str, pub &'a str);

impl Equivalent<JobKey> for JobKeyRef<'_> {
    fn equivalent(&self, key: &JobKey) -> bool {
        self.compare(key) == Ordering::Equal
    }
}

impl Comparable<JobKey> for JobKeyRef<'_> {
    fn compare(&self, key: &JobKey) -> Ordering {
        self.0.cmp(key.namespace.as_str()).then_with(|| self.1.cmp(key.id.as_str()))
    }
}
