//! A client for the HTTP API v1 of nomadd and Nomad, used by nomadctl, the tests and third-party programs.
//!
//! It handles addresses, TLS, headers, parameters, errors and streams. The API types are in `nomadd_model`. Each
//! request uses a new connection, because commands are short and a loopback connection costs less than managing a pool.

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
pub use client::{ApiResponse, Client, Meta, Request, encode_path_segment};
pub use error::ApiError;
pub use exec::{ExecData, ExecInput, ExecOutput, ExecReceiver, ExecResult, ExecSender, ExecSession, ExecSize};
pub use kv::kv_request;
pub use list::ListOptions;
pub use stream::{Frames, Lines};
pub use tls::{Tls, TlsError, TlsSettings, Verification};
pub use variables::WriteOutcome;

/// The former name of [`ApiResponse`].
#[deprecated(note = "renamed to `ApiResponse`")]
pub type Answer<T> = ApiResponse<T>;

/// The former name of [`WriteOutcome`].
#[deprecated(note = "renamed to `WriteOutcome`")]
pub type Checked<T> = WriteOutcome<T>;

/// The former name of [`encode_path_segment`].
#[deprecated(note = "renamed to `encode_path_segment`")]
pub fn segment(text: &str) -> String {
    encode_path_segment(text)
}
