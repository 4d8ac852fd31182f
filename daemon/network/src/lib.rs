//! Allocation networking: network namespaces, CNI plugins, `hosts` and `resolv.conf`, and host port conflicts.
//!
//! This crate knows nothing about jobs. The Nomad client requests a mode, ports, a hostname and DNS settings, and
//! passes the namespace to the task drivers. Each network is recorded on disk, so that a restarted agent can restore or
//! remove it.

pub mod chain;
pub mod cni_result;
pub mod configuration;
mod discovery;
pub mod files;
pub mod fingerprint;
pub mod firewall;
pub mod namespace;
pub mod networks;
mod orphans;
pub mod plugin;
pub mod ports;
mod record;
pub mod resolver;

pub use configuration::{Bridge, CniConfig, ConfigurationError, Hairpin};
pub use discovery::{ReleasePorts, ServiceDiscovery};
pub use networks::{AttachError, Config, Mode, NetworkAttachment, Networks, Request, RestoredNetwork};
pub use plugin::PortMapping;
