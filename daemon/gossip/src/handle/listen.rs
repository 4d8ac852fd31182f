//! The server side of TCP exchanges, with limits on connections, time, requests and bytes.

use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::dial::MAX_REQUESTS;
use super::{PoolState, keys};
use crate::hosts::{LOCATE, answer_locate};
use crate::seal::DecryptError;
use crate::stream::{Session, StreamError};
use crate::wire::{Request, Response, decode, encode};

/// The maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 64;

/// Accepts connections until it is cancelled.
pub async fn serve(shared: Arc<PoolState>, listener: TcpListener) {
    let connection_slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Usually a temporary lack of file descriptors.
                tracing::debug!(%error, "cannot accept a gossip connection");
                sleep(std::time::Duration::from_millis(100)).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&connection_slots).try_acquire_owned() else {
            shared.counters.overload();
            continue;
        };
        let task_state = Arc::clone(&shared);
        shared.spawn(async move {
            let _permit = permit;
            let limit = task_state.timing.exchange * 2;
            match timeout(limit, serve_connection(&task_state, stream)).await {
                Ok(Err(StreamError::DecryptError(why))) => {
                    task_state.counters.decrypt_error(why);
                    if why != DecryptError::Foreign {
                        task_state.warn_key_mismatch(format_args!(
                            "rejected gossip from {}: {why}; all servers need the same `encrypt` key",
                            peer.ip().to_canonical()
                        ));
                    }
                }
                Ok(Err(StreamError::TooLarge)) => task_state.counters.oversized(),
                // Closed, broken and slow connections are not counted.
                _ => {}
            }
        });
    }
}

async fn serve_connection(shared: &Arc<PoolState>, stream: TcpStream) -> Result<(), StreamError> {
    let _ = stream.set_nodelay(true);
    let introduction = shared.introduction.load_full();
    if !introduction.is_empty() {
        let mut first = [0];
        let Ok(peeked) = timeout(shared.timing.exchange / 2, stream.peek(&mut first)).await else { return Ok(()) };
        if peeked? == 1 && first == [LOCATE] {
            return Ok(answer_locate(stream, &introduction).await?);
        }
    }
    let handshake = Session::accept(stream, shared.keyring.clone());
    // An idle peer must not hold a connection slot.
    let Ok(session) = timeout(shared.timing.exchange / 2, handshake).await else { return Ok(()) };
    let mut session = session?;
    for _ in 0..MAX_REQUESTS {
        let bytes = match session.receive(shared.timing.max_message()).await {
            Ok(bytes) => bytes,
            Err(StreamError::Io(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let guard = shared.decode_lock.lock().await;
        let response = match decode::<Request>(&bytes) {
            Some(Request::Keyring { from, operation }) => keys::handle_request(shared, &from, operation).await,
            Some(request) => match shared.with_core(move |core, now| core.handle_request(now, request)).await {
                Some(response) => response,
                None => return Ok(()),
            },
            None => {
                shared.counters.malformed();
                Response::Refused { reason: "unknown request: do the two agents run different releases?".into() }
            }
        };
        drop(guard);
        let Some(bytes) = encode(&response) else { return Ok(()) };
        session.send(&bytes).await?;
    }
    Ok(())
}
