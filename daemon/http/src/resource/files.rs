//! An allocation's files: list, stat, read, and the snapshot for disk migration.

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Response, StatusCode, header};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nomadd_client::fs::{AllocationFiles, FileReader, FsError, FsErrorKind};
use nomadd_model::AllocationId;

use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

impl From<FsError> for ApiError {
    fn from(error: FsError) -> Self {
        let status = match error.kind() {
            FsErrorKind::NotFound => StatusCode::NOT_FOUND,
            FsErrorKind::BadRequest => StatusCode::BAD_REQUEST,
            FsErrorKind::Forbidden => StatusCode::FORBIDDEN,
            FsErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, nomadd_text::error_chain(&error))
    }
}

/// The files of the allocation in the URL path. A malformed ID is a 404, like an unknown one.
pub fn for_allocation(app: &App, req: &ApiRequest, id: &str) -> Result<AllocationFiles, ApiError> {
    req.require_get()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let unknown = || ApiError::unknown_allocation(id);
    app.client_for_allocation(id)?.files(id.parse().map_err(|_| unknown())?).map_err(|error| match error {
        FsError::UnknownAllocation(_) => unknown(),
        other => other.into(),
    })
}

/// The `path` query parameter, which must not be empty.
pub fn required_path(req: &ApiRequest) -> Result<&str, ApiError> {
    match req.parameter_or_empty("path") {
        "" => Err(ApiError::bad_request("must provide a file path")),
        path if path.contains('\0') => {
            Err(ApiError::bad_request(format!("a path cannot contain a null character: {path:?}")))
        }
        path => Ok(path),
    }
}

/// `GET /v1/client/fs/ls/ID`.
pub async fn list(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let files = for_allocation(app, &req, id)?;
    let path = if req.parameter_or_empty("path").is_empty() { "/" } else { required_path(&req)? };
    response::json(&req, &files.list(path).await?)
}

/// `GET /v1/client/fs/stat/ID`.
pub async fn stat(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let files = for_allocation(app, &req, id)?;
    response::json(&req, &files.stat(required_path(&req)?).await?)
}

/// `GET /v1/client/fs/cat/ID`.
pub async fn cat(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let files = for_allocation(app, &req, id)?;
    file_response(files.read(required_path(&req)?, 0, None).await?)
}

/// `GET /v1/client/fs/readat/ID`.
pub async fn read_at(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let files = for_allocation(app, &req, id)?;
    let number = |name: &str| {
        let text = req.parameter_or_empty(name);
        text.parse::<i64>()
            .map_err(|_| ApiError::bad_request(format!("error parsing {name}: {text:?} is not a number")))
    };
    let offset = number("offset")?;
    // Without a limit everything is read.
    let limit = if req.parameter_or_empty("limit").is_empty() { None } else { u64::try_from(number("limit")?).ok() };
    file_response(files.read(required_path(&req)?, offset, limit).await?)
}

/// `GET /v1/client/allocation/ID/snapshot`: a tar stream of `alloc/data` and the tasks' `local`, for the replacement on
/// another node. If the allocation never started, it redirects to the previous allocation, which still has the files.
pub async fn snapshot(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let unknown = || ApiError::unknown_allocation(id);
    let chunks = match app.client_for_allocation(id)?.ephemeral_disk_archive(id.parse().map_err(|_| unknown())?).await {
        Ok(chunks) => chunks,
        Err(FsError::HeldByPredecessor(holder)) => return redirect_to(holder),
        Err(_) => return Err(unknown()),
    };
    let body = stream::unfold(chunks, |mut chunks| async move { Some((chunks.recv().await?, chunks)) });
    Ok(response::with_content_type("application/x-tar", Body::from_stream(body.fuse())))
}

/// Redirects to the snapshot of the allocation that holds the files.
fn redirect_to(holder: AllocationId) -> ApiResult {
    let location =
        HeaderValue::try_from(format!("/v1/client/allocation/{holder}/snapshot")).map_err(ApiError::internal)?;
    let mut response = response::status(StatusCode::TEMPORARY_REDIRECT);
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// Streams a file unchanged, with headers that keep browsers from executing it.
fn file_response(reader: FileReader) -> ApiResult {
    let body = stream::unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        match reader.next().await {
            Ok(Some(bytes)) => Some((Ok(Bytes::from(bytes)), Some(reader))),
            Ok(None) => None,
            Err(error) => Some((Err(std::io::Error::other(error)), None)),
        }
    })
    .fuse();
    let mut response: Response<Body> =
        response::with_content_type("text/plain; charset=utf-8", Body::from_stream(body));
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'; sandbox"),
    );
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(HeaderName::from_static("x-xss-protection"), HeaderValue::from_static("1; mode=block"));
    Ok(response)
}
