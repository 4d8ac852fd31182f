//! ACL tokens: bootstrap, list, read, write, one-time tokens, and what the caller's own token may do.

use nomadd_acl::{Capability, Level};
use nomadd_model::{ANONYMOUS, AclToken, Redacted};
use nomadd_server::acl;
use nomadd_state::Table;
use serde_json::{Value, json};

use super::{Write, read, to_json_without};
use crate::app::App;
use crate::authorize::denied;
use crate::error::ApiError;
use crate::ids;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// A token shows the current names of its roles.
const TABLES: &[Table] = &[Table::AclTokens, Table::AclRoles];

/// `PUT /v1/acl/bootstrap`.
pub async fn bootstrap(app: &App, req: ApiRequest) -> ApiResult {
    let request = Write::read(app, req).await?;
    let result = acl::bootstrap(request.server, request.json()?).await;
    request.answer(result).await
}

/// `GET /v1/acl/tokens`: without secrets, the oldest first, or by accessor where there is a prefix.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    let (mut meta, state) = read(app, &req, TABLES).await?;
    let (paging, prefix, only_global) = (Paging::from_request(&req)?, req.text("prefix"), req.flag("global")?);
    let by_id = !prefix.is_empty();
    let sort_key = |token: &AclToken| (if by_id { 0 } else { token.create_index }, token.accessor_id.to_string());
    let listed =
        state.acl_tokens().filter(|token| token.accessor_id.starts_with(prefix) && (token.global || !only_global));
    // Remove the secret before a filter can probe it.
    let mut tokens: Vec<AclToken> = listed
        .map(|token| AclToken { secret_id: Redacted::default(), ..acl::with_role_names(&state, token) })
        .collect();
    tokens.sort_by_cached_key(sort_key);
    let (page, next) = paging.page(
        tokens.iter(),
        |token| sort_key(token),
        |token| ids::token(by_id, token.create_index, &token.accessor_id),
        |token| ids::parse_token(by_id, token),
        |paging, token| paging.passes(*token, AclToken::FIELDS),
        |token| to_json_without(token, &["ExpirationTTL"]),
    )?;
    meta.next_token = next;
    response::read(&req, &meta, &page)
}

/// `GET /v1/acl/token/self`.
pub async fn read_self(app: &App, req: ApiRequest) -> ApiResult {
    req.must_get()?;
    let accessor = req.access.grant.accessor_id.clone();
    if accessor != ANONYMOUS {
        return one(app, req, Some(&accessor)).await;
    }
    let (meta, _) = read(app, &req, TABLES).await?;
    let anonymous = AclToken {
        accessor_id: accessor.clone(),
        name: "Anonymous Token".into(),
        kind: AclToken::CLIENT.into(),
        policies: vec![accessor],
        ..AclToken::default()
    };
    response::read(&req, &meta, &anonymous)
}

/// `/v1/acl/token` and `/v1/acl/token/ACCESSOR`: create, read, update, delete.
pub async fn one(app: &App, req: ApiRequest, accessor: Option<&str>) -> ApiResult {
    super::require_segment(accessor, "Missing Token Accessor")?;
    if let Some(accessor) = accessor.filter(|_| req.is_get()) {
        if !req.access.acl.is_management() && req.access.grant.accessor_id != accessor {
            return Err(denied("a management token, or this token itself"));
        }
        let (meta, state) = read(app, &req, TABLES).await?;
        let token =
            state.acl_token(accessor).ok_or_else(|| ApiError::not_found("ACL token not found").with_meta(&meta))?;
        return response::read(&req, &meta, &acl::with_role_names(&state, token));
    }
    if !req.access.acl.is_management() {
        return Err(denied("a management token"));
    }
    let request = Write::read(app, req).await?;
    if let Some(accessor) = accessor.filter(|_| request.is_delete()) {
        let deleted = acl::delete_token(request.server, accessor).await;
        return request.done(deleted).await;
    }
    let token: AclToken = request.json()?;
    if accessor.is_some_and(|accessor| token.accessor_id != accessor) {
        return Err(ApiError::bad_request("ACL token accessor does not match request path"));
    }
    let result = acl::put_token(request.server, token).await;
    request.answer(result).await
}

/// `PUT /v1/acl/token/onetime`: creates a one-time token for the caller's token.
pub async fn one_time(app: &App, req: ApiRequest) -> ApiResult {
    req.must_put()?;
    let request = Write::read(app, req).await?;
    let accessor = request.req.access.grant.accessor_id.clone();
    if accessor.is_empty() || accessor == ANONYMOUS {
        return Err(denied("an ACL token"));
    }
    let result = acl::create_one_time_token(request.server, &accessor).await;
    request.answer(result.map(|(index, token)| (index, json!({ "Index": index, "OneTimeToken": token })))).await
}

/// `PUT /v1/acl/token/onetime/exchange`.
pub async fn exchange(app: &App, req: ApiRequest) -> ApiResult {
    let request = Write::read(app, req).await?;
    let body: nomadd_model::OneTimeToken = request.json()?;
    let result = acl::exchange_one_time_token(request.server, &body.one_time_secret_id).await;
    request.answer(result.map(|(index, token)| (index, json!({ "Index": index, "Token": token })))).await
}

/// `GET /v1/acl/token/self/capabilities` (not in Nomad): what the caller may do, so that the UI can hide the rest.
pub async fn capabilities(app: &App, req: ApiRequest) -> ApiResult {
    req.must_get()?;
    let (acl, namespace) = (&req.access.acl, req.namespace());
    let is_granted = |capability: &&Capability| match namespace.as_str() {
        "*" => acl.allows_in_some_namespace(**capability),
        namespace => acl.allows_namespace(namespace, **capability),
    };
    let level = |allows: &dyn Fn(Level) -> bool| -> Value {
        [Level::Write, Level::Read].into_iter().find(|level| allows(*level)).map_or("", Level::as_str).into()
    };
    let body = json!({
        "Enabled": app.info.acl_enabled,
        "Management": acl.is_management(),
        "Namespace": Capability::ALL.iter().filter(is_granted).collect::<Vec<_>>(),
        "Node": level(&|level| acl.allows_node(level)),
        "Agent": level(&|level| acl.allows_agent(level)),
        "Operator": level(&|level| acl.allows_operator(level)),
        "Plugin": level(&|level| acl.allows_plugin(level)),
        "Variables": level(&|level| {
            if level == Level::Write { acl.allows_writing_some_variable(&namespace) } else { acl.allows_some_variable(&namespace) }
        }),
    });
    response::json(&req, &body)
}
