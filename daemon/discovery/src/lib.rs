//! Service discovery on an agent: the watch cache, DNS and the Consul-compatible API.
//!
//! [`Cache`] shares subscriptions to the servers between templates and both listeners. [`Listeners`] serves DNS and the
//! API from a [`Catalog`], and [`resolved`] configures systemd-resolved to route the host's own queries there.

mod cache;
mod catalog;
mod consul;
mod dns;
pub mod external_consul;
mod listeners;
pub mod resolved;

pub use cache::{Cache, CacheFull, CacheSource, MAX_ON_DEMAND_KEYS, SourceError, ValueStream, Watch};
pub use catalog::{AgentIdentity, BlockingQuery, Catalog, CatalogError};
pub use consul::backend::{Backend, BackendError, KvListing, Permissions};
pub use dns::FORWARDED_TTL;
pub use listeners::{Config, ListenerKind, Listeners};
