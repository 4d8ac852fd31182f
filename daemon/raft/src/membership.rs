//! The membership types: the public form, and the form stored in the log and snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::types::Membership;

/// A server's id. It is generated with the data directory and never reused for an empty one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ServerId(pub nomadd_model::NodeId);

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}
impl fmt::Debug for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A server's name and address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Its name: NAME.REGION.
    pub name: String,
    /// Its RPC address: HOST:PORT.
    pub address: String,
}

/// One server of the cluster's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: ServerId,
    /// Its name and address.
    pub server: Server,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it is the leader, as far as this server knows.
    pub leader: bool,
}

/// The Raft configuration: the cluster's servers and the index of the entry that set them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// Index of the log entry.
    pub index: u64,
    /// Every server, by id.
    pub members: Vec<Member>,
    /// Whether the cluster is in joint consensus, in which the old and the new voters each need a quorum.
    pub is_joint: bool,
}

/// The stored form of a membership. It has more than one voter set only during joint consensus.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SerializedMembership {
    #[serde(default)]
    voters: Vec<BTreeSet<ServerId>>,
    #[serde(default)]
    servers: BTreeMap<ServerId, Server>,
}

impl From<&Membership> for SerializedMembership {
    fn from(membership: &Membership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            servers: membership.nodes().map(|(id, server)| (*id, server.clone())).collect(),
        }
    }
}

impl SerializedMembership {
    /// Converts to openraft's membership. Fails if a voter is not among the servers.
    pub(crate) fn into_membership(self) -> Result<Membership, String> {
        if self.voters.is_empty() && self.servers.is_empty() {
            return Ok(Membership::default());
        }
        Membership::new(self.voters, self.servers).map_err(|error| error.to_string())
    }
}

/// Whether `id` is the only voter, in which case everything in its log is committed.
pub(crate) fn is_sole_voter(membership: &Membership, id: ServerId) -> bool {
    let mut voters = membership.voter_ids();
    voters.next() == Some(id) && voters.next().is_none()
}
