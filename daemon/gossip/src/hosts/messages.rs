//! Messages that nodes and servers exchange about the host pool, the gossip pool of all agents. They travel over RPC,
//! where the sender is authenticated. A witness is a node that probes a suspect host on a server's behalf.

use std::net::SocketAddr;

use nomadd_model::{Bytes, NodeId};
use serde::{Deserialize, Serialize};

use super::ServerRecord;
use crate::GossipKey;
use crate::wire::WireKey;

/// A node's proof of identity.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct NodeCredentials {
    /// The node.
    pub node: NodeId,
    /// Its secret.
    pub secret: [u8; 16],
}

impl std::fmt::Debug for NodeCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("node", &self.node).finish_non_exhaustive()
    }
}

/// What an agent needs to take part in the host pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolCredentials {
    /// The pool's keys, the primary one first. Without any the pool is not encrypted.
    pub(super) keys: Vec<WireKey>,
    /// The public keys that verify server records, the servers' signed statements of their addresses.
    pub verify_keys: Vec<Bytes>,
    /// The server that issued these credentials.
    pub server: Option<ServerRecord>,
}

impl PoolCredentials {
    /// Credentials with one key for each key of the servers' own gossip pool, from which that key cannot be recovered.
    pub fn derive(server_keys: &[GossipKey], verify_keys: Vec<Bytes>, server: Option<ServerRecord>) -> Self {
        Self { keys: server_keys.iter().map(|key| WireKey::from(&key.for_host_pool())).collect(), verify_keys, server }
    }
}

/// What a server sends to a subscribed node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ServerPush {
    /// Sent at once, when the credentials change, and periodically.
    Pool {
        /// The current credentials.
        credentials: PoolCredentials,
        /// Members to join.
        seeds: Vec<SocketAddr>,
    },
    /// Asks the node to act as a witness.
    Probe {
        /// Identifies the report.
        id: u64,
        /// What to probe.
        probe: Probe,
    },
}

/// A TCP connection attempt to a host's gossip port. The host's kernel responds to it, so neither a busy agent nor
/// dropped UDP makes the host appear dead.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Probe {
    /// The host's gossip address.
    pub address: SocketAddr,
    /// The delay of each attempt, in milliseconds.
    #[serde(rename = "attempts_ms")]
    pub attempt_delays_ms: Vec<u16>,
    /// The timeout for all attempts together, in milliseconds.
    pub timeout_ms: u16,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeResult {
    /// The host accepted the connection.
    #[serde(rename = "Answers")]
    Accepted,
    /// The host refused it, so it is up.
    #[serde(rename = "Refuses")]
    Refused,
    /// The host did not respond.
    #[serde(rename = "Silent")]
    NoResponse,
}

/// A witness's response to `ServerPush::Probe`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WitnessReport {
    /// The witness.
    pub credentials: NodeCredentials,
    /// The probe's ID.
    pub id: u64,
    /// `None` when the witness could not make the attempt.
    #[serde(rename = "sighting")]
    pub result: Option<ProbeResult>,
}

/// Asks a server to have its nodes probe a host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WitnessRequest {
    /// The node on that host.
    pub target: NodeId,
    /// What to probe.
    pub probe: Probe,
    /// The witnesses to use, or `None` to let the server pick a few.
    pub witnesses: Option<Vec<NodeId>>,
}

/// One witness's probe result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessObservation {
    /// The witness.
    pub witness: NodeId,
    /// The result of its probe.
    #[serde(rename = "sighting")]
    pub result: ProbeResult,
}
