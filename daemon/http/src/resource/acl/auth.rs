//! Auth methods, binding rules, and signing in.

use nomadd_model::{AclAuthMethod, AclBindingRule};
use nomadd_server::acl;
use nomadd_state::Table;
use serde_json::json;

use super::{WriteRequest, apply_path_id, parse_object_id, to_json_without, wait_and_read};
use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// `GET /v1/acl/auth-methods`: public, so it shows only what a sign-in page needs.
pub async fn list_methods(app: &App, req: ApiRequest) -> ApiResult {
    let (meta, state) = wait_and_read(app, &req, &[Table::AclAuthMethods]).await?;
    let stubs = state.acl_auth_methods().map(|method| {
        json!({
            "Name": method.name, "Type": method.kind, "Default": method.default,
            "CreateIndex": method.create_index, "ModifyIndex": method.modify_index,
        })
    });
    response::query_response(&req, &meta, &stubs.collect::<Vec<_>>())
}

/// `/v1/acl/auth-method` and `/v1/acl/auth-method/NAME`: create, read, update, delete.
pub async fn handle_method(app: &App, req: ApiRequest, name: Option<&str>) -> ApiResult {
    if let Some(name) = name.filter(|_| req.is_get()) {
        let (meta, state) = wait_and_read(app, &req, &[Table::AclAuthMethods]).await?;
        let found = state
            .acl_auth_method(name)
            .ok_or_else(|| ApiError::not_found("ACL auth-method not found").with_meta(&meta))?;
        return response::query_response(&req, &meta, &acl::redacted_auth_method(found));
    }
    let request = WriteRequest::from_request(app, req).await?;
    if let Some(name) = name.filter(|_| request.is_delete()) {
        let deleted = acl::delete_auth_method(request.server, name).await;
        return request.respond_with_index(deleted).await;
    }
    let method: AclAuthMethod = request.json()?;
    if name.is_some_and(|name| method.name != name) {
        return Err(ApiError::bad_request("ACL auth-method name does not match request path"));
    }
    let result = acl::put_auth_method(request.server, method).await;
    request.respond(result.map(|(index, method)| (index, acl::redacted_auth_method(&method)))).await
}

/// `GET /v1/acl/binding-rules`.
pub async fn list_rules(app: &App, req: ApiRequest) -> ApiResult {
    let (meta, state) = wait_and_read(app, &req, &[Table::AclBindingRules]).await?;
    let omitted_fields = ["BindName", "BindType", "CreateTime", "ModifyTime", "Selector"];
    response::query_response(
        &req,
        &meta,
        &state.acl_binding_rules().map(|rule| to_json_without(rule, &omitted_fields)).collect::<Vec<_>>(),
    )
}

/// `/v1/acl/binding-rule` and `/v1/acl/binding-rule/ID`: create, read, update, delete.
pub async fn handle_rule(app: &App, req: ApiRequest, id: Option<&str>) -> ApiResult {
    if let Some(id) = id.filter(|_| req.is_get()) {
        let (meta, state) = wait_and_read(app, &req, &[Table::AclBindingRules]).await?;
        let found = state.acl_binding_rule(parse_object_id(id, "binding rule")?);
        return response::query_response(
            &req,
            &meta,
            found.ok_or_else(|| ApiError::not_found("ACL binding rule not found").with_meta(&meta))?,
        );
    }
    let request = WriteRequest::from_request(app, req).await?;
    if let Some(id) = id.filter(|_| request.is_delete()) {
        let deleted = acl::delete_binding_rule(request.server, parse_object_id(id, "binding rule")?).await;
        return request.respond_with_index(deleted).await;
    }
    let mut rule: AclBindingRule = request.json()?;
    apply_path_id(&mut rule.id, id, "binding rule")?;
    let result = acl::put_binding_rule(request.server, rule).await;
    request.respond(result).await
}

/// `PUT /v1/acl/login`: exchanges a JWT for a token.
pub async fn login(app: &App, req: ApiRequest) -> ApiResult {
    let request = WriteRequest::from_request(app, req).await?;
    let result = acl::login(request.server, request.json()?).await;
    request.respond(result).await
}

/// `PUT /v1/acl/oidc/auth-url`.
pub async fn oidc_url(app: &App, req: ApiRequest) -> ApiResult {
    let request = WriteRequest::from_request(app, req).await?;
    let url = acl::oidc_auth_url(request.server, request.json()?).await;
    let index = request.server.state().index();
    request.respond(url.map(|url| (index, url))).await
}

/// `PUT /v1/acl/oidc/complete-auth`.
pub async fn oidc_complete(app: &App, req: ApiRequest) -> ApiResult {
    let request = WriteRequest::from_request(app, req).await?;
    let result = acl::oidc_complete_auth(request.server, request.json()?).await;
    request.respond(result).await
}
