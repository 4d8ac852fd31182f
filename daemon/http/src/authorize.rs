//! Access control: resolves a request's token once, and enforces the access that its route requires before the handler
//! runs.

mod decide;
mod job;
mod resolve;
mod stream;

use std::sync::{Arc, LazyLock};

use axum::http::HeaderMap;
pub(crate) use decide::{RequestedObject, check_access, denied};
pub(crate) use job::authorize_job;
use nomadd_acl::{Acl, NamespaceCapability};
use nomadd_model::{Grant, Redacted, SharedStr};
pub use resolve::Authorizer;
pub(crate) use resolve::resolve_valid_token;
pub(crate) use stream::PermissionGuard;

use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::route::{Access, AnyOfCapabilities, ObjectKind};

/// The caller's identity and permissions. The default permits nothing.
#[derive(Clone, Debug, Default)]
pub struct Authorization {
    /// The policies and identity that the token resolved to.
    pub grant: Arc<Grant>,
    /// Its compiled rules.
    pub acl: Arc<Acl>,
    /// Equal only for callers with the same rules, who may share cached responses. 0 while ACLs are off.
    pub cache_key: u64,
    secret_id: Redacted<String>,
}

/// The caller while ACLs are off.
pub(crate) static UNRESTRICTED: LazyLock<Authorization> = LazyLock::new(|| Authorization {
    grant: Arc::new(Grant { management: true, ..Grant::default() }),
    acl: Arc::new(Acl::management()),
    ..Authorization::default()
});

impl Authorization {
    /// Rejects a caller that has none of the capabilities in the namespace.
    pub fn require(&self, namespace: &str, capabilities: AnyOfCapabilities) -> Result<(), ApiError> {
        // Used as a name, `*` would match the wildcard rule and bypass rules that deny a single namespace.
        if self.acl.is_management() || (namespace != "*" && self.allows(namespace, capabilities)) {
            return Ok(());
        }
        Err(denied(format_args!("{} in namespace {namespace:?}", decide::describe_capabilities(capabilities))))
    }

    /// Whether the caller has one of the capabilities in the namespace.
    pub fn allows(&self, namespace: &str, capabilities: AnyOfCapabilities) -> bool {
        capabilities.iter().any(|capability| self.acl.allows_namespace(namespace, *capability))
    }
}

/// The namespaces that a list covers: the requested one, or with `*` all that the caller may read.
#[derive(Clone, Debug)]
pub struct NamespaceFilter {
    requested_namespace: SharedStr,
    required_access: Access,
    caller: Authorization,
}

impl NamespaceFilter {
    pub(crate) fn new(requested_namespace: SharedStr, required_access: Access, caller: &Authorization) -> Self {
        Self { requested_namespace, required_access, caller: caller.clone() }
    }

    /// Whether the objects of a namespace are listed.
    pub fn includes(&self, namespace: &str) -> bool {
        (self.requested_namespace == "*" || self.requested_namespace == namespace) && self.may_read(namespace)
    }

    /// Whether the caller may read the listed kind of object in a namespace.
    pub fn may_read(&self, namespace: &str) -> bool {
        match self.required_access {
            _ if self.caller.acl.is_management() => true,
            Access::List(capabilities) => self.caller.allows(namespace, capabilities),
            Access::Services => self.caller.acl.allows_services(namespace),
            _ => false,
        }
    }

    /// All namespaces.
    #[cfg(test)]
    pub(crate) fn all() -> Self {
        Self::new("*".into(), Access::Management, &UNRESTRICTED)
    }
}

/// The token of a request; empty if it has none.
pub(crate) fn token_from_headers(headers: &HeaderMap) -> &str {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).filter(|text| !text.is_empty());
    let bearer = || text("Authorization")?.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    text("X-Nomad-Token").or_else(|| bearer().map(|(_, token)| token)).unwrap_or_default().trim()
}

/// Resolves a secret. While ACLs are off, every caller is unrestricted.
pub(crate) async fn authenticate(app: &App, secret: &str) -> Result<Authorization, ApiError> {
    if !app.info.acl_enabled {
        return Ok(UNRESTRICTED.clone());
    }
    let grant = resolve_valid_token(app, secret).await?;
    let (cache_key, acl) = app.authorizer.acl_cache.get_with_id(&grant);
    Ok(Authorization { grant, acl, cache_key, secret_id: Redacted(secret.to_owned()) })
}

