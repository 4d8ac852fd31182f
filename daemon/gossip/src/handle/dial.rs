//! The client side of TCP exchanges with other members.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::PoolState;
use crate::core::{ExchangeOutcome, ExchangeReason};
use crate::error::JoinError;
use crate::seal::DecryptError;
use crate::stream::{RejectReason, Session, StreamError};
use crate::wire::{Request, Response, decode, encode};

/// The maximum number of requests on one connection.
pub const MAX_REQUESTS: usize = 4;

/// Sends a request, passes the response to the core, and continues with the core's follow-up requests.
pub async fn exchange(
    shared: &PoolState,
    to: SocketAddr,
    why: ExchangeReason,
    request: Request,
) -> Result<ExchangeOutcome, JoinError> {
    with_timeout(shared.timing.exchange, to, async {
        let mut session = connect(shared, to).await?;
        let mut request = request;
        for _ in 0..MAX_REQUESTS {
            let response_bytes = send_request(shared, &mut session, to, &request).await?;
            let _guard = shared.decode_lock.lock().await;
            let response: Response = decode(&response_bytes).ok_or(JoinError::Foreign { address: to })?;
            match shared
                .with_core(move |core, now| core.handle_response(now, why, response))
                .await
                .ok_or(JoinError::Stopped)?
            {
                ExchangeOutcome::Ask(next) => request = next,
                outcome => return Ok(outcome),
            }
        }
        Ok(ExchangeOutcome::Done)
    })
    .await
}

/// Sends one request and returns the response without involving the core.
pub async fn request_once(shared: &PoolState, to: SocketAddr, request: &Request) -> Result<Response, JoinError> {
    with_timeout(shared.timing.exchange, to, async {
        let response_bytes = send_request(shared, &mut connect(shared, to).await?, to, request).await?;
        decode(&response_bytes).ok_or(JoinError::Foreign { address: to })
    })
    .await
}

async fn with_timeout<T>(
    limit: Duration,
    address: SocketAddr,
    work: impl Future<Output = Result<T, JoinError>>,
) -> Result<T, JoinError> {
    match timeout(limit, work).await {
        Ok(result) => result,
        Err(_) => {
            Err(JoinError::Unreachable { address, reason: format!("no response within {} s", limit.as_secs_f64()) })
        }
    }
}

async fn connect(shared: &PoolState, to: SocketAddr) -> Result<Session<TcpStream>, JoinError> {
    let stream = TcpStream::connect(to).await.map_err(|error| join_error(to, error.into()))?;
    // The messages are small, so Nagle's algorithm would only add latency.
    let _ = stream.set_nodelay(true);
    Session::dial(stream, shared.keyring.clone()).await.map_err(|error| {
        if let StreamError::DecryptError(why) = &error {
            shared.counters.decrypt_error(*why);
        }
        let error = join_error(to, error);
        if matches!(error, JoinError::OtherKey { .. } | JoinError::KeyWanted { .. } | JoinError::NoKeyThere { .. }) {
            shared.warn_key_mismatch(format_args!("gossip failed: {error}"));
        }
        error
    })
}

/// Sends a request and returns the encoded response.
async fn send_request(
    shared: &PoolState,
    session: &mut Session<TcpStream>,
    to: SocketAddr,
    request: &Request,
) -> Result<Vec<u8>, JoinError> {
    let bytes = encode(request).ok_or(JoinError::Foreign { address: to })?;
    session.send(&bytes).await.map_err(|error| join_error(to, error))?;
    session.receive(shared.timing.max_message()).await.map_err(|error| join_error(to, error))
}

fn join_error(address: SocketAddr, error: StreamError) -> JoinError {
    match error {
        StreamError::Io(error) if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof) => {
            let reason = "it closed the connection: is it the port of `ports.serf`?".to_owned();
            JoinError::Unreachable { address, reason }
        }
        StreamError::Io(error) => JoinError::Unreachable { address, reason: nomadd_text::error_chain(&error) },
        StreamError::RejectReason(RejectReason::UnknownKey) | StreamError::DecryptError(DecryptError::WrongKey) => {
            JoinError::OtherKey { address }
        }
        StreamError::RejectReason(RejectReason::KeyWanted) | StreamError::DecryptError(DecryptError::Encrypted) => {
            JoinError::KeyWanted { address }
        }
        StreamError::RejectReason(RejectReason::NoKey) | StreamError::DecryptError(DecryptError::Unencrypted) => {
            JoinError::NoKeyThere { address }
        }
        StreamError::RejectReason(RejectReason::Version)
        | StreamError::DecryptError(DecryptError::Foreign)
        | StreamError::TooLarge => JoinError::Foreign { address },
    }
}
