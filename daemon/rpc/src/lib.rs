//! RPC between clients and servers, and among servers.
//!
//! This crate defines the messages, their encoding, the methods and the roles that may call them, and the
//! [`Connection`] that carries them in process or over the network. `client` and `raft` make calls and `server` handles
//! them.

pub mod codec;
pub mod connection;
pub mod error;
pub mod message;
pub mod method;
pub mod network;
pub mod peer;
pub mod replication;
pub mod scheduling;
pub mod tls;
pub mod tunnel;
pub mod workload;

pub use codec::{CodecError, MAX_MESSAGE_BYTES, decode, encode};
pub use connection::{Connection, Dial, InProcessConnection, Service, UpdateStream};
pub use error::{Reachability, RpcError};
pub use message::*;
pub use method::{Method, MethodKind, RequiredCredentials};
pub use network::{Limits, ListenError, Network, NetworkConfig, RpcListener, TrafficClass, UpgradeMode};
pub use peer::{CertificateIdentity, Link, LinkCloseReason, Peer, Role};
pub use replication::*;
pub use scheduling::*;
pub use tls::{
    CaRemovalSignal, HttpsClientAuth, HttpsTlsConfig, MinTlsVersion, TlsError, TlsFiles, TlsPolicy, cipher_suites,
};
pub use tunnel::{ByteStream, NodeControlMessage, Tunnel, TunnelHello};
pub use workload::*;
