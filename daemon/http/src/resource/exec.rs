//! `alloc exec`: runs a command in a task over a WebSocket, with Nomad's JSON frames.
//!
//! "Client" means the WebSocket client, except in the type `Client`, which is this agent's Nomad client. Without a
//! terminal, the session ends only after the client has closed stdin, as Nomad's CLI and API clients expect.

use std::time::Duration;

use axum::extract::ws::{CloseFrame, Message, WebSocket, close_code};
use axum::response::IntoResponse as _;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use nomadd_client::Client;
use nomadd_client::exec::{ExecControl, ExecInput, ExecOutput, ExecSession, TerminalSize};
use nomadd_model::{AllocationId, Bytes, api_struct};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, oneshot};

use crate::app::App;
use crate::authorize::{self, PermissionGuard};
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::ApiResult;

/// The largest frame from a client, in bytes.
const MAX_FRAME_BYTES: usize = 1 << 20;
/// How much is read from the command at a time, in bytes.
const CHUNK_BYTES: usize = 16 << 10;
/// How many output chunks are buffered for a slow client.
const OUTPUT_BUFFER_CHUNKS: usize = 16;
/// How long a terminal is still read after its command has exited.
const TERMINAL_GRACE: Duration = Duration::from_secs(2);
/// How long to wait for the client to close after the last frame.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a browser has to send its token.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const NO_WEBSOCKET_ERROR: &str = "websocket connection not found in context";

api_struct! {
    /// A frame in either direction.
    pub struct Frame {
        pub stdin: Option<Chunk> = "stdin" [omit_empty],
        pub tty_size: Option<TtySize> = "tty_size" [omit_empty],
        pub stdout: Option<Chunk> = "stdout" [omit_empty],
        pub stderr: Option<Chunk> = "stderr" [omit_empty],
        pub exited: bool = "exited" [omit_empty],
        pub result: Option<ExitResult> = "result" [omit_empty],
    }
    /// A chunk of a stream, or its end.
    pub struct Chunk {
        pub data: Bytes = "data" [omit_empty],
        pub close: bool = "close" [omit_empty],
    }
    /// The size of the client's terminal.
    pub struct TtySize {
        pub height: u64 = "height" [omit_empty],
        pub width: u64 = "width" [omit_empty],
    }
    /// The command's exit status.
    pub struct ExitResult {
        pub exit_code: i64 = "exit_code" [omit_empty],
    }
}

/// `GET /v1/client/allocation/ID/exec`.
pub async fn exec(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let command = serde_json::from_str(req.parameter_or_empty("command"))
        .map_err(|error| ApiError::bad_request(format!("command must be a JSON array of strings: {error}")));
    open_session(app, req, id.to_owned(), move |_, _, _| command).await
}

/// `GET /v1/job/ID/action`: an exec session whose command is in the allocation's version of the job.
pub async fn action(app: &App, req: ApiRequest, job: &str) -> ApiResult {
    let (id, name, job) =
        (req.parameter_or_empty("allocID").to_owned(), req.parameter_or_empty("action").to_owned(), job.to_owned());
    open_session(app, req, id, move |client, id, task| {
        if client.allocation(id).is_some_and(|local_allocation| local_allocation.allocation.job_id != job.as_str()) {
            return Err(ApiError::bad_request(format!("job {job} does not have allocation {id}")));
        }
        client.action_command(id, task, &name).map_err(ApiError::bad_request)
    })
    .await
}

/// Upgrades to a WebSocket and runs the command. A browser cannot set headers on a WebSocket, so with `ws_handshake`
/// the token arrives in the first frame, and authorization waits for it.
async fn open_session(
    app: &App,
    mut req: ApiRequest,
    id: String,
    resolve_command: impl FnOnce(&Client, AllocationId, &str) -> Result<Vec<String>, ApiError> + Send + 'static,
) -> ApiResult {
    app.check_region(req.parameter_or_empty("region"))?;
    let (app, task, secret) = (
        app.clone(),
        req.parameter_or_empty("task").to_owned(),
        authorize::token_from_headers(&req.headers).to_owned(),
    );
    let has_handshake = req.flag("ws_handshake")? && req.upgrade.is_some() && app.info.acl_enabled;
    let terminal = req.flag("tty")?.then_some(TerminalSize { rows: 24, columns: 80 });
    let is_upgrade = req.upgrade.is_some();
    let prepare = move |secret: String| async move {
        let permission_guard = authorize::authorize_exec(&app, &secret, &id, &task).await?;
        if !is_upgrade {
            return Err(ApiError::internal(NO_WEBSOCKET_ERROR));
        }
        let client = app.client_for_allocation(&id)?.clone();
        let local_id = id.parse().ok().filter(|id| client.allocation_status(*id).is_ok());
        let id = local_id.ok_or_else(|| ApiError::unknown_allocation(&id))?;
        let command = resolve_command(&client, id, &task)?;
        Ok(Session { client, id, task, command, terminal, permission_guard })
    };
    let upgrade = req.upgrade.take().map(|upgrade| upgrade.max_message_size(MAX_FRAME_BYTES));
    let upgrade = move || upgrade.ok_or_else(|| ApiError::internal(NO_WEBSOCKET_ERROR));
    if !has_handshake {
        let session = prepare(secret).await?;
        return Ok(upgrade()?.on_upgrade(|socket| session.run(socket)).into_response());
    }
    let response = upgrade()?.on_upgrade(|mut socket| async move {
        let session = match handshake(&mut socket).await {
            Ok(token) => prepare(if token.is_empty() { secret } else { token }).await,
            Err(error) => Err(error),
        };
        match session {
            Ok(session) => session.run(socket).await,
            Err(error) => drop(socket.send(close_frame(close_code::ERROR, &error.to_string())).await),
        }
    });
    Ok(response.into_response())
}

