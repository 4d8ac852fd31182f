//! Service discovery on an agent: the watch cache, DNS and the Consul-compatible API.
