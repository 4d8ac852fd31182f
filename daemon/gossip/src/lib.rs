//! Gossip membership: which agents exist, their addresses and tags, and which have failed.
//!
//! SWIM over UDP (the `foca` crate) detects failures. TCP on the same port exchanges member lists, confirms suspicions
//! and carries keyring commands. With a keyring, everything is encrypted. Membership is only a hint: this crate decides
//! nothing about Raft, roles or nodes. The servers of all regions form one gossip pool, and the agents of each region
//! another, the host pool (`hosts`).

mod codec;
#[cfg(test)]
mod compat;
mod config;
mod core;
mod error;
mod fuzzing;
mod handle;
pub mod hosts;
mod identity;
mod key;
mod keyring;
mod member;
mod seal;
#[cfg(test)]
mod simulation;
mod sockets;
mod stream;
mod wire;

pub use config::{Config, Timing};
pub use error::{ForceLeaveError, JoinError, KeyError, KeyringError, StartError, TagsError};
pub use fuzzing::{fuzz_message, fuzz_packet, sample_messages};
pub use handle::Gossip;
pub use key::{GossipKey, generate_key};
pub use keyring::Keyring;
pub use member::{DroppedPackets, JoinReport, KeyringReport, Member, Prune, Stats, Status};
pub use sockets::Sockets;
