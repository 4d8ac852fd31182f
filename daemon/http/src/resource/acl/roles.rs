//! ACL roles. A token may read those that it has, which its grant (the policies, roles and identity that it resolved
//! to) lists.

use nomadd_model::AclRole;
use nomadd_server::acl;
use nomadd_state::Table;

use super::{WriteRequest, apply_path_id, parse_object_id, require_path_segment, wait_and_read};
use crate::app::App;
use crate::authorize::denied;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

fn is_visible(req: &ApiRequest, role: &AclRole) -> bool {
    req.authorization.acl.is_management() || req.authorization.grant.roles.contains(&role.id)
}

/// `GET /v1/acl/roles`.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    let (meta, state) = wait_and_read(app, &req, &[Table::AclRoles]).await?;
    let prefix = req.parameter_or_empty("prefix");
    let visible = state.acl_roles().filter(|role| is_visible(&req, role) && role.id.to_string().starts_with(prefix));
    response::query_response(&req, &meta, &visible.collect::<Vec<_>>())
}

/// `GET /v1/acl/role/name/NAME`.
pub async fn by_name(app: &App, req: ApiRequest, name: &str) -> ApiResult {
    require_path_segment(Some(name), "missing ACL role name")?;
    find(app, req, |role| role.name == name).await
}

/// `/v1/acl/role` and `/v1/acl/role/ID`: create, read, update, delete.
pub async fn handle(app: &App, req: ApiRequest, id: Option<&str>) -> ApiResult {
    require_path_segment(id, "missing ACL role ID")?;
    if let Some(id) = id.filter(|_| req.is_get()) {
        let id = id.parse().unwrap_or_default();
        return find(app, req, |role| role.id == id).await;
    }
    let request = WriteRequest::from_request(app, req).await?;
    if let Some(id) = id.filter(|_| request.is_delete()) {
        let deleted = acl::delete_role(request.server, parse_object_id(id, "role")?).await;
        return request.respond_with_index(deleted).await;
    }
    let mut role: AclRole = request.json()?;
    apply_path_id(&mut role.id, id, "role")?;
    let result = acl::put_role(request.server, role).await;
    request.respond(result).await
}

async fn find(app: &App, req: ApiRequest, predicate: impl Fn(&AclRole) -> bool) -> ApiResult {
    let (meta, state) = wait_and_read(app, &req, &[Table::AclRoles]).await?;
    let found = state.acl_roles().find(|role| predicate(role) && is_visible(&req, role));
    match found {
        Some(role) => response::query_response(&req, &meta, role),
        None if req.authorization.acl.is_management() => {
            Err(ApiError::not_found("ACL role not found").with_meta(&meta))
        }
        None => Err(denied("a management token, or a token that has this role")),
    }
}
