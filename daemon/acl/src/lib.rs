//! ACL policies: parses text into a [`Policy`], compiles a token's policies into one [`Acl`], and checks permissions.
//!
//! The crate is pure: no clock and no I/O. Callers check a token's expiry themselves.

mod cache;
mod capability;
mod compiled;
mod json;
mod policy;

pub use cache::AclCache;
pub use capability::{
    AccessLevel, NamespaceCapability, OperatorCapability, PoolCapability, VariableCapability, VolumeCapability,
};
pub use compiled::Acl;
pub use policy::{MAX_POLICY_BYTES, Policy, PolicyError};
