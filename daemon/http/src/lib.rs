//! The HTTP API v1, with one file per resource in `resource/`.
//!
//! The crate decodes requests, calls this agent's server or client, and responds with Nomad's JSON, status codes and
//! messages. It holds no scheduling logic. The agent binary starts it with [`serve`].
//!
//! Module `target` decides which agent serves a request, `park` drops the handler of a waiting blocking query to save
//! memory, `linger` closes a stream gracefully, and `loopback` is an in-process client of this API.

mod app;
mod authorize;
mod blocking;
mod cache;
mod error;
mod forward;
mod ids;
mod linger;
mod list_stream;
mod listen;
mod loopback;
mod page;
mod park;
mod request;
mod request_log;
mod resource;
mod response;
pub mod route;
mod target;
mod view;
mod watch_throttle;

pub use app::{AgentHandle, AgentInfo, App, Cache, Gauge, MetricLabels};
pub use authorize::Authorizer;
pub use forward::{AgentRole, ConnectionPool, ForwardError, ForwardTarget, Forwarder};
pub use listen::{
    ConnectionLimits, ListenError, Listener, TlsProvider, is_valid_header, serve, serve_stream, serve_task_api,
};
pub use loopback::{Method, call_own_api};
pub use nomadd_filter as filter;
