//! The node's volumes and storage plugins.

use std::sync::Arc;

use nomadd_model::{VolumeError, VolumeOperation, VolumeOutcome};
use nomadd_runtime::Runtime;

use crate::config::ClientConfig;
use crate::node::NodeHandle;

/// The node's volumes and storage plugins.
#[derive(Debug)]
pub struct Storage;

/// Why a storage operation failed.
#[derive(Debug, thiserror::Error)]
#[error("this node runs no volume operations")]
pub struct StorageError;

impl From<StorageError> for VolumeError {
    fn from(error: StorageError) -> Self {
        Self { message: error.to_string(), ..Self::default() }
    }
}

impl Storage {
    /// Restores the node's volumes.
    pub async fn open(_config: &ClientConfig, _node: NodeHandle, _runtime: Runtime) -> Result<Arc<Self>, StorageError> {
        Ok(Arc::new(Self))
    }

    /// Runs an operation for a server.
    pub async fn operation(&self, _operation: VolumeOperation) -> Result<VolumeOutcome, StorageError> {
        Err(StorageError)
    }
}
