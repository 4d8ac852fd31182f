//! Validates a task's `identity`, `vault` and `secret` blocks, and adds the identity that `vault` implies.

use std::collections::BTreeSet;

use nomadd_model::spec::{Secret, WorkloadIdentity};
use nomadd_model::{Duration, Job, Task, Vault};
use serde_json::Value;

use crate::AdmissionContext;
use crate::problems::Problems;
use crate::template::exceeds_parent_levels;

/// The servers' configuration of an enabled Vault cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VaultCluster {
    /// The identity for tasks that define none for this cluster. If absent, they get the audience `vault.io` and a TTL
    /// of an hour.
    pub default_identity: Option<WorkloadIdentity>,
}

pub(crate) fn check(task: &Task, context: &AdmissionContext<'_>) -> Problems {
    let mut problems = Problems::default();
    let mut names = BTreeSet::new();
    for identity in task.identity.iter().chain(&task.identities) {
        let name = &identity.name;
        problems.push_nested(format_args!("Identity {name:?} is invalid"), check_identity(identity));
        if !names.insert(name) {
            problems.push(format!("Duplicate identities named {name:?} found"));
        }
    }
    if let Some(vault) = &task.vault {
        problems.push_nested(
            format_args!("Vault validation failed"),
            check_change_mode(&vault.change_mode, &vault.change_signal),
        );
        if context.cluster_lookup.vault(cluster_name(vault)).is_none() {
            problems.push(format!(
                "Vault {:?} not enabled but used in the job: add a vault block with enabled = true to the agents' configuration",
                cluster_name(vault)
            ));
        }
    }
    let mut names = BTreeSet::new();
    for secret in &task.secrets {
        let name = &secret.name;
        problems.push_nested(format_args!("Secret {name:?} is invalid"), check_secret(secret, task));
        if !names.insert(name) {
            problems.push(format!("Duplicate secret {name:?} found"));
        }
    }
    problems
}

fn cluster_name(vault: &Vault) -> &str {
    if vault.cluster.is_empty() { "default" } else { &vault.cluster }
}

fn is_valid_name(name: &str, punctuation: &[u8]) -> bool {
    (1..=128).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

fn check_identity(identity: &WorkloadIdentity) -> Problems {
    let WorkloadIdentity { name, audience, change_signal, file, filepath, service_name, ttl, .. } = identity;
    let mut problems = check_change_mode(&identity.change_mode, change_signal);
    problems.push_if(!is_valid_name(name, b"-_"), "invalid name: use 1 to 128 letters, digits, dashes and underscores");
    problems.push_if(
        !change_signal.is_empty() && identity.change_mode != "signal",
        "can only use change_signal with change_mode \"signal\"",
    );
    problems.push_if(audience.iter().flatten().any(String::is_empty), "an empty string is an invalid audience");
    problems.push_if(ttl.0 < 0, "ttl must be >= 0");
    problems.push_if(
        ttl.0 > 0 && name == "default",
        "ttl for default identity not yet supported; give the identity a name",
    );
    problems.push_if(!filepath.is_empty() && !file, "file parameter must be true in order to specify filepath");
    problems.push_if(exceeds_parent_levels(filepath, 0), "filepath escapes the task directory");
    problems.push_if(!service_name.is_empty(), "service_name is for the identity of a service, not of a task");
    problems
}

fn check_change_mode(mode: &str, signal: &str) -> Problems {
    let mut problems = Problems::default();
    match mode {
        "" | "noop" | "restart" => {}
        "signal" => {
            problems.push_if(signal.is_empty(), "change_signal must be specified when using change_mode \"signal\"")
        }
        _ => problems.push(format!("invalid change_mode {mode:?}; use noop, restart or signal")),
    }
    problems
}

fn check_secret(Secret { name, provider, path, config, env }: &Secret, task: &Task) -> Problems {
    let mut problems = Problems::default();
    problems.push_if(!is_valid_name(name, b"_"), "invalid name: use 1 to 128 letters, digits and underscores");
    problems.push_if(path.is_empty(), "secret path cannot be empty");
    let allowed_config_key = match provider.as_str() {
        "nomad" => "namespace",
        "vault" => "engine",
        _ => {
            problems.push(format!("provider {provider:?} is not supported; use nomad or vault"));
            return problems;
        }
    };
    problems.push_if(provider == "vault" && task.vault.is_none(), "provider vault needs a vault block in the task");
    problems.push_if(env.iter().flatten().next().is_some(), "env is only for secret plugins, which are not supported");
    for (key, value) in config.iter().flatten() {
        match (key == allowed_config_key, value) {
            (true, Value::String(engine)) if key == "engine" && !matches!(engine.as_str(), "kv" | "kv_v2") => {
                problems.push(format!("invalid engine {engine:?}; use kv or kv_v2"));
            }
            (true, Value::String(_)) => {}
            _ => problems
                .push(format!("invalid config {key:?}; provider {provider} takes the string {allowed_config_key}")),
        }
    }
    problems
}

/// Warnings about a task's identities and Vault policies.
pub(crate) fn warnings(task: &Task) -> Vec<String> {
    let expires_in_env =
        |identity: &&WorkloadIdentity| identity.env && identity.ttl.0 > 0 && identity.change_mode != "restart";
    let expiry_warnings = task.identities.iter().filter(expires_in_env).map(|identity| {
        format!(
            "identity {:?} expires, and a running task does not see the new one in its environment; use file = true or change_mode = \"restart\"",
            identity.name
        )
    });
    let policies = task.vault.iter().filter(|vault| !vault.policies.is_empty()).map(|_| {
        "policies in the vault block has no effect: the task logs in with its workload identity, and the Vault role gives the policies"
            .to_owned()
    });
    expiry_warnings.chain(policies).collect()
}

/// Gives each task with a `vault` block the identity that it logs in with, unless it has one.
pub(crate) fn add_vault_identities(job: &mut Job, context: &AdmissionContext<'_>) {
    for task in job.task_groups.iter_mut().flat_map(|group| &mut group.tasks) {
        let Some(cluster) = task.vault.as_ref().map(cluster_name) else { continue };
        let name = format!("vault_{cluster}");
        if task.identities.iter().all(|identity| identity.name != name) {
            let configured = context.cluster_lookup.vault(cluster).and_then(|vault| vault.default_identity);
            let identity = configured.unwrap_or_else(|| WorkloadIdentity {
                audience: Some(vec!["vault.io".into()]),
                ttl: Duration::from_secs(3600),
                ..WorkloadIdentity::default()
            });
            task.identities.push(WorkloadIdentity { name, ..identity });
        }
    }
}
