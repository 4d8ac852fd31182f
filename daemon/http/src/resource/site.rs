//! The paths outside `/v1`: the web UI, and the documents that third parties use to verify workload identities.

use std::io::Read as _;

use axum::http::{HeaderValue, StatusCode, header};
use nomadd_server::identity;
use nomadd_ui::Asset;

use crate::answer::{self, Answered};
use crate::app::App;
use crate::call::Call;
use crate::failure::Failure;
use crate::listen::wants_gzip;

/// `/` and `/ui` redirect to the UI.
pub async fn root(_: &App, call: Call) -> Answered {
    let mut response = answer::typed("text/html; charset=utf-8", "<a href=\"/ui/\">Temporary Redirect</a>.\n\n");
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    let location = call.uri.query().map_or_else(|| "/ui/".to_owned(), |query| format!("/ui/?{query}"));
    response.headers_mut().insert(header::LOCATION, HeaderValue::try_from(location).map_err(Failure::bad_request)?);
    Ok(response)
}

/// `/ui/PATH`: a file of the bundle. Every other path is a view of the single-page application.
pub async fn ui(app: &App, call: Call, path: &str) -> Answered {
    call.must_get()?;
    if !app.info.ui_enabled {
        return Err(Failure::not_found(
            "the web UI is switched off by ui { enabled = false } in this agent's configuration",
        ));
    }
    let asset = match nomadd_ui::asset(path) {
        Some(asset) => asset,
        None if path.starts_with("assets/") => return Err(Failure::no_path()),
        None => nomadd_ui::index(),
    };
    let mut response = body(&call, asset)?;
    let policy = app.info.ui_content_security_policy.as_deref().unwrap_or(nomadd_ui::CONTENT_SECURITY_POLICY);
    let caching = if asset.immutable { "public, max-age=31536000, immutable" } else { "no-cache" };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::CACHE_CONTROL, caching),
        (header::ETAG, asset.etag),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::try_from(value).map_err(Failure::internal)?);
    }
    Ok(response)
}

fn body(call: &Call, asset: &'static Asset) -> Answered {
    if call.headers.get(header::IF_NONE_MATCH).is_some_and(|tag| tag == asset.etag) {
        return Ok(answer::status(StatusCode::NOT_MODIFIED));
    }
    if wants_gzip(&call.headers) {
        let mut response = answer::typed(asset.content_type, asset.gzip);
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        return Ok(response);
    }
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(asset.gzip).read_to_end(&mut plain).map_err(Failure::internal)?;
    Ok(answer::typed(asset.content_type, plain))
}

/// `/.well-known/jwks.json`: the public keys.
pub async fn jwks(app: &App, call: Call) -> Answered {
    answer::json(&call, &identity::jwks(app.server()?).await?)
}

/// `/.well-known/openid-configuration`.
pub async fn openid_configuration(app: &App, call: Call) -> Answered {
    answer::json(&call, &identity::discovery(app.server()?)?)
}
