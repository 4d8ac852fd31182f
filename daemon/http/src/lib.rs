//! The HTTP API v1, with one file per resource in `resource/`.
//!
//! The crate decodes requests, calls this agent's server or client, and responds with Nomad's JSON, status codes and
//! messages. It holds no scheduling logic. The agent binary starts it with [`serve`].

mod answer;
mod app;
mod authorize;
mod blocking;
mod cache;
mod call;
mod crowd;
mod direct;
mod failure;
mod forward;
mod identify;
mod linger;
mod listen;
mod long;
mod own;
mod page;
mod park;
mod request_log;
mod resource;
pub mod route;
mod view;

pub use app::{AgentInfo, App, Cache, Control, Gauge, Labels};
pub use authorize::Authorizer;
pub use forward::{Idle, NoWay, Place, Standing, Ways};
pub use listen::{Encryption, Limits, ListenError, Listener, is_valid_header, serve, serve_stream, serve_task_api};
pub use nomadd_filter as filter;
pub use own::{Method, ask};
