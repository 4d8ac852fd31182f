//! Health checks: their definition (`spec`), state and restart decisions (`tracker`), their loop (`runner`), and the
//! network probes (`connect`, `http`, `grpc`).

mod connect;
mod grpc;
mod http;
pub mod runner;
pub mod spec;
mod tracker;
