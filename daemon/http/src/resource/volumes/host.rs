//! Dynamic host volumes, and the claims that bind groups to sticky ones.

use axum::http::Method;
use nomadd_acl::NamespaceCapability;
use nomadd_model::{HostVolume, HostVolumeRequest, TaskGroupHostVolumeClaim};
use nomadd_server::volumes::host;
use nomadd_state::Table;
use serde_json::json;

use super::{matches_namespace_and_prefix, matches_parameter, node_confirmation_from_query, require_delete_method};
use crate::app::App;
use crate::blocking;
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::resource::parse_namespaced_token;
use crate::response::{self, ApiResult};
use crate::route::AnyOfCapabilities;

/// A volume's state is computed from its node.
const TABLES: &[Table] = &[Table::HostVolumes, Table::Nodes];

pub(super) async fn list(app: &App, req: ApiRequest) -> ApiResult {
    let paging = Paging::from_request(&req)?;
    blocking::list(app, &req, "host-volumes", TABLES, |state| {
        let matching = state.host_volumes().filter(|stored| {
            [&stored.volume.id, &stored.volume.name]
                .iter()
                .any(|key| matches_namespace_and_prefix(&req, &stored.volume.namespace, key))
                && matches_parameter(&req, "node_id", &stored.volume.node_id)
                && matches_parameter(&req, "node_pool", &stored.volume.node_pool)
        });
        let page = paging.page(
            matching.collect::<Vec<_>>().into_iter(),
            |stored| (stored.volume.namespace.as_str().into(), stored.volume.id.as_str().into()),
            |stored| format!("{}.{}", stored.volume.namespace, stored.volume.id),
            parse_namespaced_token,
            |paging, stored| {
                Ok(!paging.has_filter()
                    || paging.matches_filter(&state.host_volume_view(stored), HostVolume::FIELDS)?)
            },
            |stored| state.host_volume_stub(stored),
        )?;
        blocking::serialize_page(&req, page)
    })
    .await
}

/// `/v1/volume/host/ID`: read, register, delete.
pub async fn handle(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    if req.is_put_or_post() {
        return register(app, req).await;
    }
    if req.method == Method::DELETE {
        return delete(app, req, id).await;
    }
    req.require_get()?;
    let (meta, state) = blocking::wait_for_change(app, &req, TABLES).await?;
    let found = state.host_volume(&req.namespace(), id).map(|stored| state.host_volume_view(stored));
    response::query_response(
        &req,
        &meta,
        &found.ok_or_else(|| ApiError::not_found("volume not found").with_meta(&meta))?,
    )
}

/// `PUT /v1/volume/host/create`.
pub async fn create(app: &App, mut req: ApiRequest) -> ApiResult {
    let volume = read_volume_body(&mut req, &[NamespaceCapability::HostVolumeCreate]).await?;
    let (index, volume) = host::create(app.server()?, &app.caller(&req)?, volume).await?;
    response::write_response_with_index(&req, index, &HostVolumeRequest { volume: Some(volume), ..Default::default() })
}

/// `PUT /v1/volume/host/register`.
pub async fn register(app: &App, mut req: ApiRequest) -> ApiResult {
    let volume = read_volume_body(&mut req, &[NamespaceCapability::HostVolumeRegister]).await?;
    let (index, volume) = host::register(app.server()?, &app.caller(&req)?, volume).await?;
    response::write_response_with_index(&req, index, &HostVolumeRequest { volume: Some(volume), ..Default::default() })
}

/// `DELETE /v1/volume/host/ID/delete`.
pub async fn delete(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    require_delete_method(&req)?;
    let index =
        host::delete(app.server()?, &app.caller(&req)?, &req.namespace(), id, node_confirmation_from_query(&req)?)
            .await?;
    response::write_response_with_index(&req, index, &json!({}))
}

/// `GET /v1/volumes/claims`.
pub async fn claims(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let paging = Paging::from_request(&req)?;
    blocking::list(app, &req, "volume-claims", &[Table::StickyClaims], |state| {
        let matching = state.sticky_claims().filter(|claim| {
            matches_namespace_and_prefix(&req, &claim.namespace, &claim.id)
                && matches_parameter(&req, "job_id", &claim.job_id)
                && matches_parameter(&req, "task_group", &claim.task_group_name)
                && matches_parameter(&req, "volume_name", &claim.volume_name)
        });
        let mut claims: Vec<&TaskGroupHostVolumeClaim> = matching.map(|claim| &**claim).collect();
        claims.sort_by_key(|claim| (&claim.namespace, &claim.id));
        let page = paging.page(
            claims.into_iter(),
            |claim| (claim.namespace.as_str().into(), claim.id.as_str().into()),
            |claim| format!("{}.{}", claim.namespace, claim.id),
            parse_namespaced_token,
            |paging, claim| paging.matches_filter(*claim, TaskGroupHostVolumeClaim::FIELDS),
            |claim| *claim,
        )?;
        blocking::serialize_page(&req, page)
    })
    .await
}

/// `DELETE /v1/volumes/claim/ID`.
pub async fn delete_claim(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    require_delete_method(&req)?;
    let index = host::delete_claim(app.server()?, &app.caller(&req)?, &req.namespace(), id).await?;
    response::write_response_with_index(&req, index, &json!({}))
}

async fn read_volume_body(req: &mut ApiRequest, capabilities: AnyOfCapabilities) -> Result<HostVolume, ApiError> {
    req.require_put()?;
    let request: HostVolumeRequest = req.json().await?;
    let mut volume = request.volume.ok_or_else(|| ApiError::bad_request("missing volume definition"))?;
    if volume.namespace.is_empty() {
        volume.namespace = req.namespace().to_string();
    }
    req.authorization.require(&volume.namespace, capabilities)?;
    Ok(volume)
}
