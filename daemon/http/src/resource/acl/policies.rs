//! ACL policies. A token may read those that apply to it.

use nomadd_acl::Policy;
use nomadd_model::AclPolicy;
use nomadd_server::acl;
use nomadd_state::Table;

use super::{Write, read, require_segment, without};
use crate::answer::{self, Answered};
use crate::app::App;
use crate::authorize::denied;
use crate::call::Call;
use crate::failure::Failure;

fn is_own(call: &Call, name: &str) -> bool {
    call.access.grant.policies.iter().any(|policy| policy.name == name)
}

/// `GET /v1/acl/policies`.
pub async fn list(app: &App, call: Call) -> Answered {
    let (meta, state) = read(app, &call, &[Table::AclPolicies]).await?;
    let listed = state.acl_policies().filter(|policy| {
        policy.name.starts_with(call.text("prefix")) && (call.access.acl.is_management() || is_own(&call, &policy.name))
    });
    answer::read(&call, &meta, &listed.map(|policy| without(policy, &["Rules"])).collect::<Vec<_>>())
}

/// `GET /v1/acl/policy/self`: those of the caller's token or workload identity; all for a management token.
pub async fn own(app: &App, call: Call) -> Answered {
    if call.access.acl.is_management() {
        return list(app, call).await;
    }
    let (meta, _) = read(app, &call, &[Table::AclPolicies]).await?;
    let stubs: Vec<_> = call.access.grant.policies.iter().map(|policy| without(policy, &["Rules"])).collect();
    answer::read(&call, &meta, &stubs)
}

/// `/v1/acl/policy/NAME`: read, write, delete.
pub async fn one(app: &App, call: Call, name: &str) -> Answered {
    require_segment(Some(name), "Missing Policy Name")?;
    if !call.is_get() {
        return write(Write::read(app, call).await?, name).await;
    }
    if !call.access.acl.is_management() && !is_own(&call, name) {
        return Err(denied("a management token, or a token that has this policy"));
    }
    let (meta, state) = read(app, &call, &[Table::AclPolicies]).await?;
    let policy = state.acl_policy(name).ok_or_else(|| Failure::not_found("ACL policy not found").of(&meta))?;
    let mut value = without(policy, &[]);
    value["RulesJSON"] = Policy::parse(&policy.rules).map(|parsed| parsed.to_json(&policy.rules)).unwrap_or_default();
    answer::read(&call, &meta, &value)
}

async fn write(request: Write<'_>, name: &str) -> Answered {
    if request.is_delete() {
        let deleted = acl::delete_policy(request.server, name).await;
        return request.done(deleted).await;
    }
    let policy: AclPolicy = request.json()?;
    if policy.name != name {
        return Err(Failure::bad_request("ACL policy name does not match request path"));
    }
    let written = acl::put_policy(request.server, policy).await;
    request.done(written).await
}
