//! Migrates the ephemeral disk of a previous allocation on another node: waits until that has stopped, then downloads
//! its files over HTTP through a server. Each request uses a tunnel, which is a byte stream between two agents.
//!
//! `runner` calls this before any task starts. After any failure the allocation starts without the files, and a task
//! event gives the reason.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::header::LOCATION;
use hyper::{Request, Response, StatusCode};
use nomadd_http1::{Options, ResponseBody};
use nomadd_model::{AllocationId, ClientStatus, NodeId, Redacted, Time};
use nomadd_rpc::{RpcError, TunnelHello};
use nomadd_runtime::{Backoff, BlockingPool, TaskKind};
use nomadd_text::error_chain;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::allocation::archive::{self, ArchiveError};
use crate::allocation::shared::FileAccessGuard;
use crate::context::Context;
use crate::directory::AllocationDirectory;
use crate::node::DEFAULT_IDENTITY;

/// The size of one chunk of an archive.
const CHUNK_BYTES: usize = 64 << 10;
/// The `wait` parameter of a blocking query.
const BLOCKING_QUERY_WAIT: &str = "60s";
/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// A download without progress for this long counts as interrupted.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a transfer may wait to start. Nodes transfer only a few disks at a time, and these can be large.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The first delay before a failed request is retried.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// The last delay before a download is retried. It is long enough for the other agent to restart.
const MAX_BACKOFF: Duration = Duration::from_secs(8);
/// The maximum length of a chain of allocations that never started, which is followed backwards to find the files.
pub const MAX_PREDECESSORS: usize = 16;
/// The prefix of the error with which a server reports an unreachable node. It crosses HTTP, so it has no type.
const NO_PATH_PREFIX: &str = "No path to node";
/// The size limit of a response that describes an allocation.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// How many chunks of an archive are buffered.
const CHANNEL_CAPACITY: usize = 8;
/// The staging directory inside the new allocation's directory.
const STAGING_DIR: &str = ".previous";

