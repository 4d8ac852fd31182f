//! The TCP messages between gossip members, and the announcements carried in the packets of foca (the SWIM library), as
//! MessagePack with field names.
//!
//! Unknown fields are ignored and absent ones default to zero, so that consecutive releases interoperate. An unknown
//! request is rejected.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use nomadd_model::SharedStr;
use serde::{Deserialize, Serialize};

use crate::identity::MemberIdentity;
use crate::key::GossipKey;

/// The size limit of one member's encoded tags. They must fit into a packet with foca's header.
pub const MAX_TAGS_SIZE: usize = 600;

/// The version of a member's tags: its generation, which increases with every restart, and a counter.
pub type TagsVersion = (u64, u64);

/// A member's state in an exchanged list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
pub enum MemberState {
    Alive,
    Suspect,
    Leaving,
    Left,
    Failed,
    /// Pruned. The entry is a tombstone that stops outdated lists from reintroducing the member.
    Pruned,
    /// A state from a newer release.
    Unknown,
}

impl From<u8> for MemberState {
    fn from(code: u8) -> Self {
        match code {
            1 => Self::Alive,
            2 => Self::Suspect,
            3 => Self::Leaving,
            4 => Self::Left,
            5 => Self::Failed,
            6 => Self::Pruned,
            _ => Self::Unknown,
        }
    }
}
impl From<MemberState> for u8 {
    fn from(state: MemberState) -> Self {
        match state {
            MemberState::Alive => 1,
            MemberState::Suspect => 2,
            MemberState::Leaving => 3,
            MemberState::Left => 4,
            MemberState::Failed => 5,
            MemberState::Pruned => 6,
            MemberState::Unknown => 0,
        }
    }
}

/// One entry of a member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberEntry {
    #[serde(rename = "id")]
    pub identity: MemberIdentity,
    #[serde(rename = "i", default)]
    pub incarnation: u16,
    #[serde(rename = "s")]
    pub state: MemberState,
    /// When the member entered this state, in Unix nanoseconds.
    #[serde(rename = "t", default)]
    pub state_since: i64,
    #[serde(rename = "v", default)]
    pub tags_version: TagsVersion,
    #[serde(rename = "g", default)]
    pub tags: BTreeMap<SharedStr, SharedStr>,
}

/// A custom broadcast about a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The member's name.
    #[serde(rename = "n")]
    pub name: SharedStr,
    /// The member's generation, which increases with every restart.
    #[serde(rename = "g")]
    pub generation: u64,
    #[serde(rename = "w")]
    pub body: AnnouncementBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AnnouncementBody {
    /// The member's new tags.
    #[serde(rename = "t")]
    Tags { version: TagsVersion, tags: BTreeMap<SharedStr, SharedStr> },
    /// It is about to leave.
    #[serde(rename = "l")]
    Leaving {},
    /// An operator forced it to leave, and possibly pruned it.
    #[serde(rename = "f")]
    ForceLeave { prune: bool },
}

/// A request over TCP.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// A joining member's list. The response is the whole list.
    Join {
        #[serde(rename = "from")]
        sender: MemberIdentity,
        entries: Vec<MemberEntry>,
    },
    /// A digest of the member list: one hash for each bucket of names. The response has the buckets that differ.
    Digest {
        #[serde(rename = "from")]
        sender: MemberIdentity,
        buckets: Vec<u64>,
    },
    /// Some entries. The response is the responder's own entry.
    Entries {
        #[serde(rename = "from")]
        sender: MemberIdentity,
        entries: Vec<MemberEntry>,
    },
    /// A command for the keyring.
    Keyring {
        #[serde(rename = "from")]
        sender: MemberIdentity,
        operation: KeyOperation,
    },
}

impl Request {
    pub fn sender(&self) -> &MemberIdentity {
        match self {
            Self::Join { sender, .. }
            | Self::Digest { sender, .. }
            | Self::Entries { sender, .. }
            | Self::Keyring { sender, .. } => sender,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum KeyOperation {
    List {},
    Install { key: WireKey },
    Use { key: WireKey },
    Remove { key: WireKey },
}

/// A base64 key inside an encrypted frame. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WireKey(pub String);

impl std::fmt::Debug for WireKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WireKey")
    }
}
impl From<&GossipKey> for WireKey {
    fn from(key: &GossipKey) -> Self {
        Self(key.to_base64())
    }
}

/// A response over TCP.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    /// Member entries; the whole list after a join.
    Entries { entries: Vec<MemberEntry> },
    /// The numbers of the buckets that differ, and all their entries.
    Differs { buckets: Vec<u16>, entries: Vec<MemberEntry> },
    /// The keys, primary first, and an error if the operation failed.
    Keyring { keys: Vec<WireKey>, error: Option<String> },
    /// The name that the member at `claimant` wants already belongs to the member at `holder`.
    Conflict {
        name: SharedStr,
        holder: SocketAddr,
        #[serde(rename = "own")]
        claimant: SocketAddr,
    },
    /// The request was rejected.
    #[serde(rename = "Refused")]
    Rejected { reason: String },
}

/// A datagram that notifies a member that its name is taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameConflict {
    #[serde(rename = "n")]
    pub name: SharedStr,
    #[serde(rename = "h")]
    pub holder: SocketAddr,
    #[serde(rename = "o")]
    pub claimant: SocketAddr,
}

/// Encodes a message. Fails only if memory allocation does.
pub fn encode<T: Serialize>(value: &T) -> Option<Vec<u8>> {
    rmp_serde::to_vec_named(value).ok()
}

/// Decodes a message. Returns `None` if it is malformed or nested too deeply.
pub fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Option<T> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(32);
    T::deserialize(&mut decoder).ok()
}

/// The size of tags in a packet, in bytes.
pub fn tags_size(tags: &BTreeMap<SharedStr, SharedStr>) -> usize {
    tags.iter().map(|(key, value)| key.len() + value.len() + 4).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_entries_from_a_newer_release() {
        #[derive(Serialize)]
        struct NewerEntry {
            id: MemberIdentity,
            s: u8,
            colour: &'static str,
        }
        let identity = MemberIdentity { name: "a".into(), address: "[::1]:4648".parse().unwrap(), generation: 5 };
        let encoded = rmp_serde::to_vec_named(&NewerEntry { id: identity.clone(), s: 200, colour: "blue" }).unwrap();
        let decoded: MemberEntry = decode(&encoded).unwrap();
        assert_eq!(decoded.identity, identity);
        assert_eq!(decoded.state, MemberState::Unknown);
        assert_eq!(decoded.tags_version, (0, 0));
    }

    #[test]
    fn debug_redacts_keys() {
        let text = crate::key::generate_key().unwrap();
        let request = KeyOperation::Install { key: WireKey(text.clone()) };
        assert!(!format!("{request:?}").contains(&text));
    }
}
