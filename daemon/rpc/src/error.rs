//! RPC errors, classified so that callers know whether to retry and whether the peer's host is alive.

use crate::codec::CodecError;

/// A failed call.
#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    /// No server could be reached. Retryable.
    #[error("no server can be reached")]
    Unreachable,
    /// The host is up but the port is closed: its agent is down or restarting.
    #[error("{address} refuses connections: is the agent there running, and is this its RPC port?")]
    ConnectionRefused {
        /// `HOST:PORT`.
        address: String,
    },
    /// The host does not respond at all.
    #[error("{address} does not respond")]
    Unresponsive {
        /// `HOST:PORT`.
        address: String,
    },
    /// The connection was closed or reset. The call may have taken effect.
    #[error("the connection with {address} was lost: {reason}")]
    ConnectionLost {
        /// `HOST:PORT`.
        address: String,
        /// The reason, as far as it is known.
        reason: String,
    },
    /// The call timed out on a working connection. It may have taken effect.
    #[error("{address} did not respond in time")]
    Timeout {
        /// `HOST:PORT`.
        address: String,
    },
    /// The address cannot be resolved.
    #[error("the address {address:?} cannot be resolved: {reason}")]
    Unresolvable {
        /// The address as configured.
        address: String,
        /// The resolver's error.
        reason: String,
    },
    /// The TLS or region settings of the two agents do not match.
    #[error("{address}: {reason}")]
    Security {
        /// `HOST:PORT`.
        address: String,
        /// What is wrong and which setting to change.
        reason: String,
    },
    /// The cluster has no leader. Retryable.
    #[error("the servers have no leader at the moment")]
    NoLeader,
    /// The server or the connection is at its limit. Retryable.
    #[error("the server is busy")]
    Busy,
    /// The server rejected the call. Not retryable.
    #[error("the server refused: {0}")]
    Refused(String),
    /// A message could not be encoded or decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// What an error implies about the peer's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    /// Its agent responded or closed the connection.
    Responsive,
    /// The host is up, but the port is closed.
    PortClosed,
    /// The host does not respond.
    Unresponsive,
    /// The error says nothing about the host.
    Unknown,
}

impl RpcError {
    /// Whether the same call may succeed later without a configuration change.
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable
            | Self::ConnectionRefused { .. }
            | Self::Unresponsive { .. }
            | Self::ConnectionLost { .. }
            | Self::Timeout { .. }
            | Self::Unresolvable { .. }
            | Self::NoLeader
            | Self::Busy => true,
            Self::Security { .. } | Self::Refused(_) | Self::Codec(_) => false,
        }
    }

    /// Whether the call may have had an effect although it failed.
    pub const fn may_have_taken_effect(&self) -> bool {
        matches!(
            self,
            Self::ConnectionLost { .. } | Self::Timeout { .. } | Self::Unresponsive { .. } | Self::Unreachable
        )
    }

    /// What the error implies about the peer's host. Only a lack of response suggests that the host is down.
    pub const fn reachability(&self) -> Reachability {
        match self {
            Self::ConnectionRefused { .. } => Reachability::PortClosed,
            Self::Unresponsive { .. } => Reachability::Unresponsive,
            Self::ConnectionLost { .. } | Self::Security { .. } | Self::NoLeader | Self::Busy | Self::Refused(_) => {
                Reachability::Responsive
            }
            Self::Unreachable | Self::Timeout { .. } | Self::Unresolvable { .. } | Self::Codec(_) => {
                Reachability::Unknown
            }
        }
    }
}
