//! Namespace writes and deletions, with Nomad's rules and messages. The HTTP layer serves lists and reads from the
//! state.

use nomadd_model::{Namespace, SharedStr};
use nomadd_state::{Command, NamespaceDelete, NamespaceUpsert, State};

use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// Extra claims go into every workload identity (a JWT) of the namespace, which must fit into an HTTP header.
const MAX_EXTRA_CLAIM_BYTES: usize = 8 << 10;

/// The longest description of a namespace or node pool, in bytes.
pub(crate) const MAX_DESCRIPTION_BYTES: usize = 256;

/// Writes namespaces; returns the index.
pub async fn upsert(server: &Server, _caller: &Caller, namespaces: Vec<Namespace>) -> EndpointResult<u64> {
    if namespaces.is_empty() {
        return Err(EndpointError::bad_request("must specify at least one namespace"));
    }
    for namespace in &namespaces {
        let problems = validate(namespace);
        if !problems.is_empty() {
            let text = nomadd_admission::format_errors(&problems);
            return Err(EndpointError::server_error(format!("Invalid namespace {:?}: {text}", namespace.name)));
        }
    }
    Ok(server.commit(Command::NamespaceUpsert(NamespaceUpsert { namespaces })).await?.index)
}

/// Deletes namespaces, all or none; returns the index.
pub async fn delete(server: &Server, _caller: &Caller, names: Vec<SharedStr>) -> EndpointResult<u64> {
    if names.is_empty() {
        return Err(EndpointError::bad_request("must specify at least one namespace to delete"));
    }
    if names.iter().any(|name| name == "default") {
        return Err(EndpointError::server_error("can not delete default namespace"));
    }
    let state = server.state();
    let region = &server.config().region;
    let mut problems = Vec::new();
    for name in &names {
        if state.namespace(name).is_none() {
            return Err(EndpointError::server_error(format!("namespace {name:?} not found")));
        }
        let in_region = |objects: &str| format!("namespace {name:?} has {objects} in regions: [{region}]");
        if has_non_terminal_jobs(&state, name) {
            problems.push(in_region("non-terminal jobs"));
        }
        if has_non_terminal_allocations(&state, name) {
            problems.push(in_region("non-terminal allocations"));
        }
    }
    if !problems.is_empty() {
        return Err(EndpointError::server_error(nomadd_admission::format_errors(&problems)));
    }
    Ok(server.commit(Command::NamespaceDelete(NamespaceDelete { names })).await?.index)
}

fn has_non_terminal_jobs(state: &State, namespace: &str) -> bool {
    state.jobs_in_namespace(namespace).any(|job| job.status != nomadd_model::JobStatus::Dead)
}

fn has_non_terminal_allocations(state: &State, namespace: &str) -> bool {
    // This includes allocations of purged jobs. A full scan is acceptable, because deletions are rare.
    state.allocations().any(|allocation| allocation.namespace == namespace && !allocation.client_status.is_terminal())
}

/// Whether a namespace name is valid: at most 128 letters, digits and dashes.
fn is_valid_name(name: &str) -> bool {
    (1..=128).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

fn validate(namespace: &Namespace) -> Vec<String> {
    let Namespace {
        // Capabilities are enforced at job admission; driver and network mode names are not known here.
        capabilities: _,
        consul_configuration,
        create_index: _,
        description,
        meta: _,
        modify_index: _,
        name,
        node_pool_configuration,
        optional_extra_claims,
        quota,
        required_extra_claims,
        vault_configuration,
    } = namespace;
    let mut problems = Vec::new();
    if !is_valid_name(name) {
        problems.push(format!("invalid name {name:?}. Must match regex ^[a-zA-Z0-9-]{{1,128}}$"));
    }
    if description.len() > MAX_DESCRIPTION_BYTES {
        problems.push(format!("description longer than {MAX_DESCRIPTION_BYTES}"));
    }
    if let Some(pools) = node_pool_configuration {
        let default_pool = [&pools.default].into_iter().filter(|name| !name.is_empty());
        for pool in default_pool.filter(|name| !crate::node_pools::is_valid_name(name)) {
            problems.push(format!("invalid node pool configuration: invalid default node pool name {pool:?}"));
        }
        if pools.allowed.is_some() && !pools.denied.is_empty() {
            problems.push("invalid node pool configuration: allowed and denied cannot be used together".to_owned());
        }
        if !pools.default.is_empty() && pools.denied.iter().any(|glob| nomadd_admission::glob(glob, &pools.default)) {
            problems.push(format!("invalid node pool configuration: the default {:?} is denied", pools.default));
        }
    }
    if !quota.is_empty() {
        problems.push(format!("quotas are not supported: quota {quota:?} would not be enforced"));
    }
    if vault_configuration.is_some() {
        problems.push("a vault block is not supported: each task names its Vault cluster itself".to_owned());
    }
    if consul_configuration.is_some() {
        problems.push("a consul block is not supported: an agent has at most one Consul cluster".to_owned());
    }
    let claims = required_extra_claims.iter().chain(optional_extra_claims);
    if claims.map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_EXTRA_CLAIM_BYTES {
        problems.push(format!("extra claims may have at most {MAX_EXTRA_CLAIM_BYTES} bytes in all"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use nomadd_model::NamespaceNodePoolConfiguration;

    use super::*;

    #[test]
    fn unsupported_settings_are_rejected_by_name() {
        let valid = Namespace { name: "team-a".into(), ..Namespace::default() };
        assert_eq!(validate(&valid), [] as [String; 0]);
        let pools = |default: &str, allowed: Option<&[&str]>, denied: &[&str]| Namespace {
            node_pool_configuration: Some(NamespaceNodePoolConfiguration {
                default: default.into(),
                allowed: allowed.map(|list| list.iter().map(ToString::to_string).collect()),
                denied: denied.iter().map(ToString::to_string).collect(),
            }),
            ..valid.clone()
        };
        assert_eq!(validate(&pools("gpu", Some(&["arm*"]), &[])), [] as [String; 0]);
        for (invalid, expected) in [
            (Namespace { name: "bad name".into(), ..valid.clone() }, "Must match regex"),
            (Namespace { name: "a".repeat(129), ..valid.clone() }, "Must match regex"),
            (Namespace { description: "d".repeat(257), ..valid.clone() }, "longer than 256"),
            (Namespace { quota: "q".into(), ..valid.clone() }, "quota \"q\""),
            (pools("", Some(&[]), &["gpu"]), "cannot be used together"),
            (pools("gpu", None, &["g*"]), "\"gpu\" is denied"),
            (pools("bad pool", None, &[]), "\"bad pool\""),
        ] {
            let problems = validate(&invalid);
            assert!(problems.len() == 1 && problems[0].contains(expected), "{problems:?} / {expected}");
        }
    }
}
