//! Volumes on a node: the CSI client, host volume plugins and mounts.
//!
//! This crate makes no RPCs to servers. The client agent claims a volume, and then mounts it with [`csi::Publisher`].

pub mod csi;
mod error;
pub mod host;
mod lock;
pub mod mount;
mod records;

pub use error::Error;
pub use records::escape_path_component;
