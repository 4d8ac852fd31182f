//! A cache of compiled ACLs, keyed by their policies, so that a request does not parse policies.
//!
//! A `Grant` is what a token or workload identity resolves to: its policies, or the reason why it is rejected.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use nomadd_model::{AclPolicy, Grant, Workload};

use crate::Acl;

/// The cache is cleared when it reaches this many entries.
const MAX_ENTRIES: usize = 1024;

/// Whether the token is a management token, whether it is rejected, the workload's names, and each policy's name and
/// modify index.
type Key = (bool, bool, Option<[nomadd_model::SharedStr; 4]>, Vec<(nomadd_model::SharedStr, u64)>);

#[derive(Debug)]
struct Entry {
    /// Compared on each hit, because a restored snapshot can contain different rules under the same name and index.
    policies: Vec<Arc<AclPolicy>>,
    acl: Arc<Acl>,
    id: u64,
}

/// A bounded cache in front of [`Acl::compile`].
#[derive(Debug, Default)]
pub struct AclCache(Mutex<(BTreeMap<Key, Entry>, u64)>);

impl AclCache {
    /// Returns the compiled ACL of a grant.
    pub fn get(&self, grant: &Grant) -> Arc<Acl> {
        self.get_with_id(grant).1
    }

    /// Returns the compiled ACL of a grant and an ID that is unique within this cache, for use in response cache keys.
    pub fn get_with_id(&self, grant: &Grant) -> (u64, Arc<Acl>) {
        let workload_names = |Workload { namespace, job_id, group, task, allocation_id: _ }: &Workload| {
            [namespace, job_id, group, task].map(Clone::clone)
        };
        let versions = grant.policies.iter().map(|policy| (policy.name.clone(), policy.modify_index)).collect();
        let key = (grant.management, grant.refusal.is_some(), grant.workload.as_ref().map(workload_names), versions);
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let same_rules = |(a, b): (&Arc<AclPolicy>, &Arc<AclPolicy>)| Arc::ptr_eq(a, b) || a.rules == b.rules;
        if let Some(entry) =
            lock().0.get(&key).filter(|entry| entry.policies.iter().zip(&grant.policies).all(same_rules))
        {
            return (entry.id, Arc::clone(&entry.acl));
        }
        // Allocations of one task share an entry, so it must not name one of them.
        let workload =
            grant.workload.clone().map(|workload| Workload { allocation_id: Default::default(), ..workload });
        let acl = Arc::new(Acl::compile(&Grant { workload, ..grant.clone() }));
        let (entries, last_id) = &mut *lock();
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        *last_id += 1;
        entries.insert(key, Entry { policies: grant.policies.clone(), acl: Arc::clone(&acl), id: *last_id });
        (*last_id, acl)
    }
}
