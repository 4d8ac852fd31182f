//! The public view of a gossip pool: members, their status, counters and reports.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use nomadd_model::SharedStr;

use crate::error::JoinError;
use crate::key::GossipKey;

/// A member's status, as this agent sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// It responds, or has not yet been found to fail.
    Alive,
    /// It has announced that it is leaving.
    Leaving,
    /// It left gracefully or was forced to leave.
    Left,
    /// It stopped responding.
    Failed,
}

impl Status {
    /// The status as Nomad's API spells it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Failed => "failed",
        }
    }
    /// Whether it is alive or leaving.
    pub const fn is_alive_or_leaving(self) -> bool {
        matches!(self, Self::Alive | Self::Leaving)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A member of the pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Unique in the pool.
    pub name: SharedStr,
    /// Its gossip address.
    pub address: SocketAddr,
    /// The tags that it publishes.
    pub tags: BTreeMap<SharedStr, SharedStr>,
    /// Its status.
    pub status: Status,
    /// Increases whenever the member restarts or refutes a report of its death.
    pub generation: u64,
    /// An operator ran `force-leave` on it within the last minute or so, but it still responds.
    pub force_leave_pending: bool,
}

impl Member {
    /// The status for the API. A live member shows as `leaving` after `force-leave`, as in Nomad. [`Self::status`]
    /// stays `alive`, so that a mistyped name cannot remove a healthy server from Raft.
    pub const fn reported_status(&self) -> Status {
        if self.force_leave_pending { Status::Leaving } else { self.status }
    }
}

/// Whether `force-leave` also removes the member from the lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prune {
    /// It stays as `left` until it is reaped.
    Keep,
    /// It is removed everywhere at once.
    Remove,
}

/// The result of a join.
#[derive(Clone, Debug, Default)]
pub struct JoinReport {
    /// How many addresses were joined, not counting this agent's own.
    pub joined: usize,
    /// Whether this agent's own address was among them.
    pub includes_local: bool,
    /// The addresses that failed, each with its error.
    pub errors: Vec<(String, JoinError)>,
}

/// The members' responses to a keyring command. `Debug` redacts the keys.
#[derive(Clone, Debug, Default)]
pub struct KeyringReport {
    /// The number of members that the command was sent to, including this one.
    pub member_count: usize,
    /// Members that responded, with success or an error.
    pub response_count: usize,
    /// The errors, by member.
    pub errors: BTreeMap<SharedStr, String>,
    /// How many members hold each key.
    pub keys: BTreeMap<GossipKey, usize>,
    /// How many members have each key as primary.
    pub primary_keys: BTreeMap<GossipKey, usize>,
}

/// Packets and connections that were dropped, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DroppedPackets {
    /// Not of this protocol or version.
    pub unknown_protocol: u64,
    /// Encrypted with an unknown key, or modified in transit.
    pub wrong_key: u64,
    /// Unencrypted, although this agent has a key.
    pub unencrypted: u64,
    /// Encrypted, although this agent has no key.
    pub encrypted: u64,
    /// Decrypted, but not a valid message.
    pub malformed: u64,
    /// Seen before.
    pub replayed: u64,
    /// Larger than the protocol allows.
    pub oversized: u64,
    /// For or from an earlier generation of a member.
    pub stale: u64,
    /// From a member whose name is taken.
    pub conflict: u64,
    /// Over a limit on connections, members or outgoing packets.
    pub overload: u64,
}

impl DroppedPackets {
    /// The sum of all reasons.
    pub const fn total(&self) -> u64 {
        self.unknown_protocol
            + self.wrong_key
            + self.unencrypted
            + self.encrypted
            + self.malformed
            + self.replayed
            + self.oversized
            + self.stale
            + self.conflict
            + self.overload
    }
}

/// The counters of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Packets received.
    pub received: u64,
    /// Packets sent.
    pub sent: u64,
    /// Dropped packets and connections.
    pub dropped: DroppedPackets,
    /// Members by status.
    pub members: BTreeMap<Status, usize>,
    /// Suspicions that this member raised.
    pub suspicions: u64,
    /// A description of the last name conflict seen.
    pub conflict: Option<String>,
}
