//! Writes binding rules, and applies them to a login.

use std::collections::BTreeSet;

use nomadd_auth::claims::{MappedClaims, interpolate};
use nomadd_filter::Filter;
use nomadd_model::{AclAuthMethod, AclBindingRule, ObjectId, SharedStr};
use nomadd_state::{AclDelete, AclUpsert, State};

use super::{
    ValidationErrors, content_hash, delete, is_valid_name, lock_acl_writes, random_id, require_authoritative_region,
    upsert,
};
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

const ROLE: &str = "role";
const POLICY: &str = "policy";
const MANAGEMENT: &str = "management";

/// The permissions that an auth method's rules grant to one login.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Bindings {
    pub(super) management: bool,
    pub(super) policies: BTreeSet<SharedStr>,
    pub(super) roles: BTreeSet<ObjectId>,
}

/// Creates a binding rule, or updates the one with its ID. An update keeps the method, type and name that it leaves
/// empty.
pub async fn put_binding_rule(server: &Server, mut rule: AclBindingRule) -> EndpointResult<(u64, AclBindingRule)> {
    require_authoritative_region(server)?;
    let (_guard, state) = lock_acl_writes(server).await?;
    let existing = state.acl_binding_rule(rule.id);
    match existing {
        Some(old) => merge(&mut rule, old)?,
        None if rule.id.is_some() => {
            return Err(EndpointError::bad_request(format!("cannot find binding rule {}", rule.id)));
        }
        None => rule.id = random_id()?,
    }
    let mut errors = ValidationErrors::default();
    errors.push_if(rule.auth_method.is_empty(), "auth method is missing");
    errors.into_result("binding rule")?;
    let method = state.acl_auth_method(&rule.auth_method);
    let method =
        method.ok_or_else(|| EndpointError::bad_request(format!("ACL auth method {} not found", rule.auth_method)))?;
    validate(&rule, method).into_result("binding rule")?;
    rule.modify_time = server.now();
    rule.create_time = existing.map_or(rule.modify_time, |old| old.create_time);
    rule.hash = content_hash(&(&rule.description, &rule.auth_method, &rule.selector, &rule.bind_type, &rule.bind_name));
    let index = upsert(server, AclUpsert { binding_rules: vec![rule.clone()], ..AclUpsert::default() }).await?;
    let create_index = existing.map_or(index, |old| old.create_index);
    Ok((index, AclBindingRule { create_index, modify_index: index, ..rule }))
}

/// Deletes a binding rule.
pub async fn delete_binding_rule(server: &Server, id: ObjectId) -> EndpointResult<u64> {
    require_authoritative_region(server)?;
    let (_guard, state) = lock_acl_writes(server).await?;
    state.acl_binding_rule(id).ok_or_else(|| EndpointError::not_found("ACL binding rule not found"))?;
    delete(server, AclDelete { binding_rules: vec![id], ..AclDelete::default() }).await
}

/// Applies every rule of a method whose selector matches. A selector that cannot be evaluated does not match, and a
/// name that no role or policy has is skipped.
pub(super) fn apply_binding_rules(state: &State, method: &str, claims: &MappedClaims) -> Bindings {
    let data = serde_json::json!(claims);
    let matches = |selector: &str| {
        selector.trim().is_empty() || Filter::parse(selector).and_then(|filter| filter.matches(&data)).unwrap_or(false)
    };
    let mut bindings = Bindings::default();
    for rule in state.acl_binding_rules().filter(|rule| rule.auth_method == *method && matches(&rule.selector)) {
        let name = interpolate(&rule.bind_name, |name| claims.lookup(name)).unwrap_or_default();
        match rule.bind_type.as_str() {
            MANAGEMENT => return Bindings { management: true, ..Bindings::default() },
            ROLE => bindings.roles.extend(state.acl_roles().find(|role| *role.name == *name).map(|role| role.id)),
            _ => bindings.policies.extend(state.acl_policy(&name).map(|policy| policy.name.clone())),
        }
    }
    bindings
}

fn merge(rule: &mut AclBindingRule, old: &AclBindingRule) -> EndpointResult<()> {
    if !rule.auth_method.is_empty() && rule.auth_method != old.auth_method {
        return Err(EndpointError::bad_request("cannot update auth method for binding rule, create a new rule"));
    }
    rule.auth_method = old.auth_method.clone();
    if rule.bind_type.is_empty() {
        rule.bind_type = old.bind_type.clone();
    }
    if rule.bind_name.is_empty() && rule.bind_type != MANAGEMENT {
        rule.bind_name.clone_from(&old.bind_name);
    }
    Ok(())
}

fn validate(rule: &AclBindingRule, method: &AclAuthMethod) -> ValidationErrors {
    let mut errors = ValidationErrors::default();
    errors.check_description(&rule.description);
    match rule.bind_type.as_str() {
        "" => errors.push("bind type is missing"),
        MANAGEMENT => errors.push_if(!rule.bind_name.is_empty(), "bind name should be empty"),
        ROLE | POLICY if rule.bind_name.is_empty() => errors.push("bind name is missing"),
        ROLE | POLICY => {
            let mappings = || method.config.iter().flat_map(|config| config.claim_mappings.values());
            let placeholder_value = |name: &str| {
                mappings().any(|mapped| name.strip_prefix("value.") == Some(mapped)).then(|| "x".to_owned())
            };
            errors.push_if(
                !interpolate(&rule.bind_name, placeholder_value).is_some_and(|name| is_valid_name(&name)),
                "bind name is invalid: use letters, digits, dashes, and ${value.NAME} of the auth method's ClaimMappings",
            );
        }
        other => errors.push(format!("unsupported bind type: {other:?}")),
    }
    if !rule.selector.trim().is_empty()
        && let Err(error) = Filter::parse(&rule.selector)
    {
        errors.push(format!("selector is invalid: {error}"));
    }
    errors
}
