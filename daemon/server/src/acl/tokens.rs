//! Writes of ACL tokens.

use std::collections::BTreeSet;

use nomadd_model::{AclRoleLink, AclToken, Duration, Redacted, Time};
use nomadd_state::{AclDelete, AclUpsert, State};

use super::{
    MAX_NAME_BYTES, MAX_POLICIES_OR_ROLES, ValidationErrors, content_hash, delete, is_uuid, lock_acl_writes, random_id,
    require_authoritative_region, upsert,
};
use crate::config::AclConfig;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

pub(super) const MAX_TOKEN_NAME_BYTES: usize = 256;

/// Creates a token, or updates the one with its accessor. A new client token may specify its accessor and secret.
pub async fn put_token(server: &Server, mut token: AclToken) -> EndpointResult<(u64, AclToken)> {
    let (_guard, state) = lock_acl_writes(server).await?;
    let existing = state.acl_token(&token.accessor_id).map(AsRef::as_ref);
    if token.global || existing.is_some_and(|old| old.global) {
        require_authoritative_region(server)?;
    }
    let mut errors = check_fields(&token);
    match existing {
        Some(old) => keep_immutable_fields(&mut token, old, &mut errors),
        None => {
            assign_ids(&mut token, &state, &mut errors)?;
            set_expiry(&mut token, &server.config().acl, server.now(), &mut errors);
        }
    }
    errors.into_result("token")?;
    token.roles = resolve_role_links(&state, &token.roles)?;
    store(server, token, existing.map(|old| old.create_index)).await
}

/// Deletes a token.
pub async fn delete_token(server: &Server, accessor: &str) -> EndpointResult<u64> {
    let (_guard, state) = lock_acl_writes(server).await?;
    let token = state.acl_token(accessor);
    // An unknown token may be a global one that has not been replicated yet.
    if token.is_none_or(|token| token.global) {
        require_authoritative_region(server)?;
    }
    token.ok_or_else(|| EndpointError::bad_request(format!("Cannot delete nonexistent tokens: {accessor}")))?;
    delete(server, AclDelete { tokens: vec![accessor.into()], ..AclDelete::default() }).await
}

/// A token as the API returns it: with the current names of its roles, and without deleted roles.
pub fn with_role_names(state: &State, token: &AclToken) -> AclToken {
    let roles = token.roles.iter().filter_map(|link| state.acl_role(link.id));
    AclToken {
        roles: roles.map(|role| AclRoleLink { id: role.id, name: role.name.clone() }).collect(),
        ..token.clone()
    }
}

/// A token with a new accessor and secret, and nothing else.
pub(super) fn new_token(now: Time) -> EndpointResult<AclToken> {
    let (accessor_id, secret_id) = (random_id()?.to_string().into(), Redacted(random_id()?.to_string()));
    Ok(AclToken { accessor_id, secret_id, create_time: now, ..AclToken::default() })
}

pub(super) fn with_computed_hash(token: AclToken) -> AclToken {
    AclToken { hash: content_hash(&(&token.name, &token.kind, &token.policies, &token.roles, token.global)), ..token }
}

pub(super) async fn store(
    server: &Server,
    token: AclToken,
    create_index: Option<u64>,
) -> EndpointResult<(u64, AclToken)> {
    let token = with_computed_hash(token);
    let index = upsert(server, AclUpsert { tokens: vec![token.clone()], ..AclUpsert::default() }).await?;
    Ok((index, AclToken { create_index: create_index.unwrap_or(index), modify_index: index, ..token }))
}

fn check_fields(token: &AclToken) -> ValidationErrors {
    let mut errors = ValidationErrors::default();
    errors.push_if(token.name.len() > MAX_TOKEN_NAME_BYTES, "token name too long");
    let has_links = !token.policies.is_empty() || !token.roles.is_empty();
    match token.kind.as_str() {
        AclToken::CLIENT => errors.push_if(!has_links, "client token missing policies or roles"),
        AclToken::MANAGEMENT => {
            errors.push_if(has_links, "management token cannot be associated with policies or roles")
        }
        _ => errors.push("token type must be client or management"),
    }
    let has_too_many = token.policies.len().max(token.roles.len()) > MAX_POLICIES_OR_ROLES;
    errors.push_if(
        has_too_many,
        &format!("a token has at most {MAX_POLICIES_OR_ROLES} policies and {MAX_POLICIES_OR_ROLES} roles"),
    );
    errors.push_if(token.policies.iter().any(|name| name.len() > MAX_NAME_BYTES), "policy name too long");
    errors
}

