//! CSI plugins, which are computed from the nodes that run them and the jobs that declare them.

use axum::http::Method;
use nomadd_server::volumes::csi;
use nomadd_state::Table;

use crate::app::App;
use crate::blocking;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::resource::namespaces::empty_write_response;
use crate::response::{self, ApiResult};

const TABLES: &[Table] = &[Table::Nodes, Table::Jobs, Table::CsiVolumes];

/// `GET /v1/plugins?type=csi`.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    match req.parameter("type") {
        None => return response::json(&req, &Vec::<()>::new()),
        Some("csi") => {}
        Some(_) => return Err(ApiError::not_found("resource not found")),
    }
    blocking::list(app, &req, "plugins", TABLES, |state| {
        let stubs =
            state.csi_plugin_stubs().into_iter().filter(|stub| stub.id.starts_with(req.parameter_or_empty("prefix")));
        blocking::serialize_page(&req, (stubs.collect(), None))
    })
    .await
}

/// `/v1/plugin/csi/ID`: read, delete.
pub async fn handle(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    if req.method == Method::DELETE {
        return Ok(empty_write_response(csi::delete_plugin(app.server()?, &app.caller(&req)?, id).await?));
    }
    req.require_get()?;
    let (meta, state) = blocking::wait_for_change(app, &req, TABLES).await?;
    let mut plugin = state.csi_plugin(id).ok_or_else(|| ApiError::not_found("plugin not found").with_meta(&meta))?;
    plugin.allocations.retain(|allocation| {
        req.authorization.allows(&allocation.namespace, &[nomadd_acl::NamespaceCapability::ReadJob])
    });
    response::query_response(&req, &meta, &plugin)
}
