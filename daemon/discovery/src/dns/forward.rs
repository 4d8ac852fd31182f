//! Forwards queries for names outside `.consul` and `.nomad` to the recursors (upstream DNS servers), unchanged except
//! for their ID.
//!
//! Identical queries share one exchange with a recursor. That also breaks forwarding loops: a query that a recursor
//! sends back waits for itself, and the original moves on to the next recursor when it times out.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::transport::{read_frame, write_frame};
use super::{HEADER_SIZE, Transport};

/// The IP time to live of forwarded UDP queries, by which a firewall rule can distinguish them from those of Nomad
/// tasks. Unlike a socket mark it cannot change how they are routed.
pub const FORWARDED_TTL: u8 = 77;
const RECURSOR_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of distinct queries that wait for a recursor at a time.
const MAX_IN_FLIGHT: usize = 512;
/// How long the host's list of name servers is used before it is read again.
const RESOLV_CONF_TTL: Duration = Duration::from_secs(5);
/// As many as the C library uses.
const MAX_HOST_SERVERS: usize = 3;

/// A query without its ID.
type QueryKey = (Transport, Vec<u8>);
type SharedResponse = Arc<OnceCell<Option<Vec<u8>>>>;

/// The client side of the DNS server.
#[derive(Debug, Default)]
pub(crate) struct Forwarder {
    /// `None` means the servers of `/etc/resolv.conf`.
    configured_recursors: Option<Vec<SocketAddr>>,
    /// The agent's own listener, which is never queried.
    listen_address: Option<SocketAddr>,
    host_servers: tokio::sync::Mutex<Option<(Instant, Vec<SocketAddr>)>>,
    in_flight: Mutex<HashMap<QueryKey, SharedResponse>>,
}

/// Removes an exchange from the table when the query that started it is answered or cancelled.
struct InFlightGuard<'a>(&'a Forwarder, QueryKey);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.in_flight.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.1);
    }
}

impl Forwarder {
    pub fn new(configured_recursors: Option<Vec<SocketAddr>>, listen_address: Option<SocketAddr>) -> Self {
        Self { configured_recursors, listen_address, ..Self::default() }
    }

    /// The response of the first recursor that has one. The packet has a complete header.
    pub async fn forward(&self, packet: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let key = (transport, packet[2..].to_vec());
        let (exchange, _guard) = {
            let mut in_flight = self.in_flight.lock().unwrap_or_else(PoisonError::into_inner);
            match in_flight.get(&key) {
                Some(exchange) => (Arc::clone(exchange), None),
                None if in_flight.len() >= MAX_IN_FLIGHT => return None,
                None => (Arc::clone(in_flight.entry(key.clone()).or_default()), Some(InFlightGuard(self, key))),
            }
        };
        let mut response = exchange.get_or_init(|| self.query_recursors(packet, transport)).await.clone()?;
        response[..2].copy_from_slice(&packet[..2]);
        Some(response)
    }

    async fn query_recursors(&self, packet: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let (mut query, mut last_response) = (packet.to_vec(), None);
        for recursor in self.recursors().await.into_iter().filter(|recursor| Some(*recursor) != self.listen_address) {
            // Other callers share the response, so the ID must not be one that a caller can choose or predict.
            getrandom::fill(&mut query[..2]).ok()?;
            match tokio::time::timeout(RECURSOR_TIMEOUT, query_recursor(recursor, &query, transport)).await {
                Ok(Ok(response))
                    if matches!(response_code(&response), ResponseCode::ServFail | ResponseCode::Refused) =>
                {
                    last_response = Some(response);
                }
                Ok(Ok(response)) => return Some(response),
                Ok(Err(error)) => tracing::debug!(%recursor, %error, "a DNS recursor failed"),
                Err(_) => tracing::debug!(%recursor, "a DNS recursor timed out"),
            }
        }
        last_response
    }

    async fn recursors(&self) -> Vec<SocketAddr> {
        if let Some(configured) = &self.configured_recursors {
            return configured.clone();
        }
        let mut cached = self.host_servers.lock().await;
        match &*cached {
            Some((read_at, servers)) if read_at.elapsed() < RESOLV_CONF_TTL => servers.clone(),
            _ => {
                let text = tokio::fs::read("/etc/resolv.conf").await.unwrap_or_default();
                cached.insert((Instant::now(), parse_name_servers(&String::from_utf8_lossy(&text)))).1.clone()
            }
        }
    }
}

/// The response code in a complete header.
pub fn response_code(response: &[u8]) -> ResponseCode {
    ResponseCode::from_low(response[3] & 0x0f)
}

async fn query_recursor(recursor: SocketAddr, query: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    let is_response_to_query =
        |packet: &[u8]| packet.len() >= HEADER_SIZE && packet[..2] == query[..2] && packet[2] & 0x80 != 0;
    if transport == Transport::Tcp {
        let mut stream = TcpStream::connect(recursor).await?;
        write_frame(&mut stream, query).await?;
        let response = read_frame(&mut stream).await?;
        return if is_response_to_query(&response) { Ok(response) } else { Err(io::ErrorKind::InvalidData.into()) };
    }
    let bind_address: IpAddr =
        if recursor.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((bind_address, 0)).await?;
    if recursor.is_ipv4() {
        socket.set_ttl(FORWARDED_TTL.into())?;
    }
    socket.connect(recursor).await?;
    socket.send(query).await?;
    let mut response = Vec::with_capacity(usize::from(u16::MAX));
    while !is_response_to_query(&response) {
        response.clear();
        socket.recv_buf(&mut response).await?;
    }
    response.shrink_to_fit();
    Ok(response)
}

/// The name servers of a `resolv.conf`. Without any, the C library queries the local host.
fn parse_name_servers(text: &str) -> Vec<SocketAddr> {
    let addresses = text.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        words.next().filter(|word| *word == "nameserver").and(words.next())?.parse().ok()
    });
    let servers: Vec<_> = addresses.take(MAX_HOST_SERVERS).map(|address| SocketAddr::new(address, 53)).collect();
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, 53).into()] } else { servers }
}
