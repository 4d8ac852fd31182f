//! The API's error type: a status code and a plain-text message, as in Nomad.

use std::fmt::Display;

use axum::body::Body;
use axum::http::{Response, StatusCode, header};

use crate::response::{self, QueryMeta};

/// A rejected or failed request.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    message: String,
    meta: Option<QueryMeta>,
}

impl ApiError {
    /// An error with any status. Errno numbers are removed from the message.
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: nomadd_text::without_errno(&message.into()).into_owned(), meta: None }
    }
    /// 400: the request is invalid.
    pub fn bad_request(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message.to_string())
    }
    /// 403: the request is not allowed.
    pub fn forbidden(message: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, message.to_string())
    }
    /// 404: the object does not exist.
    pub fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, message.to_string())
    }
    /// 404 for an allocation that this agent does not run and cannot forward to.
    pub fn unknown_allocation(id: &str) -> Self {
        Self::not_found(format!("Unknown allocation {id:?}"))
    }
    /// 405: the method is not supported.
    pub fn method_not_allowed() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "Invalid method")
    }
    /// 404 with an empty body: no such path.
    pub fn unknown_path() -> Self {
        Self::new(StatusCode::NOT_FOUND, "")
    }
    /// 500, which Nomad returns for most errors, including malformed IDs.
    pub fn internal(message: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message.to_string())
    }
    /// 501: the feature is not implemented, or belongs to Nomad Enterprise.
    pub fn not_implemented(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message.to_string())
    }

    /// Prefixes the message with `context`.
    #[must_use]
    pub fn with_context(mut self, context: &str) -> Self {
        self.message = format!("{context}: {}", self.message);
        self
    }

    /// Adds query metadata headers, so that a client can block on a 404.
    #[must_use]
    pub fn with_meta(mut self, meta: &QueryMeta) -> Self {
        self.meta = Some(meta.clone());
        self
    }

    /// Converts the error to a response.
    pub fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::from(self.message));
        *response.status_mut() = self.status;
        if hyper::body::Body::is_end_stream(response.body()) {
            return response;
        }
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain; charset=utf-8"));
        if let Some(meta) = &self.meta {
            response::set_meta_headers(&mut response, meta);
        }
        response
    }
}

impl Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<nomadd_server::EndpointError> for ApiError {
    fn from(error: nomadd_server::EndpointError) -> Self {
        let status = StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::new(status, error.message)
    }
}
impl From<nomadd_model::InvalidId> for ApiError {
    fn from(error: nomadd_model::InvalidId) -> Self {
        Self::internal(error)
    }
}
