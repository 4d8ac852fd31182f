//! What a node does: finds out what the host has, registers, runs the allocations that servers give it, says what became
//! of them, and serves their files, logs, usage and exec sessions.
//!
//! `Client` is the handle that `http` and the binary hold. Decisions are pure state machines in `allocation`; processes are
//! the `supervisor`'s, their configuration the `driver`'s. An unreachable server never stops a task.

mod access;
pub mod allocation;
mod catalog;
mod checks;
pub mod client;
pub mod config;
mod contact;
mod context;
mod control;
pub mod directory;
pub mod environment;
pub mod exec;
pub mod fingerprint;
pub mod fs;
pub mod gc;
pub mod hooks;
mod host;
mod host_usage;
pub mod identity;
pub mod journal;
#[cfg(test)]
mod kept;
pub mod metadata;
pub mod node;
mod server;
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
pub use config::{ClientConfig, Family, GcConfig, HostNetwork, HostVolume, Loopback, NetworkConfig, Reach, Reserved};
pub use context::TaskApiHandler;
pub use control::ServeTunnel;
pub use metadata::{Metadata, MetadataError};
pub use nomadd_network::{Bridge, Hairpin};
pub use nomadd_supervisor::{Choice as SupervisorChoice, Journal, Rlimit, open_more_files};
pub use start::StartError;
pub use vault::VaultConfig;
pub use volumes::VolumeNews;