/// Why a migration failed.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    /// The files are on another node and `migrate` is off.
    #[error("they are not on this node, and ephemeral_disk has no migrate = true")]
    MigrateDisabled,
    /// The previous allocation is no longer known.
    #[error("the servers no longer know the allocation")]
    AllocationNotFound,
    /// The previous allocation's node is unreachable.
    #[error("its node is {0}")]
    NodeDown(&'static str),
    /// The other agent returned an error.
    #[error("its node responded with {status}: {text}")]
    ErrorResponse {
        /// The HTTP status.
        status: StatusCode,
        /// The response body.
        text: String,
    },
    /// The previous allocation never started; this earlier one has the files.
    #[error("they are still with allocation {0}")]
    OnPredecessor(AllocationId),
    /// No server forwarded the request.
    #[error("no server can be reached")]
    Rpc(#[from] RpcError),
    /// The connection broke.
    #[error("the connection was interrupted")]
    Http(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// No data arrived within the timeout.
    #[error("no data was received for {0:?}")]
    Timeout(Duration),
    /// The archive is invalid or cannot be unpacked.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The agent is stopping.
    #[error("the agent is stopping")]
    Stopping,
}

impl MigrationError {
    /// Whether a retry may succeed, as after a broken connection or while an agent restarts.
    fn is_transient(&self) -> bool {
        match self {
            Self::Rpc(error) => error.is_transient(),
            Self::Http(_) | Self::Timeout(_) => true,
            Self::ErrorResponse { status, text } => status.is_server_error() || text.starts_with(NO_PATH_PREFIX),
            // An OS error is local, such as a full disk.
            Self::Archive(ArchiveError::Stream(error)) => error.raw_os_error().is_none(),
            Self::MigrateDisabled
            | Self::AllocationNotFound
            | Self::NodeDown(_)
            | Self::OnPredecessor(_)
            | Self::Archive(_)
            | Self::Stopping => false,
        }
    }
    /// Whether the remote node was reached and does not know the allocation.
    fn is_not_found(&self) -> bool {
        matches!(self, Self::ErrorResponse { status: StatusCode::NOT_FOUND, text } if !text.starts_with(NO_PATH_PREFIX))
    }
}

/// The parameters of a migration.
pub struct MigrationParams {
    /// The allocation that takes the files over.
    pub successor: AllocationId,
    /// The allocation that is replaced.
    pub previous: AllocationId,
    /// The directory of the new allocation.
    pub directory: AllocationDirectory,
    /// The tasks of the group.
    pub task_names: Vec<String>,
    /// The size limit of the migrated files, in bytes.
    pub max_bytes: u64,
}

/// Waits until the previous allocation has stopped, and downloads its files into a staging directory, which the caller
/// moves or removes. Transient errors are retried, because files that are not migrated are lost.
pub async fn fetch(context: &Arc<Context>, mut params: MigrationParams) -> Result<AllocationDirectory, MigrationError> {
    // Gives up once the delay has passed the maximum.
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF * 2).with_jitter(&context.runtime.random, 1.0);
    let mut chain_length = 1;
    loop {
        match download(context, &params).await {
            // The previous allocation was stopped before it got the files, as when its node was also drained.
            Err(MigrationError::OnPredecessor(predecessor)) if chain_length < MAX_PREDECESSORS => {
                (params.previous, chain_length) = (predecessor, chain_length + 1);
                continue;
            }
            Err(error) if error.is_transient() && !backoff.is_at_max() => {
                let (previous, reason) = (params.previous, error_chain(&error));
                tracing::warn!(%previous, reason, "ephemeral disk migration failed; retrying");
            }
            result => return result,
        }
        backoff.sleep().await;
    }
}

async fn download(context: &Arc<Context>, params: &MigrationParams) -> Result<AllocationDirectory, MigrationError> {
    let staging = staging_directory(&params.directory, params.previous);
    let predecessor = wait_until_stopped(context, params.previous).await?;
    let mut result = request_snapshot(context, params, params.previous).await;
    let is_not_found = result.as_ref().is_err_and(MigrationError::is_not_found);
    if let Some(predecessor) = predecessor.filter(|_| is_not_found) {
        // The node was lost before it received the previous allocation, and has come back.
        result = request_snapshot(context, params, predecessor).await;
    }
    let response = result?;
    let (root, task_names, max_bytes) = (staging.root().to_owned(), params.task_names.clone(), params.max_bytes);
    consume_body(response.into_body(), &context.migration_and_gc_pool, move |stream| {
        // An interrupted attempt may have left the staging directory behind.
        let _best_effort = std::fs::remove_dir_all(&root);
        // Other local users must not read or change the files during the download.
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&root);
        created.map_err(|source| ArchiveError::Io { operation: "create", path: root.clone(), source })?;
        archive::unpack(stream, &root, &task_names, max_bytes)?;
        // The files are never downloaded again, so a power loss must not leave them empty.
        let synced =
            std::fs::File::open(&root).and_then(|directory| rustix::fs::syncfs(directory).map_err(io::Error::from));
        synced.map_err(|source| ArchiveError::Io { operation: "sync", path: root, source })
    })
    .await?;
    Ok(staging)
}

/// Requests the archive of an allocation. With ACLs on, the other node gets a workload identity of the successor,
/// because this node's own credential must not reach it.
async fn request_snapshot(
    context: &Arc<Context>,
    params: &MigrationParams,
    id: AllocationId,
) -> Result<Response<ResponseBody>, MigrationError> {
    let path = format!("/v1/client/allocation/{id}/snapshot");
    match (send_request(context, &path, None).await, params.task_names.first()) {
        (Err(MigrationError::ErrorResponse { status: StatusCode::FORBIDDEN, .. }), Some(task)) => {
            let token = context.node.sign_identity(params.successor, &task.as_str().into(), DEFAULT_IDENTITY).await?;
            send_request(context, &path, Some(token)).await
        }
        (result, _) => result,
    }
}

/// The staging directory of a migration.
pub fn staging_directory(directory: &AllocationDirectory, previous: AllocationId) -> AllocationDirectory {
    AllocationDirectory::new(&directory.root().join(STAGING_DIR), previous)
}

