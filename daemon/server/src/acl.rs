//! ACL objects and their writes. The HTTP layer authorises callers, and [`Server::resolve_token`] identifies them.
//!
//! The leader validates each write against the state under one lock, so the state machine only stores it. Policies,
//! roles, auth methods, binding rules and global tokens are written in the authoritative region and replicated to the
//! others.

mod auth_methods;
mod binding_rules;
mod bootstrap;
pub(crate) mod expiry;
mod login;
mod one_time;
mod policies;
pub(crate) mod replication;
pub(crate) mod resolve;
mod roles;
mod tokens;

use std::sync::Arc;

use nomadd_acl::AclCache;
use nomadd_model::{Bytes, ObjectId};
use nomadd_state::{AclDelete, AclUpsert, Command, State};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::Serialize;
use tokio::sync::{Mutex, MutexGuard};

use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

pub use auth_methods::{delete_auth_method, put_auth_method, redacted_auth_method};
pub use binding_rules::{delete_binding_rule, put_binding_rule};
pub use bootstrap::bootstrap;
pub use login::{login, oidc_auth_url, oidc_complete_auth};
pub use one_time::{create_one_time_token, exchange_one_time_token};
pub use policies::{delete_policy, put_policy};
pub use roles::{delete_role, put_role};
pub use tokens::{delete_token, put_token, with_role_names};

/// The status of a write that belongs to the authoritative region. The error's message is that region's name.
pub const MISDIRECTED_REQUEST: u16 = 421;

const MAX_NAME_BYTES: usize = 128;
const MAX_DESCRIPTION_BYTES: usize = 256;
/// The maximum number of policies of a role, and of policies or roles of a token.
const MAX_POLICIES_OR_ROLES: usize = 1024;

/// A server's in-memory ACL state.
#[derive(Debug, Default)]
pub(crate) struct AclState {
    write_lock: Mutex<()>,
    pub(crate) rules_cache: AclCache,
}

/// Returns Nomad's error if ACLs are disabled.
pub fn require_acls_enabled(server: &Server) -> EndpointResult<()> {
    if server.config().acl.enabled { Ok(()) } else { Err(EndpointError::bad_request("ACL support disabled")) }
}

/// The authoritative region, unless it is this server's own.
pub(crate) fn remote_authoritative_region(server: &Server) -> Option<&str> {
    let config = server.config();
    Some(config.acl.authoritative_region.as_str()).filter(|region| !region.is_empty() && config.region != *region)
}

fn require_authoritative_region(server: &Server) -> EndpointResult<()> {
    require_acls_enabled(server)?;
    remote_authoritative_region(server).map_or(Ok(()), |region| Err(EndpointError::new(MISDIRECTED_REQUEST, region)))
}

/// Locks out other ACL writes, and returns a state that contains all earlier ones.
async fn lock_acl_writes(server: &Server) -> EndpointResult<(MutexGuard<'_, ()>, Arc<State>)> {
    require_acls_enabled(server)?;
    let guard = server.acl().write_lock.lock().await;
    server.read_barrier().await?;
    Ok((guard, server.state()))
}

async fn upsert(server: &Server, objects: AclUpsert) -> EndpointResult<u64> {
    Ok(server.commit(Command::AclUpsert(objects)).await?.index)
}

async fn delete(server: &Server, objects: AclDelete) -> EndpointResult<u64> {
    Ok(server.commit(Command::AclDelete(objects)).await?.index)
}

/// Uses the system's random source, because these IDs include secrets and the runtime's random source is predictable.
fn random_id() -> EndpointResult<ObjectId> {
    let mut bytes = [0; 16];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| EndpointError::server_error("the system's random source failed"))?;
    Ok(ObjectId::from_random(bytes))
}

fn is_uuid(text: &str) -> bool {
    text.len() == 36 && text.parse::<ObjectId>().is_ok_and(ObjectId::is_some)
}

/// The `Hash` of an object, over the fields that a user sets, secrets excepted.
fn content_hash(fields: &impl Serialize) -> Bytes {
    Bytes(digest(&SHA256, &rmp_serde::to_vec(fields).unwrap_or_default()).as_ref().to_vec())
}

/// The reasons why an object is invalid.
#[derive(Default)]
struct ValidationErrors(Vec<String>);

impl ValidationErrors {
    fn push(&mut self, message: impl Into<String>) {
        self.0.push(message.into());
    }

    fn push_if(&mut self, condition: bool, message: &str) {
        if condition {
            self.push(message);
        }
    }

    fn check_name(&mut self, name: &str) {
        if !is_valid_name(name) {
            let truncated: String = name.chars().take(MAX_NAME_BYTES).collect();
            self.push(format!("invalid name '{truncated}': use 1 to {MAX_NAME_BYTES} letters, digits and dashes"));
        }
    }

    fn check_description(&mut self, description: &str) {
        if description.len() > MAX_DESCRIPTION_BYTES {
            self.push(format!("description longer than {MAX_DESCRIPTION_BYTES}"));
        }
    }

    /// Builds Nomad's error, which numbers the object because Nomad's RPC takes several.
    fn into_result(self, kind: &str) -> EndpointResult<()> {
        self.into_result_with_prefix(&format!("{kind} 0 invalid"))
    }

    fn into_result_with_prefix(self, prefix: &str) -> EndpointResult<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let count = if self.0.len() == 1 { "1 error".to_owned() } else { format!("{} errors", self.0.len()) };
        Err(EndpointError::bad_request(format!("{prefix}: {count} occurred:\n\t* {}\n\n", self.0.join("\n\t* "))))
    }
}

fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}
