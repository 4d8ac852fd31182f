//! The files of the previous allocation when that was on another node: waits until it is over there, and fetches them through a
//! server, over a tunnel that speaks the agents' HTTP.
//!
//! Called by `runner` before anything is started. Whatever goes wrong, the allocation begins without the files, and its tasks
//! have an event that says why.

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
use nomadd_runtime::{Backoff, Pool, TaskKind};
use nomadd_text::error_chain;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::allocation::archive::{self, ArchiveError};
use crate::allocation::shared::Hold;
use crate::context::Context;
use crate::directory::AllocationDirectory;
use crate::node::DEFAULT_IDENTITY;

/// How many bytes of an archive are passed on at a time.
const CHUNK: usize = 64 << 10;
/// How long a server may wait for a change before it answers, in the words of the API.
const WAIT: &str = "60s";
/// How long an answer may take in all, or the next piece of a stream.
const PATIENCE: Duration = Duration::from_secs(90);
/// A stream that stands still for so long has broken off.
const STALL: Duration = Duration::from_secs(30);
/// How long it may take until it is a stream's turn: nodes send and take those of a few allocations at a time, which may be large.
const TURN: Duration = Duration::from_secs(3600);
/// The pause before a server is asked again that could not answer.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest pause before files are asked for again that did not come: by then an agent that was restarted is back.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);
/// Over how many allocations that never began files are found again.
pub const LONGEST_LINE: usize = 16;
/// How servers begin to say that they do not reach a node at the moment.
const NO_PATH: &str = "No path to node";
/// The most bytes of an answer that describes an allocation.
const MOST_ANSWER: usize = 16 << 20;
/// How many pieces of a stream may wait to be written.
const WAITING: usize = 8;
/// The folder in the new allocation's directory that the files come into first.
const STAGING: &str = ".previous";

