//! The client role: fingerprints the host, registers the node, runs the assigned allocations, reports their state, and
//! serves their files, logs, statistics and exec sessions.
//!
//! `Client` is the handle that the `http` crate and the agent binary hold. Decisions are pure state machines in
//! `allocation`. The `supervisor` crate runs processes, and the `driver` crate configures them. An unreachable server
//! stops no task unless its job sets `stop_on_client_after`.

mod access;
pub mod allocation;
mod catalog;
mod checks;
pub mod client;
#[cfg(test)]
mod compat;
pub mod config;
mod context;
mod control;
pub mod directory;
pub mod environment;
pub mod exec;
pub mod fingerprint;
pub mod fs;
pub mod gc;
pub mod hooks;
mod host_shutdown;
mod host_usage;
pub mod identity;
pub mod journal;
pub mod metadata;
pub mod node;
mod server_contact;
mod server_sync;
pub mod servers;
mod services;
mod start;
pub mod stats;
pub mod storage;
pub mod store;
#[cfg(test)]
mod testing;
mod updates;
mod uplink;
mod vault;
mod volumes;

pub use allocation::shared::RequestError;
pub use client::Client;
pub use config::{
    AddressFamily, ClientConfig, GcConfig, HostNetwork, HostVolume, LoopbackPolicy, NetworkConfig, PortBindScope,
    Reserved,
};
pub use context::TaskApiHandler;
pub use control::TunnelHandler;
pub use metadata::{Metadata, MetadataError};
pub use nomadd_network::{Bridge, Hairpin};
pub use nomadd_supervisor::{JournalMode, Rlimit, SupervisorKind, raise_nofile_limit};
pub use start::StartError;
pub use vault::VaultConfig;
pub use volumes::VolumeDiff;
