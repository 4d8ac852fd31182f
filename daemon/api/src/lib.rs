//! A client of the HTTP API v1, for nomadctl, tests and anybody's programs.
//!
//! Owns addresses, TLS, headers, parameters, errors and streams; the nouns are `nomadd_model`'s. One connection per request: commands
//! are short, and a connection on loopback costs less than keeping a pool in order.

mod address;
mod basic;
mod client;
mod csi;
mod error;
mod exec;
mod host_volumes;
mod keyring;
mod kv;
mod list;
mod services;
mod stream;
mod tls;
mod variables;

pub use address::{Address, AddressError};
pub use basic::BasicAuth;
pub use client::{Answer, Client, Meta, Request, segment};
pub use error::ApiError;
pub use exec::{ExecData, ExecInput, ExecOutput, ExecReceiver, ExecResult, ExecSender, ExecSession, ExecSize};
pub use kv::kv_request;
pub use list::ListOptions;
pub use stream::{Frames, Lines};
pub use tls::{Tls, TlsError, TlsSettings, Verification};
pub use variables::Checked;
