//! A server's replicated log: openraft over an on-disk log and snapshots, with `nomadd_state` as the state machine.
//!
//! No other crate uses openraft's types. Acknowledged writes survive a process crash at any point and, with
//! `Durability::Sync`, a power loss. The `server` crate holds the [`Raft`] handle; this crate does not interpret
//! commands.
//!
//! A command set is a numbered group of Raft commands. The cluster enables a newer set only once every server supports
//! it.
//!
//! Outgoing RPCs use [`Peers`], incoming ones arrive at [`Raft::handle_rpc`], and snapshots use a separate connection.
//! `members.rs` changes the membership, and `rpc_handler.rs` excludes servers whose data was lost or copied.
//!
//! | Thread | Work |
//! |---|---|
//! | `raft` | Runs openraft and its connections, and restarts it after a disk failure |
//! | `raft-log` | Writes and syncs queued entries as one batch |
//! | `raft-apply` | Applies entries, publishes the state, responds to proposers and wakes watchers |
//!
//! With `Runtime::simulated` there are no threads: all work runs inline, with the runtime's random source and tokio's
//! virtual time.

pub mod archive;
mod async_runtime;
mod check;
#[cfg(test)]
mod compat;
mod config;
mod data_dir;
pub mod disk;
mod disk_space;
mod error;
mod frame;
mod fsm;
mod handle;
mod log;
mod members;
mod membership;
mod network;
mod node;
mod peers;
mod recovery;
mod restore;
mod rpc_handler;
mod shared;
mod snapshots;
#[cfg(test)]
mod testing;
mod types;
mod watch;
mod wire;

pub use archive::SnapshotHeader;
pub use check::fuzz_message;
pub use config::{Bootstrap, Config, Limits, Timing};
pub use disk::Durability;
pub use disk_space::ByteSize;
pub use error::{Leader, MembershipError, OpenError, ProposeError, SnapshotError};
pub use fsm::AppliedEntry;
pub use handle::{CommitResult, Leadership, Raft, RecoveryInfo, Role, Stats};
pub use log::{LogError, SegmentStats, check_segment};
pub use members::PeerHealth;
pub use membership::{Configuration, Member, Server, ServerId};
pub use peers::Peers;
pub use shared::NEVER_CONTACTED;
pub use watch::Watcher;
