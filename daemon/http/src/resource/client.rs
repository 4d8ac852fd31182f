//! The routes below `/v1/client`: usage statistics, metadata, restarts, signals and garbage collection.

use axum::http::StatusCode;
use nomadd_client::metadata::MetadataChanges;
use nomadd_client::{Metadata, MetadataError, RequestError};
use nomadd_model::{AllocSignalRequest, AllocationId, AllocationRestartRequest, NodeId};
use serde::Deserialize;
use serde_json::json;

use crate::app::App;
use crate::error::ApiError;
use crate::forward;
use crate::request::{ApiRequest, decode};
use crate::response::{self, ApiResult};

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let status = match error {
            RequestError::UnknownAllocation(_) => StatusCode::NOT_FOUND,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

/// Parses the ID of an allocation on this node. A malformed ID is a 404, like an unknown one.
fn parse_allocation_id(app: &App, req: &ApiRequest, id: &str) -> Result<AllocationId, ApiError> {
    app.check_region(req.parameter_or_empty("region"))?;
    app.client_for_allocation(id)?;
    id.parse().map_err(|_| ApiError::unknown_allocation(id))
}

/// Rejects a request for a node other than this one.
pub(super) fn require_local_node(app: &App, req: &ApiRequest) -> Result<(), ApiError> {
    app.check_region(req.parameter_or_empty("region"))?;
    require_local_node_id(app, req.parameter_or_empty("node_id"))
}

fn require_local_node_id(app: &App, id: &str) -> Result<(), ApiError> {
    match (id, &app.client) {
        ("", Some(_)) => Ok(()),
        ("", None) => Err(ApiError::bad_request("No local Node and node_id not provided")),
        (id, Some(client)) if id == client.node_id().to_string() => Ok(()),
        (id, _) => Err(ApiError::not_found(format!("Unknown node {id}"))),
    }
}

/// `GET /v1/client/stats`.
pub async fn host_stats(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    require_local_node(app, &req)?;
    response::json(&req, &app.client()?.host_stats().await)
}

/// `PUT /v1/client/gc`.
pub async fn collect_garbage(app: &App, req: ApiRequest) -> ApiResult {
    if !req.is_get() && !req.is_put_or_post() {
        return Err(ApiError::method_not_allowed());
    }
    require_local_node(app, &req)?;
    app.client()?.collect_garbage().await;
    Ok(response::empty())
}

/// A change to a node's metadata; null removes a key.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MetadataUpdateRequest {
    #[serde(rename = "NodeID", alias = "NodeId", alias = "nodeID")]
    node: Option<String>,
    #[serde(rename = "Meta", alias = "meta")]
    meta: Option<MetadataChanges>,
}

/// `/v1/client/metadata`: reads the node's static and dynamic metadata, or changes the dynamic part.
pub async fn metadata(app: &App, mut req: ApiRequest) -> ApiResult {
    if req.is_get() {
        require_local_node(app, &req)?;
        return metadata_response(&req, app.client()?.metadata());
    }
    req.require_put()?;
    let body = req.bytes().await?;
    let MetadataUpdateRequest { node, meta } = decode(&body)?;
    let node = node.unwrap_or_default();
    if let Some(remote_id) = remote_node(app, &req, &node) {
        return Box::pin(forward::to_node(app, remote_id, req, body)).await;
    }
    require_local_node(app, &req)?;
    require_local_node_id(app, &node)?;
    let changed = app.client()?.change_metadata(meta.unwrap_or_default()).await;
    metadata_response(
        &req,
        changed.map_err(|error| ApiError::new(error_status(&error), nomadd_text::error_chain(&error)))?,
    )
}

/// The remote node that only the body names, as Nomad's Go client sends it. Forwarding inspects only the URL, so the
/// handler must forward such a request.
fn remote_node(app: &App, req: &ApiRequest, node: &str) -> Option<NodeId> {
    let id: NodeId = Some(node).filter(|node| !node.is_empty())?.parse().ok()?;
    let is_local = app.client.as_ref().is_some_and(|client| client.node_id() == id);
    (!is_local && app.forwarder.is_some() && req.parameter_or_empty("node_id").is_empty()).then_some(id)
}

fn error_status(error: &MetadataError) -> StatusCode {
    if error.is_bad_request() { StatusCode::BAD_REQUEST } else { StatusCode::INTERNAL_SERVER_ERROR }
}

fn metadata_response(req: &ApiRequest, metadata: Metadata) -> ApiResult {
    let Metadata { effective: merged, dynamic, configured: static_meta } = metadata;
    response::json(req, &json!({ "Dynamic": dynamic, "Meta": merged, "Static": static_meta }))
}

/// `GET /v1/client/allocation/ID/stats`.
pub async fn allocation_stats(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let id = parse_allocation_id(app, &req, id)?;
    let task = Some(req.parameter_or_empty("task")).filter(|task| !task.is_empty());
    response::json(&req, &app.client()?.allocation_stats(id, task).await?)
}

/// `GET /v1/client/allocation/ID/checks`.
pub async fn allocation_checks(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let id = parse_allocation_id(app, &req, id)?;
    response::json(&req, &app.client()?.allocation_checks(id)?)
}

/// `PUT /v1/client/allocation/ID/restart`.
pub async fn restart(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let id = parse_allocation_id(app, &req, id)?;
    let request: AllocationRestartRequest = req.json_or_default().await?;
    if request.all_tasks && !request.task_name.is_empty() {
        return Err(ApiError::bad_request("the task name cannot be used together with all tasks"));
    }
    let task = Some(request.task_name.as_str()).filter(|task| !task.is_empty());
    let client = app.client()?;
    let restarted = if request.all_tasks { client.restart_all(id).await } else { client.restart(id, task).await };
    restarted.map_err(|error| match error {
        RequestError::UnknownTask(task) => ApiError::internal(format!("Could not find task runner for task: {task}")),
        other => other.into(),
    })?;
    response::json(&req, &json!({ "Index": 0 }))
}

/// `PUT /v1/client/allocation/ID/signal`.
pub async fn signal(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let id = parse_allocation_id(app, &req, id)?;
    let request: AllocSignalRequest = req.json().await?;
    let task = Some(request.task.as_str()).filter(|task| !task.is_empty());
    app.client()?.signal(id, task, &request.signal).await?;
    response::json(&req, &json!({ "Index": 0 }))
}

/// `PUT /v1/client/allocation/ID/gc`.
pub async fn collect_allocation(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    if !req.is_get() && !req.is_put_or_post() {
        return Err(ApiError::method_not_allowed());
    }
    let id = parse_allocation_id(app, &req, id)?;
    app.client()?.collect_allocation(id).await?;
    // API callers expect a JSON object.
    response::json(&req, &json!({}))
}