/// Why the files stay behind.
#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    /// They are not to leave their node.
    #[error("they are not on this node, and ephemeral_disk has no migrate = true")]
    NotHere,
    /// The previous allocation is no longer known.
    #[error("the servers do not know it any more")]
    Gone,
    /// Its node is out of reach.
    #[error("its node is {0}")]
    Away(&'static str),
    /// The other agent said no.
    #[error("its node answers {status}: {text}")]
    Refused {
        /// The HTTP status.
        status: StatusCode,
        /// The reason that came with it.
        text: String,
    },
    /// The previous allocation never began.
    #[error("they are still with allocation {0}")]
    LeftWith(AllocationId),
    /// No server passes the request on.
    #[error("no server can be reached")]
    Rpc(#[from] RpcError),
    /// The connection broke.
    #[error("the connection broke off")]
    Http(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// Nothing came for too long.
    #[error("nothing came for {0:?}")]
    Late(Duration),
    /// What came cannot be used.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The agent is stopping.
    #[error("the agent is stopping")]
    Stopping,
}

impl RemoteError {
    /// Whether the same may succeed a little later: a connection broke, or an agent on the way is just being restarted.
    fn may_pass(&self) -> bool {
        match self {
            Self::Rpc(error) => error.is_transient(),
            Self::Http(_) | Self::Late(_) => true,
            Self::Refused { status, text } => status.is_server_error() || text.starts_with(NO_PATH),
            // An error that has a number is this host's own, such as a full disk.
            Self::Archive(ArchiveError::Stream(error)) => error.raw_os_error().is_none(),
            Self::NotHere | Self::Gone | Self::Away(_) | Self::LeftWith(_) | Self::Archive(_) | Self::Stopping => false,
        }
    }
    /// Whether a node that was reached does not know the allocation.
    fn is_unknown(&self) -> bool {
        matches!(self, Self::Refused { status: StatusCode::NOT_FOUND, text } if !text.starts_with(NO_PATH))
    }
}

/// What is asked for.
pub struct Fetch {
    /// The allocation that takes the files over.
    pub successor: AllocationId,
    /// The allocation that is replaced.
    pub previous: AllocationId,
    /// The directory of the new one; its shared directories are made.
    pub directory: AllocationDirectory,
    /// The tasks of the group.
    pub tasks: Vec<String>,
    /// The most bytes that are taken over.
    pub most: u64,
}

/// Waits until the previous allocation is over, and brings its files into a directory of their own beside the new ones.
/// The caller puts them in their place, or removes them. Files that stay behind are lost, so it is tried more than once.
pub async fn fetch(context: &Arc<Context>, mut what: Fetch) -> Result<AllocationDirectory, RemoteError> {
    // Gives up once the delay has passed the maximum.
    let mut backoff = Backoff::new(PAUSE, LONGEST_PAUSE * 2).with_jitter(&context.runtime.seeds, 1.0);
    let mut line = 1;
    loop {
        match bring(context, &what).await {
            // It was stopped before it had them, as when its node was drained, too.
            Err(RemoteError::LeftWith(before)) if line < LONGEST_LINE => {
                (what.previous, line) = (before, line + 1);
                continue;
            }
            Err(error) if error.may_pass() && !backoff.is_at_max() => {
                let (previous, reason) = (what.previous, error_chain(&error));
                tracing::warn!(%previous, reason, "the files of an allocation did not come; asking again");
            }
            done => return done,
        }
        backoff.sleep().await;
    }
}

async fn bring(context: &Arc<Context>, what: &Fetch) -> Result<AllocationDirectory, RemoteError> {
    let staging = staging(&what.directory, what.previous);
    let before = wait_for_end(context, what.previous).await?;
    let mut answer = ask_for_files(context, what, what.previous).await;
    let is_unknown = answer.as_ref().is_err_and(RemoteError::is_unknown);
    if let Some(before) = before.filter(|_| is_unknown) {
        // Its node was lost before it heard of it, and is back.
        answer = ask_for_files(context, what, before).await;
    }
    let response = answer?;
    let (root, tasks, most) = (staging.root().to_owned(), what.tasks.clone(), what.most);
    take(response.into_body(), &context.transfers, move |stream| {
        // Left by an attempt that was cut short.
        let _none = std::fs::remove_dir_all(&root);
        // Nobody else of this host reads the files, or changes them, while they come.
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&root);
        made.map_err(|source| ArchiveError::System { what: "make", path: root.clone(), source })?;
        archive::unpack(stream, &root, &tasks, most)?;
        // Nobody brings them again: after a power cut they would be empty for good.
        let synced = std::fs::File::open(&root).and_then(|open| rustix::fs::syncfs(open).map_err(io::Error::from));
        synced.map_err(|source| ArchiveError::System { what: "sync", path: root, source })
    })
    .await?;
    Ok(staging)
}

/// With ACLs on, the other node gets an identity of the successor, because this node's own credential must not reach it.
async fn ask_for_files(
    context: &Arc<Context>,
    what: &Fetch,
    id: AllocationId,
) -> Result<Response<ResponseBody>, RemoteError> {
    let path = format!("/v1/client/allocation/{id}/snapshot");
    match (ask(context, &path, None).await, what.tasks.first()) {
        (Err(RemoteError::Refused { status: StatusCode::FORBIDDEN, .. }), Some(task)) => {
            let token = context.node.sign_identity(what.successor, &task.as_str().into(), DEFAULT_IDENTITY).await?;
            ask(context, &path, Some(token)).await
        }
        (answer, _) => answer,
    }
}

/// Where the files come into first.
pub fn staging(directory: &AllocationDirectory, previous: AllocationId) -> AllocationDirectory {
    AllocationDirectory::new(&directory.root().join(STAGING), previous)
}

/// Removes what is left of a fetch. Blocking.
pub fn clear(directory: &AllocationDirectory) {
    let path = directory.root().join(STAGING);
    if let Err(error) = std::fs::remove_dir_all(&path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %path.display(), "cannot remove what is left of the previous allocation's files");
    }
}

/// What is looked at of an allocation.
#[derive(Deserialize)]
struct Seen {
    #[serde(rename = "NodeID", default)]
    node: NodeId,
    #[serde(rename = "ClientStatus")]
    status: ClientStatus,
    #[serde(rename = "PreviousAllocation", default)]
    previous: AllocationId,
    #[serde(rename = "TaskStates", default)]
    tasks: Option<BTreeMap<String, SeenTask>>,
}

/// What is looked at of a task.
#[derive(Deserialize)]
struct SeenTask {
    #[serde(rename = "StartedAt", default)]
    started: Option<Time>,
    #[serde(rename = "Events", default)]
    events: Option<Vec<SeenEvent>>,
}

/// What is looked at of an event.
#[derive(Deserialize)]
struct SeenEvent {
    #[serde(rename = "Type")]
    kind: String,
}

impl Seen {
    /// Whether it is over, and its files can be had; `None`: it is not over yet.
    fn end(&self) -> Option<Result<(), RemoteError>> {
        // One that ended with its host waits to begin again, and has no time of its start.
        let has_run = |task: &SeenTask| {
            let mut events = task.events.iter().flatten();
            task.started.is_some() || events.any(|event| matches!(event.kind.as_str(), "Started" | "Terminated"))
        };
        let has_begun = self.tasks.iter().flatten().any(|(_, task)| has_run(task));
        match self.status {
            ClientStatus::Complete | ClientStatus::Failed => Some(Ok(())),
            // What it was to take over is still where it was.
            ClientStatus::Lost if !has_begun && self.previous.is_some() => {
                Some(Err(RemoteError::LeftWith(self.previous)))
            }
            ClientStatus::Lost => Some(Err(RemoteError::Away("lost"))),
            ClientStatus::Unknown => Some(Err(RemoteError::Away("disconnected"))),
            ClientStatus::Pending | ClientStatus::Running => None,
        }
    }
}

