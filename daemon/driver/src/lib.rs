//! From a task's `config` block to what is run: one file per driver, all behind the registry.
//!
//! A driver checks its configuration strictly and yields a process for the supervisor, or (mock_driver) a task that
//! lives in this process. It starts nothing by itself and knows no allocation runner; `client` calls it.

mod denied;
pub mod docker;
pub mod exec;
pub mod identity;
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
pub use registry::{Capabilities, DriverConfig, Fingerprint, Launch, PrepareError, Registry};
pub use schema::ConfigError;
pub use task::{SignalOf, TaskContext, TaskNetwork, TaskVolume};
