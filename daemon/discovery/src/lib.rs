//! Service discovery on an agent: the watch cache, DNS and the Consul-compatible API.
//!
//! [`Cache`] shares subscriptions to the servers between templates and both listeners. [`Listeners`] serves DNS and the
//! API from a [`Catalog`], and [`resolved`] configures systemd-resolved to route the host's own queries there.

mod cache;
mod catalog;
mod consul;
mod dns;
mod listeners;
pub mod resolved;
pub mod upstream;

pub use cache::{Cache, CacheFull, MAX_ON_DEMAND_KEYS, Source, SourceError, Updates, Watch};
pub use catalog::{AgentIdentity, BlockingQuery, Catalog, CatalogError};
pub use consul::backend::{Backend, BackendError, KvListing, Permissions};
pub use dns::FORWARDED_TTL;
pub use listeners::{Config, Listeners, Service};
