//! Namespaces: list, read, write, delete.

use axum::body::Body;
use axum::http::{Method, Response};
use nomadd_model::Namespace;
use nomadd_server::namespaces;
use nomadd_state::{Table, WatchKey};

use crate::app::App;
use crate::blocking;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// `/v1/namespaces`: list, and write, because Nomad's clients also send writes to this path.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    if req.is_put_or_post() {
        return write(app, req, None).await;
    }
    req.require_get()?;
    let prefix = req.parameter_or_empty("prefix").to_owned();
    let (meta, page) = blocking::query(app, &req, &[WatchKey::Table(Table::Namespaces)], |state| {
        let page: Vec<Namespace> = state
            .namespaces()
            .filter(|namespace| {
                namespace.name.starts_with(&prefix) && req.authorization.acl.is_namespace_visible(&namespace.name)
            })
            .map(|n| Namespace::clone(n))
            .collect();
        Ok((state.table_index(Table::Namespaces), page))
    })
    .await?;
    response::query_response(&req, &meta, &page)
}

/// `/v1/namespace` and `/v1/namespace/NAME`: read, write, delete.
pub async fn handle(app: &App, req: ApiRequest, name: Option<&str>) -> ApiResult {
    if req.is_put_or_post() {
        return write(app, req, name).await;
    }
    let Some(name) = name.filter(|name| !name.is_empty()) else { return Err(ApiError::method_not_allowed()) };
    if req.method == Method::DELETE {
        let index = namespaces::delete(app.server()?, &app.caller(&req)?, vec![name.into()]).await?;
        return Ok(empty_write_response(index));
    }
    req.require_get()?;
    let (meta, found) = blocking::query(app, &req, &[WatchKey::Table(Table::Namespaces)], |state| {
        Ok(match state.namespace(name) {
            Some(namespace) => (namespace.modify_index, Some(namespace.clone())),
            None => (state.table_index(Table::Namespaces), None),
        })
    })
    .await?;
    response::query_response(
        &req,
        &meta,
        &*found.ok_or_else(|| ApiError::not_found("Namespace not found").with_meta(&meta))?,
    )
}

async fn write(app: &App, mut req: ApiRequest, name: Option<&str>) -> ApiResult {
    let caller = app.caller(&req)?;
    let mut namespace: Namespace = req.json().await?;
    match name.filter(|name| !name.is_empty()) {
        Some(name) if namespace.name.is_empty() => name.clone_into(&mut namespace.name),
        Some(name) if namespace.name != name => {
            return Err(ApiError::bad_request("Namespace name does not match request path"));
        }
        _ => {}
    }
    Ok(empty_write_response(namespaces::upsert(app.server()?, &caller, vec![namespace]).await?))
}

/// An empty response with the index of the write.
pub(crate) fn empty_write_response(index: u64) -> Response<Body> {
    let mut response = response::empty();
    response::set_index_header(&mut response, index);
    response
}
