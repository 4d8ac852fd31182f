//! Health checks: what one is (`spec`), how its results become a state and a restart (`tracker`), its loop (`runner`), and the
//! probes that use the network (`connect`, `http`, `grpc`).

mod connect;
mod grpc;
mod http;
pub mod runner;
pub mod spec;
mod tracker;
