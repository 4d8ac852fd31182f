//! CSI volumes and their snapshots.

use axum::http::Method;
use nomadd_acl::NamespaceCapability;
use nomadd_model::{CSISnapshot, CSISnapshots, CSIVolume, CSIVolumeListStub, CSIVolumesRequest, NodeId, SecretMap};
use nomadd_server::volumes::{csi, snapshots as snapshot_endpoint};
use nomadd_state::Table;

use super::{
    matches_namespace_and_prefix, matches_parameter, node_confirmation_from_query, require_delete_method,
    require_plugin_read,
};
use crate::app::App;
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::resource::namespaces::empty_write_response;
use crate::response::{self, ApiResult};
use crate::{blocking, ids};

/// A volume's health is computed from nodes and jobs.
const TABLES: &[Table] = &[Table::CsiVolumes, Table::Nodes, Table::Jobs];

pub(super) async fn list(app: &App, req: ApiRequest) -> ApiResult {
    let paging = Paging::from_request(&req)?;
    blocking::list(app, &req, "csi-volumes", TABLES, |state| {
        let (plugins, node) = (state.csi_plugins(), req.parameter_or_empty("node_id"));
        let matching = state.csi_volumes().filter(|stored| {
            matches_namespace_and_prefix(&req, &stored.volume.namespace, &stored.volume.id)
                && matches_parameter(&req, "plugin_id", &stored.volume.plugin_id)
                && (node.is_empty() || stored.claims.iter().any(|claim| claim.node_id.to_string() == node))
        });
        let stubs: Vec<_> = matching.map(|stored| state.csi_volume_stub(stored, &plugins)).collect();
        let page = paging.page(
            stubs.iter(),
            |stub| (stub.namespace.as_str().into(), stub.id.as_str().into()),
            |stub| format!("{}.{}", stub.namespace, stub.id),
            crate::resource::parse_namespaced_token,
            |paging, stub| {
                // Nomad filters on the whole volume. That is only built for a field that the stub lacks.
                paging.matches_filter(*stub, CSIVolumeListStub::FIELDS).or_else(|_| {
                    let volume = csi::read(app.server()?, state, &stub.namespace, &stub.id)?;
                    volume.map_or(Ok(false), |volume| paging.matches_filter(&volume, CSIVolume::FIELDS))
                })
            },
            |stub| *stub,
        )?;
        blocking::serialize_page(&req, page)
    })
    .await
}

/// `/v1/volume/csi/ID`: read, register, deregister.
pub async fn handle(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    if req.is_put_or_post() {
        return register(app, req).await;
    }
    let (server, namespace) = (app.server()?, req.namespace());
    if req.method == Method::DELETE {
        return Ok(empty_write_response(
            csi::deregister(server, &app.caller(&req)?, &namespace, id, node_confirmation_from_query(&req)?).await?,
        ));
    }
    req.require_get()?;
    let (meta, state) = blocking::wait_for_change(app, &req, TABLES).await?;
    let found = csi::read(server, &state, &namespace, id)?;
    response::query_response(
        &req,
        &meta,
        &found.ok_or_else(|| ApiError::not_found("volume not found").with_meta(&meta))?,
    )
}

pub(super) async fn register(app: &App, mut req: ApiRequest) -> ApiResult {
    let volumes = read_volumes_body(&mut req).await?;
    let index = csi::register(app.server()?, &app.caller(&req)?, volumes.clone()).await?;
    let server = app.server()?;
    let state = server.state();
    let stored =
        volumes.iter().filter_map(|volume| csi::read(server, &state, &volume.namespace, &volume.id).transpose());
    let volumes = stored.collect::<Result<_, _>>()?;
    response::write_response_with_meta(&req, index, &CSIVolumesRequest { volumes, ..Default::default() })
}

/// `PUT /v1/volume/csi/ID/create`.
pub async fn create(app: &App, mut req: ApiRequest, _id: &str) -> ApiResult {
    req.require_put()?;
    let volumes = read_volumes_body(&mut req).await?;
    let (index, volumes) = csi::create(app.server()?, &app.caller(&req)?, volumes).await?;
    response::write_response_with_meta(&req, index, &CSIVolumesRequest { volumes, ..Default::default() })
}

/// `DELETE /v1/volume/csi/ID/delete`: deletes the data too.
pub async fn delete(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    require_delete_method(&req)?;
    require_plugin_read(&req)?;
    Ok(empty_write_response(
        csi::delete(app.server()?, &app.caller(&req)?, &req.namespace(), id, secrets_from_header(&req)?).await?,
    ))
}

