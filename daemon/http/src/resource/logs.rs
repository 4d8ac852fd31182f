//! Streams a single file, or a task's output across its rotated log files.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nomadd_client::fs::{FollowMode, FsError, FsErrorKind, OffsetOrigin, OutputStream};
use nomadd_model::StreamFrame;

use super::files;
use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// The heartbeat interval of an idle stream.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A source of stream frames: a file or a task's log.
trait FrameSource: Send + 'static {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<Option<StreamFrame>, FsError>> + Send + '_>>;
}
impl FrameSource for nomadd_client::fs::FileStream {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<Option<StreamFrame>, FsError>> + Send + '_>> {
        Box::pin(Self::next(self))
    }
}
impl FrameSource for nomadd_client::fs::LogStream {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<Option<StreamFrame>, FsError>> + Send + '_>> {
        Box::pin(Self::next(self))
    }
}

/// `GET /v1/client/fs/stream/ID`.
pub async fn stream(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let files = files::for_allocation(app, &req, id)?;
    let path = files::required_path(&req)?;
    // `follow` defaults to true here.
    let follow = if req.parameter("follow").is_some() && !req.flag("follow")? {
        FollowMode::StopAtEnd
    } else {
        FollowMode::WaitForData
    };
    let source = files.stream(path, origin(&req)?, offset(&req)?, follow).await;
    // Nomad returns 400 for a missing file here, and 404 on the other routes.
    let source = source.map_err(|error| match error.kind() {
        FsErrorKind::NotFound => ApiError::bad_request(nomadd_text::error_chain(&error)),
        _ => error.into(),
    })?;
    let plain = req.flag("plain")?;
    Ok(response::with_content_type("text/plain; charset=utf-8", frame_body(source, plain)))
}

/// `GET /v1/client/fs/logs/ID`.
pub async fn logs(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let files = files::for_allocation(app, &req, id)?;
    let task = match req.parameter_or_empty("task") {
        "" => return Err(ApiError::bad_request("must provide task name")),
        task => task,
    };
    let kind = match req.parameter_or_empty("type") {
        "stdout" => OutputStream::Stdout,
        "stderr" => OutputStream::Stderr,
        _ => return Err(ApiError::bad_request("must provide log type (stdout/stderr)")),
    };
    let follow = if req.flag("follow")? { FollowMode::WaitForData } else { FollowMode::StopAtEnd };
    let plain = req.flag("plain")?;
    let source = files.logs(task, kind, origin(&req)?, offset(&req)?, follow).await?;
    Ok(response::with_content_type(if plain { "text/plain" } else { "application/json" }, frame_body(source, plain)))
}

fn origin(req: &ApiRequest) -> Result<OffsetOrigin, ApiError> {
    match req.parameter_or_empty("origin") {
        "" | "start" => Ok(OffsetOrigin::Start),
        "end" => Ok(OffsetOrigin::End),
        other => Err(ApiError::bad_request(format!("invalid origin parameter {other:?}: start or end is expected"))),
    }
}

fn offset(req: &ApiRequest) -> Result<i64, ApiError> {
    Ok(req.numeric_parameter("offset")?.unwrap_or(0))
}

/// Streams JSON frames, or only their data if `plain`. Reading is driven by the client, so nothing is buffered for a
/// slow one.
fn frame_body(source: impl FrameSource, plain: bool) -> Body {
    let frames = stream::unfold(Some(source), move |source| async move {
        let mut source = source?;
        loop {
            return match tokio::time::timeout(HEARTBEAT_INTERVAL, source.next()).await {
                Ok(Ok(Some(frame))) if plain => match frame.data.0.is_empty() {
                    true => continue,
                    false => Some((Ok(Bytes::from(frame.data.0)), Some(source))),
                },
                Ok(Ok(Some(frame))) => match serde_json::to_vec(&frame) {
                    Ok(bytes) => Some((Ok(Bytes::from(bytes)), Some(source))),
                    Err(error) => Some((Err(std::io::Error::other(error)), None)),
                },
                Ok(Ok(None)) => None,
                Ok(Err(error)) => Some((Err(std::io::Error::other(error)), None)),
                Err(_) if plain => continue,
                Err(_) => Some((Ok(Bytes::from_static(b"{}")), Some(source))),
            };
        }
    });
    Body::from_stream(frames.fuse())
}
