//! Agent configuration: files and flags become one validated `Config`.
//!
//! `tree` reads HCL and JSON into one form with places, `schema` knows every key of Nomad 2.0 and what it does here, `merge`
//! lays files over each other in Nomad's order, `decode` makes the typed `Config`, `address` resolves go-sockaddr templates from the
//! interfaces that the caller hands in. Pure but for `files`, which reads what the command line names.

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
pub use decode::{Loaded, load};
pub use files::{Source, read};
pub use integrations::{Acl, Artifact, Consul, DefaultIdentity, Ui, UpstreamTls, Vault};
pub use problem::{Place, Problem, Problems, Warning};
pub use raw::Written;

#[cfg(test)]
mod tests;
