//! Dials a member and asks it something, within a bound of time.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Room;
use crate::core::{Answered, Why};
use crate::error::JoinError;
use crate::seal::Shut;
use crate::stream::{Session, StreamError, Told};
use crate::wire::{Request, Response, decode, encode};

/// Questions over one connection.
pub const QUESTIONS_MOST: usize = 4;

/// Asks, hands the answer to the core, and goes on asking while the core wants to.
pub async fn exchange(room: &Room, to: SocketAddr, why: Why, request: Request) -> Result<Answered, JoinError> {
    bounded(room.pace.exchange, to, async {
        let mut session = connect(room, to).await?;
        let mut request = request;
        for _ in 0..QUESTIONS_MOST {
            let answer = ask(room, &mut session, to, &request).await?;
            let _turn = room.lists.lock().await;
            let response: Response = decode(&answer).ok_or(JoinError::Foreign { address: to })?;
            match room.with(move |core, now| core.answered(now, why, response)).await.ok_or(JoinError::Stopped)? {
                Answered::Ask(next) => request = next,
                answered => return Ok(answered),
            }
        }
        Ok(Answered::Done)
    })
    .await
}

/// Asks one question; the core hears nothing of the answer.
pub async fn question(room: &Room, to: SocketAddr, request: &Request) -> Result<Response, JoinError> {
    bounded(room.pace.exchange, to, async {
        let answer = ask(room, &mut connect(room, to).await?, to, request).await?;
        decode(&answer).ok_or(JoinError::Foreign { address: to })
    })
    .await
}

async fn bounded<T>(
    bound: Duration,
    address: SocketAddr,
    work: impl Future<Output = Result<T, JoinError>>,
) -> Result<T, JoinError> {
    match timeout(bound, work).await {
        Ok(done) => done,
        Err(_) => {
            Err(JoinError::Unreachable { address, reason: format!("no response within {} s", bound.as_secs_f64()) })
        }
    }
}

async fn connect(room: &Room, to: SocketAddr) -> Result<Session<TcpStream>, JoinError> {
    let stream = TcpStream::connect(to).await.map_err(|error| failed(to, error.into()))?;
    // Small questions and answers: waiting to fill packets only costs time.
    let _ = stream.set_nodelay(true);
    Session::dial(stream, room.keyring.clone()).await.map_err(|error| {
        if let StreamError::Shut(why) = &error {
            room.counters.shut(*why);
        }
        let error = failed(to, error);
        if matches!(error, JoinError::OtherKey { .. } | JoinError::KeyWanted { .. } | JoinError::NoKeyThere { .. }) {
            room.warn_key_mismatch(format_args!("gossip failed: {error}"));
        }
        error
    })
}

/// The answer as it came.
async fn ask(
    room: &Room,
    session: &mut Session<TcpStream>,
    to: SocketAddr,
    request: &Request,
) -> Result<Vec<u8>, JoinError> {
    let bytes = encode(request).ok_or(JoinError::Foreign { address: to })?;
    session.send(&bytes).await.map_err(|error| failed(to, error))?;
    session.receive(room.pace.max_message()).await.map_err(|error| failed(to, error))
}

fn failed(address: SocketAddr, error: StreamError) -> JoinError {
    match error {
        StreamError::Io(error) if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof) => {
            let reason = "it closed the connection: is it the port of `ports.serf`?".to_owned();
            JoinError::Unreachable { address, reason }
        }
        StreamError::Io(error) => JoinError::Unreachable { address, reason: nomadd_text::error_chain(&error) },
        StreamError::Told(Told::UnknownKey) | StreamError::Shut(Shut::WrongKey) => JoinError::OtherKey { address },
        StreamError::Told(Told::KeyWanted) | StreamError::Shut(Shut::Encrypted) => JoinError::KeyWanted { address },
        StreamError::Told(Told::NoKey) | StreamError::Shut(Shut::Unencrypted) => JoinError::NoKeyThere { address },
        StreamError::Told(Told::Version) | StreamError::Shut(Shut::Foreign) | StreamError::TooLarge => {
            JoinError::Foreign { address }
        }
    }
}
