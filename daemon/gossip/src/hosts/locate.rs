//! The locate request, which asks any member of the agents' gossip pool for the servers' addresses.
//!
//! A new client has no key yet, so the request is one byte and the response is not encrypted. It holds only the
//! servers' addresses.

use std::io;
use std::time::Duration;

use nomadd_model::Bytes;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::ServerRecord;
use crate::wire::{decode, encode};

/// The first byte of the request and of the response. Gossip frames start with a zero.
pub(crate) const LOCATE_MAGIC: u8 = 0xd4;
/// The maximum number of servers in a response.
const MAX_SERVERS: usize = 16;
/// The maximum size of a response, in bytes.
const MAX_RESPONSE_SIZE: u64 = 16 * 1024;
/// How long a member may take to respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The servers that a member knows, as sent to a new client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocateResponse {
    #[serde(default)]
    servers: Vec<ServerRecord>,
}

impl LocateResponse {
    pub(super) fn new(mut servers: Vec<ServerRecord>) -> Self {
        servers.truncate(MAX_SERVERS);
        Self { servers }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [vec![LOCATE_MAGIC], encode(self).unwrap_or_default()].concat()
    }

    /// Whether the member knows no server.
    pub fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// The RPC addresses of the region's servers whose records have a valid signature. A client that has never
    /// registered has no keys, and trusts the member that its operator named.
    pub fn trusted_addresses(self, region: &str, verify_keys: &[Bytes]) -> Vec<String> {
        let is_trusted =
            |record: &ServerRecord| record.region == region && (verify_keys.is_empty() || record.verify(verify_keys));
        self.servers.into_iter().take(MAX_SERVERS).filter(is_trusted).map(|record| record.rpc).collect()
    }
}

/// Sends a locate request to the member at `HOST:PORT`.
pub async fn locate(address: &str) -> io::Result<LocateResponse> {
    let request = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&[LOCATE_MAGIC]).await?;
        stream.shutdown().await?;
        let mut response = Vec::new();
        stream.take(MAX_RESPONSE_SIZE).read_to_end(&mut response).await?;
        let decoded = response.strip_prefix(&[LOCATE_MAGIC]).and_then(decode);
        decoded.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "this is not an agent's gossip port"))
    };
    tokio::time::timeout(TIMEOUT, request).await?
}

/// Responds to a locate request whose byte is waiting in `stream`.
pub(crate) async fn respond(mut stream: TcpStream, response: &[u8]) -> io::Result<()> {
    // Closing a socket with unread data would reset the connection and lose the response.
    stream.read_u8().await?;
    stream.write_all(response).await?;
    stream.shutdown().await
}
