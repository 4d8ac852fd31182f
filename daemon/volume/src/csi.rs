//! The Container Storage Interface, from the orchestrator's side.

mod client;
pub mod controller;
mod convert;
mod fingerprint;
mod publisher;
mod registry;
pub mod wire;

pub use client::{CallError, CsiClient};
pub use fingerprint::{PluginKind, fingerprint};
pub use publisher::{GrantedClaim, Publisher};
pub use registry::{Plugin, PluginRegistry, PluginRole};
