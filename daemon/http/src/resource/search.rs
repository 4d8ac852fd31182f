//! Search: by ID prefix, and fuzzy by name.

use nomadd_acl::{AccessLevel, Acl, NamespaceCapability, PoolCapability, VariableCapability};
use nomadd_model::{FuzzySearchRequest, SearchRequest};
use nomadd_server::search::{self, SearchObject};

use crate::app::App;
use crate::authorize::denied;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult, QueryMeta};

/// `PUT /v1/search`.
pub async fn prefix(app: &App, mut req: ApiRequest) -> ApiResult {
    req.require_put()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let request: SearchRequest = req.json().await?;
    let (state, namespace, acl) =
        (app.server()?.state(), req.namespace_for(Some(&request.namespace)), &req.authorization.acl);
    require_any_read_access(acl, &namespace)?;
    respond(
        app,
        &req,
        state.index(),
        search::prefix_among_visible(&state, &namespace, &request, &|found| is_visible(acl, found))?,
    )
}

/// `PUT /v1/search/fuzzy`.
pub async fn fuzzy(app: &App, mut req: ApiRequest) -> ApiResult {
    req.require_put()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let request: FuzzySearchRequest = req.json().await?;
    let (state, namespace, acl) =
        (app.server()?.state(), req.namespace_for(Some(&request.namespace)), &req.authorization.acl);
    require_any_read_access(acl, &namespace)?;
    respond(
        app,
        &req,
        state.index(),
        search::fuzzy_with_config(&app.server()?.config().search, &state, &namespace, &request, &|found| {
            is_visible(acl, found)
        })?,
    )
}

/// Rejects a caller who may not read any searchable object.
fn require_any_read_access(acl: &Acl, namespace: &str) -> Result<(), ApiError> {
    let in_any_namespace =
        || NamespaceCapability::ALL.iter().any(|capability| acl.allows_in_any_namespace(*capability));
    let in_namespace = if namespace == "*" {
        in_any_namespace() || acl.allows_any_variable("*")
    } else {
        acl.is_namespace_visible(namespace)
    };
    match in_namespace
        || acl.allows_node(AccessLevel::Read)
        || acl.allows_plugin(AccessLevel::List)
        || acl.allows_any_node_pool()
    {
        true => Ok(()),
        false => Err(denied(format_args!("the capability read-job in namespace {namespace:?}"))),
    }
}

/// Each kind of object needs the same permission as its list.
fn is_visible(acl: &Acl, SearchObject { context, namespace, id }: &SearchObject<'_>) -> bool {
    let has_any = |capabilities: &[NamespaceCapability]| {
        capabilities.iter().any(|capability| acl.allows_namespace(namespace, *capability))
    };
    match *context {
        "nodes" => acl.allows_node(AccessLevel::Read),
        "node_pools" => acl.allows_node_pool(id, PoolCapability::Read),
        "namespaces" => acl.is_namespace_visible(id),
        "plugins" => acl.allows_plugin(AccessLevel::List),
        "vars" => acl.allows_variable(namespace, id, VariableCapability::List),
        "volumes" => has_any(&[
            NamespaceCapability::CsiListVolume,
            NamespaceCapability::CsiReadVolume,
            NamespaceCapability::ListJobs,
        ]),
        "host_volumes" => has_any(&[NamespaceCapability::HostVolumeRead]),
        "scaling_policy" => has_any(&[NamespaceCapability::ListScalingPolicies, NamespaceCapability::ReadJob]),
        _ => has_any(&[NamespaceCapability::ReadJob]),
    }
}

fn respond(app: &App, req: &ApiRequest, index: u64, found: impl serde::Serialize) -> ApiResult {
    let meta = QueryMeta::new(app.server()?, req, index);
    response::query_response_with_meta(req, &meta, &found)
}
