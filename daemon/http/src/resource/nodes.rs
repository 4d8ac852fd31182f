//! Nodes: list, read, their allocations, eligibility, evaluation, purge, drain.

use nomadd_acl::NamespaceCapability;
use nomadd_model::{NodeId, NodeUpdateDrainRequest, NodeUpdateEligibilityRequest};
use nomadd_server::nodes;
use nomadd_state::{Table, WatchKey};
use serde_json::Value;

use crate::app::App;
use crate::blocking;
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};
use crate::{ids, view};

/// `GET /v1/nodes`.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let paging = Paging::from_request(&req)?;
    let prefix = ids::parse_prefix(req.parameter_or_empty("prefix"), "node")?;
    let (resources, os) = (req.flag("resources")?, req.flag("os")?);
    blocking::list(app, &req, "nodes", &[Table::Nodes], |state| {
        let page = paging.page(
            state.nodes().filter(|node| ids::has_prefix(&node.id.0, &prefix)),
            |node| node.id,
            |node| node.id.to_string(),
            |token| token.parse::<NodeId>().ok(),
            |paging, node| paging.matches_filter(&***node, nomadd_model::Node::FIELDS),
            |node| view::node_stub(node, resources, os),
        )?;
        blocking::serialize_page(&req, page)
    })
    .await
}

/// `GET /v1/node/ID`.
pub async fn read(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let id: NodeId = ids::parse(id, "node")?;
    let (meta, node) = blocking::query(app, &req, &[WatchKey::Node(id)], |state| {
        Ok(match state.node(id) {
            Some(node) => (node.modify_index, Some(node.clone())),
            None => (state.table_index(Table::Nodes), None),
        })
    })
    .await?;
    let node = node.ok_or_else(|| ApiError::not_found("node not found").with_meta(&meta))?;
    let mut value = serde_json::to_value(&*node).map_err(ApiError::internal)?;
    // Secret fields are present but empty.
    value["SecretID"] = "".into();
    value["IdentitySigningKeyID"] = "".into();
    response::query_response(&req, &meta, &value)
}

/// `GET /v1/node/ID/allocations`: full allocations with their jobs.
pub async fn allocations(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let Some(id) = id.parse::<NodeId>().ok().filter(|_| !id.is_empty()) else {
        // As in Nomad, a malformed ID is a node without allocations.
        let (meta, _) = blocking::wait_for_change(app, &req, &[Table::Allocations]).await?;
        return response::query_response(&req, &meta, &Vec::<()>::new());
    };
    let (namespace, is_calling_node) =
        (req.parameter_or_empty("namespace").to_owned(), req.authorization.grant.node == Some(id));
    let (meta, allocations) = blocking::query(app, &req, &[WatchKey::NodeAllocations(id)], |state| {
        let mut index = 0;
        let mut page = Vec::new();
        for allocation in state.allocations_by_node(id) {
            index = index.max(allocation.modify_index);
            let in_namespace = namespace.is_empty() || namespace == "*" || allocation.namespace == namespace.as_str();
            if in_namespace
                && (is_calling_node || req.authorization.allows(&allocation.namespace, &[NamespaceCapability::ReadJob]))
            {
                page.push(view::allocation(state, allocation)?);
            }
        }
        Ok((if index == 0 { state.table_index(Table::Allocations) } else { index }, page))
    })
    .await?;
    response::query_response(&req, &meta, &allocations)
}
/// `PUT /v1/node/ID/evaluate`.
pub async fn evaluate(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let id: NodeId = ids::parse(id, "node")?;
    let (index, result) = nodes::evaluate(app.server()?, &app.caller(&req)?, id).await?;
    let mut body = nodes::cluster_info(app.server()?);
    if let Value::Object(fields) = serde_json::to_value(result).map_err(ApiError::internal)? {
        body.extend(fields);
    }
    response::write_response_with_meta(&req, index, &body)
}

/// `PUT /v1/node/ID/eligibility`.
pub async fn eligibility(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let id: NodeId = ids::parse(id, "node")?;
    let request: NodeUpdateEligibilityRequest = req.json().await?;
    let (index, result) = nodes::set_eligibility(app.server()?, &app.caller(&req)?, id, &request.eligibility).await?;
    response::write_response_with_index(&req, index, &result)
}

/// `PUT /v1/node/ID/drain`.
pub async fn drain(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let id: NodeId = ids::parse(id, "node")?;
    let request: NodeUpdateDrainRequest = req.json().await?;
    let (index, result) = nodes::drain(app.server()?, &app.caller(&req)?, id, request).await?;
    response::write_response_with_index(&req, index, &result)
}

/// `PUT /v1/node/ID/purge`.
pub async fn purge(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let id: NodeId = ids::parse(id, "node")?;
    let (index, result) = nodes::purge(app.server()?, &app.caller(&req)?, id).await?;
    response::write_response_with_index(&req, index, &result)
}