/// Waits until an allocation is over on its node. Servers that cannot answer are asked again: only they know. Of one
/// that was lost before it began, answers the one before it if that was on the same node: one of the two has the files.
pub async fn wait_for_end(context: &Arc<Context>, id: AllocationId) -> Result<Option<AllocationId>, RemoteError> {
    let mut index = 0;
    loop {
        let path = format!("/v1/allocation/{id}?stale&wait={WAIT}&index={index}");
        match look(context, &path).await {
            Ok((seen, at)) => match seen.end() {
                Some(Err(RemoteError::LeftWith(before))) => {
                    return match look(context, &format!("/v1/allocation/{before}?stale")).await {
                        // Their node may be back, or come back soon.
                        Ok((earlier, _)) if earlier.node == seen.node => Ok(Some(before)),
                        _ => Err(RemoteError::LeftWith(before)),
                    };
                }
                Some(end) => return end.map(|()| None),
                None => index = at,
            },
            Err(RemoteError::Refused { status: StatusCode::NOT_FOUND, .. }) => return Err(RemoteError::Gone),
            Err(error) => {
                tracing::debug!(previous = %id, error = error_chain(&error), "no server says how the previous allocation is; asking again");
                tokio::time::sleep(PAUSE + context.runtime.seeds.jitter(PAUSE)).await;
            }
        }
    }
}

async fn look(context: &Arc<Context>, path: &str) -> Result<(Seen, u64), RemoteError> {
    let response = ask(context, path, Some(context.node.api_token())).await?;
    let index = response.headers().get("x-nomad-index").and_then(|index| index.to_str().ok()?.parse().ok());
    let body = Limited::new(response.into_body(), MOST_ANSWER).collect();
    let body = tokio::time::timeout(STALL, body).await.map_err(|_| RemoteError::Late(STALL))?;
    let body = body.map_err(RemoteError::Http)?.to_bytes();
    let seen = serde_json::from_slice(&body).map_err(|error| RemoteError::Http(error.into()))?;
    Ok((seen, index.unwrap_or(0)))
}

/// Asks a server over a tunnel of its own, which ends with the answer's body.
async fn ask(
    context: &Arc<Context>,
    path: &str,
    token: Option<Redacted<String>>,
) -> Result<Response<ResponseBody>, RemoteError> {
    let http = |error: hyper::Error| RemoteError::Http(error.into());
    let asked = async {
        let tunnel = context.connection.tunnel(TunnelHello::Http).await?;
        let mut request = Request::get(path).header("host", "nomadd");
        if let Some(Redacted(token)) = token {
            request = request.header("x-nomad-token", token);
        }
        let request = request.body(Empty::<Bytes>::new());
        let request = request.map_err(|error| RemoteError::Http(error.into()))?;
        nomadd_http1::send(tunnel, request, Options::default()).await.map_err(http)
    };
    let response = tokio::time::timeout(PATIENCE, asked).await.map_err(|_| RemoteError::Late(PATIENCE))??;
    if response.status() == StatusCode::OK {
        return Ok(response);
    }
    if let Some(before) = left_with(&response) {
        return Err(RemoteError::LeftWith(before));
    }
    let status = response.status();
    let text = Limited::new(response.into_body(), 4096).collect();
    let text = tokio::time::timeout(STALL, text).await.ok().and_then(Result::ok).map(|text| text.to_bytes());
    let text = String::from_utf8_lossy(&text.unwrap_or_default()).trim().to_owned();
    Err(RemoteError::Refused { status, text })
}

/// The allocation to which a node sends who asks for the files of another one.
fn left_with(response: &Response<ResponseBody>) -> Option<AllocationId> {
    let place = response.headers().get(LOCATION)?.to_str().ok()?;
    place.strip_prefix("/v1/client/allocation/")?.strip_suffix("/snapshot")?.parse().ok()
}

/// The next piece of a body; `None` at its end.
async fn next(body: &mut ResponseBody, patience: Duration) -> Option<io::Result<Bytes>> {
    loop {
        return match tokio::time::timeout(patience, body.frame()).await {
            Ok(None) => None,
            Ok(Some(Ok(frame))) => match frame.into_data() {
                Ok(data) => Some(Ok(data)),
                Err(_trailers) => continue,
            },
            Ok(Some(Err(error))) => Some(Err(io::Error::other(error))),
            Err(_) => Some(Err(io::Error::new(io::ErrorKind::TimedOut, "nothing came any more"))),
        };
    }
}