/// Reads the token from the first frame.
async fn handshake(socket: &mut WebSocket) -> Result<String, ApiError> {
    let first = tokio::time::timeout(HANDSHAKE_TIMEOUT, socket.recv()).await.ok().flatten().and_then(Result::ok);
    let frame = first.and_then(|message| serde_json::from_slice::<serde_json::Value>(&message.into_data()).ok());
    let frame = frame.filter(|frame| frame["version"] == 1);
    let frame =
        frame.ok_or_else(|| ApiError::bad_request("the first frame must be {\"version\":1,\"auth_token\":\"…\"}"))?;
    Ok(frame["auth_token"].as_str().unwrap_or_default().to_owned())
}

/// An authorized command.
struct Session {
    client: Client,
    id: AllocationId,
    task: String,
    command: Vec<String>,
    terminal: Option<TerminalSize>,
    permission_guard: Option<PermissionGuard>,
}

impl Session {
    async fn run(self, mut socket: WebSocket) {
        let Self { client, id, task, command, terminal, permission_guard } = self;
        if command.is_empty() {
            drop(socket.send(close_frame(close_code::POLICY, "command is not present")).await);
            return;
        }
        match (client.exec(id, &task, command, terminal).await, permission_guard) {
            (Ok(session), None) => serve(socket, session, terminal.is_some()).await,
            // Dropping the session kills the command.
            (Ok(session), Some(permission_guard)) => tokio::select! {
                () = serve(socket, session, terminal.is_some()) => {}
                _ = permission_guard.wait_until_revoked() => {}
            },
            // The client may have disconnected already.
            (Err(error), _) => {
                drop(socket.send(close_frame(close_code::ERROR, &nomadd_text::error_chain(&error))).await)
            }
        }
    }
}

fn close_frame(code: u16, reason: &str) -> Message {
    // A close frame carries 123 bytes at most.
    let end = (0..=reason.len().min(120)).rev().find(|index| reason.is_char_boundary(*index)).unwrap_or(0);
    Message::Close(Some(CloseFrame { code, reason: reason[..end].to_owned().into() }))
}

