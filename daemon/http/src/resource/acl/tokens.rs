//! ACL tokens: bootstrap, list, read, write, one-time tokens, and what the caller's own token may do. A caller's
//! `grant` is the policies and identity that its token resolved to.

use nomadd_acl::{AccessLevel, NamespaceCapability};
use nomadd_model::{ANONYMOUS, AclToken, Redacted};
use nomadd_server::acl;
use nomadd_state::Table;
use serde_json::{Value, json};

use super::{WriteRequest, to_json_without, wait_and_read};
use crate::app::App;
use crate::authorize::denied;
use crate::error::ApiError;
use crate::ids;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// Roles are included because a token is returned with the current names of its roles.
const TABLES: &[Table] = &[Table::AclTokens, Table::AclRoles];

/// `PUT /v1/acl/bootstrap`.
pub async fn bootstrap(app: &App, req: ApiRequest) -> ApiResult {
    let request = WriteRequest::from_request(app, req).await?;
    let result = acl::bootstrap(request.server, request.json()?).await;
    request.respond(result).await
}

/// `GET /v1/acl/tokens`: without secrets; sorted oldest first, or by accessor ID if the request has a `prefix`.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    let (mut meta, state) = wait_and_read(app, &req, TABLES).await?;
    let (paging, prefix, only_global) =
        (Paging::from_request(&req)?, req.parameter_or_empty("prefix"), req.flag("global")?);
    let by_id = !prefix.is_empty();
    let sort_key = |token: &AclToken| (if by_id { 0 } else { token.create_index }, token.accessor_id.to_string());
    let matching =
        state.acl_tokens().filter(|token| token.accessor_id.starts_with(prefix) && (token.global || !only_global));
    // Remove the secret before a filter can probe it.
    let mut tokens: Vec<AclToken> = matching
        .map(|token| AclToken { secret_id: Redacted::default(), ..acl::with_role_names(&state, token) })
        .collect();
    tokens.sort_by_cached_key(sort_key);
    let (page, next_token) = paging.page(
        tokens.iter(),
        |token| sort_key(token),
        |token| ids::format_page_token(by_id, token.create_index, &token.accessor_id),
        |token| ids::parse_page_token(by_id, token),
        |paging, token| paging.matches_filter(*token, AclToken::FIELDS),
        |token| to_json_without(token, &["ExpirationTTL"]),
    )?;
    meta.next_token = next_token;
    response::query_response(&req, &meta, &page)
}

/// `GET /v1/acl/token/self`.
pub async fn read_self(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let accessor = req.authorization.grant.accessor_id.clone();
    if accessor != ANONYMOUS {
        return handle(app, req, Some(&accessor)).await;
    }
    let (meta, _) = wait_and_read(app, &req, TABLES).await?;
    let anonymous = AclToken {
        accessor_id: accessor.clone(),
        name: "Anonymous Token".into(),
        kind: AclToken::CLIENT.into(),
        policies: vec![accessor],
        ..AclToken::default()
    };
    response::query_response(&req, &meta, &anonymous)
}

/// `/v1/acl/token` and `/v1/acl/token/ACCESSOR`: create, read, update, delete.
pub async fn handle(app: &App, req: ApiRequest, accessor: Option<&str>) -> ApiResult {
    super::require_path_segment(accessor, "Missing Token Accessor")?;
    if let Some(accessor) = accessor.filter(|_| req.is_get()) {
        if !req.authorization.acl.is_management() && req.authorization.grant.accessor_id != accessor {
            return Err(denied("a management token, or this token itself"));
        }
        let (meta, state) = wait_and_read(app, &req, TABLES).await?;
        let token =
            state.acl_token(accessor).ok_or_else(|| ApiError::not_found("ACL token not found").with_meta(&meta))?;
        return response::query_response(&req, &meta, &acl::with_role_names(&state, token));
    }
    if !req.authorization.acl.is_management() {
        return Err(denied("a management token"));
    }
    let request = WriteRequest::from_request(app, req).await?;
    if let Some(accessor) = accessor.filter(|_| request.is_delete()) {
        let deleted = acl::delete_token(request.server, accessor).await;
        return request.respond_with_index(deleted).await;
    }
    let token: AclToken = request.json()?;
    if accessor.is_some_and(|accessor| token.accessor_id != accessor) {
        return Err(ApiError::bad_request("ACL token accessor does not match request path"));
    }
    let result = acl::put_token(request.server, token).await;
    request.respond(result).await
}

/// `PUT /v1/acl/token/onetime`: creates a one-time token for the caller's token.
pub async fn create_one_time(app: &App, req: ApiRequest) -> ApiResult {
    req.require_put()?;
    let request = WriteRequest::from_request(app, req).await?;
    let accessor = request.req.authorization.grant.accessor_id.clone();
    if accessor.is_empty() || accessor == ANONYMOUS {
        return Err(denied("an ACL token"));
    }
    let result = acl::create_one_time_token(request.server, &accessor).await;
    request.respond(result.map(|(index, token)| (index, json!({ "Index": index, "OneTimeToken": token })))).await
}

/// `PUT /v1/acl/token/onetime/exchange`.
pub async fn exchange_one_time(app: &App, req: ApiRequest) -> ApiResult {
    let request = WriteRequest::from_request(app, req).await?;
    let body: nomadd_model::OneTimeToken = request.json()?;
    let result = acl::exchange_one_time_token(request.server, &body.one_time_secret_id).await;
    request.respond(result.map(|(index, token)| (index, json!({ "Index": index, "Token": token })))).await
}

/// `GET /v1/acl/token/self/capabilities` (not in Nomad): what the caller may do, so that the UI can hide the rest.
pub async fn capabilities(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let (acl, namespace) = (&req.authorization.acl, req.namespace());
    let is_granted = |capability: &&NamespaceCapability| match namespace.as_str() {
        "*" => acl.allows_in_any_namespace(**capability),
        namespace => acl.allows_namespace(namespace, **capability),
    };
    let level = |allows: &dyn Fn(AccessLevel) -> bool| -> Value {
        [AccessLevel::Write, AccessLevel::Read]
            .into_iter()
            .find(|level| allows(*level))
            .map_or("", AccessLevel::as_str)
            .into()
    };
    let body = json!({
        "Enabled": app.info.acl_enabled,
        "Management": acl.is_management(),
        "Namespace": NamespaceCapability::ALL.iter().filter(is_granted).collect::<Vec<_>>(),
        "Node": level(&|level| acl.allows_node(level)),
        "Agent": level(&|level| acl.allows_agent(level)),
        "Operator": level(&|level| acl.allows_operator(level)),
        "Plugin": level(&|level| acl.allows_plugin(level)),
        "Variables": level(&|level| {
            if level == AccessLevel::Write { acl.allows_writing_any_variable(&namespace) } else { acl.allows_any_variable(&namespace) }
        }),
    });
    response::json(&req, &body)
}
