//! Changes to the root keyring, and its export for backups.

use axum::http::Method;
use nomadd_model::KeyId;
use nomadd_server::keyring::{self, Rotation};
use serde_json::json;

use crate::answer::{self, Answered};
use crate::app::App;
use crate::call::Call;
use crate::failure::Failure;

/// `PUT /v1/operator/keyring/rotate`; `full=true` also re-encrypts everything with the new key.
pub async fn rotate(app: &App, call: Call) -> Answered {
    call.must_put()?;
    if !matches!(call.text("publish_time"), "" | "0") {
        return Err(Failure::bad_request("publish_time is not supported: rotate without it, at the time you want"));
    }
    if !matches!(call.text("algo"), "" | "aes256-gcm") {
        return Err(Failure::bad_request("unsupported algo: root keys are aes256-gcm"));
    }
    let rotation = if call.switch("full")? { Rotation::Full } else { Rotation::NewKey };
    let (index, key) = keyring::rotate(app.server()?, &app.caller(&call)?, rotation).await?;
    answer::written_with(&call, index, &json!({ "Key": key }))
}

/// `DELETE /v1/operator/keyring/key/ID`.
pub async fn delete(app: &App, call: Call, id: &str) -> Answered {
    if call.method != Method::DELETE {
        return Err(Failure::method());
    }
    let id: KeyId = id.parse().map_err(|_| Failure::not_found("root key not found"))?;
    let index = keyring::delete(app.server()?, &app.caller(&call)?, id).await?;
    answer::written_with(&call, index, &json!({}))
}

/// `GET /v1/operator/keyring/export`: the root keys in the clear.
pub async fn export(app: &App, call: Call) -> Answered {
    call.must_get()?;
    answer::json(&call, &keyring::export(app.server()?, &app.caller(&call)?)?)
}

/// `PUT /v1/operator/keyring/import`.
pub async fn import(app: &App, mut call: Call) -> Answered {
    call.must_put()?;
    // The decoder's own message is left out, because it can quote a key.
    let keys = serde_json::from_slice(&call.bytes().await?).map_err(|_| {
        Failure::bad_request("the body is not a list of root keys: send what `operator root keyring export` wrote")
    })?;
    let index = keyring::import(app.server()?, &app.caller(&call)?, keys).await?;
    answer::written_with(&call, index, &json!({}))
}
