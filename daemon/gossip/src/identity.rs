//! A gossip member's identity for foca, the SWIM library: name, address and generation.
//!
//! The generation distinguishes successive runs at one address; the highest is current. `core.rs` resolves name
//! conflicts, because they depend on which member is alive, which foca does not expose here.

use std::net::SocketAddr;

use nomadd_model::SharedStr;
use serde::{Deserialize, Serialize};

/// The longest name in bytes: three identities and a broadcast have to fit into one packet.
pub const MAX_NAME_LENGTH: usize = 128;

/// A member in one generation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberIdentity {
    /// Unique in the pool.
    pub name: SharedStr,
    /// Its gossip address.
    pub address: SocketAddr,
    /// Increases whenever the member restarts or refutes a report of its death. At least the start time, in Unix
    /// milliseconds.
    pub generation: u64,
}

impl MemberIdentity {
    /// Whether the name, address and generation are usable.
    pub fn is_valid(&self) -> bool {
        !self.name.is_empty()
            && self.name.len() <= MAX_NAME_LENGTH
            && !self.name.chars().any(char::is_control)
            && !self.address.ip().is_unspecified()
            && !self.address.ip().is_multicast()
            && self.address.port() != 0
            && self.generation != u64::MAX
    }
}

impl foca::Identity for MemberIdentity {
    type Addr = SocketAddr;

    /// foca must not renew the identity itself: a member that was declared down first checks whether its name is taken.
    fn renew(&self) -> Option<Self> {
        None
    }
    fn addr(&self) -> SocketAddr {
        self.address
    }
    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        (self.generation, &self.name) > (adversary.generation, &adversary.name)
    }
}
