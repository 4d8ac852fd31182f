//! Volumes on a node: the CSI client, host volume plugins and mounts.
//!
//! Nothing here talks to servers. The client claims a volume, and then has [`csi::Publisher`] mount it.

pub mod csi;
mod error;
pub mod host;
mod lock;
pub mod mount;
mod records;

pub use error::Error;
pub use records::path_component;
