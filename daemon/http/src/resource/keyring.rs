//! Changes to the root keyring, and its export for backups.

use axum::http::Method;
use nomadd_model::KeyId;
use nomadd_server::keyring::{self, Rotation};
use serde_json::json;

use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// `PUT /v1/operator/keyring/rotate`; `full=true` also re-encrypts everything with the new key.
pub async fn rotate(app: &App, req: ApiRequest) -> ApiResult {
    req.require_put()?;
    if !matches!(req.parameter_or_empty("publish_time"), "" | "0") {
        return Err(ApiError::bad_request("publish_time is not supported: rotate without it, at the time you want"));
    }
    if !matches!(req.parameter_or_empty("algo"), "" | "aes256-gcm") {
        return Err(ApiError::bad_request("unsupported algo: root keys are aes256-gcm"));
    }
    let rotation = if req.flag("full")? { Rotation::Full } else { Rotation::NewKey };
    let (index, key) = keyring::rotate(app.server()?, &app.caller(&req)?, rotation).await?;
    response::write_response_with_index(&req, index, &json!({ "Key": key }))
}

/// `DELETE /v1/operator/keyring/key/ID`.
pub async fn delete(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    if req.method != Method::DELETE {
        return Err(ApiError::method_not_allowed());
    }
    let id: KeyId = id.parse().map_err(|_| ApiError::not_found("root key not found"))?;
    let index = keyring::delete(app.server()?, &app.caller(&req)?, id).await?;
    response::write_response_with_index(&req, index, &json!({}))
}

/// `GET /v1/operator/keyring/export`: the root keys, unencrypted.
pub async fn export(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    response::json(&req, &keyring::export(app.server()?, &app.caller(&req)?)?)
}

/// `PUT /v1/operator/keyring/import`.
pub async fn import(app: &App, mut req: ApiRequest) -> ApiResult {
    req.require_put()?;
    // The decoder's own message is left out, because it can quote a key.
    let keys = serde_json::from_slice(&req.bytes().await?).map_err(|_| {
        ApiError::bad_request("the body is not a list of root keys: send what `operator root keyring export` wrote")
    })?;
    let index = keyring::import(app.server()?, &app.caller(&req)?, keys).await?;
    response::write_response_with_index(&req, index, &json!({}))
}