/// Removes the staging directory. Blocking.
pub fn remove_staging_directory(directory: &AllocationDirectory) {
    let path = directory.root().join(STAGING_DIR);
    if let Err(error) = std::fs::remove_dir_all(&path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %path.display(), "cannot remove the staging directory of a disk migration");
    }
}

/// The fields of an API allocation that are needed here.
#[derive(Deserialize)]
struct RemoteAllocation {
    #[serde(rename = "NodeID", default)]
    node: NodeId,
    #[serde(rename = "ClientStatus")]
    status: ClientStatus,
    #[serde(rename = "PreviousAllocation", default)]
    previous: AllocationId,
    #[serde(rename = "TaskStates", default)]
    tasks: Option<BTreeMap<String, RemoteTask>>,
}

/// The fields of an API task state that are needed here.
#[derive(Deserialize)]
struct RemoteTask {
    #[serde(rename = "StartedAt", default)]
    started: Option<Time>,
    #[serde(rename = "Events", default)]
    events: Option<Vec<RemoteEvent>>,
}

/// The fields of an API task event that are needed here.
#[derive(Deserialize)]
struct RemoteEvent {
    #[serde(rename = "Type")]
    kind: String,
}

impl RemoteAllocation {
    /// Whether its files are available; `None` while it has not stopped.
    fn file_availability(&self) -> Option<Result<(), MigrationError>> {
        // A task that was suspended by a host shutdown has no start time.
        let has_run = |task: &RemoteTask| {
            let mut events = task.events.iter().flatten();
            task.started.is_some() || events.any(|event| matches!(event.kind.as_str(), "Started" | "Terminated"))
        };
        let has_started = self.tasks.iter().flatten().any(|(_, task)| has_run(task));
        match self.status {
            ClientStatus::Complete | ClientStatus::Failed => Some(Ok(())),
            // The files are still with its predecessor.
            ClientStatus::Lost if !has_started && self.previous.is_some() => {
                Some(Err(MigrationError::OnPredecessor(self.previous)))
            }
            ClientStatus::Lost => Some(Err(MigrationError::NodeDown("lost"))),
            ClientStatus::Unknown => Some(Err(MigrationError::NodeDown("disconnected"))),
            ClientStatus::Pending | ClientStatus::Running => None,
        }
    }
}

/// Waits until an allocation has stopped on its node, retrying while no server responds. For one that was lost before
/// it started, returns its predecessor if that was on the same node: one of the two has the files.
pub async fn wait_until_stopped(
    context: &Arc<Context>,
    id: AllocationId,
) -> Result<Option<AllocationId>, MigrationError> {
    let mut index = 0;
    loop {
        let path = format!("/v1/allocation/{id}?stale&wait={BLOCKING_QUERY_WAIT}&index={index}");
        match query_allocation(context, &path).await {
            Ok((allocation, new_index)) => match allocation.file_availability() {
                Some(Err(MigrationError::OnPredecessor(predecessor))) => {
                    return match query_allocation(context, &format!("/v1/allocation/{predecessor}?stale")).await {
                        // Their node may have come back, or may soon.
                        Ok((earlier, _)) if earlier.node == allocation.node => Ok(Some(predecessor)),
                        _ => Err(MigrationError::OnPredecessor(predecessor)),
                    };
                }
                Some(outcome) => return outcome.map(|()| None),
                None => index = new_index,
            },
            Err(MigrationError::ErrorResponse { status: StatusCode::NOT_FOUND, .. }) => {
                return Err(MigrationError::AllocationNotFound);
            }
            Err(error) => {
                tracing::debug!(previous = %id, error = error_chain(&error), "cannot query the status of the previous allocation; retrying");
                tokio::time::sleep(MIN_BACKOFF + context.runtime.random.jitter(MIN_BACKOFF)).await;
            }
        }
    }
}

