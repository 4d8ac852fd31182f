//! Node pools: list, read, write, delete, their nodes and jobs.

use axum::http::Method;
use nomadd_acl::{AccessLevel, NamespaceCapability, PoolCapability};
use nomadd_model::{NodeId, NodePool, SharedStr};
use nomadd_server::node_pools;
use nomadd_state::{Table, WatchKey};

use crate::app::App;
use crate::authorize::{NamespaceFilter, RequestedObject, check_access};
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::resource::namespaces::empty_write_response;
use crate::response::{self, ApiResult};
use crate::route::Access;
use crate::{blocking, view};

/// `/v1/node/pools`: list, and write.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    if req.is_put_or_post() {
        return write(app, req, None).await;
    }
    req.require_get()?;
    let paging = Paging::from_request(&req)?;
    let prefix = req.parameter_or_empty("prefix").to_owned();
    let (mut meta, (page, next_token)) = blocking::query(app, &req, &[WatchKey::Table(Table::NodePools)], |state| {
        let page = paging.page(
            state.node_pools().filter(|pool| {
                pool.name.starts_with(&prefix)
                    && req.authorization.acl.allows_node_pool(&pool.name, PoolCapability::Read)
            }),
            |pool| pool.name.clone(),
            |pool| pool.name.to_string(),
            |token| Some(token.to_owned()),
            |paging, pool| paging.matches_filter(&***pool, NodePool::FIELDS),
            |pool| NodePool::clone(pool),
        )?;
        Ok((state.table_index(Table::NodePools), page))
    })
    .await?;
    meta.next_token = next_token;
    response::query_response(&req, &meta, &page)
}

/// `/v1/node/pool/NAME`: read, write, delete.
pub async fn handle(app: &App, req: ApiRequest, name: &str) -> ApiResult {
    if req.is_put_or_post() {
        return write(app, req, Some(name)).await;
    }
    if req.method == Method::DELETE {
        let index = node_pools::delete(app.server()?, &app.caller(&req)?, vec![name.into()]).await?;
        return Ok(empty_write_response(index));
    }
    req.require_get()?;
    let (meta, found) = blocking::query(app, &req, &[WatchKey::Table(Table::NodePools)], |state| {
        Ok(match state.node_pool(name) {
            Some(pool) => (pool.modify_index, Some(pool.clone())),
            None => (state.table_index(Table::NodePools), None),
        })
    })
    .await?;
    response::query_response(
        &req,
        &meta,
        &*found.ok_or_else(|| ApiError::not_found("node pool not found").with_meta(&meta))?,
    )
}

async fn write(app: &App, mut req: ApiRequest, name: Option<&str>) -> ApiResult {
    let caller = app.caller(&req)?;
    let mut body: serde_json::Value = req.json().await?;
    // Nomad's Go client sends an unset duration as an empty string.
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|name, value| !(name.eq_ignore_ascii_case("NodeIdentityTTL") && *value == ""));
    }
    let mut pool: NodePool = serde_json::from_value(body).map_err(ApiError::bad_request)?;
    match name.filter(|name| !name.is_empty()) {
        Some(name) if pool.name.is_empty() => name.clone_into(&mut pool.name),
        Some(name) if pool.name != name => {
            return Err(ApiError::bad_request("Node pool name does not match request path"));
        }
        _ => {}
    }
    check_access(
        Access::NodePool(PoolCapability::Write),
        &RequestedObject { name: pool.name.as_str().into(), ..RequestedObject::default() },
        &req.authorization,
    )?;
    Ok(empty_write_response(node_pools::upsert(app.server()?, &caller, vec![pool]).await?))
}

/// Rejects a pool that does not exist.
fn require_exists(app: &App, name: &str) -> Result<(), ApiError> {
    let exists = app.server()?.state().node_pool(name).is_some();
    if exists { Ok(()) } else { Err(ApiError::not_found("node pool not found")) }
}

/// `GET /v1/node/pool/NAME/nodes`.
pub async fn nodes(app: &App, req: ApiRequest, name: &str) -> ApiResult {
    req.require_get()?;
    check_access(Access::Node(AccessLevel::Read), &RequestedObject::default(), &req.authorization)?;
    require_exists(app, name)?;
    let paging = Paging::from_request(&req)?;
    let (include_resources, include_os) = (req.flag("resources")?, req.flag("os")?);
    let (mut meta, (page, next_token)) = blocking::query(app, &req, &[WatchKey::Table(Table::Nodes)], |state| {
        let page = paging.page(
            state.nodes().filter(|node| name == "all" || node.node_pool == name),
            |node| node.id,
            |node| node.id.to_string(),
            |token| token.parse::<NodeId>().ok(),
            |paging, node| paging.matches_filter(&***node, nomadd_model::Node::FIELDS),
            |node| view::node_stub(node, include_resources, include_os),
        )?;
        Ok((state.table_index(Table::Nodes), page))
    })
    .await?;
    meta.next_token = next_token;
    response::query_response(&req, &meta, &page)
}

/// `GET /v1/node/pool/NAME/jobs`.
pub async fn jobs(app: &App, req: ApiRequest, name: &str) -> ApiResult {
    req.require_get()?;
    require_exists(app, name)?;
    let paging = Paging::from_request(&req)?;
    let namespace_filter =
        NamespaceFilter::new(req.namespace(), Access::List(&[NamespaceCapability::ReadJob]), &req.authorization);
    let (mut meta, (page, next_token)) = blocking::query(app, &req, &[WatchKey::Table(Table::Jobs)], |state| {
        let page = paging.page(
            state.jobs().filter(|job| namespace_filter.includes(&job.namespace) && job.node_pool == name),
            |job| (job.namespace.clone(), job.id.clone()),
            |job| format!("{}.{}", job.namespace, job.id),
            |token| token.split_once('.').map(|(namespace, id)| (SharedStr::from(namespace), SharedStr::from(id))),
            |paging, job| paging.matches_filter(&***job, nomadd_model::Job::FIELDS),
            |job| view::job_stub(state, job, false),
        )?;
        Ok((state.table_index(Table::Jobs), page))
    })
    .await?;
    meta.next_token = next_token;
    response::query_response(&req, &meta, &page)
}