/// `DELETE /v1/volume/csi/ID/detach?node=ID`.
pub async fn detach(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    require_delete_method(&req)?;
    require_plugin_read(&req)?;
    let node: NodeId = match req.parameter_or_empty("node") {
        "" => return Err(ApiError::bad_request("detach requires node ID")),
        node => ids::parse(node, "node")?,
    };
    Ok(empty_write_response(
        csi::detach(app.server()?, &app.caller(&req)?, &req.namespace(), id, node, node_confirmation_from_query(&req)?)
            .await?,
    ))
}

/// `GET /v1/volumes/external?plugin_id=ID`: the volumes that the storage provider has.
pub async fn list_external(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    require_plugin_read(&req)?;
    let (plugin, per_page, next_token) = (
        req.parameter_or_empty("plugin_id"),
        req.numeric_parameter("per_page")?.unwrap_or(0),
        req.parameter_or_empty("next_token"),
    );
    let volumes =
        snapshot_endpoint::list_external(app.server()?, &app.caller(&req)?, plugin, per_page, next_token).await?;
    plugin_response(app, &req, &volumes)
}

/// `/v1/volumes/snapshot`: list, create, delete.
pub async fn snapshots(app: &App, mut req: ApiRequest) -> ApiResult {
    require_plugin_read(&req)?;
    let (server, caller, secrets) = (app.server()?, app.caller(&req)?, secrets_from_header(&req)?);
    if req.is_put_or_post() {
        let CSISnapshots { mut snapshots, .. } = req.json().await?;
        for snapshot in &mut snapshots {
            snapshot.secrets.extend(secrets.0.clone());
        }
        let created = snapshot_endpoint::create(server, &caller, &req.namespace(), snapshots).await?;
        return response::write_response_with_meta(&req, server.state().index(), &created);
    }
    let plugin = req.parameter_or_empty("plugin_id");
    if req.method == Method::DELETE {
        let (id, plugin_id) = (req.parameter_or_empty("snapshot_id").to_owned(), plugin.to_owned());
        snapshot_endpoint::delete(server, &caller, CSISnapshot { id, plugin_id, secrets, ..Default::default() })
            .await?;
        return Ok(empty_write_response(server.state().index()));
    }
    req.require_get()?;
    let per_page = req.numeric_parameter("per_page")?.unwrap_or(0);
    let snapshot_list =
        snapshot_endpoint::list(server, &caller, plugin, secrets, per_page, req.parameter_or_empty("next_token"))
            .await?;
    plugin_response(app, &req, &snapshot_list)
}

/// Responds with data from a CSI plugin. Nomad's API clients expect the query metadata headers even where the cluster
/// state is not the source.
fn plugin_response(app: &App, req: &ApiRequest, body: &impl serde::Serialize) -> ApiResult {
    let server = app.server()?;
    response::query_response(req, &response::QueryMeta::new(server, req, server.state().index()), body)
}

/// The volumes of a request, each with its namespace and with the secrets of the header.
async fn read_volumes_body(req: &mut ApiRequest) -> Result<Vec<CSIVolume>, ApiError> {
    require_plugin_read(req)?;
    let secrets = secrets_from_header(req)?;
    let CSIVolumesRequest { mut volumes, .. } = req.json().await?;
    if volumes.is_empty() {
        return Err(ApiError::bad_request("missing volume definition"));
    }
    for volume in &mut volumes {
        if volume.namespace.is_empty() {
            volume.namespace = req.namespace().to_string();
        }
        req.authorization.require(&volume.namespace, &[NamespaceCapability::CsiWriteVolume])?;
        volume.secrets.extend(secrets.0.clone());
    }
    Ok(volumes)
}

/// The header `X-Nomad-CSI-Secrets: KEY=VALUE,KEY=VALUE`.
fn secrets_from_header(req: &ApiRequest) -> Result<SecretMap, ApiError> {
    let malformed = || ApiError::bad_request("X-Nomad-CSI-Secrets must have the form KEY=VALUE,KEY=VALUE");
    let mut secrets = SecretMap::default();
    for header in req.headers.get_all("X-Nomad-CSI-Secrets") {
        for pair in
            str::from_utf8(header.as_bytes()).map_err(|_| malformed())?.split(',').filter(|pair| !pair.is_empty())
        {
            let (key, value) = pair.split_once('=').ok_or_else(malformed)?;
            secrets.insert(key.to_owned(), value.to_owned());
        }
    }
    Ok(secrets)
}