/// Proxies between the socket and the command until both have ended.
async fn serve(socket: WebSocket, session: ExecSession, has_terminal: bool) {
    let ExecSession { stdin, stdout, stderr, control } = session;
    let (mut to_client, from_client) = socket.split();
    let (sender, mut output) = mpsc::channel(OUTPUT_BUFFER_CHUNKS);
    let (stdin_closed_tx, stdin_closed_rx) = oneshot::channel();
    // Input and output run concurrently, so that a command that writes while it reads cannot deadlock.
    let mut input_future = std::pin::pin!(forward_input(from_client, stdin, &control, stdin_closed_tx));
    // A shell's background processes keep its terminal open, so stop reading after a grace period. Without a terminal,
    // read to the end: the output may be an archive.
    let stop_reading = async {
        control.wait().await;
        if !has_terminal {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(TERMINAL_GRACE).await;
    };
    let read_output = async {
        // The exit status is sent after both output streams have ended.
        tokio::join!(
            forward_output(stdout, sender.clone(), OutputStream::Stdout, stop_reading),
            forward_output(stderr, sender.clone(), OutputStream::Stderr, std::future::pending())
        );
        drop(sender);
        control.wait().await.exit_code
    };
    let send_output = async {
        while let Some(frame) = output.recv().await {
            send(&mut to_client, &frame).await?;
        }
        Ok::<_, axum::Error>(())
    };
    let finished = async {
        let (code, sent) = tokio::join!(read_output, send_output);
        sent?;
        // As in Nomad, the last frame waits until the client closes stdin. A terminal never does.
        if !has_terminal {
            let _closed_or_disconnected = stdin_closed_rx.await;
        }
        Ok::<_, axum::Error>(code)
    };
    // If the client disconnects or sends an invalid frame, dropping the control handle kills the command.
    let outcome = tokio::select! {
        code = finished => code.map_err(|_| String::new()),
        reason = &mut input_future => Err(reason),
    };
    match outcome {
        Ok(code) => {
            let last =
                Frame { exited: true, result: Some(ExitResult { exit_code: i64::from(code) }), ..Frame::default() };
            let _best_effort = send(&mut to_client, &last).await;
            let _best_effort = to_client.send(Message::Close(None)).await;
            // Drain remaining input: closing with unread data resets the socket and can discard the last frame.
            let _drained = tokio::time::timeout(LINGER_TIMEOUT, input_future).await;
        }
        Err(reason) if !reason.is_empty() => {
            let _best_effort = to_client.send(close_frame(close_code::ERROR, &reason)).await;
        }
        Err(_) => {}
    }
}

#[derive(Clone, Copy)]
enum OutputStream {
    Stdout,
    Stderr,
}

/// Reads one output stream to its end, or until `stop_reading` completes and no data is ready. The bounded channel
/// applies backpressure from a slow client.
async fn forward_output(
    mut reader: ExecOutput,
    frames: mpsc::Sender<Frame>,
    output_stream: OutputStream,
    stop_reading: impl Future<Output = ()>,
) {
    let to_frame = |chunk: Chunk| match output_stream {
        OutputStream::Stdout => Frame { stdout: Some(chunk), ..Frame::default() },
        OutputStream::Stderr => Frame { stderr: Some(chunk), ..Frame::default() },
    };
    let mut stop_reading = std::pin::pin!(stop_reading);
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let read = tokio::select! {
            // Prefer data that is ready.
            biased;
            read = reader.read(&mut buffer) => read,
            () = &mut stop_reading => break,
        };
        let Ok(count @ 1..) = read else { break };
        let data = Bytes(buffer[..count].to_vec());
        if frames.send(to_frame(Chunk { data, close: false })).await.is_err() {
            return;
        }
    }
    let _best_effort = frames.send(to_frame(Chunk { data: Bytes::default(), close: true })).await;
}

/// Decodes a frame from the client. WebSocket control messages give `None`.
fn decode_frame(message: Message) -> Result<Option<Frame>, String> {
    let decoded = match &message {
        Message::Text(text) => serde_json::from_str(text.as_str()),
        Message::Binary(bytes) => serde_json::from_slice(bytes),
        _ => return Ok(None),
    };
    decoded.map(Some).map_err(|error| format!("the frame cannot be read: {error}"))
}

/// Forwards the client's input until it disconnects. Returns the error for an invalid frame, or an empty string.
async fn forward_input(
    mut from_client: SplitStream<WebSocket>,
    stdin: ExecInput,
    control: &ExecControl,
    stdin_closed_tx: oneshot::Sender<()>,
) -> String {
    let (mut stdin, mut stdin_closed_tx) = (Some(stdin), Some(stdin_closed_tx));
    while let Some(Ok(message)) = from_client.next().await {
        let frame = match decode_frame(message) {
            Ok(Some(frame)) => frame,
            Ok(None) => continue,
            Err(reason) => return reason,
        };
        if let Some(TtySize { height, width }) = frame.tty_size {
            let to_u16 = |length: u64| u16::try_from(length).unwrap_or(u16::MAX);
            // The command may have exited meanwhile.
            let _ignored = control.resize(TerminalSize { rows: to_u16(height), columns: to_u16(width) });
        }
        let Some(chunk) = frame.stdin else { continue };
        if let Some(writer) = &mut stdin {
            let written = if chunk.data.0.is_empty() { Ok(()) } else { writer.write_all(&chunk.data.0).await };
            if chunk.close || written.is_err() {
                let _ignored = writer.shutdown().await;
                stdin = None;
            }
        }
        if chunk.close
            && let Some(stdin_closed_tx) = stdin_closed_tx.take()
        {
            let _best_effort = stdin_closed_tx.send(());
        }
    }
    String::new()
}

async fn send(socket: &mut SplitSink<WebSocket, Message>, frame: &Frame) -> Result<(), axum::Error> {
    let text = serde_json::to_string(frame).map_err(axum::Error::new)?;
    socket.send(Message::Text(text.into())).await
}
