//! ACL policies. A token may read those that apply to it, which its grant (the policies and identity that it resolved
//! to) lists.

use nomadd_acl::Policy;
use nomadd_model::AclPolicy;
use nomadd_server::acl;
use nomadd_state::Table;

use super::{WriteRequest, require_path_segment, to_json_without, wait_and_read};
use crate::app::App;
use crate::authorize::denied;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

fn caller_has_policy(req: &ApiRequest, name: &str) -> bool {
    req.authorization.grant.policies.iter().any(|policy| policy.name == name)
}

/// `GET /v1/acl/policies`.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    let (meta, state) = wait_and_read(app, &req, &[Table::AclPolicies]).await?;
    let visible = state.acl_policies().filter(|policy| {
        policy.name.starts_with(req.parameter_or_empty("prefix"))
            && (req.authorization.acl.is_management() || caller_has_policy(&req, &policy.name))
    });
    response::query_response(
        &req,
        &meta,
        &visible.map(|policy| to_json_without(policy, &["Rules"])).collect::<Vec<_>>(),
    )
}

/// `GET /v1/acl/policy/self`: the policies of the caller's token or workload identity; all for a management token.
pub async fn read_self(app: &App, req: ApiRequest) -> ApiResult {
    if req.authorization.acl.is_management() {
        return list(app, req).await;
    }
    let (meta, _) = wait_and_read(app, &req, &[Table::AclPolicies]).await?;
    let stubs: Vec<_> =
        req.authorization.grant.policies.iter().map(|policy| to_json_without(policy, &["Rules"])).collect();
    response::query_response(&req, &meta, &stubs)
}

/// `/v1/acl/policy/NAME`: read, write, delete.
pub async fn handle(app: &App, req: ApiRequest, name: &str) -> ApiResult {
    require_path_segment(Some(name), "Missing Policy Name")?;
    if !req.is_get() {
        return write(WriteRequest::from_request(app, req).await?, name).await;
    }
    if !req.authorization.acl.is_management() && !caller_has_policy(&req, name) {
        return Err(denied("a management token, or a token that has this policy"));
    }
    let (meta, state) = wait_and_read(app, &req, &[Table::AclPolicies]).await?;
    let policy = state.acl_policy(name).ok_or_else(|| ApiError::not_found("ACL policy not found").with_meta(&meta))?;
    let mut value = to_json_without(policy, &[]);
    value["RulesJSON"] = Policy::parse(&policy.rules).map(|parsed| parsed.to_json(&policy.rules)).unwrap_or_default();
    response::query_response(&req, &meta, &value)
}

async fn write(request: WriteRequest<'_>, name: &str) -> ApiResult {
    if request.is_delete() {
        let deleted = acl::delete_policy(request.server, name).await;
        return request.respond_with_index(deleted).await;
    }
    let policy: AclPolicy = request.json()?;
    if policy.name != name {
        return Err(ApiError::bad_request("ACL policy name does not match request path"));
    }
    let result = acl::put_policy(request.server, policy).await;
    request.respond_with_index(result).await
}
