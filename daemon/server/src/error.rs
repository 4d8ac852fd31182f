//! The error type of every endpoint: an HTTP status and Nomad's message. The HTTP layer returns it unchanged.

use nomadd_state::Refused;

/// An endpoint error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EndpointError {
    /// The HTTP status.
    pub status: u16,
    /// The message for the caller.
    pub message: String,
}

/// The result of an endpoint.
pub type EndpointResult<T> = Result<T, EndpointError>;

impl EndpointError {
    /// An error with a status.
    pub fn new(status: u16, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }
    /// 400: the request is invalid.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, message)
    }
    /// 404: the object does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(404, message)
    }
    /// 500: Nomad's status for any request that a server rejects.
    pub fn server_error(message: impl Into<String>) -> Self {
        Self::new(500, message)
    }
    /// 500: this server is not the leader, or there is none.
    pub fn no_leader() -> Self {
        Self::new(500, "No cluster leader")
    }
    /// Whether this is [`Self::no_leader`].
    pub fn is_no_leader(&self) -> bool {
        *self == Self::no_leader()
    }
}

impl From<Refused> for EndpointError {
    fn from(refused: Refused) -> Self {
        Self::server_error(refused.to_string())
    }
}
