//! Node pool writes and deletions, with Nomad's rules and messages. The HTTP layer serves lists and reads from the
//! state.

use nomadd_model::{Duration, JobStatus, NodePool, SharedStr};
use nomadd_state::{Command, NodePoolDelete, NodePoolUpsert, State};

use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::namespaces::MAX_DESCRIPTION_BYTES;
use crate::server::Server;

/// The default TTL of the identities of a pool's nodes.
const DEFAULT_IDENTITY_TTL: Duration = Duration::from_secs(24 * 3600);

/// Writes node pools; returns the index.
pub async fn upsert(server: &Server, _caller: &Caller, mut pools: Vec<NodePool>) -> EndpointResult<u64> {
    if pools.is_empty() {
        return Err(EndpointError::bad_request("must specify at least one node pool"));
    }
    for pool in &mut pools {
        let problems = validate(pool);
        if !problems.is_empty() {
            let text = nomadd_admission::format_errors(&problems);
            return Err(EndpointError::bad_request(format!("invalid node pool {:?}: {text}", pool.name)));
        }
        if is_built_in(&pool.name) {
            return Err(EndpointError::server_error(format!("modifying node pool {:?} is not allowed", pool.name)));
        }
        if pool.node_identity_ttl.0 == 0 {
            pool.node_identity_ttl = DEFAULT_IDENTITY_TTL;
        }
    }
    Ok(server.commit(Command::NodePoolUpsert(NodePoolUpsert { pools })).await?.index)
}

/// Deletes node pools, all or none; returns the index.
pub async fn delete(server: &Server, _caller: &Caller, names: Vec<SharedStr>) -> EndpointResult<u64> {
    if names.is_empty() {
        return Err(EndpointError::bad_request("must specify node pools names to delete"));
    }
    let state = server.state();
    let region = &server.config().region;
    let mut problems = Vec::new();
    for name in &names {
        if name.is_empty() {
            return Err(EndpointError::bad_request("node pool name is empty"));
        }
        let in_region = |objects: &str| format!("node pool {name:?} has {objects} in regions: [{region}]");
        if has_non_terminal_jobs(&state, name) {
            problems.push(in_region("non-terminal jobs"));
        }
        if state.nodes().any(|node| node.node_pool == *name) {
            problems.push(in_region("nodes"));
        }
    }
    if !problems.is_empty() {
        return Err(EndpointError::server_error(nomadd_admission::format_errors(&problems)));
    }
    for name in &names {
        if is_built_in(name) {
            return Err(EndpointError::server_error(format!("deleting node pool {name:?} is not allowed")));
        }
        if state.node_pool(name).is_none() {
            return Err(EndpointError::server_error(format!("node pool {name:?} not found")));
        }
    }
    Ok(server.commit(Command::NodePoolDelete(NodePoolDelete { names })).await?.index)
}

/// Whether a node pool name is valid: at most 128 letters, digits, dashes and underscores.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=128).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Checks that a node may register in this pool.
pub(crate) fn check_node_may_register(name: &str) -> Result<(), String> {
    if name == "all" {
        return Err("node is not allowed to register in node pool \"all\"".to_owned());
    }
    if !is_valid_name(name) {
        return Err(format!("invalid node pool: {}", invalid_name_message(name)));
    }
    Ok(())
}

fn invalid_name_message(name: &str) -> String {
    format!("invalid name {name:?}, must match regex ^[a-zA-Z0-9-_]{{1,128}}$")
}

fn is_built_in(name: &str) -> bool {
    matches!(name, "all" | "default")
}

fn has_non_terminal_jobs(state: &State, pool: &str) -> bool {
    state.jobs().any(|job| job.node_pool == pool && job.status != JobStatus::Dead)
}

fn validate(pool: &NodePool) -> Vec<String> {
    let NodePool {
        create_index: _,
        description,
        meta: _,
        modify_index: _,
        name,
        node_identity_ttl,
        scheduler_configuration,
    } = pool;
    let mut problems = Vec::new();
    if !is_valid_name(name) {
        problems.push(invalid_name_message(name));
    }
    if description.len() > MAX_DESCRIPTION_BYTES {
        problems.push(format!("description longer than {MAX_DESCRIPTION_BYTES}"));
    }
    if node_identity_ttl.0 < 0 {
        problems.push("node identity TTL must not be negative".to_owned());
    }
    if let Some(scheduler) = scheduler_configuration {
        let algorithm = scheduler.scheduler_algorithm.as_str();
        if !matches!(algorithm, "" | "binpack" | "spread") {
            problems.push(format!("invalid scheduler algorithm {algorithm:?}; it must be binpack or spread"));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use nomadd_model::NodePoolSchedulerConfiguration;

    use super::*;

    #[test]
    fn a_pool_needs_a_valid_name_and_a_known_algorithm() {
        let valid = NodePool { name: "gpu_1".into(), ..NodePool::default() };
        assert_eq!(validate(&valid), [] as [String; 0]);
        let scheduler = |algorithm: &str| NodePool {
            scheduler_configuration: Some(NodePoolSchedulerConfiguration {
                scheduler_algorithm: algorithm.into(),
                ..NodePoolSchedulerConfiguration::default()
            }),
            ..valid.clone()
        };
        assert_eq!(validate(&scheduler("spread")), [] as [String; 0]);
        for (invalid, expected) in [
            (NodePool { name: "bad name".into(), ..valid.clone() }, "must match regex"),
            (NodePool { description: "d".repeat(257), ..valid.clone() }, "longer than 256"),
            (scheduler("random"), "\"random\""),
        ] {
            let problems = validate(&invalid);
            assert!(problems.len() == 1 && problems[0].contains(expected), "{problems:?} / {expected}");
        }
        assert!(
            check_node_may_register("all").is_err()
                && check_node_may_register("a b").is_err()
                && check_node_may_register("gpu").is_ok()
        );
    }
}
