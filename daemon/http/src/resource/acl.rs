//! The routes below `/v1/acl`, and their shared helpers.

pub mod auth;
pub mod policies;
pub mod roles;
pub mod tokens;

use std::sync::Arc;

use axum::http::{Method, Uri};
use bytes::Bytes;
use nomadd_model::ObjectId;
use nomadd_server::{EndpointError, Server, acl};
use nomadd_state::{State, Table};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::resource::namespaces::empty_write_response;
use crate::response::{self, ApiResult, QueryMeta};
use crate::{blocking, forward};

/// A write request with its body, which is retained in case it must be forwarded to the authoritative region.
struct WriteRequest<'a> {
    app: &'a App,
    server: &'a Server,
    req: ApiRequest,
    body: Bytes,
}

impl<'a> WriteRequest<'a> {
    async fn from_request(app: &'a App, mut req: ApiRequest) -> Result<Self, ApiError> {
        let server = app.server()?;
        acl::require_acls_enabled(server)?;
        if !req.is_put_or_post() && req.method != Method::DELETE {
            return Err(ApiError::method_not_allowed());
        }
        let body = req.bytes().await?;
        Ok(Self { app, server, req, body })
    }

    fn is_delete(&self) -> bool {
        self.req.method == Method::DELETE
    }

    /// The body of a PUT. The decoder's message is left out where it quotes a value, which may be a secret.
    fn json<T: DeserializeOwned + Default>(&self) -> Result<T, ApiError> {
        self.req.require_put()?;
        if self.body.is_empty() {
            return Ok(T::default());
        }
        serde_json::from_slice(&self.body).map_err(|error| {
            let text = error.to_string();
            let cause = text.split(['"', '`']).next().unwrap_or_default().trim_end();
            ApiError::bad_request(format!("invalid JSON at line {}, column {}: {cause}", error.line(), error.column()))
        })
    }

    /// Responds with the written object.
    async fn respond<T: Serialize>(self, result: Result<(u64, T), EndpointError>) -> ApiResult {
        match result {
            Ok((index, body)) => response::write_response(&self.req, index, &body),
            Err(error) => self.forward_or_fail(error).await,
        }
    }

    /// Responds with only the index.
    async fn respond_with_index(self, result: Result<u64, EndpointError>) -> ApiResult {
        match result {
            Ok(index) => Ok(empty_write_response(index)),
            Err(error) => self.forward_or_fail(error).await,
        }
    }

    async fn forward_or_fail(self, error: EndpointError) -> ApiResult {
        let Self { app, mut req, body, .. } = self;
        if error.status != acl::MISDIRECTED_REQUEST {
            return Err(error.into());
        }
        // Two regions that each consider the other authoritative must not forward a request back and forth.
        if req.parameter("authoritative").is_some() {
            return Err(ApiError::internal(
                "the regions disagree on authoritative_region; set the same on all servers",
            ));
        }
        req.uri = format!("{}?authoritative", req.uri.path()).parse::<Uri>().map_err(ApiError::internal)?;
        Box::pin(forward::to_region(app, error.message, req, body)).await
    }
}

/// Blocks as requested, then returns the state for a read of the ACL tables.
async fn wait_and_read(
    app: &App,
    req: &ApiRequest,
    tables: &'static [Table],
) -> Result<(QueryMeta, Arc<State>), ApiError> {
    acl::require_acls_enabled(app.server()?)?;
    req.require_get()?;
    blocking::wait_for_change(app, req, tables).await
}

/// Rejects a path whose last segment is empty, with Nomad's `message`.
fn require_path_segment(segment: Option<&str>, message: &str) -> Result<(), ApiError> {
    if segment == Some("") { Err(ApiError::bad_request(message)) } else { Ok(()) }
}

/// An object's JSON without the given fields.
fn to_json_without(object: &impl Serialize, fields: &[&str]) -> Value {
    let mut value = serde_json::to_value(object).unwrap_or_default();
    if let Some(object) = value.as_object_mut() {
        object.retain(|name, _| !fields.contains(&name.as_str()));
    }
    value
}

/// The ID of a role or a binding rule in a path.
fn parse_object_id(id: &str, kind: &str) -> Result<ObjectId, ApiError> {
    id.parse()
        .ok()
        .filter(|id: &ObjectId| id.is_some())
        .ok_or_else(|| ApiError::not_found(format!("ACL {kind} not found")))
}

/// Fills in a missing ID from the path, and rejects an ID that differs from it.
fn apply_path_id(body_id: &mut ObjectId, path_id: Option<&str>, kind: &str) -> Result<(), ApiError> {
    let Some(id) = path_id.map(|id| parse_object_id(id, kind)).transpose()? else { return Ok(()) };
    if body_id.is_some() && *body_id != id {
        return Err(ApiError::bad_request(format!("ACL {kind} ID does not match request path")));
    }
    *body_id = id;
    Ok(())
}
