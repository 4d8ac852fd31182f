//! DNS over UDP and TCP.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nomadd_runtime::{TaskKind, Tasks};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{Caller, MAX_UDP_SIZE, Responder, Transport};

/// The maximum number of UDP queries per socket that wait for a Nomad server or an upstream DNS server. More are
/// dropped, and their callers retry.
const MAX_PENDING_QUERIES: usize = 1024;
/// The maximum number of TCP connections per listener.
pub const MAX_CONNECTIONS: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers the queries that arrive on a socket. `classify` maps a peer's address to its `Caller` (such as local or
/// remote), which decides what it may resolve. Peers for which it returns `None` are ignored.
pub async fn serve_udp(
    socket: UdpSocket,
    responder: Arc<Responder>,
    classify: impl Fn(IpAddr) -> Option<Caller>,
    tasks: Tasks,
) {
    let (socket, pending) = (Arc::new(socket), Arc::new(Semaphore::new(MAX_PENDING_QUERIES)));
    let mut buffer = vec![0; usize::from(MAX_UDP_SIZE)];
    loop {
        let Ok((length, peer)) = socket.recv_from(&mut buffer).await else { continue };
        let Some(caller) = classify(peer.ip()) else { continue };
        let (packet, responder) = (buffer[..length].to_vec(), Arc::clone(&responder));
        let mut response = Box::pin(async move { responder.respond(&packet, Transport::Udp, caller).await });
        // Most answers come from the cache at once, and do not need an async task of their own.
        match (&mut response).now_or_never() {
            Some(Some(response)) => drop(socket.send_to(&response, peer).await),
            Some(None) => {}
            None => {
                let Ok(permit) = Arc::clone(&pending).try_acquire_owned() else { continue };
                let socket = Arc::clone(&socket);
                tasks.spawn(TaskKind::Request, async move {
                    if let Some(response) = response.await {
                        drop(socket.send_to(&response, peer).await);
                    }
                    drop(permit);
                });
            }
        }
    }
}

/// Answers the queries of a connection until it is closed or idle.
pub async fn serve_connection(mut stream: TcpStream, responder: Arc<Responder>, caller: Caller) {
    while let Ok(Ok(packet)) = timeout(IDLE_TIMEOUT, read_frame(&mut stream)).await {
        let Some(response) = responder.respond(&packet, Transport::Tcp, caller).await else { return };
        if !matches!(timeout(IDLE_TIMEOUT, write_frame(&mut stream, &response)).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Reads one message, which TCP prefixes with its length.
pub async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

/// Writes one message with its length.
pub async fn write_frame(stream: &mut TcpStream, packet: &[u8]) -> io::Result<()> {
    let length = u16::try_from(packet.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), packet].concat()).await
}