/// An update may repeat the fields that cannot change, or leave them out.
fn keep_immutable_fields(token: &mut AclToken, old: &AclToken, errors: &mut ValidationErrors) {
    errors.push_if(token.global != old.global, "cannot toggle global mode");
    let ttl_differs = token.expiration_ttl.0.0 != 0 && token.expiration_ttl != old.expiration_ttl;
    errors.push_if(ttl_differs, "cannot update expiration TTL");
    let time = token.expiration_time.filter(|time| *time != Time::default());
    errors.push_if(time.is_some() && time != old.expiration_time, "cannot update expiration time");
    errors.push_if(!token.secret_id.is_empty() && token.secret_id != old.secret_id, "cannot update secret ID");
    token.secret_id = old.secret_id.clone();
    token.create_time = old.create_time;
    token.expiration_ttl = old.expiration_ttl;
    token.expiration_time = old.expiration_time;
}

fn assign_ids(token: &mut AclToken, state: &State, errors: &mut ValidationErrors) -> EndpointResult<()> {
    match (token.accessor_id.is_empty(), token.secret_id.is_empty()) {
        (true, true) => {
            let fresh = new_token(Time::default())?;
            (token.accessor_id, token.secret_id) = (fresh.accessor_id, fresh.secret_id);
        }
        (false, true) => return Err(EndpointError::not_found(format!("cannot find token {}", token.accessor_id))),
        (true, false) => errors.push("a token with a given secret ID needs an accessor ID too"),
        (false, false) => {
            errors.push_if(token.is_management(), "only a client token may be created with given IDs");
            let are_uuids = is_uuid(&token.accessor_id) && is_uuid(&token.secret_id);
            errors.push_if(!are_uuids, "accessor ID and secret ID must be UUIDs");
            // Accessors are not secret, so no secret may equal one.
            let is_taken = token.accessor_id == *token.secret_id.as_str()
                || state.acl_token(&token.secret_id).is_some()
                || state.acl_token_by_secret(&token.secret_id).is_some()
                || state.acl_token_by_secret(&token.accessor_id).is_some();
            errors.push_if(
                is_taken,
                "accessor ID and secret ID must differ from each other and from those of other tokens",
            );
        }
    }
    Ok(())
}

fn set_expiry(token: &mut AclToken, config: &AclConfig, now: Time, errors: &mut ValidationErrors) {
    token.create_time = now;
    let ttl = token.expiration_ttl.0;
    if ttl < Duration::default() {
        return errors.push(format!("token expiration TTL '{ttl}' should not be negative"));
    }
    let requested = token.expiration_time.filter(|time| *time != Time::default());
    token.expiration_time = requested.or_else(|| (ttl.0 > 0).then(|| now.plus(ttl)));
    let Some(lifetime) = token.expiration_time.map(|time| time.since(now)) else { return };
    let (min, max) = (config.min_token_ttl, config.max_token_ttl);
    if lifetime < Duration::default() {
        errors.push("expiration time cannot be before create time");
    } else if lifetime > max {
        errors.push(format!("expiration time cannot be more than {max} in the future (was {lifetime})"));
    } else if lifetime < min {
        errors.push(format!("expiration time cannot be less than {min} in the future (was {lifetime})"));
    }
}

/// Finds each role by its ID, or by its name if the link has no ID.
fn resolve_role_links(state: &State, links: &[AclRoleLink]) -> EndpointResult<Vec<AclRoleLink>> {
    let (mut linked, mut seen) = (Vec::new(), BTreeSet::new());
    for link in links {
        let (role, reference) = if link.id.is_some() {
            (state.acl_role(link.id), link.id.to_string())
        } else {
            (state.acl_roles().find(|role| role.name == link.name), link.name.to_string())
        };
        let role = role.ok_or_else(|| EndpointError::bad_request(format!("cannot find role {reference}")))?;
        if seen.insert(role.id) {
            linked.push(AclRoleLink { id: role.id, name: role.name.clone() });
        }
    }
    Ok(linked)
}
