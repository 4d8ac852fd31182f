//! The API's handlers, one file per resource.

pub mod acl;
pub mod agent;
pub mod allocations;
pub mod client;
pub mod deployments;
pub mod evaluations;
pub mod events;
pub mod exec;
pub mod files;
pub mod host;
pub mod jobs;
pub mod journal;
pub mod keyring;
pub mod kv;
pub mod logs;
pub mod metrics;
pub mod namespaces;
pub mod node_pools;
pub mod nodes;
pub mod operator;
pub mod scaling;
pub mod search;
pub mod services;
pub mod site;
pub mod status;
pub mod system;
pub mod unimplemented;
pub mod variables;
pub mod volumes;

use nomadd_model::SharedStr;

/// Parses the paging token `NAMESPACE.ID`.
fn parse_namespaced_token(token: &str) -> Option<(SharedStr, SharedStr)> {
    token.split_once('.').map(|(namespace, id)| (namespace.into(), id.into()))
}
