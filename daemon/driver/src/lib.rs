//! Task drivers: each turns a task's `config` block into something to run. There is one module per driver, and
//! [`DriverRegistry`] dispatches to them.
//!
//! A driver validates the configuration and returns a process specification for `nomadd_supervisor`, which starts and
//! monitors processes; `mock_driver` returns an in-process task instead. The client calls this crate, which knows
//! nothing about allocation runners.

mod denied_ids;
pub mod docker;
pub mod exec;
pub mod host_user;
mod isolation;
pub mod java;
pub mod mock;
pub mod qemu;
pub mod raw_exec;
pub mod registry;
mod resources;
pub mod task;
#[cfg(test)]
mod testing;
mod warnings;

pub use docker::DockerConfig;
pub use isolation::IsolationConfig;
pub use mock::MockSpec;
pub use nomadd_oci::Digest as ImageDigest;
pub use nomadd_oci::artifact;
pub use nomadd_oci::locate::declare_built_in as declare_image_helper_built_in;
pub use nomadd_oci::store::remove_tree;
pub use nomadd_taskconfig::schema;
pub use qemu::QemuConfig;
pub use raw_exec::RawExecConfig;
pub use registry::{Capabilities, DriverConfig, DriverRegistry, Fingerprint, LaunchSpec, PrepareError};
pub use schema::ConfigError;
pub use task::{KillSignalOrigin, TaskContext, TaskNetwork, TaskVolume};
