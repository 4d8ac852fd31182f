//! An allocation's files: list, stat, read, and the snapshot for disk migration.

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Response, StatusCode, header};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nomadd_client::fs::{AllocationFiles, FileReader, FsError, FsErrorKind};
use nomadd_model::AllocationId;

use crate::answer::{self, Answered};
use crate::app::App;
use crate::call::Call;
use crate::failure::Failure;

impl From<FsError> for Failure {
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

/// The files of the allocation in the path. A malformed ID is a 404, like an unknown one.
pub fn of(app: &App, call: &Call, id: &str) -> Result<AllocationFiles, Failure> {
    call.must_get()?;
    app.check_region(call.text("region"))?;
    let unknown = || Failure::unknown_allocation(id);
    app.client_for_allocation(id)?.files(id.parse().map_err(|_| unknown())?).map_err(|error| match error {
        FsError::UnknownAllocation(_) => unknown(),
        other => other.into(),
    })
}

/// The path parameter, which must not be empty.
pub fn path(call: &Call) -> Result<&str, Failure> {
    match call.text("path") {
        "" => Err(Failure::bad_request("must provide a file path")),
        path if path.contains('\0') => {
            Err(Failure::bad_request(format!("no file has a null character in its path: {path:?}")))
        }
        path => Ok(path),
    }
}

/// `GET /v1/client/fs/ls/ID`.
pub async fn list(app: &App, call: Call, id: &str) -> Answered {
    let files = of(app, &call, id)?;
    let path = if call.text("path").is_empty() { "/" } else { path(&call)? };
    answer::json(&call, &files.list(path).await?)
}

/// `GET /v1/client/fs/stat/ID`.
pub async fn stat(app: &App, call: Call, id: &str) -> Answered {
    let files = of(app, &call, id)?;
    answer::json(&call, &files.stat(path(&call)?).await?)
}

/// `GET /v1/client/fs/cat/ID`.
pub async fn cat(app: &App, call: Call, id: &str) -> Answered {
    let files = of(app, &call, id)?;
    whole(files.read(path(&call)?, 0, None).await?)
}

/// `GET /v1/client/fs/readat/ID`.
pub async fn read_at(app: &App, call: Call, id: &str) -> Answered {
    let files = of(app, &call, id)?;
    let number = |name: &str| {
        let text = call.text(name);
        text.parse::<i64>().map_err(|_| Failure::bad_request(format!("error parsing {name}: {text:?} is no number")))
    };
    let offset = number("offset")?;
    // Without a limit everything is read.
    let limit = if call.text("limit").is_empty() { None } else { u64::try_from(number("limit")?).ok() };
    whole(files.read(path(&call)?, offset, limit).await?)
}

/// `GET /v1/client/allocation/ID/snapshot`: a tar stream of `alloc/data` and the tasks' `local`, for the replacement on
/// another node. It redirects if another allocation still holds the files.
pub async fn legacy(app: &App, call: Call, id: &str) -> Answered {
    call.must_get()?;
    app.check_region(call.text("region"))?;
    let unknown = || Failure::unknown_allocation(id);
    let pieces = match app.client_for_allocation(id)?.legacy(id.parse().map_err(|_| unknown())?).await {
        Ok(pieces) => pieces,
        Err(FsError::LeftWith(other)) => return left_with(other),
        Err(_) => return Err(unknown()),
    };
    let body = stream::unfold(pieces, |mut pieces| async move { Some((pieces.recv().await?, pieces)) });
    Ok(answer::typed("application/x-tar", Body::from_stream(body.fuse())))
}

/// Redirects to the snapshot of the allocation that holds the files.
fn left_with(other: AllocationId) -> Answered {
    let place = HeaderValue::try_from(format!("/v1/client/allocation/{other}/snapshot")).map_err(Failure::internal)?;
    let mut response = answer::status(StatusCode::TEMPORARY_REDIRECT);
    response.headers_mut().insert(header::LOCATION, place);
    Ok(response)
}

/// Streams a file unchanged, with headers that keep browsers from executing it.
fn whole(reader: FileReader) -> Answered {
    let body = stream::unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        match reader.next().await {
            Ok(Some(bytes)) => Some((Ok(Bytes::from(bytes)), Some(reader))),
            Ok(None) => None,
            Err(error) => Some((Err(std::io::Error::other(error)), None)),
        }
    })
    .fuse();
    let mut response: Response<Body> = answer::typed("text/plain; charset=utf-8", Body::from_stream(body));
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'; sandbox"),
    );
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(HeaderName::from_static("x-xss-protection"), HeaderValue::from_static("1; mode=block"));
    Ok(response)
}
