//! The connection to a server: calls, server-push subscriptions and tunnels (duplex byte streams that carry HTTP).
//!
//! [`InProcessConnection`] connects the client and server of one agent. It still carries encoded bytes, so that it
//! behaves like a network connection.

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_model::SharedStr;
use tokio::sync::mpsc;

use crate::codec::{CodecError, decode, encode};
use crate::error::{Reachability, RpcError};
use crate::method::Method;
use crate::network::SubscriptionStream;
use crate::peer::Peer;
use crate::tunnel::{TUNNEL_BUFFER_BYTES, Tunnel, TunnelHello};

/// The receiving end of a subscription. It is bounded, so a node that does not read applies backpressure to the server.
#[derive(Debug)]
pub struct UpdateStream {
    source: Source,
    end_error: Option<RpcError>,
}

#[derive(Debug)]
enum Source {
    Channel(mpsc::Receiver<Vec<u8>>),
    Network(Box<SubscriptionStream>),
}

impl UpdateStream {
    /// Wraps a bounded channel.
    pub fn new(receiver: mpsc::Receiver<Vec<u8>>) -> Self {
        Self { source: Source::Channel(receiver), end_error: None }
    }
    pub(crate) fn from_network(stream: SubscriptionStream) -> Self {
        Self { source: Source::Network(Box::new(stream)), end_error: None }
    }
    /// The next message, or `None` when the subscription has ended: subscribe again.
    pub async fn next<T: serde::de::DeserializeOwned>(&mut self) -> Option<Result<T, CodecError>> {
        match &mut self.source {
            Source::Channel(receiver) => receiver.recv().await.map(|bytes| decode(&bytes)),
            Source::Network(stream) => match stream.next().await? {
                Ok(bytes) => Some(decode(&bytes)),
                Err(error) => {
                    self.end_error = Some(error);
                    None
                }
            },
        }
    }
    /// The error that ended the subscription, after `next` returned `None`. `None` if the server closed it gracefully.
    pub fn end_error(&self) -> Option<&RpcError> {
        self.end_error.as_ref()
    }
    /// The next message, still encoded, for forwarding.
    pub async fn next_encoded(&mut self) -> Option<Vec<u8>> {
        match &mut self.source {
            Source::Channel(receiver) => receiver.recv().await,
            Source::Network(stream) => match stream.next().await? {
                Ok(bytes) => Some(bytes.to_vec()),
                Err(error) => {
                    self.end_error = Some(error);
                    None
                }
            },
        }
    }
}

/// Provides connections by address. Implementations pool them.
#[async_trait]
pub trait Dial: Send + Sync + std::fmt::Debug {
    /// The connection to `HOST:PORT`. It is opened on first use.
    fn dial(&self, address: &str) -> Arc<dyn Connection>;
    /// The connection to a server in another region, whose certificate names that region.
    fn dial_region(&self, address: &str, _region: &SharedStr) -> Arc<dyn Connection> {
        self.dial(address)
    }
    /// Probes `HOST:PORT` with a plain TCP connection.
    async fn probe(&self, _address: &str) -> Reachability {
        Reachability::Unknown
    }
}

/// The calling side of a connection.
#[async_trait]
pub trait Connection: Send + Sync + std::fmt::Debug {
    /// Calls a method with an encoded request; returns the encoded response.
    async fn call(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, RpcError>;
    /// Opens a subscription with an encoded request.
    async fn subscribe(&self, method: Method, request: Vec<u8>) -> Result<UpdateStream, RpcError>;
    /// Opens a tunnel; returns when the server has accepted it.
    async fn tunnel(&self, hello: TunnelHello) -> Result<Tunnel, RpcError>;
}

/// The serving side of a connection.
#[async_trait]
pub trait Service: Send + Sync {
    /// Handles a call.
    async fn call(&self, peer: &Peer, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError>;
    /// Spawns a task that serves the subscription until `updates` is closed, and returns.
    async fn subscribe(
        &self,
        peer: &Peer,
        method: Method,
        request: &[u8],
        updates: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), RpcError>;
    /// Spawns a task that serves the tunnel, and returns. An error rejects the tunnel.
    async fn tunnel(&self, peer: &Peer, hello: TunnelHello, stream: Tunnel) -> Result<(), RpcError>;
}

/// Calls a method with typed messages.
pub async fn call<Req, Resp>(connection: &dyn Connection, method: Method, request: &Req) -> Result<Resp, RpcError>
where
    Req: serde::Serialize + Sync,
    Resp: serde::de::DeserializeOwned,
{
    let response = connection.call(method, encode(request)?).await?;
    Ok(decode(&response)?)
}

/// A connection within one process.
#[derive(Clone)]
pub struct InProcessConnection(Arc<dyn Service>, Peer);

/// How many pushed messages may be queued for a node.
pub(crate) const MAX_QUEUED_UPDATES: usize = 16;

impl InProcessConnection {
    /// Connects to a server in the same process.
    pub fn new(service: Arc<dyn Service>) -> Self {
        Self(service, Peer::in_process())
    }
}
impl std::fmt::Debug for InProcessConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InProcess")
    }
}

#[async_trait]
impl Connection for InProcessConnection {
    async fn call(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, RpcError> {
        self.0.call(&self.1, method, &request).await
    }
    /// The service's `subscribe` returns at once and keeps pushing from its own task.
    async fn subscribe(&self, method: Method, request: Vec<u8>) -> Result<UpdateStream, RpcError> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_UPDATES);
        self.0.subscribe(&self.1, method, &request, sender).await?;
        Ok(UpdateStream::new(receiver))
    }
    async fn tunnel(&self, hello: TunnelHello) -> Result<Tunnel, RpcError> {
        let (client_end, server_end) = tokio::io::duplex(TUNNEL_BUFFER_BYTES);
        self.0.tunnel(&self.1, hello, Box::new(server_end)).await?;
        Ok(Box::new(client_end))
    }
}
