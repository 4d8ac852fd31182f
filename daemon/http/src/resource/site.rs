//! The paths outside `/v1`.

use axum::http::{HeaderValue, StatusCode, header};

use crate::answer::{self, Answered};
use crate::app::App;
use crate::call::Call;

const HTML: &str = "text/html; charset=utf-8";

/// `/` redirects to the UI.
pub async fn root(_: &App, _: Call) -> Answered {
    let mut response = answer::typed(HTML, "<a href=\"/ui/\">Temporary Redirect</a>.\n\n");
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/ui/"));
    Ok(response)
}

/// `/ui/` says where to go instead.
pub async fn ui(_: &App, _: Call) -> Answered {
    Ok(answer::typed(
        HTML,
        "<!doctype html><title>nomadd</title><p>This build of nomadd has no web UI yet. The API is at <a href=\"/v1/agent/self\">/v1/</a>; on the command line: <code>nomadctl status</code>.</p>",
    ))
}

/// `/.well-known/jwks.json`: the public root keys.
pub async fn jwks(app: &App, _: Call) -> Answered {
    Ok(answer::json_bytes(nomadd_server::keyring::jwks(app.server()?).to_string()))
}
