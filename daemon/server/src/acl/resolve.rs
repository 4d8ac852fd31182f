//! Resolves a secret to its grant: the policies and identity of its holder. The secret is a token's secret ID, a
//! workload identity, a node's credential, or empty.
//!
//! Resolving takes a few lookups in this server's state, so there is no cache that could miss a deleted token. Compiled
//! rules are cached by the versions of their policies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_acl::Acl;
use nomadd_model::{
    ANONYMOUS, AclToken, Allocation, AllocationId, Grant, NodeId, SecretId, Time, TokenRefusal, Workload,
};
use nomadd_state::{State, Table, WatchKey};

use crate::error::{EndpointError, EndpointResult};
use crate::identity;
use crate::server::Server;

/// A client agent's own calls carry `node:ID:SECRET`, with the secret in hexadecimal.
const NODE_PREFIX: &str = "node:";

impl Server {
    /// Returns the current grant of a secret. An empty secret is the anonymous token, which may do everything while
    /// ACLs are disabled. Any other secret is checked even then, because the Task API always requires one.
    pub fn resolve_token(&self, secret: &str) -> Arc<Grant> {
        Arc::new(grant_for_secret(self, &self.state(), secret))
    }
}

pub(crate) fn grant_for_secret(server: &Server, state: &State, secret: &str) -> Grant {
    let grant = if secret.is_empty() {
        let policies = state.acl_policy(ANONYMOUS).cloned().into_iter().collect();
        Grant { accessor_id: ANONYMOUS.into(), management: !server.config().acl.enabled, policies, ..Grant::default() }
    } else if let Some(token) = state.acl_token_by_secret(secret) {
        grant_for_token(state, token)
    } else if let Some(credential) = secret.strip_prefix(NODE_PREFIX) {
        let node = parse_node(credential).filter(|(id, secret)| state.node_secret(*id) == Some(*secret));
        node.map_or(Grant::refused(TokenRefusal::NotFound), |(id, _)| Grant { node: Some(id), ..Grant::default() })
    } else if !secret.contains('.') {
        Grant::refused(TokenRefusal::NotFound)
    } else if let Some(claims) = identity::verify(state, secret) {
        let expires_at = claims.exp.map(|seconds| Time(seconds.saturating_mul(1_000_000_000)));
        Grant { expires_at, ..grant_for_workload(state, claims.nomad_allocation_id, &claims.nomad_task) }
    } else {
        Grant::refused(TokenRefusal::Invalid)
    };
    grant.refusal_at(server.now()).map_or(grant, Grant::refused)
}

/// The grant of a task. It lasts until the client reports the allocation as terminal, so that poststop tasks still have
/// it.
pub(crate) fn grant_for_workload(state: &State, allocation: AllocationId, task: &str) -> Grant {
    let live = state.allocation(allocation).filter(|found| !found.client_status.is_terminal());
    match live.and_then(|allocation| workload_for_task(state, allocation, task)) {
        Some(workload) => with_attached_policies(state, workload),
        None => Grant::refused(TokenRefusal::AllocationEnded),
    }
}

/// The workload (namespace, job, group and task) that policies are attached to. A child job uses its parent's ID,
/// because its own is not known when policies are written.
pub(crate) fn workload_for_task(state: &State, allocation: &Allocation, task: &str) -> Option<Workload> {
    let job = state.job_for_allocation(allocation)?;
    Some(Workload {
        namespace: allocation.namespace.clone(),
        job_id: if job.parent_id.is_empty() { &job.id } else { &job.parent_id }.clone(),
        group: allocation.task_group.clone(),
        task: task.into(),
        allocation_id: allocation.id,
    })
}

/// The rules of the holder of a secret, or the 403 for it.
pub(crate) fn rules_for_secret(server: &Server, state: &State, secret: &str) -> EndpointResult<Arc<Acl>> {
    let grant = grant_for_secret(server, state, if server.config().acl.enabled { secret } else { "" });
    match grant.refusal {
        Some(refusal) => Err(EndpointError::new(403, refusal.message())),
        None => Ok(server.acl().rules_cache.get(&grant)),
    }
}

/// The rules of each distinct task, and of its group, that a node runs.
pub(crate) fn rules_for_node(server: &Server, state: &State, node: NodeId) -> Vec<Arc<Acl>> {
    let mut seen = BTreeSet::new();
    let mut rules = Vec::new();
    for allocation in state.allocations_by_node(node).filter(|found| !found.client_status.is_terminal()) {
        let Some(group) = state.job_for_allocation(allocation).and_then(|job| job.group(&allocation.task_group)) else {
            continue;
        };
        let names = group.tasks.iter().map(|task| &*task.name).chain([""]);
        for workload in names.filter_map(|task| workload_for_task(state, allocation, task)) {
            if seen.insert([&workload.namespace, &workload.job_id, &workload.group, &workload.task].map(Clone::clone)) {
                rules.push(server.acl().rules_cache.get(&with_attached_policies(state, workload)));
            }
        }
    }
    rules
}

/// The keys to watch in order to notice every change of a secret's grant.
pub(crate) fn watch_keys(state: &State, secret: &str) -> Vec<WatchKey> {
    let mut keys = vec![WatchKey::Table(Table::AclPolicies)];
    if let Some(credential) = secret.strip_prefix(NODE_PREFIX) {
        keys.extend(parse_node(credential).map(|(id, _)| WatchKey::Node(id)));
    } else if secret.contains('.') {
        keys.push(WatchKey::Table(Table::RootKeys));
        keys.extend(identity::verify(state, secret).map(|claims| WatchKey::Allocation(claims.nomad_allocation_id)));
    } else {
        keys.extend([Table::AclTokens, Table::AclRoles].map(WatchKey::Table));
    }
    keys
}

fn with_attached_policies(state: &State, workload: Workload) -> Grant {
    let attached =
        state.acl_policies().filter(|policy| policy.job_acl.as_ref().is_some_and(|job_acl| job_acl.matches(&workload)));
    Grant { policies: attached.cloned().collect(), workload: Some(workload), ..Grant::default() }
}

fn grant_for_token(state: &State, token: &AclToken) -> Grant {
    let roles: Vec<_> = token.roles.iter().filter_map(|link| state.acl_role(link.id)).collect();
    let names = token.policies.iter().chain(roles.iter().flat_map(|role| role.policies.iter().map(|link| &link.name)));
    let policies: BTreeMap<_, _> = names.filter_map(|name| Some((name, state.acl_policy(name)?))).collect();
    Grant {
        accessor_id: token.accessor_id.clone(),
        management: token.is_management(),
        policies: policies.into_values().cloned().collect(),
        roles: roles.iter().map(|role| role.id).collect(),
        expires_at: token.expiration_time,
        ..Grant::default()
    }
}

fn parse_node(credential: &str) -> Option<(NodeId, SecretId)> {
    let (id, secret) = credential.split_once(':')?;
    let secret = SecretId(u128::from_str_radix(secret, 16).ok()?.to_be_bytes());
    Some((id.parse().ok()?, secret)).filter(|_| !secret.is_none())
}
