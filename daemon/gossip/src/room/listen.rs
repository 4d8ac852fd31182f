//! Answers those who dial: a bound on connections, on time, on questions and on bytes.

use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::dial::QUESTIONS_MOST;
use super::{Room, keys};
use crate::hosts::{LOCATE, answer_locate};
use crate::seal::Shut;
use crate::stream::{Session, StreamError};
use crate::wire::{Request, Response, decode, encode};

/// Connections at a time.
const CONNECTIONS_MOST: usize = 64;

/// Accepts until it is cancelled.
pub async fn serve(room: Arc<Room>, listener: TcpListener) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MOST));
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Out of file descriptors, mostly: it passes.
                tracing::debug!(%error, "cannot accept a gossip connection");
                sleep(std::time::Duration::from_millis(100)).await;
                continue;
            }
        };
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
            room.counters.overload();
            continue;
        };
        let for_room = Arc::clone(&room);
        room.spawn(async move {
            let _place = place;
            let bound = for_room.pace.exchange * 2;
            match timeout(bound, connection(&for_room, stream)).await {
                Ok(Err(StreamError::Shut(why))) => {
                    for_room.counters.shut(why);
                    if why != Shut::Foreign {
                        for_room.warn_key_mismatch(format_args!(
                            "rejected gossip from {}: {why}; all servers need the same `encrypt` key",
                            peer.ip().to_canonical()
                        ));
                    }
                }
                Ok(Err(StreamError::TooLarge)) => for_room.counters.oversized(),
                // Ends, breaks and slowness of others are no events.
                _ => {}
            }
        });
    }
}

async fn connection(room: &Arc<Room>, stream: TcpStream) -> Result<(), StreamError> {
    let _ = stream.set_nodelay(true);
    let introduction = room.introduction.load_full();
    if !introduction.is_empty() {
        let mut first = [0];
        let Ok(peeked) = timeout(room.pace.exchange / 2, stream.peek(&mut first)).await else { return Ok(()) };
        if peeked? == 1 && first == [LOCATE] {
            return Ok(answer_locate(stream, &introduction).await?);
        }
    }
    let greeting = Session::accept(stream, room.keyring.clone());
    // A place is not held by one that says nothing.
    let Ok(session) = timeout(room.pace.exchange / 2, greeting).await else { return Ok(()) };
    let mut session = session?;
    for _ in 0..QUESTIONS_MOST {
        let bytes = match session.receive(room.pace.max_message()).await {
            Ok(bytes) => bytes,
            Err(StreamError::Io(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let turn = room.lists.lock().await;
        let response = match decode::<Request>(&bytes) {
            Some(Request::Keyring { from, operation }) => keys::asked(room, &from, operation).await,
            Some(request) => match room.with(move |core, now| core.asked(now, request)).await {
                Some(response) => response,
                None => return Ok(()),
            },
            None => {
                room.counters.malformed();
                Response::Refused { reason: "unknown request: do the two agents run different releases?".into() }
            }
        };
        drop(turn);
        let Some(bytes) = encode(&response) else { return Ok(()) };
        session.send(&bytes).await?;
    }
    Ok(())
}