async fn query_allocation(context: &Arc<Context>, path: &str) -> Result<(RemoteAllocation, u64), MigrationError> {
    let response = send_request(context, path, Some(context.node.api_token())).await?;
    let index = response.headers().get("x-nomad-index").and_then(|index| index.to_str().ok()?.parse().ok());
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect();
    let body = tokio::time::timeout(STALL_TIMEOUT, body).await.map_err(|_| MigrationError::Timeout(STALL_TIMEOUT))?;
    let body = body.map_err(MigrationError::Http)?.to_bytes();
    let allocation = serde_json::from_slice(&body).map_err(|error| MigrationError::Http(error.into()))?;
    Ok((allocation, index.unwrap_or(0)))
}

/// Sends a request to a server over a new tunnel, which closes with the response body.
async fn send_request(
    context: &Arc<Context>,
    path: &str,
    token: Option<Redacted<String>>,
) -> Result<Response<ResponseBody>, MigrationError> {
    let http_error = |error: hyper::Error| MigrationError::Http(error.into());
    let send = async {
        let tunnel = context.connection.tunnel(TunnelHello::Http).await?;
        let mut request = Request::get(path).header("host", "nomadd");
        if let Some(Redacted(token)) = token {
            request = request.header("x-nomad-token", token);
        }
        let request = request.body(Empty::<Bytes>::new());
        let request = request.map_err(|error| MigrationError::Http(error.into()))?;
        nomadd_http1::send(tunnel, request, Options::default()).await.map_err(http_error)
    };
    let response =
        tokio::time::timeout(REQUEST_TIMEOUT, send).await.map_err(|_| MigrationError::Timeout(REQUEST_TIMEOUT))??;
    if response.status() == StatusCode::OK {
        return Ok(response);
    }
    if let Some(predecessor) = redirect_target(&response) {
        return Err(MigrationError::OnPredecessor(predecessor));
    }
    let status = response.status();
    let text = Limited::new(response.into_body(), 4096).collect();
    let text = tokio::time::timeout(STALL_TIMEOUT, text).await.ok().and_then(Result::ok).map(|text| text.to_bytes());
    let text = String::from_utf8_lossy(&text.unwrap_or_default()).trim().to_owned();
    Err(MigrationError::ErrorResponse { status, text })
}

/// The allocation to which a snapshot request is redirected.
fn redirect_target(response: &Response<ResponseBody>) -> Option<AllocationId> {
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    location.strip_prefix("/v1/client/allocation/")?.strip_suffix("/snapshot")?.parse().ok()
}

/// The next chunk of a body; `None` at its end.
async fn read_chunk(body: &mut ResponseBody, timeout: Duration) -> Option<io::Result<Bytes>> {
    loop {
        return match tokio::time::timeout(timeout, body.frame()).await {
            Ok(None) => None,
            Ok(Some(Ok(frame))) => match frame.into_data() {
                Ok(data) => Some(Ok(data)),
                Err(_trailers) => continue,
            },
            Ok(Some(Err(error))) => Some(Err(io::Error::other(error))),
            Err(_) => Some(Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for data"))),
        };
    }
}

/// Feeds a response body, chunk by chunk, to a blocking closure on the thread pool.
async fn consume_body(
    mut body: ResponseBody,
    pool: &BlockingPool,
    consume: impl FnOnce(ChunkReader) -> Result<(), ArchiveError> + Send + 'static,
) -> Result<(), MigrationError> {
    let (sender, chunks) = mpsc::channel::<io::Result<Bytes>>(CHANNEL_CAPACITY);
    // Wait for the first chunk before taking a pool thread, because the other node may be busy with earlier transfers.
    let mut next_chunk = read_chunk(&mut body, QUEUE_TIMEOUT).await;
    // Dropping the sender signals the end to the reader.
    let forward_chunks = async move {
        while let Some(chunk) = next_chunk {
            let is_last = chunk.is_err();
            if sender.send(chunk).await.is_err() || is_last {
                return;
            }
            next_chunk = read_chunk(&mut body, STALL_TIMEOUT).await;
        }
    };
    let consumed = pool.run(move || consume(ChunkReader { chunks, rest: Bytes::new() }));
    let (consumed, ()) = tokio::join!(consumed, forward_chunks);
    Ok(consumed.map_err(|_| MigrationError::Stopping)??)
}

/// A blocking reader of a response body.
struct ChunkReader {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    rest: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.rest = chunk?,
                None => return Ok(0),
            }
        }
        let count = buf.len().min(self.rest.len());
        buf[..count].copy_from_slice(&self.rest[..count]);
        self.rest.advance(count);
        Ok(count)
    }
}