/// Hands a body to blocking work, piece by piece.
async fn take(
    mut body: ResponseBody,
    pool: &Pool,
    work: impl FnOnce(Pieces) -> Result<(), ArchiveError> + Send + 'static,
) -> Result<(), RemoteError> {
    let (sender, pieces) = mpsc::channel::<io::Result<Bytes>>(WAITING);
    // Before it is this one's turn there, it takes nobody's place here.
    let mut coming = next(&mut body, TURN).await;
    // The writer sees the end when the sender is gone.
    let feed = async move {
        while let Some(piece) = coming {
            let last = piece.is_err();
            if sender.send(piece).await.is_err() || last {
                return;
            }
            coming = next(&mut body, STALL).await;
        }
    };
    let written = pool.run(move || work(Pieces { pieces, rest: Bytes::new() }));
    let (written, ()) = tokio::join!(written, feed);
    Ok(written.map_err(|_| RemoteError::Stopping)??)
}

/// A body as something to read from. Blocking.
struct Pieces {
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    rest: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.pieces.blocking_recv() {
                Some(piece) => self.rest = piece?,
                None => return Ok(0),
            }
        }
        let count = into.len().min(self.rest.len());
        into[..count].copy_from_slice(&self.rest[..count]);
        self.rest.advance(count);
        Ok(count)
    }
}

/// Streams the files of an allocation to who replaces it, in pieces of which few wait; an error is the last one.
pub fn serve(context: &Context, root: PathBuf, tasks: Vec<String>, hold: Hold) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, pieces) = mpsc::channel(WAITING);
    let (pool, reactor) = (context.departures.clone(), Handle::current());
    context.runtime.tasks.spawn(TaskKind::Request, async move {
        let failing = sender.clone();
        let out = Out { sender, reactor, held: Vec::with_capacity(CHUNK) };
        let packed = pool.run(move || archive::pack(&root, &tasks, out)).await;
        drop(hold);
        let failed = match packed {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error_chain(&error),
            Err(error) => error.to_string(),
        };
        // The receiver may be what failed.
        let _gone = failing.send(Err(io::Error::other(failed))).await;
    });
    pieces
}

/// Where a stream is written to. Blocking; a receiver that stands still ends it.
struct Out {
    sender: mpsc::Sender<io::Result<Bytes>>,
    reactor: Handle,
    held: Vec<u8>,
}

impl Write for Out {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK - self.held.len());
        self.held.extend_from_slice(&bytes[..count]);
        if self.held.len() == CHUNK {
            self.flush()?;
        }
        Ok(count)
    }
    fn flush(&mut self) -> io::Result<()> {
        if self.held.is_empty() {
            return Ok(());
        }
        let piece = std::mem::replace(&mut self.held, Vec::with_capacity(CHUNK));
        let sender = &self.sender;
        let sent = async move { tokio::time::timeout(TURN, sender.send(Ok(piece.into()))).await };
        match self.reactor.block_on(sent) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the receiver takes nothing any more")),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn the_files_of_one_that_was_lost_before_it_began_are_with_the_one_before_it() {
        let before = AllocationId([7; 16]);
        let end = |tasks: &str| {
            let text = format!(r#"{{"ClientStatus":"lost","PreviousAllocation":"{before}","TaskStates":{tasks}}}"#);
            serde_json::from_str::<Seen>(&text).unwrap().end()
        };
        for tasks in ["null", r#"{"t":{"StartedAt":null}}"#] {
            let end = end(tasks);
            assert!(matches!(end, Some(Err(RemoteError::LeftWith(found))) if found == before), "{end:?}");
        }
        for task in [r#""StartedAt":"2026-11-21T03:11:00Z""#, r#""StartedAt":null,"Events":[{"Type":"Terminated"}]"#] {
            let end = end(&format!(r#"{{"t":{{{task}}}}}"#));
            assert!(matches!(end, Some(Err(RemoteError::Away("lost")))), "{end:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn files_come_also_when_it_is_their_turn_only_later() {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        let asked = nomadd_http1::send(ours, Request::new(Empty::<Bytes>::new()), Options::default());
        let answered = async {
            assert!(theirs.read(&mut [0; 1024]).await.unwrap() > 0);
            theirs.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n").await.unwrap();
        };
        let (answer, ()) = tokio::join!(asked, answered);
        let pool = Pool::threads(1);
        let taken = take(answer.unwrap().into_body(), &pool, |mut files| {
            let mut text = String::new();
            files.read_to_string(&mut text).map_err(ArchiveError::Stream)?;
            assert_eq!(text, "kept");
            Ok(())
        });
        let sent = async {
            tokio::time::advance(2 * STALL).await;
            theirs.write_all(b"kept").await.unwrap();
        };
        let (taken, ()) = tokio::join!(taken, sent);
        taken.unwrap();
    }
}
