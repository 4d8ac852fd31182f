//! ACL policies: text to [`Policy`], the policies of a token to one [`Acl`], and that to allow or deny.
//!
//! Pure: no clock and no I/O. Callers check a grant's expiry themselves.

mod cache;
mod capability;
mod compiled;
mod json;
mod policy;

pub use cache::AclCache;
pub use capability::{Capability, Level, OperatorCapability, PoolCapability, VariableCapability, VolumeCapability};
pub use compiled::Acl;
pub use policy::{MAX_POLICY_BYTES, Policy, PolicyError};
