//! Service discovery on an agent: the watch cache, DNS and the Consul-compatible API.

mod cache;

pub use cache::{Cache, CacheFull, MAX_ON_DEMAND_KEYS, Source, SourceError, Updates, Watch};
