//! An in-process client for the agent's own API. Its requests are served or forwarded like any other, but need no
//! socket or certificate.
//!
//! The agent binary uses it for operator actions, such as draining its node at shutdown.

use axum::body::Body;
pub use axum::http::Method;
use axum::http::{Request, header};
use nomadd_runtime::TaskKind;
use serde_json::Value;

use crate::app::App;
use crate::listen::serve_stream;

/// The maximum response size, in bytes. Responses describe a single node.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// The buffer size of the in-memory stream, in bytes.
const BUFFER_BYTES: usize = 16 << 10;

/// Sends one request and decodes the JSON response. A `Null` body sends none.
///
/// # Errors
/// Returns the text of an unsuccessful response, or the transport error.
pub async fn call_own_api(app: &App, method: Method, path: &str, body: &Value) -> Result<Value, String> {
    let (client_end, server_end) = tokio::io::duplex(BUFFER_BYTES);
    app.runtime.tasks.spawn(TaskKind::Background, serve_stream(app.clone(), server_end));
    let describe_error = |error: &dyn std::fmt::Display| format!("{path}: {error}");
    let text = if body.is_null() { String::new() } else { body.to_string() };
    let request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
    let token = app.client.as_ref().map(nomadd_client::Client::api_token).unwrap_or_default();
    let request = request.header("X-Nomad-Token", token.as_str()).body(Body::from(text));
    let request = request.map_err(|error| describe_error(&error))?;
    let response = nomadd_http1::send(client_end, request, nomadd_http1::Options::default())
        .await
        .map_err(|error| describe_error(&error))?;
    let status = response.status();
    let bytes = axum::body::to_bytes(Body::new(response.into_body()), MAX_RESPONSE_BYTES)
        .await
        .map_err(|error| describe_error(&error))?;
    if !status.is_success() {
        return Err(format!("{path}: {status}: {}", String::from_utf8_lossy(&bytes).trim()));
    }
    serde_json::from_slice(&bytes).map_err(|error| describe_error(&error))
}
