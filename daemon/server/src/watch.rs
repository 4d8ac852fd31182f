//! Subscriptions to services, nodes, variables, KV and grants (the resolved permissions of an ACL token or a task): the
//! data behind templates, DNS, Consul's catalog API and the access control of client agents. A `SubscriptionKey` names
//! what is subscribed to. With ACLs on, a node gets only the secrets that one of its tasks may read.

use std::sync::Arc;

use nomadd_acl::{AccessLevel, Acl, VariableCapability};
use nomadd_model::{Grant, NodeId, SubscriptionKey, SubscriptionValue, Variable, VariableMetadata};
use nomadd_raft::Watcher;
use nomadd_state::{State, Table, WatchKey};
use ring::digest::{SHA256, digest};
use tokio::sync::mpsc;

use crate::acl::resolve;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;
use crate::{kv, variables};

/// Follows the value of one key in this server's state.
#[derive(Debug)]
pub struct Subscription {
    server: Server,
    key: SubscriptionKey,
    /// The node whose tasks limit what is sent, if there is a limit.
    limiting_node: Option<NodeId>,
    watcher: Watcher,
    /// The key's index at the last read, and the ACL rules that filtered it.
    last_read: Option<(u64, Vec<Arc<Acl>>)>,
    /// The hash of the last value, without its index. A copy of the value would cost too much with many subscribers.
    last_sent_hash: Option<Vec<u8>>,
}

impl Subscription {
    /// Subscribes to a key for this agent, which authorises each use of the value itself.
    pub fn new(server: Server, key: SubscriptionKey) -> Self {
        Self::open(server, None, key)
    }

    /// Subscribes to a key for an authenticated node.
    pub(crate) fn for_node(server: Server, node: NodeId, key: SubscriptionKey) -> EndpointResult<Self> {
        let denied = |reason: String| EndpointError::new(403, format!("Permission denied: node {node} {reason}"));
        let state = server.state();
        let is_limited = server.config().acl.enabled && is_encrypted(&key);
        match &key {
            SubscriptionKey::Workload { allocation, .. }
                if state.allocation(*allocation).is_some_and(|stored| stored.node_id != node) =>
            {
                Err(denied(format!("does not run allocation {allocation}")))
            }
            SubscriptionKey::Variable { path: name, .. } | SubscriptionKey::Kv { key: name }
                if is_limited && !may_read(&resolve::rules_for_node(&server, &state, node), &key) =>
            {
                Err(denied(format!("runs no task that may read {name:?}")))
            }
            _ => Ok(Self::open(server, is_limited.then_some(node), key)),
        }
    }

    fn open(server: Server, limiting_node: Option<NodeId>, key: SubscriptionKey) -> Self {
        let mut keys = match &key {
            SubscriptionKey::Token { secret } => resolve::watch_keys(&server.state(), secret),
            key => WatchKey::for_subscription_key(key),
        };
        if is_encrypted(&key) {
            // A value becomes readable when its root key is replicated to this server.
            keys.push(WatchKey::Table(Table::RootKeys));
        }
        if let Some(limiting_node) = limiting_node {
            keys.extend([WatchKey::NodeAllocations(limiting_node), WatchKey::Table(Table::AclPolicies)]);
        }
        Self { watcher: server.watch(keys), server, key, limiting_node, last_read: None, last_sent_hash: None }
    }

