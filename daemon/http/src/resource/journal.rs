//! Streams a job's log lines from a node's systemd journal, one JSON object per line.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nomadd_client::fs::OutputStream;
use nomadd_client::journal::{FollowMode, JournalError, JournalReader, Query};
use nomadd_model::{JournalLine, Time};
use regex::{Regex, RegexBuilder};
use serde_json::json;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::client::require_local_node;
use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// The maximum number of concurrent readers; each runs its own process.
const MAX_READERS: usize = 16;
static READER_SLOTS: Semaphore = Semaphore::const_new(MAX_READERS);
/// The heartbeat interval of an idle stream.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum length of a pattern, and the maximum size of its compiled form, in bytes.
const MAX_PATTERN_BYTES: usize = 1000;
const MAX_COMPILED_PATTERN_BYTES: usize = 1 << 20;
/// Lines that are ready together are batched up to this many bytes.
const CHUNK_BYTES: usize = 32 << 10;

/// An open stream. Dropping it frees its slot.
struct Reader {
    lines: JournalReader,
    pattern: Option<Regex>,
    _slot: SemaphorePermit<'static>,
}

/// `GET /v1/client/journal`: the lines of a job (`job`, `namespace`), optionally narrowed by `group`, `task`, `type`
/// (`stdout`, `stderr`), time (`since`, `until`, in nanoseconds) and pattern (`grep`). `follow` waits for more.
pub async fn lines(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    require_local_node(app, &req)?;
    let non_empty = |name: &str| Some(req.parameter_or_empty(name)).filter(|text| !text.is_empty()).map(str::to_owned);
    let query = Query {
        namespace: req.namespace().to_string(),
        job: non_empty("job").ok_or_else(|| ApiError::bad_request("must provide the job's id: job=ID"))?,
        group: non_empty("group"),
        task: non_empty("task"),
        stream: match req.parameter_or_empty("type") {
            "" => None,
            "stdout" => Some(OutputStream::Stdout),
            "stderr" => Some(OutputStream::Stderr),
            _ => return Err(ApiError::bad_request("must provide log type (stdout/stderr), or none for both")),
        },
        since: req.numeric_parameter("since")?.map(Time),
        until: req.numeric_parameter("until")?.map(Time),
        follow: if req.flag("follow")? { FollowMode::Follow } else { FollowMode::StopAtEnd },
    };
    let pattern = non_empty("grep").map(|text| compile_pattern(&text)).transpose()?;
    let slot = READER_SLOTS.try_acquire().map_err(|_| {
        let text = format!("{MAX_READERS} requests are already reading this node's journal; try again in a moment");
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, text)
    })?;
    let reader = Reader { lines: app.client()?.journal(query)?, pattern, _slot: slot };
    let chunks = stream::unfold(Some(reader), |reader| async {
        let mut reader = reader?;
        let (chunk, has_more) = reader.next_chunk().await;
        Some((Ok::<_, Infallible>(chunk), has_more.then_some(reader)))
    });
    Ok(response::with_content_type("application/json", Body::from_stream(chunks.fuse())))
}

fn compile_pattern(text: &str) -> Result<Regex, ApiError> {
    if text.len() > MAX_PATTERN_BYTES {
        return Err(ApiError::bad_request(format!("the grep pattern is longer than {MAX_PATTERN_BYTES} bytes")));
    }
    RegexBuilder::new(text).size_limit(MAX_COMPILED_PATTERN_BYTES).build().map_err(|error| {
        let reason = error.to_string().replace('\n', " ");
        ApiError::bad_request(format!("the grep pattern {text:?} is not a valid regular expression: {reason}"))
    })
}

impl Reader {
    /// Returns the next lines, a heartbeat or a final error, and whether more may follow.
    async fn next_chunk(&mut self) -> (Bytes, bool) {
        let mut chunk = Vec::new();
        let deadline = tokio::time::Instant::now() + HEARTBEAT_INTERVAL;
        loop {
            // Batch the lines that are ready, without waiting for more.
            let next = match chunk.is_empty() {
                true => tokio::time::timeout_at(deadline, self.lines.next()).await,
                false => tokio::time::timeout(Duration::ZERO, self.lines.next()).await,
            };
            match next {
                Ok(Ok(Some(line))) if self.should_emit(&line) => {
                    // Serializing strings and a number cannot fail.
                    drop(serde_json::to_writer(&mut chunk, &line));
                    chunk.push(b'\n');
                    if chunk.len() >= CHUNK_BYTES {
                        return (chunk.into(), true);
                    }
                }
                Ok(Ok(Some(_))) if tokio::time::Instant::now() < deadline => {}
                Ok(Ok(None)) => return (chunk.into(), false),
                Ok(Err(error)) => {
                    chunk
                        .extend_from_slice(json!({ "Error": nomadd_text::error_chain(&error) }).to_string().as_bytes());
                    chunk.push(b'\n');
                    return (chunk.into(), false);
                }
                Ok(Ok(Some(_))) | Err(_) if chunk.is_empty() => return (Bytes::from_static(b"{}\n"), true),
                Ok(Ok(Some(_))) | Err(_) => return (chunk.into(), true),
            }
        }
    }

    fn should_emit(&self, line: &JournalLine) -> bool {
        // Always report lines that rate limiting dropped (`missing`), because some of them might have matched.
        line.missing > 0 || self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(&line.text))
    }
}

impl From<JournalError> for ApiError {
    fn from(error: JournalError) -> Self {
        let status = match error {
            JournalError::Unavailable | JournalError::Disabled => StatusCode::NOT_IMPLEMENTED,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, nomadd_text::error_chain(&error))
    }
}
