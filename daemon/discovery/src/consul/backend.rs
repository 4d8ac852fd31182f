//! What the Consul API needs beyond the catalog: the permissions of a token, and the key-value store.

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_model::{KvEntry, KvWrite};

use crate::catalog::BlockingQuery;

/// The agent's access to the servers, on behalf of a caller. An empty token is the anonymous one.
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// What a token may read of the catalog; `None` is everything.
    async fn permissions(&self, token: &str) -> Result<Option<Arc<dyn Permissions>>, BackendError>;
    /// Reads a key, or with `recurse` all keys with that prefix. The result contains only what the token may read.
    async fn read_kv(
        &self,
        token: &str,
        key: &str,
        recurse: bool,
        blocking: Option<BlockingQuery>,
    ) -> Result<KvListing, BackendError>;
    /// Writes; `false` means that a check-and-set index did not match.
    async fn write_kv(&self, token: &str, write: KvWrite) -> Result<bool, BackendError>;
}

/// What a token may read of the catalog.
pub trait Permissions: Send + Sync {
    /// Whether it may read the services of jobs in a namespace.
    fn allows_services(&self, namespace: &str) -> bool;
    /// Whether it may read all nodes with their metadata.
    fn allows_nodes(&self) -> bool;
}

/// The result of a read from the key-value store.
#[derive(Clone, Debug, Default)]
pub struct KvListing {
    /// The index for the next blocking query.
    pub index: u64,
    /// The entries, ordered by key.
    pub entries: Vec<KvEntry>,
}

/// An error that is returned to the HTTP caller unchanged.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct BackendError {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub message: String,
}
