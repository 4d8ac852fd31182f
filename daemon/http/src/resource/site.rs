//! The paths outside `/v1`: the web UI, and the documents that third parties use to verify workload identities.

use std::io::Read as _;

use axum::http::{HeaderValue, StatusCode, header};
use nomadd_server::identity;
use nomadd_ui::Asset;

use crate::app::App;
use crate::error::ApiError;
use crate::listen::accepts_gzip;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// `/` and `/ui` redirect to the UI.
pub async fn root(_: &App, req: ApiRequest) -> ApiResult {
    let mut response =
        response::with_content_type("text/html; charset=utf-8", "<a href=\"/ui/\">Temporary Redirect</a>.\n\n");
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    let location = req.uri.query().map_or_else(|| "/ui/".to_owned(), |query| format!("/ui/?{query}"));
    response.headers_mut().insert(header::LOCATION, HeaderValue::try_from(location).map_err(ApiError::bad_request)?);
    Ok(response)
}

/// `/ui/PATH`: a file of the web UI that is built into the binary. Every other path is a view of the single-page
/// application.
pub async fn ui(app: &App, req: ApiRequest, path: &str) -> ApiResult {
    req.require_get()?;
    if !app.info.ui_enabled {
        return Err(ApiError::not_found(
            "the web UI is disabled by ui { enabled = false } in this agent's configuration",
        ));
    }
    let asset = match nomadd_ui::asset(path) {
        Some(asset) => asset,
        None if path.starts_with("assets/") => return Err(ApiError::unknown_path()),
        None => nomadd_ui::index(),
    };
    let mut response = asset_response(&req, asset)?;
    let policy = app.info.ui_content_security_policy.as_deref().unwrap_or(nomadd_ui::CONTENT_SECURITY_POLICY);
    let cache_control = if asset.immutable { "public, max-age=31536000, immutable" } else { "no-cache" };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::CACHE_CONTROL, cache_control),
        (header::ETAG, asset.etag),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::try_from(value).map_err(ApiError::internal)?);
    }
    Ok(response)
}

fn asset_response(req: &ApiRequest, asset: &'static Asset) -> ApiResult {
    if req.headers.get(header::IF_NONE_MATCH).is_some_and(|tag| tag == asset.etag) {
        return Ok(response::status(StatusCode::NOT_MODIFIED));
    }
    if accepts_gzip(&req.headers) {
        let mut response = response::with_content_type(asset.content_type, asset.gzip);
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        return Ok(response);
    }
    let mut decompressed = Vec::new();
    flate2::read::GzDecoder::new(asset.gzip).read_to_end(&mut decompressed).map_err(ApiError::internal)?;
    Ok(response::with_content_type(asset.content_type, decompressed))
}

/// `/.well-known/jwks.json`: the public keys.
pub async fn jwks(app: &App, req: ApiRequest) -> ApiResult {
    response::json(&req, &identity::jwks(app.server()?).await?)
}

/// `/.well-known/openid-configuration`.
pub async fn openid_configuration(app: &App, req: ApiRequest) -> ApiResult {
    response::json(&req, &identity::oidc_discovery_document(app.server()?)?)
}
