//! The client side of TCP exchanges with other gossip members. Responses go to the core, this member's state machine.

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
pub const MAX_REQUESTS_PER_CONNECTION: usize = 4;

/// Sends a request, passes the response to the core, and continues with the core's follow-up requests.
pub async fn exchange(
    shared: &PoolState,
    to: SocketAddr,
    reason: ExchangeReason,
    request: Request,
) -> Result<ExchangeOutcome, JoinError> {
    with_timeout(shared.timing.tcp_request_timeout, to, async {
        let mut session = connect(shared, to).await?;
        let mut request = request;
        for _ in 0..MAX_REQUESTS_PER_CONNECTION {
            let response_bytes = send_request(shared, &mut session, to, &request).await?;
            let _guard = shared.decode_lock.lock().await;
            let response: Response = decode(&response_bytes).ok_or(JoinError::ProtocolMismatch { address: to })?;
            match shared
                .with_core(move |core, now| core.handle_response(now, reason, response))
                .await
                .ok_or(JoinError::Stopped)?
            {
                ExchangeOutcome::FollowUp(next) => request = next,
                outcome => return Ok(outcome),
            }
        }
        Ok(ExchangeOutcome::Done)
    })
    .await
}

/// Sends one request and returns the response without involving the core.
pub async fn request_once(shared: &PoolState, to: SocketAddr, request: &Request) -> Result<Response, JoinError> {
    with_timeout(shared.timing.tcp_request_timeout, to, async {
        let response_bytes = send_request(shared, &mut connect(shared, to).await?, to, request).await?;
        decode(&response_bytes).ok_or(JoinError::ProtocolMismatch { address: to })
    })
    .await
}

async fn with_timeout<T>(
    duration: Duration,
    address: SocketAddr,
    work: impl Future<Output = Result<T, JoinError>>,
) -> Result<T, JoinError> {
    match timeout(duration, work).await {
        Ok(result) => result,
        Err(_) => {
            Err(JoinError::Unreachable { address, reason: format!("no response within {} s", duration.as_secs_f64()) })
        }
    }
}

async fn connect(shared: &PoolState, to: SocketAddr) -> Result<Session<TcpStream>, JoinError> {
    let stream = TcpStream::connect(to).await.map_err(|error| join_error(to, error.into()))?;
    // The messages are small, so Nagle's algorithm would only add latency.
    let _ = stream.set_nodelay(true);
    Session::dial(stream, shared.keyring.clone()).await.map_err(|error| {
        if let StreamError::Decrypt(reason) = &error {
            shared.counters.record_decrypt_error(*reason);
        }
        let error = join_error(to, error);
        if matches!(
            error,
            JoinError::KeyMismatch { .. } | JoinError::EncryptionRequired { .. } | JoinError::PeerUnencrypted { .. }
        ) {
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
    let bytes = encode(request).ok_or(JoinError::ProtocolMismatch { address: to })?;
    session.send(&bytes).await.map_err(|error| join_error(to, error))?;
    session.receive(shared.timing.max_message_bytes()).await.map_err(|error| join_error(to, error))
}

fn join_error(address: SocketAddr, error: StreamError) -> JoinError {
    match error {
        StreamError::Io(error) if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof) => {
            let reason = "it closed the connection: is it the port of `ports.serf`?".to_owned();
            JoinError::Unreachable { address, reason }
        }
        StreamError::Io(error) => JoinError::Unreachable { address, reason: nomadd_text::error_chain(&error) },
        StreamError::Rejected(RejectReason::UnknownKey) | StreamError::Decrypt(DecryptError::WrongKey) => {
            JoinError::KeyMismatch { address }
        }
        StreamError::Rejected(RejectReason::KeyRequired) | StreamError::Decrypt(DecryptError::Encrypted) => {
            JoinError::EncryptionRequired { address }
        }
        StreamError::Rejected(RejectReason::NoKey) | StreamError::Decrypt(DecryptError::Unencrypted) => {
            JoinError::PeerUnencrypted { address }
        }
        StreamError::Rejected(RejectReason::VersionMismatch)
        | StreamError::Decrypt(DecryptError::UnknownProtocol)
        | StreamError::TooLarge => JoinError::ProtocolMismatch { address },
    }
}
