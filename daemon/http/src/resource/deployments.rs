//! Deployments: list, read, their allocations, and actions such as promote and fail.

use nomadd_model::{
    AllocationId, DeploymentAllocHealthRequest, DeploymentId, DeploymentPauseRequest, DeploymentPromoteRequest,
};
use nomadd_server::deployments::{self, PauseAction};
use nomadd_state::{Table, WatchKey};

use crate::app::App;
use crate::blocking;
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};
use crate::{ids, view};

/// `GET /v1/deployments`.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let paging = Paging::from_request(&req)?;
    let prefix = ids::parse_prefix(req.parameter_or_empty("prefix"), "deployment")?;
    let by_id = !prefix.is_empty();
    let namespace_filter = req.namespace_filter();
    blocking::list(app, &req, "deployments", &[Table::Deployments], |state| {
        let mut found: Vec<_> = state
            .deployments()
            .filter(|deployment| ids::has_prefix(&deployment.id.0, &prefix))
            .filter(|deployment| namespace_filter.includes(&deployment.namespace))
            .collect();
        if !by_id {
            found.sort_by_key(|deployment| (deployment.create_index, deployment.id));
        }
        let page = paging.page(
            found.into_iter(),
            |deployment| (if by_id { 0 } else { deployment.create_index }, deployment.id),
            |deployment| ids::format_page_token(by_id, deployment.create_index, deployment.id),
            |token| ids::parse_page_token(by_id, token),
            |paging, deployment| paging.matches_filter(&***deployment, nomadd_model::Deployment::FIELDS),
            |deployment| nomadd_model::Deployment::clone(deployment),
        )?;
        blocking::serialize_page(&req, page)
    })
    .await
}

/// `GET /v1/deployment/ID`.
pub async fn read(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let id: DeploymentId = ids::parse(id, "deployment")?;
    let (meta, found) = blocking::query(app, &req, &[WatchKey::Deployment(id)], |state| {
        Ok(match state.deployment(id) {
            Some(deployment) => (deployment.modify_index, Some(deployment.clone())),
            None => (state.table_index(Table::Deployments), None),
        })
    })
    .await?;
    response::query_response(
        &req,
        &meta,
        &*found.ok_or_else(|| ApiError::not_found("deployment not found").with_meta(&meta))?,
    )
}

/// `GET /v1/deployment/allocations/ID`.
pub async fn allocations(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let id: DeploymentId = ids::parse(id, "deployment")?;
    let parts = super::allocations::requested_stub_parts(&req)?;
    let (meta, stubs) = blocking::query(app, &req, &[WatchKey::Table(Table::Allocations)], |state| {
        let stubs: Vec<_> = state
            .allocations_by_deployment(id)
            .map(|allocation| view::allocation_stub(state, allocation, parts))
            .collect();
        let index = stubs.iter().map(|allocation| allocation.modify_index).max();
        Ok((index.unwrap_or_else(|| state.table_index(Table::Allocations)), stubs))
    })
    .await?;
    response::query_response(&req, &meta, &stubs)
}

/// `PUT /v1/deployment/{fail,pause,promote,…}/ID`.
pub async fn apply_action(app: &App, mut req: ApiRequest, action: &str, id: &str) -> ApiResult {
    req.require_put()?;
    let id: DeploymentId = ids::parse(id, "deployment")?;
    let (server, caller) = (app.server()?, app.caller(&req)?);
    let (index, result) = match action {
        "fail" => deployments::fail(server, &caller, id).await?,
        "pause" => {
            let request: DeploymentPauseRequest = read_request_for(&mut req, id).await?;
            deployments::set_paused(
                server,
                &caller,
                id,
                if request.pause { PauseAction::Pause } else { PauseAction::Resume },
            )
            .await?
        }
        "promote" => {
            let DeploymentPromoteRequest { all, groups, .. } = read_request_for(&mut req, id).await?;
            let groups = (!all).then(|| groups.into_iter().map(Into::into).collect());
            deployments::promote(server, &caller, id, groups).await?
        }
        "unblock" => deployments::unblock(server, &caller, id).await?,
        "allocation-health" => {
            let request: DeploymentAllocHealthRequest = read_request_for(&mut req, id).await?;
            let parse_ids = |texts: &[String]| -> Result<Vec<AllocationId>, ApiError> {
                texts.iter().map(|text| ids::parse(text, "alloc")).collect()
            };
            let (healthy, unhealthy) =
                (parse_ids(&request.healthy_allocation_ids)?, parse_ids(&request.unhealthy_allocation_ids)?);
            deployments::set_health(server, &caller, id, healthy, unhealthy).await?
        }
        _ => return Err(ApiError::unknown_path()),
    };
    response::write_response_with_index(&req, index, &result)
}

/// Reads the request body, and rejects one whose `DeploymentID` is not the deployment in the path.
async fn read_request_for<T: serde::de::DeserializeOwned>(
    req: &mut ApiRequest,
    id: DeploymentId,
) -> Result<T, ApiError> {
    let body = req.bytes().await?;
    let fields: serde_json::Value = crate::request::decode(&body)?;
    match fields["DeploymentID"].as_str().unwrap_or_default() {
        body_id if body_id.is_empty() || body_id.parse().ok() == Some(id) => crate::request::decode(&body),
        _ => Err(ApiError::bad_request("Deployment ID does not match")),
    }
}
