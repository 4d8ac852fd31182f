//! The errors of API requests.

use crate::address::Address;

/// A request that failed.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The agent cannot be reached.
    #[error("{request}: {}", dial_error(.address, .error))]
    Unreachable {
        /// The request: `Get "http://127.0.0.1:4646/v1/jobs"`.
        request: String,
        /// The agent's address.
        address: Address,
        /// The cause, which the message already includes.
        error: std::io::Error,
    },
    /// The TLS connection failed. The message names the setting to change.
    #[error("{request}: {text}")]
    Tls {
        /// The request: `Get "https://127.0.0.1:4646/v1/jobs"`.
        request: String,
        /// The cause and the remedy.
        text: String,
    },
    /// The agent responded with an error status.
    #[error("Unexpected response code: {status} ({body}){}", advice_suffix(*.status, .body))]
    Status {
        /// The HTTP status.
        status: u16,
        /// The response body, trimmed.
        body: String,
    },
    /// The connection was interrupted.
    #[error("the connection to the agent was interrupted")]
    Broken(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The response cannot be decoded.
    #[error("cannot decode the agent's response")]
    Decode(#[source] serde_json::Error),
    /// The response exceeds the size limit.
    #[error("the agent's response is larger than {0} bytes")]
    TooLarge(usize),
}

impl ApiError {
    /// Returns the HTTP status, if the agent responded.
    pub fn status(&self) -> Option<u16> {
        if let Self::Status { status, .. } = self { Some(*status) } else { None }
    }
    /// Returns the error's message without the status code, if the agent sent one.
    pub fn reason(&self) -> String {
        match self {
            Self::Status { status, body } => format!("{body}{}", advice_suffix(*status, body)),
            other => nomadd_text::error_chain(other),
        }
    }
    /// Whether the status is 404.
    pub fn is_not_found(&self) -> bool {
        self.status() == Some(404)
    }
}

/// Returns advice for responses that indicate a wrong client setting.
fn advice_suffix(status: u16, body: &str) -> String {
    crate::tls::advice(status, body).map(|remedy| format!("; {remedy}")).unwrap_or_default()
}

/// Formats an I/O error as Go does: in lower case and without the errno number.
pub(crate) fn io_reason(error: &std::io::Error) -> String {
    let text = error.to_string();
    if error.raw_os_error().is_some() { nomadd_text::without_errno(&text).to_lowercase() } else { text }
}

/// Formats a connection error as Go does: `dial tcp 127.0.0.1:4646: connect: connection refused`.
fn dial_error(address: &Address, error: &std::io::Error) -> String {
    let reason = io_reason(error);
    let syscall_prefix = if error.raw_os_error().is_some() { "connect: " } else { "" };
    match address {
        Address::Unix(path) => format!("dial unix {}: {syscall_prefix}{reason}", path.display()),
        Address::Tcp { host, port } | Address::Tls { host, port } if host.contains(':') => {
            format!("dial tcp [{host}]:{port}: {syscall_prefix}{reason}")
        }
        Address::Tcp { host, port } | Address::Tls { host, port } => {
            format!("dial tcp {host}:{port}: {syscall_prefix}{reason}")
        }
    }
}
