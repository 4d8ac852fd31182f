//! Runs commands inside a task, over a WebSocket with Nomad's JSON frames.

use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::header::{AUTHORIZATION, HeaderValue};
use nomadd_model::{Bytes as Base64, api_struct};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::client::{Client, Request, Stream, TOKEN_HEADER};
use crate::error::ApiError;

api_struct! {
    /// A frame sent to the command.
    pub struct ExecInput {
        pub stdin: Option<ExecData> = "stdin" [omit_empty],
        pub tty_size: Option<ExecSize> = "tty_size" [omit_empty],
    }
    /// A chunk of stdin, stdout or stderr, or its end.
    pub struct ExecData {
        pub data: Base64 = "data" [omit_empty],
        pub close: bool = "close" [omit_empty],
    }
    /// The size of the terminal.
    pub struct ExecSize {
        pub height: i64 = "height" [omit_empty],
        pub width: i64 = "width" [omit_empty],
    }
    /// A frame received from the command.
    pub struct ExecOutput {
        pub stdout: Option<ExecData> = "stdout" [omit_empty],
        pub stderr: Option<ExecData> = "stderr" [omit_empty],
        pub exited: bool = "exited" [omit_empty],
        pub result: Option<ExecResult> = "result" [omit_empty],
    }
    /// The command's exit status.
    pub struct ExecResult {
        pub exit_code: i64 = "exit_code" [omit_empty],
    }
}

/// A running command.
pub struct ExecSession(WebSocketStream<Box<dyn Stream>>);

impl std::fmt::Debug for ExecSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ExecSession")
    }
}

impl Client {
    /// Runs a command inside a task; `request` is a GET of `/v1/client/allocation/ID/exec` with its parameters.
    pub async fn exec(&self, request: Request) -> Result<ExecSession, ApiError> {
        let description = self.describe_request(&request);
        let to_api_error = |error: tokio_tungstenite::tungstenite::Error| match error {
            tokio_tungstenite::tungstenite::Error::Http(response) => ApiError::Status {
                status: response.status().as_u16(),
                body: response
                    .body()
                    .as_deref()
                    .map(|body| String::from_utf8_lossy(body).trim().to_owned())
                    .unwrap_or_default(),
            },
            other => self.connection_error(&description, Box::new(other)),
        };
        let mut handshake =
            format!("ws://{}{}", self.host(), self.target(&request)).into_client_request().map_err(to_api_error)?;
        if !self.token.is_empty() {
            let token = HeaderValue::from_str(&self.token).map_err(|error| ApiError::Broken(Box::new(error)))?;
            handshake.headers_mut().insert(TOKEN_HEADER, token);
        }
        if let Some(Ok(authorization)) = self.basic.as_ref().map(|basic| basic.header_value().parse()) {
            handshake.headers_mut().insert(AUTHORIZATION, authorization);
        }
        let stream = self.connect(&request).await?;
        let (socket, _) = tokio_tungstenite::client_async(handshake, stream).await.map_err(to_api_error)?;
        Ok(ExecSession(socket))
    }
}

/// A running command's input. It closes when it is dropped together with the receiving half.
pub struct ExecSender(SplitSink<Socket, Message>);

/// A running command's output.
pub struct ExecReceiver(SplitStream<Socket>);

type Socket = WebSocketStream<Box<dyn Stream>>;

impl std::fmt::Debug for ExecSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ExecSender")
    }
}
impl std::fmt::Debug for ExecReceiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ExecReceiver")
    }
}

impl ExecSession {
    /// Splits the session into a sender and a receiver that can be used concurrently.
    pub fn split(self) -> (ExecSender, ExecReceiver) {
        let (sink, stream) = self.0.split();
        (ExecSender(sink), ExecReceiver(stream))
    }
    /// Sends input, or a new size of the terminal.
    pub async fn send(&mut self, input: &ExecInput) -> Result<(), ApiError> {
        self.0.send(encode(input)?).await.map_err(connection_error)
    }
    /// Receives the next output, or `None` once the connection is closed. A rejection is an [`ApiError::Status`].
    pub async fn next(&mut self) -> Result<Option<ExecOutput>, ApiError> {
        next(&mut self.0).await
    }
}

impl ExecSender {
    /// Sends input, or a new size of the terminal.
    pub async fn send(&mut self, input: &ExecInput) -> Result<(), ApiError> {
        self.0.send(encode(input)?).await.map_err(connection_error)
    }
}

impl ExecReceiver {
    /// Receives the next output, or `None` once the connection is closed. A rejection is an [`ApiError::Status`].
    pub async fn next(&mut self) -> Result<Option<ExecOutput>, ApiError> {
        next(&mut self.0).await
    }
}

fn encode(input: &ExecInput) -> Result<Message, ApiError> {
    serde_json::to_string(input).map(Message::text).map_err(ApiError::Decode)
}

fn connection_error(error: tokio_tungstenite::tungstenite::Error) -> ApiError {
    ApiError::Broken(Box::new(error))
}

async fn next<S>(messages: &mut S) -> Result<Option<ExecOutput>, ApiError>
where
    S: futures_util::Stream<Item = Result<Message, tokio_tungstenite::tungstenite::Error>> + Unpin,
{
    loop {
        match messages.next().await {
            None => return Ok(None),
            Some(Err(error)) => return Err(connection_error(error)),
            Some(Ok(Message::Close(Some(frame)))) if u16::from(frame.code) != 1000 => {
                return Err(ApiError::Status { status: u16::from(frame.code), body: frame.reason.to_string() });
            }
            Some(Ok(Message::Close(_))) => return Ok(None),
            Some(Ok(Message::Text(text))) => {
                return serde_json::from_str(&text).map(Some).map_err(ApiError::Decode);
            }
            Some(Ok(Message::Binary(bytes))) => {
                return serde_json::from_slice(&bytes).map(Some).map_err(ApiError::Decode);
            }
            Some(Ok(_)) => {}
        }
    }
}
