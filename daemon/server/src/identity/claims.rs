//! The claims of a workload identity, with Nomad's names.

use std::collections::BTreeMap;

use nomadd_auth::claims::interpolate;
use nomadd_model::{Allocation, AllocationId, Duration, Job, Node, ObjectId, Time, Vault, Workload};
use nomadd_state::State;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::acl::resolve;
use crate::config::Config;

const DEFAULT_NAME: &str = "default";
const DEFAULT_AUDIENCE: &str = "nomadproject.io";
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The payload of an identity.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Claims {
    /// One audience is a string, and several are a list.
    #[serde(skip_serializing_if = "Value::is_null")]
    aud: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exp: Option<i64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    extra_claims: BTreeMap<String, String>,
    iat: i64,
    #[serde(skip_serializing_if = "String::is_empty")]
    iss: String,
    jti: String,
    nbf: i64,
    pub(crate) nomad_allocation_id: AllocationId,
    nomad_job_id: String,
    nomad_namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) nomad_task: String,
    sub: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    vault_namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    vault_role: String,
    #[serde(skip)]
    ttl: Duration,
}

impl Claims {
    /// Sets the times and the ID.
    pub(super) fn with_issue_time(self, now: Time, random: [u8; 16]) -> Self {
        let exp = (self.ttl.0 > 0).then(|| now.plus(self.ttl).0 / NANOS_PER_SECOND);
        let seconds = now.0 / NANOS_PER_SECOND;
        Self { exp, iat: seconds, nbf: seconds, jti: ObjectId::from_random(random).to_string(), ..self }
    }
}

/// The claims of a task's identity, or of the group's default one if the task is empty. `None` if there is no such
/// identity.
pub(super) fn for_task(
    config: &Config,
    state: &State,
    allocation: &Allocation,
    task: &str,
    name: &str,
) -> Option<Claims> {
    let job = state.job_for_allocation(allocation)?;
    let workload = resolve::workload_for_task(state, allocation, task)?;
    let task = if task.is_empty() { None } else { Some(job.group(&allocation.task_group)?.task(task)?) };
    let identity = task.and_then(|task| {
        if name == DEFAULT_NAME {
            task.identity.as_ref()
        } else {
            task.identities.iter().find(|identity| identity.name == name)
        }
    });
    let audience = match identity {
        Some(identity) => identity.audience.clone().unwrap_or_default(),
        None if name == DEFAULT_NAME => vec![DEFAULT_AUDIENCE.to_owned()],
        None => return None,
    };
    let vault = task
        .and_then(|task| task.vault.as_ref())
        .filter(|vault| name.strip_prefix("vault_") == Some(vault_cluster(vault)));

    let namespace = state.namespace(&allocation.namespace);
    let requested_claims = identity.and_then(|identity| identity.extra_claims.as_deref()).unwrap_or_default();
    let optional_claims = namespace
        .into_iter()
        .flat_map(|namespace| &namespace.optional_extra_claims)
        .filter(|(key, _)| requested_claims.contains(key));
    let vault_identity = vault.and_then(|vault| config.identity.vaults.get(vault_cluster(vault)));
    // Later entries win, so the optional claims that a job requests cannot replace those that an operator requires.
    let templates = optional_claims
        .chain(namespace.into_iter().flat_map(|namespace| &namespace.required_extra_claims))
        .chain(vault_identity.into_iter().flat_map(|identity| &identity.extra_claims));
    let node = state.node(allocation.node_id).map(AsRef::as_ref);
    let render = |template: &String| {
        let lookup = |name: &str| {
            Some(resolve_variable(name, job, &workload, node, vault).unwrap_or_else(|| format!("${{{name}}}")))
        };
        interpolate(template, lookup).unwrap_or_else(|| template.clone())
    };
    let Workload { namespace, job_id, group, task, allocation_id } = &workload;
    Some(Claims {
        aud: match audience.as_slice() {
            [] => Value::Null,
            [single] => json!(single),
            multiple => json!(multiple),
        },
        extra_claims: templates.map(|(key, template)| (key.clone(), render(template))).collect(),
        iss: config.identity.oidc_issuer.clone(),
        nomad_allocation_id: *allocation_id,
        nomad_job_id: job_id.to_string(),
        nomad_namespace: namespace.to_string(),
        nomad_task: task.to_string(),
        sub: format!("{}:{namespace}:{job_id}:{group}:{task}:{name}", config.region),
        vault_namespace: vault.map(|vault| vault.namespace.clone()).unwrap_or_default(),
        vault_role: vault.map(|vault| vault.role.clone()).unwrap_or_default(),
        ttl: identity.map(|identity| identity.ttl).unwrap_or_default(),
        ..Claims::default()
    })
}

fn vault_cluster(vault: &Vault) -> &str {
    if vault.cluster.is_empty() { "default" } else { &vault.cluster }
}

/// The value of a `${…}` in an extra claim.
fn resolve_variable(
    name: &str,
    job: &Job,
    workload: &Workload,
    node: Option<&Node>,
    vault: Option<&Vault>,
) -> Option<String> {
    let vault_field = |field: fn(&Vault) -> &str| vault.map_or("", field).to_owned();
    Some(match name {
        "job.region" => job.region.to_string(),
        "job.namespace" => job.namespace.to_string(),
        "job.id" => workload.job_id.to_string(),
        "job.node_pool" => job.node_pool.to_string(),
        "group.name" => workload.group.to_string(),
        "task.name" => workload.task.to_string(),
        "alloc.id" => workload.allocation_id.to_string(),
        "node.id" => node?.id.to_string(),
        "node.datacenter" => node?.datacenter.to_string(),
        "node.pool" => node?.node_pool.to_string(),
        "node.class" => node?.node_class.to_string(),
        "vault.cluster" => vault_field(vault_cluster),
        "vault.namespace" => vault_field(|vault| &vault.namespace),
        "vault.role" => vault_field(|vault| &vault.role),
        other => job.meta.get(other.strip_prefix("job.meta.")?).cloned().unwrap_or_default(),
    })
}