    /// The current value at the first call, and then each value that differs from the one before. A value that cannot
    /// be decrypted, or may no longer be read, is not reported as missing: the subscriber keeps what it has.
    /// Cancel-safe.
    pub async fn next(&mut self) -> SubscriptionValue {
        loop {
            match self.read_change() {
                Ok(Some(value)) => return value,
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "a subscription waits for a root key"),
            }
            self.watcher.changed().await;
        }
    }

    fn read_change(&mut self) -> EndpointResult<Option<SubscriptionValue>> {
        let state = self.server.state();
        let is_grant = matches!(self.key, SubscriptionKey::Token { .. } | SubscriptionKey::Workload { .. });
        let index = if is_grant { state.index().max(1) } else { state.subscription_index(&self.key) };
        let last_rules = self.last_read.as_ref().filter(|(read_index, _)| *read_index == index).map(|(_, rules)| rules);
        let is_filtered = self.limiting_node.is_some()
            && matches!(self.key, SubscriptionKey::Variables { .. } | SubscriptionKey::KvTree { .. });
        if last_rules.is_some() && !is_filtered {
            return Ok(None);
        }
        let rules =
            self.limiting_node.map(|node| resolve::rules_for_node(&self.server, &state, node)).unwrap_or_default();
        let is_same = |last: &Vec<Arc<Acl>>| last.iter().map(Arc::as_ptr).eq(rules.iter().map(Arc::as_ptr));
        if last_rules.is_some_and(is_same) || (self.limiting_node.is_some() && !may_read(&rules, &self.key)) {
            return Ok(None);
        }
        let value = SubscriptionValue { index: 0, ..self.read_value(&state, &rules)? };
        self.last_read = Some((index, rules));
        let hash = rmp_serde::to_vec(&value).ok().map(|bytes| digest(&SHA256, &bytes).as_ref().to_vec());
        if hash.is_some() && hash == self.last_sent_hash {
            return Ok(None);
        }
        self.last_sent_hash = hash;
        Ok(Some(SubscriptionValue { index, ..value }))
    }

    /// Locks are left out, because the ID of a lock is its holder's credential.
    fn read_value(&self, state: &State, rules: &[Arc<Acl>]) -> EndpointResult<SubscriptionValue> {
        let server = &self.server;
        let allows = |check: &dyn Fn(&Acl) -> bool| self.limiting_node.is_none() || rules.iter().any(|acl| check(acl));
        let mut value = SubscriptionValue::default();
        match &self.key {
            SubscriptionKey::Variable { namespace, path } => {
                value.variable = variables::read_decrypted(server, state, namespace, path)?
                    .map(|found| Variable { lock: None, ..found });
            }
            SubscriptionKey::Variables { namespace, prefix } => {
                let found = state.variables_by_prefix(namespace, prefix).map(|stored| &stored.meta);
                let found = found.filter(|meta| {
                    allows(&|acl| acl.allows_variable(&meta.namespace, &meta.path, VariableCapability::List))
                });
                value.variables = found.map(|meta| VariableMetadata { lock: None, ..meta.clone() }).collect();
            }
            SubscriptionKey::Kv { key } => value.entries.extend(kv::read(server, state, key)?),
            SubscriptionKey::KvTree { prefix } => {
                value.entries =
                    kv::list(server, state, prefix, |key| allows(&|acl| acl.allows_kv(key, AccessLevel::Read)))?;
            }
            SubscriptionKey::Token { secret } => {
                value.grant = Some(Arc::new(resolve::grant_for_secret(server, state, secret)))
            }
            SubscriptionKey::Workload { allocation, task } if server.config().acl.enabled => {
                value.grant = Some(Arc::new(resolve::grant_for_workload(state, *allocation, task)));
            }
            SubscriptionKey::Workload { .. } => {
                value.grant = Some(Arc::new(Grant { management: true, ..Grant::default() }))
            }
            key => value = state.subscription_value(key).unwrap_or_default(),
        }
        Ok(value)
    }
}

fn is_encrypted(key: &SubscriptionKey) -> bool {
    matches!(
        key,
        SubscriptionKey::Variable { .. }
            | SubscriptionKey::Variables { .. }
            | SubscriptionKey::Kv { .. }
            | SubscriptionKey::KvTree { .. }
    )
}

/// Whether the rules of any of a node's tasks allow reading a single value. Lists are filtered instead.
fn may_read(rules: &[Arc<Acl>], key: &SubscriptionKey) -> bool {
    match key {
        SubscriptionKey::Variable { namespace, path } => {
            rules.iter().any(|acl| acl.allows_variable(namespace, path, VariableCapability::Read))
        }
        SubscriptionKey::Kv { key } => rules.iter().any(|acl| acl.allows_kv(key, AccessLevel::Read)),
        _ => true,
    }
}

/// Pushes a key's values to a node until it disconnects. A slow node skips values and gets the newest.
pub(crate) async fn push(mut subscription: Subscription, updates: mpsc::Sender<Vec<u8>>) {
    while let Ok(permit) = updates.reserve().await {
        let value = tokio::select! {
            value = subscription.next() => value,
            () = updates.closed() => return,
        };
        match nomadd_rpc::encode(&value) {
            Ok(message) => permit.send(message),
            Err(error) => tracing::error!(key = ?subscription.key, %error, "failed to send a value to a node"),
        }
    }
}
