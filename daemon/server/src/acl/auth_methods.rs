//! Writes of auth methods.

use nomadd_model::{AclAuthMethod, AclAuthMethodConfig, Redacted};
use nomadd_state::{AclDelete, AclUpsert};

use super::{ValidationErrors, content_hash, delete, lock_acl_writes, login, require_authoritative_region, upsert};
use crate::config::AclConfig;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

pub(super) const JWT: &str = "JWT";
pub(super) const OIDC: &str = "OIDC";

const DEFAULT_TOKEN_NAME_FORMAT: &str = "${auth_method_type}-${auth_method_name}";
/// The placeholder that the API returns for a client secret. An update that sends it back keeps the secret.
const REDACTED: &str = "redacted";

/// Creates an auth method, or updates the one with its name. An update keeps the fields that it leaves empty.
pub async fn put_auth_method(server: &Server, mut method: AclAuthMethod) -> EndpointResult<(u64, AclAuthMethod)> {
    require_authoritative_region(server)?;
    let (_guard, state) = lock_acl_writes(server).await?;
    let existing = state.acl_auth_method(&method.name);
    if let Some(old) = existing {
        merge(&mut method, old);
    }
    if method.token_name_format.is_empty() {
        method.token_name_format = DEFAULT_TOKEN_NAME_FORMAT.to_owned();
    }
    validate(&method, &server.config().acl).into_result("auth method")?;
    if let Some(other) =
        state.acl_auth_methods().find(|other| method.default && other.default && other.name != method.name)
    {
        return Err(EndpointError::bad_request(format!("default method already exists: {}", other.name)));
    }
    method.modify_time = server.now();
    method.create_time = existing.map_or(method.modify_time, |old| old.create_time);
    let AclAuthMethod { name, kind, token_locality, token_name_format, max_token_ttl, default, config, .. } =
        redacted_auth_method(&method);
    method.hash = content_hash(&(name, kind, token_locality, token_name_format, max_token_ttl, default, config));
    let index = upsert(server, AclUpsert { auth_methods: vec![method.clone()], ..AclUpsert::default() }).await?;
    let create_index = existing.map_or(index, |old| old.create_index);
    Ok((index, AclAuthMethod { create_index, modify_index: index, ..redacted_auth_method(&method) }))
}

/// Deletes an auth method with its binding rules. Tokens that it issued stay valid until they expire.
pub async fn delete_auth_method(server: &Server, name: &str) -> EndpointResult<u64> {
    require_authoritative_region(server)?;
    let (_guard, state) = lock_acl_writes(server).await?;
    state.acl_auth_method(name).ok_or_else(|| EndpointError::not_found("ACL auth method not found"))?;
    delete(server, AclDelete { auth_methods: vec![name.into()], ..AclDelete::default() }).await
}

/// An auth method without its client secret.
pub fn redacted_auth_method(method: &AclAuthMethod) -> AclAuthMethod {
    let mut method = method.clone();
    if let Some(config) = method.config.as_mut().filter(|config| !config.oidc_client_secret.is_empty()) {
        config.oidc_client_secret = Redacted(REDACTED.to_owned());
    }
    method
}

fn merge(method: &mut AclAuthMethod, old: &AclAuthMethod) {
    fn keep_if_unset<T: Clone + Default + PartialEq>(field: &mut T, old: &T) {
        if *field == T::default() {
            field.clone_from(old);
        }
    }
    keep_if_unset(&mut method.kind, &old.kind);
    keep_if_unset(&mut method.token_locality, &old.token_locality);
    keep_if_unset(&mut method.token_name_format, &old.token_name_format);
    keep_if_unset(&mut method.max_token_ttl, &old.max_token_ttl);
    keep_if_unset(&mut method.config, &old.config);
    if let Some((config, old)) = method.config.as_mut().zip(old.config.as_ref())
        && *config.oidc_client_secret == REDACTED
    {
        config.oidc_client_secret = old.oidc_client_secret.clone();
    }
}

fn validate(method: &AclAuthMethod, limits: &AclConfig) -> ValidationErrors {
    let mut errors = ValidationErrors::default();
    errors.check_name(&method.name);
    if !matches!(method.token_locality.as_str(), "local" | "global") {
        errors.push(format!("invalid token locality '{}': use local or global", method.token_locality));
    }
    if !matches!(method.kind.as_str(), JWT | OIDC) {
        errors.push(format!("invalid token type '{}': use {JWT} or {OIDC}", method.kind));
    }
    let (ttl, min, max) = (method.max_token_ttl.0, limits.min_token_ttl, limits.max_token_ttl);
    if ttl < min || ttl > max {
        errors.push(format!("invalid MaxTokenTTL value '{ttl}' (should be between {min} and {max})"));
    }
    let Some(config) = &method.config else {
        errors.push("invalid config: missing auth method Config");
        return errors;
    };
    let mut config_errors = ValidationErrors::default();
    validate_config(&method.kind, config, &mut config_errors);
    for message in config_errors.0 {
        errors.push(format!("invalid config: {message}"));
    }
    let is_mapped =
        |name: &str| config.claim_mappings.values().any(|mapped| name.strip_prefix("value.") == Some(mapped));
    errors.push_if(
        login::token_name(method, |name| is_mapped(name).then(String::new)).is_none(),
        "TokenNameFormat may refer only to ${auth_method_type}, ${auth_method_name} and ${value.NAME} of ClaimMappings",
    );
    errors
}

fn validate_config(kind: &str, config: &AclAuthMethodConfig, errors: &mut ValidationErrors) {
    if kind == OIDC {
        errors.push_if(config.oidc_discovery_url.is_empty(), "missing OIDCDiscoveryURL");
        errors.push_if(config.oidc_client_id.is_empty(), "missing OIDCClientID");
        errors.push_if(config.allowed_redirect_uris.is_empty(), "missing AllowedRedirectURIs");
        errors.push_if(
            config.oidc_client_assertion.is_some(),
            "OIDCClientAssertion is not supported: authenticate with OIDCClientSecret, or with OIDCEnablePKCE alone",
        );
    } else if kind == JWT {
        let key_source_is_unset = [
            config.jwt_validation_pub_keys.is_empty(),
            config.jwks_url.is_empty(),
            config.oidc_discovery_url.is_empty(),
        ];
        errors.push_if(
            key_source_is_unset.into_iter().filter(|is_empty| !is_empty).count() != 1,
            "JWT auth method requires exactly one of JWTValidationPubKeys, JWKSURL and OIDCDiscoveryURL",
        );
    }
    if let Err(error) = nomadd_auth::check_config(config) {
        errors.push(error.to_string());
    }
}