/// Enforces the required access and stores the authorization in the request. `name` is the first variable segment of
/// the route's path. Returns a guard if the permission can be revoked while the request is open.
pub(crate) async fn enforce(
    app: &App,
    req: &mut ApiRequest,
    required_access: Access,
    name: &str,
) -> Result<Option<PermissionGuard>, ApiError> {
    req.required_access = required_access;
    if app.info.acl_enabled && matches!(required_access, Access::Public | Access::Exec) {
        return Ok(None);
    }
    req.authorization = authenticate(app, token_from_headers(&req.headers)).await?;
    if !app.info.acl_enabled {
        return Ok(None);
    }
    let requested_object = match required_access {
        _ if req.authorization.acl.is_management() => RequestedObject::default(),
        Access::NamespaceOfObject(ObjectKind::Allocation, [NamespaceCapability::ReadJob])
            if caller_node_runs_job(app, &req.authorization, name) =>
        {
            return Ok(None);
        }
        Access::NamespaceOfObject(object, capabilities) => {
            check_access(Access::NamespaceInBody(capabilities), &RequestedObject::default(), &req.authorization)?;
            look_up_object(app, object, name)?
        }
        Access::AllocationData => look_up_object(app, ObjectKind::Allocation, name)?,
        _ => RequestedObject { namespace: req.namespace(), name: name.into(), ..RequestedObject::default() },
    };
    check_access(required_access, &requested_object, &req.authorization)?;
    Ok(Some(PermissionGuard::new(app, required_access, requested_object, &req.authorization)))
}

/// Whether the caller is a node that runs this allocation's job. Such a node watches the allocation in order to migrate
/// its data.
fn caller_node_runs_job(app: &App, caller: &Authorization, alloc_id: &str) -> bool {
    let (Some(node), Some(server), Ok(alloc_id)) = (caller.grant.node, &app.server, alloc_id.parse()) else {
        return false;
    };
    let state = server.state();
    state.allocation(alloc_id).is_some_and(|requested| {
        state
            .allocations_by_node(node)
            .any(|allocation| (&allocation.namespace, &allocation.job_id) == (&requested.namespace, &requested.job_id))
    })
}

/// The namespace and job of an object. A deleted object is not found, even if others still refer to it.
fn look_up_object(app: &App, object: ObjectKind, id: &str) -> Result<RequestedObject, ApiError> {
    let state = app.server.as_ref().map(nomadd_server::Server::state);
    let requested_object = |namespace: &SharedStr, job: &SharedStr| RequestedObject {
        namespace: namespace.clone(),
        job: job.clone(),
        name: id.into(),
    };
    let (found, kind) = match object {
        ObjectKind::Allocation => {
            let id = id.parse().unwrap_or_default();
            let stored = state.as_ref().and_then(|state| state.allocation(id));
            let local = || app.client.as_ref()?.allocation(id);
            let found = stored.map(|found| requested_object(&found.namespace, &found.job_id));
            (
                found.or_else(|| {
                    local().map(|found| requested_object(&found.allocation.namespace, &found.allocation.job_id))
                }),
                "alloc",
            )
        }
        ObjectKind::Evaluation => {
            let found = state.as_ref().and_then(|state| state.evaluation(id.parse().ok()?));
            (found.map(|found| requested_object(&found.namespace, &found.job_id)), "eval")
        }
        ObjectKind::Deployment => {
            let found = state.as_ref().and_then(|state| state.deployment(id.parse().ok()?));
            (found.map(|found| requested_object(&found.namespace, &found.job_id)), "deployment")
        }
    };
    found.ok_or_else(|| ApiError::not_found(format!("{kind} not found")))
}

/// Authorizes `alloc exec` in a task on this node. Without file system isolation, it also needs `alloc-node-exec`.
pub(crate) async fn authorize_exec(
    app: &App,
    secret: &str,
    id: &str,
    task: &str,
) -> Result<Option<PermissionGuard>, ApiError> {
    const EXEC: AnyOfCapabilities = &[NamespaceCapability::AllocExec];
    const ISOLATED_DRIVERS: [&str; 5] = ["exec", "java", "docker", "oci", "podman"];
    if !app.info.acl_enabled {
        return Ok(None);
    }
    let caller = authenticate(app, secret).await?;
    check_access(Access::NamespaceInBody(EXEC), &RequestedObject::default(), &caller)?;
    let requested_object = look_up_object(app, ObjectKind::Allocation, id)?;
    caller.require(&requested_object.namespace, EXEC)?;
    let local_allocation = app.client()?.allocation(id.parse().unwrap_or_default());
    let task =
        local_allocation.as_ref().and_then(|found| found.job.as_ref()?.group(&found.allocation.task_group)?.task(task));
    if task.is_none_or(|task| !ISOLATED_DRIVERS.contains(&task.driver.as_str())) {
        caller.require(&requested_object.namespace, &[NamespaceCapability::AllocNodeExec])?;
    }
    Ok(Some(PermissionGuard::new(app, Access::Exec, requested_object, &caller)))
}
