//! Responses for Nomad routes that nomadd does not implement.

use axum::http::StatusCode;

use super::operator;
use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// A route of Nomad Enterprise.
pub async fn enterprise(_: &App, _: ApiRequest) -> ApiResult {
    Err(ApiError::not_implemented("Nomad Enterprise only endpoint"))
}

/// Pausing an allocation, for which Nomad's community edition has a special error.
pub async fn pause(_: &App, _: ApiRequest) -> ApiResult {
    Err(ApiError::internal("Enterprise only"))
}

/// There is no license.
pub async fn license(_: &App, _: ApiRequest) -> ApiResult {
    Ok(response::status(StatusCode::NO_CONTENT))
}

/// A route of a feature that is not implemented.
pub async fn not_implemented(_: &App, req: ApiRequest) -> ApiResult {
    let path = req.uri.path();
    Err(ApiError::not_implemented(format!("{path} is not implemented")))
}

/// An unknown path that must not be forwarded to the servers.
pub async fn unknown(_: &App, _: ApiRequest) -> ApiResult {
    Err(ApiError::unknown_path())
}

/// `/v1/operator/rehearsal`, with which tests rehearse an upgrade by writing a Raft command of a later release. It
/// exists only in an agent that is started to behave like that release.
pub async fn rehearsal_or_not_found(app: &App, req: ApiRequest) -> ApiResult {
    if operator::simulates_next_release(app) {
        operator::rehearsal(app, req).await
    } else {
        Err(ApiError::unknown_path())
    }
}
