//! Gossip errors. Each message names the setting or address concerned.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use nomadd_model::SharedStr;

/// An invalid gossip key, or a failure to generate one.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The key is not valid base64.
    #[error("the gossip key (`encrypt`) is not base64")]
    NotBase64,
    /// The key's length is not an AES key size.
    #[error("the gossip key (`encrypt`) has {0} bytes: it must have 16, 24 or 32")]
    InvalidLength(usize),
    /// The system's random number generator failed.
    #[error("the system's random number generator failed")]
    Randomness,
    /// The cipher rejected the key.
    #[error("the cipher rejected this gossip key")]
    Cipher,
}

/// An error reading, changing or writing a keyring.
#[derive(Debug, thiserror::Error)]
pub enum KeyringError {
    /// A key is invalid.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The file cannot be read or written.
    #[error("keyring file {}", .path.display())]
    File {
        /// The keyring file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The file is not a JSON list of keys.
    #[error("keyring file {} is not a JSON list of base64 keys", .0.display())]
    Malformed(PathBuf),
    /// Gossip is not encrypted.
    #[error("gossip is not encrypted here: set `encrypt` in the agent's server block")]
    NoKeyring,
    /// The primary key cannot be removed.
    #[error("removing the primary key is not allowed: use another key first")]
    RemovingPrimary,
    /// The key is not in the keyring.
    #[error("the requested key is not in the keyring: install it first")]
    UnknownKey,
    /// Switching to the key could isolate a member.
    #[error("{member} might be cut off, so nothing was changed: {reason}")]
    WouldIsolateMember {
        /// The member's name.
        member: SharedStr,
        /// The problem on that member, and the remedy.
        reason: String,
    },
    /// The keyring is full.
    #[error("the keyring holds {0} keys already: remove one first")]
    Full(usize),
    /// The agent is stopping.
    #[error("the agent is stopping")]
    Stopped,
}

/// An error starting a gossip pool.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The name is invalid.
    #[error("the gossip name {0:?} is invalid: it must have 1 to 128 bytes and no control characters")]
    InvalidName(SharedStr),
    /// The port cannot be bound.
    #[error("gossip cannot listen on {address} ({protocol}): see `ports.serf` and `addresses.serf`")]
    Bind {
        /// The bind address.
        address: SocketAddr,
        /// UDP or TCP.
        protocol: &'static str,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The advertised address is unspecified or multicast.
    #[error("the advertised gossip address {0} cannot be dialled: set `advertise.serf`")]
    InvalidAdvertise(SocketAddr),
    /// Tags are too large.
    #[error(transparent)]
    Tags(#[from] TagsError),
    /// The member's generation, a number that increases with every restart, cannot be persisted.
    #[error("the gossip directory {} cannot be used", .directory.display())]
    Directory {
        /// The gossip directory.
        directory: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// An error setting tags.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TagsError {
    /// The tags do not fit into a packet.
    #[error("the gossip tags take {size} bytes: at most {max} fit into a packet")]
    TooLarge {
        /// The encoded size in bytes.
        size: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The agent is stopping.
    #[error("the agent is stopping")]
    Stopped,
}

/// An error joining an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The address cannot be parsed or resolved.
    #[error("cannot resolve {text:?}: {reason}")]
    Resolve {
        /// The address as given.
        text: String,
        /// The resolver's error.
        reason: String,
    },
    /// The address does not respond.
    #[error("cannot reach {address}: {reason}")]
    Unreachable {
        /// The peer's address.
        address: SocketAddr,
        /// The connection error.
        reason: String,
    },
    /// Another member already has this name.
    #[error(
        "the name {name} is taken: the member at {holder} has it, and this agent at {local_address} may not join under it; change `name` of one of the two"
    )]
    Conflict {
        /// The name.
        name: SharedStr,
        /// The address of the member that keeps the name.
        holder: SocketAddr,
        /// This agent's address.
        local_address: SocketAddr,
    },
    /// The keys differ.
    #[error(
        "{address} does not know this agent's gossip key; the key may have been rotated while this agent was down: \
         stop this agent, set `encrypt` to the key that the others use, remove `server/serf.keyring` from its \
         data_dir, and start it again"
    )]
    KeyMismatch {
        /// The peer's address.
        address: SocketAddr,
    },
    /// The peer uses encryption and this agent does not.
    #[error("{address} requires encrypted gossip and this agent has no key: set `encrypt`")]
    EncryptionRequired {
        /// The peer's address.
        address: SocketAddr,
    },
    /// This agent uses encryption and the peer does not.
    #[error("{address} has no gossip key and this agent has one: set `encrypt` there, or remove it here")]
    PeerUnencrypted {
        /// The peer's address.
        address: SocketAddr,
    },
    /// The peer uses another protocol.
    #[error("{address} does not use this gossip protocol: is it the port of `ports.serf`?")]
    ProtocolMismatch {
        /// The peer's address.
        address: SocketAddr,
    },
    /// The peer rejected the join.
    #[error("{address} refused: {reason}")]
    Rejected {
        /// The peer's address.
        address: SocketAddr,
        /// The peer's reason.
        reason: String,
    },
    /// The agent is stopping or has left.
    #[error("this agent has left the gossip pool or is stopping")]
    Stopped,
}

/// An error in `force-leave`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForceLeaveError {
    /// No member has this name.
    #[error("no member has the name {0}")]
    UnknownMember(SharedStr),
    /// The agent is stopping.
    #[error("the agent is stopping")]
    Stopped,
}
