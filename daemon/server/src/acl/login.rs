//! Login: exchanges the credentials of another system for a token with the permissions that the binding rules grant.

use std::sync::Arc;

use nomadd_auth::Claims;
use nomadd_auth::claims::{MappedClaims, interpolate};
use nomadd_auth::oidc::{self, Session, SessionBinding};
use nomadd_model::{
    AclAuthMethod, AclAuthMethodConfig, AclLoginRequest, AclRoleLink, AclToken, OidcAuthUrlRequest,
    OidcAuthUrlResponse, OidcCompleteAuthRequest,
};

use super::auth_methods::{JWT, OIDC};
use super::binding_rules::{Bindings, apply_binding_rules};
use super::{require_acls_enabled, require_authoritative_region, tokens, with_role_names};
use crate::error::{EndpointError, EndpointResult};
use crate::keyring;
use crate::server::Server;

const SESSION_KEY_PURPOSE: &[u8] = b"nomadd oidc sessions 1";

/// Exchanges a JWT for a token.
pub async fn login(server: &Server, request: AclLoginRequest) -> EndpointResult<(u64, AclToken)> {
    let AclLoginRequest { auth_method_name, login_token } = request;
    require_fields(server, "login", &[("auth method name", &auth_method_name), ("login token", &login_token)])?;
    let (method, config) = find_auth_method(server, &auth_method_name, JWT)?;
    let claims = nomadd_auth::jwt::verify(&config, &login_token, server.now()).await.map_err(|error| match error {
        nomadd_auth::Error::Rejected(reason) => {
            EndpointError::new(401, format!("unable to validate provided token: {reason}"))
        }
        other => other.into(),
    })?;
    issue_token(server, &method, &config, claims).await
}

/// Starts an OIDC sign-in.
pub async fn oidc_auth_url(server: &Server, request: OidcAuthUrlRequest) -> EndpointResult<OidcAuthUrlResponse> {
    let OidcAuthUrlRequest { auth_method_name: method, client_nonce, redirect_uri } = &request;
    let fields = [("auth method name", &**method), ("client nonce", client_nonce), ("redirect URI", redirect_uri)];
    require_fields(server, "OIDC auth-url", &fields)?;
    let (_, config) = find_auth_method(server, method, OIDC)?;
    let key = &session_key(server)?;
    let session = Session::start(SessionBinding { key, method, client_nonce, redirect_uri }, server.now())?;
    Ok(OidcAuthUrlResponse { auth_url: oidc::auth_url(&config, session).await? })
}

/// Completes an OIDC sign-in with the code that the provider returned.
pub async fn oidc_complete_auth(server: &Server, request: OidcCompleteAuthRequest) -> EndpointResult<(u64, AclToken)> {
    let OidcCompleteAuthRequest { auth_method_name: name, client_nonce, code, iss, redirect_uri, state } = &request;
    let fields = [
        ("auth method name", &**name),
        ("client nonce", client_nonce),
        ("state", state),
        ("code", code),
        ("redirect URI", redirect_uri),
    ];
    require_fields(server, "OIDC complete-auth", &fields)?;
    let (method, config) = find_auth_method(server, name, OIDC)?;
    let key = &session_key(server)?;
    let session =
        Session::resume(SessionBinding { key, method: name, client_nonce, redirect_uri }, state, server.now())?;
    let claims = Box::pin(oidc::complete_sign_in(&config, session, code, iss)).await?;
    issue_token(server, &method, &config, claims).await
}

/// The name of a login's token; `None` if its format refers to something unknown.
pub(super) fn token_name(method: &AclAuthMethod, claim: impl Fn(&str) -> Option<String>) -> Option<String> {
    interpolate(&method.token_name_format, |name| match name {
        "auth_method_type" => Some(method.kind.to_string()),
        "auth_method_name" => Some(method.name.to_string()),
        other => claim(other),
    })
}

fn require_fields(server: &Server, request: &str, fields: &[(&str, &str)]) -> EndpointResult<()> {
    require_acls_enabled(server)?;
    let missing = fields.iter().filter(|(_, value)| value.is_empty()).map(|(name, _)| format!("missing {name}"));
    super::ValidationErrors(missing.collect()).into_result_with_prefix(&format!("invalid {request} request"))
}

/// Finds an auth method. One that issues global tokens is served by the authoritative region from the first request on,
/// because an OIDC authorization code works only once.
fn find_auth_method(
    server: &Server,
    name: &str,
    kind: &str,
) -> EndpointResult<(Arc<AclAuthMethod>, AclAuthMethodConfig)> {
    let method = server.state().acl_auth_method(name).cloned();
    let method = method.ok_or_else(|| EndpointError::bad_request(format!("auth-method {name:?} not found")))?;
    if method.kind != kind {
        return Err(EndpointError::bad_request(format!("auth-method {name:?} is of type {}, not {kind}", method.kind)));
    }
    if method.token_locality == "global" {
        require_authoritative_region(server)?;
    }
    let config = method.config.clone().unwrap_or_default();
    Ok((method, config))
}

fn session_key(server: &Server) -> EndpointResult<[u8; 32]> {
    keyring::derive_secret(server, SESSION_KEY_PURPOSE)
        .ok_or_else(|| EndpointError::new(503, "this server does not have the active root key yet: try again"))
}

async fn issue_token(
    server: &Server,
    method: &AclAuthMethod,
    config: &AclAuthMethodConfig,
    claims: Claims,
) -> EndpointResult<(u64, AclToken)> {
    if config.verbose_logging {
        tracing::info!(method = %method.name, claims = %serde_json::json!(claims), "the verified claims of a login");
    }
    let claims = MappedClaims::new(config, claims)?;
    let state = server.state();
    let Bindings { management, policies, roles } = apply_binding_rules(&state, &method.name, &claims);
    if !management && policies.is_empty() && roles.is_empty() {
        return Err(EndpointError::bad_request("no role or policy bindings matched"));
    }
    let mut name = token_name(method, |name| claims.lookup(name)).unwrap_or_default();
    name.truncate(name.floor_char_boundary(tokens::MAX_TOKEN_NAME_BYTES));
    let now = server.now();
    let token = AclToken {
        name,
        kind: if management { AclToken::MANAGEMENT } else { AclToken::CLIENT }.into(),
        policies: policies.into_iter().collect(),
        roles: roles.into_iter().map(|id| AclRoleLink { id, ..AclRoleLink::default() }).collect(),
        global: method.token_locality == "global",
        expiration_ttl: method.max_token_ttl,
        expiration_time: Some(now.plus(method.max_token_ttl.0)),
        ..tokens::new_token(now)?
    };
    tokens::store(server, with_role_names(&state, &token), None).await
}

impl From<nomadd_auth::Error> for EndpointError {
    fn from(error: nomadd_auth::Error) -> Self {
        Self::new(if matches!(error, nomadd_auth::Error::Rejected(_)) { 400 } else { 500 }, error.to_string())
    }
}
