//! The server side of TCP exchanges between gossip members, with limits on connections, time, requests and bytes. It
//! passes requests to the core, the member's state machine. It also responds to locate requests, in which an agent asks
//! for the servers' addresses.

use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::dial::MAX_REQUESTS_PER_CONNECTION;
use super::{PoolState, keys};
use crate::hosts::{LOCATE_MAGIC, respond_to_locate};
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
            shared.counters.record_overload();
            continue;
        };
        let pool_state = Arc::clone(&shared);
        shared.spawn(async move {
            let _permit = permit;
            let connection_timeout = pool_state.timing.tcp_request_timeout * 2;
            match timeout(connection_timeout, serve_connection(&pool_state, stream)).await {
                Ok(Err(StreamError::Decrypt(decrypt_error))) => {
                    pool_state.counters.record_decrypt_error(decrypt_error);
                    if decrypt_error != DecryptError::UnknownProtocol {
                        pool_state.warn_key_mismatch(format_args!(
                            "rejected gossip from {}: {decrypt_error}; all servers need the same `encrypt` key",
                            peer.ip().to_canonical()
                        ));
                    }
                }
                Ok(Err(StreamError::TooLarge)) => pool_state.counters.record_oversized(),
                // Closed, broken and slow connections are not counted.
                _ => {}
            }
        });
    }
}

async fn serve_connection(pool_state: &Arc<PoolState>, stream: TcpStream) -> Result<(), StreamError> {
    let _ = stream.set_nodelay(true);
    let locate_response = pool_state.locate_response.load_full();
    if !locate_response.is_empty() {
        let mut first_byte = [0];
        let Ok(peeked) = timeout(pool_state.timing.tcp_request_timeout / 2, stream.peek(&mut first_byte)).await else {
            return Ok(());
        };
        if peeked? == 1 && first_byte == [LOCATE_MAGIC] {
            return Ok(respond_to_locate(stream, &locate_response).await?);
        }
    }
    let handshake = Session::accept(stream, pool_state.keyring.clone());
    // An idle peer must not hold a connection slot.
    let Ok(session) = timeout(pool_state.timing.tcp_request_timeout / 2, handshake).await else { return Ok(()) };
    let mut session = session?;
    for _ in 0..MAX_REQUESTS_PER_CONNECTION {
        let bytes = match session.receive(pool_state.timing.max_message_bytes()).await {
            Ok(bytes) => bytes,
            Err(StreamError::Io(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let guard = pool_state.decode_lock.lock().await;
        let response = match decode::<Request>(&bytes) {
            Some(Request::Keyring { sender, operation }) => keys::handle_request(pool_state, &sender, operation).await,
            Some(request) => match pool_state.with_core(move |core, now| core.handle_request(now, request)).await {
                Some(response) => response,
                None => return Ok(()),
            },
            None => {
                pool_state.counters.record_malformed();
                Response::Rejected { reason: "unknown request: do the two agents run different releases?".into() }
            }
        };
        drop(guard);
        let Some(bytes) = encode(&response) else { return Ok(()) };
        session.send(&bytes).await?;
    }
    Ok(())
}
