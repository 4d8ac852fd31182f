//! Writes of ACL roles.

use std::collections::BTreeSet;

use nomadd_model::{AclRole, ObjectId};
use nomadd_state::{AclDelete, AclUpsert};

use super::{
    MAX_POLICIES_OR_ROLES, ValidationErrors, content_hash, delete, lock_acl_writes, random_id,
    require_authoritative_region, upsert,
};
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// Creates a role, or replaces the one with its ID.
pub async fn put_role(server: &Server, mut role: AclRole) -> EndpointResult<(u64, AclRole)> {
    require_authoritative_region(server)?;
    let mut errors = ValidationErrors::default();
    errors.check_name(&role.name);
    errors.check_description(&role.description);
    errors.push_if(role.policies.is_empty(), "at least one policy should be specified");
    errors.push_if(
        role.policies.len() > MAX_POLICIES_OR_ROLES,
        &format!("a role has at most {MAX_POLICIES_OR_ROLES} policies"),
    );
    errors.into_result("role")?;
    let mut seen = BTreeSet::new();
    role.policies.retain(|link| seen.insert(link.name.clone()));

    let (_guard, state) = lock_acl_writes(server).await?;
    let existing = state.acl_role(role.id);
    if role.id.is_some() && existing.is_none() {
        return Err(EndpointError::bad_request(format!("cannot find role {}", role.id)));
    }
    if state.acl_roles().any(|other| other.name == role.name && other.id != role.id) {
        return Err(EndpointError::bad_request(format!("role with name {} already exists", role.name)));
    }
    if let Some(link) = role.policies.iter().find(|link| state.acl_policy(&link.name).is_none()) {
        return Err(EndpointError::bad_request(format!("cannot find policy {}", link.name)));
    }
    if existing.is_none() {
        role.id = random_id()?;
    }
    role.hash = content_hash(&(&role.name, &role.description, &role.policies));
    let index = upsert(server, AclUpsert { roles: vec![role.clone()], ..AclUpsert::default() }).await?;
    Ok((index, AclRole { create_index: existing.map_or(index, |old| old.create_index), modify_index: index, ..role }))
}

/// Deletes a role. Tokens that link it lose what it granted.
pub async fn delete_role(server: &Server, id: ObjectId) -> EndpointResult<u64> {
    require_authoritative_region(server)?;
    let (_guard, state) = lock_acl_writes(server).await?;
    state.acl_role(id).ok_or_else(|| EndpointError::not_found("ACL role not found"))?;
    delete(server, AclDelete { roles: vec![id], ..AclDelete::default() }).await
}