/// Streams an allocation's archive through a bounded channel. An error is the last item. The guard keeps the files from
/// being removed until they have been packed.
pub fn stream_archive(
    context: &Context,
    root: PathBuf,
    task_names: Vec<String>,
    file_guard: FileAccessGuard,
) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, chunks) = mpsc::channel(CHANNEL_CAPACITY);
    let (pool, tokio_handle) = (context.migration_export_pool.clone(), Handle::current());
    context.runtime.tasks.spawn(TaskKind::Request, async move {
        let error_sender = sender.clone();
        let out = ChunkWriter { sender, tokio_handle, buffer: Vec::with_capacity(CHUNK_BYTES) };
        let packed = pool.run(move || archive::pack(&root, &task_names, out)).await;
        drop(file_guard);
        let message = match packed {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error_chain(&error),
            Err(error) => error.to_string(),
        };
        // The receiver may be what failed.
        let _best_effort = error_sender.send(Err(io::Error::other(message))).await;
    });
    chunks
}

/// A blocking writer into the channel. It fails if the receiver stalls.
struct ChunkWriter {
    sender: mpsc::Sender<io::Result<Bytes>>,
    tokio_handle: Handle,
    buffer: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(count)
    }
    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        let sender = &self.sender;
        let send = async move { tokio::time::timeout(QUEUE_TIMEOUT, sender.send(Ok(chunk.into()))).await };
        match self.tokio_handle.block_on(send) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the receiver stopped reading")),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn allocation_lost_before_starting_points_to_its_predecessor() {
        let predecessor = AllocationId([7; 16]);
        let outcome = |tasks: &str| {
            let text =
                format!(r#"{{"ClientStatus":"lost","PreviousAllocation":"{predecessor}","TaskStates":{tasks}}}"#);
            serde_json::from_str::<RemoteAllocation>(&text).unwrap().file_availability()
        };
        for tasks in ["null", r#"{"t":{"StartedAt":null}}"#] {
            let outcome = outcome(tasks);
            assert!(
                matches!(outcome, Some(Err(MigrationError::OnPredecessor(found))) if found == predecessor),
                "{outcome:?}"
            );
        }
        for task in [r#""StartedAt":"2026-11-21T03:11:00Z""#, r#""StartedAt":null,"Events":[{"Type":"Terminated"}]"#] {
            let outcome = outcome(&format!(r#"{{"t":{{{task}}}}}"#));
            assert!(matches!(outcome, Some(Err(MigrationError::NodeDown("lost")))), "{outcome:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_queued_download_does_not_time_out_as_stalled() {
        let (client, mut server) = tokio::io::duplex(1024);
        let send = nomadd_http1::send(client, Request::new(Empty::<Bytes>::new()), Options::default());
        let respond = async {
            assert!(server.read(&mut [0; 1024]).await.unwrap() > 0);
            server.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n").await.unwrap();
        };
        let (result, ()) = tokio::join!(send, respond);
        let pool = BlockingPool::with_threads(1);
        let consumed = consume_body(result.unwrap().into_body(), &pool, |mut reader| {
            let mut text = String::new();
            reader.read_to_string(&mut text).map_err(ArchiveError::Stream)?;
            assert_eq!(text, "kept");
            Ok(())
        });
        let send_body = async {
            tokio::time::advance(2 * STALL_TIMEOUT).await;
            server.write_all(b"kept").await.unwrap();
        };
        let (consumed, ()) = tokio::join!(consumed, send_body);
        consumed.unwrap();
    }
}
