//! Agent configuration: merges files and flags into one validated `Config`.
//!
//! `tree` parses HCL and JSON into values with positions. `schema` lists every key of Nomad 2.0 and whether it is
//! supported. `merge` combines files in Nomad's order, `decode` builds and checks the typed `Config`, and `address`
//! resolves go-sockaddr templates. Only `files` does I/O: it reads the files and the current directory.

pub mod address;
mod agent;
mod decode;
pub mod files;
mod integrations;
mod merge;
mod problem;
mod raw;
mod schema;
pub mod tree;

pub use address::{Interface, Interfaces};
pub use agent::*;
pub use decode::{LoadedConfig, load};
pub use files::{SourceFile, read_config_files};
pub use integrations::{Acl, Artifact, Consul, DefaultIdentity, Ui, UpstreamTls, Vault};
pub use problem::{DataFileError, Position, Problems, Warning};
pub use raw::RawConfig;

#[cfg(test)]
mod tests;
