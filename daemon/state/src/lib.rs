//! The replicated state: tables, the commands that change them, and their snapshots.
//!
//! This crate uses no clock, randomness or I/O beyond the `Read` or `Write` that it is given. `State::apply` is the
//! only writer; it is deterministic and returns a response for every command. `raft` calls it with committed entries;
//! `scheduler` and `server` read clones of `State`.

mod apply;
mod ciphertext;
mod claim;
pub mod class;
pub mod command;
mod dependency;
mod event;
mod key;
pub mod outcome;
mod ports;
pub mod reschedule;
mod response;
mod root_key;
pub mod snapshot;
mod state;
mod subscription;
mod table;
mod usage;
mod verify;
mod view;
mod watch;

pub use apply::job_is_finished;
pub use ciphertext::Ciphertext;
pub use claim::{ClaimPhase, ReleaseAction, StoredClaim, UNREACHABLE_DETACH_DELAY};
pub use command::*;
pub use dependency::{DependencyGates, has_dependencies};
pub use event::{AclObject, Event, EventKind, EventPayload, EventSubject, Topic};
pub use key::NamespacedKey;
pub use ports::PortRanges;
pub use response::{ApplyResult, ChildOutcome, Refused, Response};
pub use root_key::{RootKey, WrappedRootKey};
pub use state::State;
pub use subscription::catalog_node;
pub use table::children::is_parent_job;
pub use table::csi::StoredCsiVolume;
pub use table::host_volumes::{StoredHostVolume, allocation_name_index, host_volume_requests_conflict};
pub use table::kv::StoredKv;
pub use table::nodes::{NodeChange, NodeRecord, NodeTable};
pub use table::services::ServiceKey;
pub use table::variables::StoredVariable;
pub use usage::{Capacity, ComparableResources, DeviceKey, FitError, NodeUsage, UsedPort};
pub use watch::{Table, WatchKey};
