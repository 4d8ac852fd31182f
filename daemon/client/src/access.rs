//! Authorises a task's reads of the node's cache of services, variables and KV entries, which all tasks share.
//!
//! A task's *grant* is the set of ACL policies of its workload identity. While ACLs are off, servers send a grant that
//! allows everything. Services are open to every workload.

use std::sync::Arc;

use nomadd_acl::{AccessLevel, Acl, VariableCapability};
use nomadd_discovery::{Cache, Watch};
use nomadd_model::{AllocationId, SharedStr, SubscriptionKey, SubscriptionValue};

/// The prefix of a denial's text.
pub(crate) const DENIAL_PREFIX: &str = "permission to read";

/// The cache as one task may read it. The grant is subscribed to with the first key that needs it.
pub(crate) struct TaskAccess {
    cache: Cache,
    grant_key: SubscriptionKey,
    grant: Option<Watch>,
}

/// The outcome of a read.
#[derive(Debug, PartialEq)]
pub(crate) enum ReadOutcome {
    /// The value or the grant has not arrived.
    Pending,
    /// The task lacks this permission.
    Denied(String),
    /// The part of the value that the task may see.
    Value(Arc<SubscriptionValue>),
}

impl TaskAccess {
    pub fn new(cache: &Cache, allocation: AllocationId, task: &SharedStr) -> Self {
        Self {
            cache: cache.clone(),
            grant_key: SubscriptionKey::Workload { allocation, task: task.clone() },
            grant: None,
        }
    }

    /// Subscribes to a key. Its values must pass [`authorize`].
    pub fn watch(&mut self, key: SubscriptionKey) -> Watch {
        if requires_grant(&key) && self.grant.is_none() {
            self.grant = Some(self.cache.watch(self.grant_key.clone()));
        }
        self.cache.watch(key)
    }

    pub fn has_grant(&self) -> bool {
        self.grant.as_ref().is_some_and(|watch| watch.current().is_some())
    }

    /// The task's rules, once they have arrived. Marks them as seen by [`Self::changed`].
    pub fn acl(&mut self) -> Option<Acl> {
        Some(Acl::compile(self.grant.as_mut()?.current_and_mark_seen()?.grant.as_deref()?))
    }

    /// Waits for a grant that [`Self::acl`] has not seen. It is cancel-safe.
    pub async fn changed(&mut self) {
        match &mut self.grant {
            Some(watch) => watch.changed().await,
            None => std::future::pending().await,
        }
    }

    /// Ends the subscription to the grant.
    pub fn unsubscribe_from_grant(&mut self) {
        self.grant = None;
    }
}

fn requires_grant(key: &SubscriptionKey) -> bool {
    use SubscriptionKey::{ConsulCatalog, ConsulService, ConsulServices, Node, Nodes, NomadService, NomadServices};
    let is_service = matches!(
        key,
        ConsulService { .. } | ConsulServices | ConsulCatalog | NomadService { .. } | NomadServices { .. }
    );
    !is_service && !matches!(key, Nodes | Node { .. })
}

/// Decides what a task sees of a value.
pub(crate) fn authorize(
    acl: Option<&Acl>,
    key: &SubscriptionKey,
    value: Option<Arc<SubscriptionValue>>,
) -> ReadOutcome {
    let value_or_pending =
        |value: Option<Arc<SubscriptionValue>>| value.map_or(ReadOutcome::Pending, ReadOutcome::Value);
    let denied =
        |resource: String| ReadOutcome::Denied(format!("{DENIAL_PREFIX} {resource} (attach an ACL policy to the job)"));
    if !requires_grant(key) {
        return value_or_pending(value);
    }
    let Some(acl) = acl else { return ReadOutcome::Pending };
    let may_read = |key: &str| acl.allows_kv(key, AccessLevel::Read);
    match key {
        SubscriptionKey::Variable { namespace, path }
            if !acl.allows_variable(namespace, path, VariableCapability::Read) =>
        {
            denied(format!("the variable {path}@{namespace}"))
        }
        SubscriptionKey::Kv { key } if !may_read(without_datacenter(key)) => denied(format!("the key {key}")),
        SubscriptionKey::Variable { .. } | SubscriptionKey::Kv { .. } => value_or_pending(value),
        SubscriptionKey::Variables { namespace, .. } if !acl.allows_any_variable(namespace) => {
            ReadOutcome::Value(Arc::default())
        }
        SubscriptionKey::Variables { .. } => value_or_pending(value.map(|mut value| {
            let variables = &mut Arc::make_mut(&mut value).variables;
            variables
                .retain(|variable| acl.allows_variable(&variable.namespace, &variable.path, VariableCapability::List));
            value
        })),
        SubscriptionKey::KvTree { prefix } => {
            // An empty listing in place of a denial would empty the file of a running task when ACLs are turned on.
            let prefix = without_datacenter(prefix);
            if !may_read(prefix) && !may_read(&format!("{prefix}/")) {
                return denied(format!("the keys below {prefix}"));
            }
            value_or_pending(value.map(|mut value| {
                Arc::make_mut(&mut value).entries.retain(|entry| may_read(&entry.key));
                value
            }))
        }
        _ => denied("grants".to_owned()),
    }
}

fn without_datacenter(name: &str) -> &str {
    name.split_once('@').map_or(name, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use nomadd_model::{AclPolicy, Grant, KvEntry, Workload};

    use super::*;

    fn acl(rules: &str) -> Acl {
        let workload = Workload { namespace: "default".into(), job_id: "web".into(), ..Workload::default() };
        let policy =
            (!rules.is_empty()).then(|| Arc::new(AclPolicy { rules: rules.to_owned(), ..AclPolicy::default() }));
        Acl::compile(&Grant { workload: Some(workload), policies: Vec::from_iter(policy), ..Grant::default() })
    }

    #[test]
    fn cached_value_still_requires_the_readers_grant() {
        let variable = |path: &str| SubscriptionKey::Variable { namespace: "default".into(), path: path.into() };
        let (acl, cached) = (acl(""), Some(Arc::default()));
        assert!(matches!(authorize(Some(&acl), &variable("nomad/jobs/web"), cached.clone()), ReadOutcome::Value(_)));
        assert!(matches!(authorize(Some(&acl), &variable("nomad/jobs/db"), cached.clone()), ReadOutcome::Denied(_)));
        assert_eq!(authorize(None, &variable("nomad/jobs/web"), cached.clone()), ReadOutcome::Pending);
        assert!(matches!(authorize(None, &SubscriptionKey::ConsulServices, cached), ReadOutcome::Value(_)));
    }

    #[test]
    fn kv_listing_is_filtered_or_denied_but_never_silently_empty() {
        let entries = ["app/a", "app/hidden"].map(|key| KvEntry { key: key.into(), ..KvEntry::default() }).into();
        let (key, value) = (
            SubscriptionKey::KvTree { prefix: "app".into() },
            Some(Arc::new(SubscriptionValue { entries, ..SubscriptionValue::default() })),
        );
        assert!(matches!(authorize(Some(&acl("")), &key, value.clone()), ReadOutcome::Denied(_)));
        let partial_acl = acl("kv \"app/*\" { policy = \"read\" }\nkv \"app/hidden\" { policy = \"deny\" }");
        assert!(
            matches!(authorize(Some(&partial_acl), &key, value), ReadOutcome::Value(value) if value.entries.len() == 1)
        );
    }
}
