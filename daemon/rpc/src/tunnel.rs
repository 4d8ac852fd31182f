//! Tunnels: duplex byte streams between agents that carry HTTP/1.1, and the messages that open them.
//!
//! This module does not parse HTTP. The agent's router serves a tunnel like a socket, and request forwarding uses them.

use nomadd_model::{NodeId, VolumeOperation};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::message::NodeSecret;

/// A duplex byte stream to the other agent.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// An open tunnel; dropping it closes it.
pub type Tunnel = Box<dyn ByteStream>;

/// The buffer size for each direction of an in-process tunnel.
pub(crate) const TUNNEL_BUFFER_BYTES: usize = 64 << 10;

/// What a tunnel is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum TunnelHello {
    /// The caller wants to use the callee's HTTP API.
    Http,
    /// A node opens the tunnel that the server requested over the control stream, the node's standing subscription to
    /// server requests. The node serves HTTP on it.
    Reverse {
        /// The id from `NodeControlMessage::OpenTunnel`.
        id: [u8; 16],
        /// The node.
        node_id: NodeId,
        /// Its secret.
        secret: NodeSecret,
    },
}

/// A request from a server to a node, sent over the control stream.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum NodeControlMessage {
    /// Asks the node to open a `TunnelHello::Reverse` tunnel with this id and serve its HTTP API on it.
    OpenTunnel {
        /// The request id.
        id: [u8; 16],
    },
    /// A keepalive.
    Ping,
    /// Asks the node to run a volume operation and reply with `Method::NodeVolumeResult`. Sent only to nodes that
    /// advertise the feature.
    Volume {
        /// The request id.
        id: [u8; 16],
        /// What to run.
        operation: Box<VolumeOperation>,
    },
}
