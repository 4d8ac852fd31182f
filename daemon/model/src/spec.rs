//! The job as submitted: Nomad's JSON with every field optional, as `job run -output` prints it.
//!
//! `jobspec` and the API's decoder produce it. `Job::fill_defaults` applies Nomad's client-side defaults, and
//! `crate::canonicalize` builds the `crate::Job` that servers store.

mod connect;
mod defaults;
mod group;
mod job;
mod resources;
mod service;
mod task;

pub use connect::*;
pub use defaults::NameTooLong;
pub use group::*;
pub use job::*;
pub use resources::*;
pub use service::*;
pub use task::*;
