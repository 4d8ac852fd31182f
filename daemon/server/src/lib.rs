//! The server: the endpoints and, on the leader, the evaluation broker, the plan applier, node and deployment watchers,
//! and garbage collection.
//!
//! Each endpoint module has functions that take the `Server`, the `Caller` and a request. Decisions are pure (`broker`,
//! `blocked`, `liveness`, `search`, the `decide` functions in `leader`), and the surrounding loops do the I/O. The HTTP
//! layer calls the endpoints for users, and nodes call `nodes::NodeService`.

mod applier;
pub mod autopilot;
mod batch;
pub mod blocked;
pub mod broker;
mod caller;
pub mod cluster;
pub mod config;
mod error;
mod evaluation;
mod leader;
mod liveness;
pub mod members;
pub mod peers;
pub mod queue;
mod remote;
mod reschedule;
mod rpc_service;
mod server;
mod streams;
#[cfg(test)]
mod testing;
mod worker;

pub mod acl;
pub mod allocations;
pub mod deployments;
pub mod evaluations;
pub mod events;
pub mod identity;
pub mod jobs;
pub mod keyring;
pub mod kv;
pub mod namespaces;
pub mod node_pools;
pub mod nodes;
pub mod operator;
pub mod search;
pub mod services;
pub mod status;
pub mod system;
pub mod variables;
pub mod volumes;
pub mod watch;

pub use caller::Caller;
pub use config::Config;
pub use error::{EndpointError, EndpointResult};
pub use rpc_service::{RpcService, ServeHttp};
pub use server::{Server, StartError};
pub use streams::ControlStreams;
pub use worker::pool::WorkerConfig;
