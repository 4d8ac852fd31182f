//! The error type of volume operations.

use std::io;
use std::path::{Path, PathBuf};

use nomadd_model::{AllocationId, VolumeError};

use crate::csi::{CallError, PluginRole};

/// Why an operation on a volume failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A CSI plugin failed or could not be reached.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The plugin is not running on this node.
    #[error("the CSI {role} plugin {id:?} is not running on this node; see `nomadctl plugin status {id}`")]
    NoPlugin { id: String, role: PluginRole },
    /// The plugin reports that it is not ready.
    #[error("the plugin reports that it is not ready")]
    NotReady,
    /// The plugin does not declare the capability.
    #[error("plugin does not support {0}")]
    Unsupported(&'static str),
    /// The request or the plugin's response is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The plugin's mount did not reach the host, so a task would write to the node's own disk.
    #[error(
        "the plugin reported success, but nothing is mounted at {}; a node plugin in a container needs `privileged = true`",
        .0.display()
    )]
    NotMounted(PathBuf),
    /// The plugin left its mount in place.
    #[error("the plugin reported success, but {} is still mounted", .0.display())]
    StillMounted(PathBuf),
    /// The allocation's tasks may be using the volume.
    #[error("allocation {0} is still running on this node; the volume is released when its tasks have exited")]
    InUse(AllocationId),
    /// A host volume plugin failed.
    #[error("host volume plugin {id:?}: {operation}: {reason}")]
    HostPlugin { id: String, operation: &'static str, reason: String },
    /// A file operation failed.
    #[error("cannot {action} {}: {}", .path.display(), nomadd_text::error_chain(.source))]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

impl Error {
    /// For `map_err`: attaches the failed action and its path.
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }

    /// Whether the same operation may succeed later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Call(error) => error.is_transient(),
            Self::NoPlugin { .. } | Self::NotReady | Self::StillMounted(_) | Self::InUse(_) | Self::ShuttingDown => {
                true
            }
            Self::Unsupported(_) | Self::Invalid(_) | Self::NotMounted(_) => false,
            Self::HostPlugin { .. } | Self::Io { .. } => false,
        }
    }
}

impl From<Error> for VolumeError {
    fn from(error: Error) -> Self {
        Self { message: error.to_string(), retryable: error.is_transient() }
    }
}

/// Runs file I/O on the blocking thread pool.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.unwrap_or(Err(Error::ShuttingDown))
}
