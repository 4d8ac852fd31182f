//! ACL roles. A token may read those that it has.

use nomadd_model::AclRole;
use nomadd_server::acl;
use nomadd_state::Table;

use super::{Write, match_id, object_id, read, require_segment};
use crate::answer::{self, Answered};
use crate::app::App;
use crate::authorize::denied;
use crate::call::Call;
use crate::failure::Failure;

fn is_visible(call: &Call, role: &AclRole) -> bool {
    call.access.acl.is_management() || call.access.grant.roles.contains(&role.id)
}

/// `GET /v1/acl/roles`.
pub async fn list(app: &App, call: Call) -> Answered {
    let (meta, state) = read(app, &call, &[Table::AclRoles]).await?;
    let prefix = call.text("prefix");
    let listed = state.acl_roles().filter(|role| is_visible(&call, role) && role.id.to_string().starts_with(prefix));
    answer::read(&call, &meta, &listed.collect::<Vec<_>>())
}

/// `GET /v1/acl/role/name/NAME`.
pub async fn by_name(app: &App, call: Call, name: &str) -> Answered {
    require_segment(Some(name), "missing ACL role name")?;
    find(app, call, |role| role.name == name).await
}

/// `/v1/acl/role` and `/v1/acl/role/ID`: create, read, update, delete.
pub async fn one(app: &App, call: Call, id: Option<&str>) -> Answered {
    require_segment(id, "missing ACL role ID")?;
    if let Some(id) = id.filter(|_| call.is_get()) {
        let id = id.parse().unwrap_or_default();
        return find(app, call, |role| role.id == id).await;
    }
    let request = Write::read(app, call).await?;
    if let Some(id) = id.filter(|_| request.is_delete()) {
        let deleted = acl::delete_role(request.server, object_id(id, "role")?).await;
        return request.done(deleted).await;
    }
    let mut role: AclRole = request.json()?;
    match_id(&mut role.id, id, "role")?;
    let written = acl::put_role(request.server, role).await;
    request.answer(written).await
}

async fn find(app: &App, call: Call, is_wanted: impl Fn(&AclRole) -> bool) -> Answered {
    let (meta, state) = read(app, &call, &[Table::AclRoles]).await?;
    let found = state.acl_roles().find(|role| is_wanted(role) && is_visible(&call, role));
    match found {
        Some(role) => answer::read(&call, &meta, role),
        None if call.access.acl.is_management() => Err(Failure::not_found("ACL role not found").of(&meta)),
        None => Err(denied("a management token, or a token that has this role")),
    }
}
