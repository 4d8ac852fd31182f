//! Creates and removes network namespaces. A bind mount on a file keeps each one alive, so it needs no pause process.
//!
//! The agent is multithreaded and must never call `unshare`, so the helper `nomadd-executor netns PATH` creates them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::mount::UnmountFlags;
use tokio::process::Command;

use crate::plugin::{self, PluginError};

/// The file system type of namespace files.
const NSFS_MAGIC: u64 = 0x6e73_6673;
/// The timeout of the helper, which makes only a few system calls.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An error creating or removing a namespace.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    /// The helper did not run.
    #[error("cannot run the helper that creates network namespaces")]
    Helper(#[from] PluginError),
    /// The helper ran and failed.
    #[error("cannot create the network namespace {}: {reason}", path.display())]
    Create {
        /// The namespace file.
        path: PathBuf,
        /// The helper's error message.
        reason: String,
    },
    /// The namespace cannot be removed.
    #[error("cannot remove the network namespace {}", path.display())]
    Remove {
        /// The namespace file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Creates a namespace with its loopback interface up. `path` must not exist.
pub async fn create(helper: &Path, path: &Path) -> Result<(), NamespaceError> {
    let mut command = Command::new(helper);
    command.arg("netns").arg(path);
    let output = plugin::run(command, helper, b"", TIMEOUT).await?;
    if output.success && is_namespace(path) {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr_prefix).trim().chars().take(500).collect::<String>();
    let reason = if reason.is_empty() { "the helper gave no reason".to_owned() } else { reason };
    Err(NamespaceError::Create { path: path.to_owned(), reason })
}

/// Whether `path` is a mounted namespace. After a reboot only the empty file remains.
pub fn is_namespace(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|stat| u64::try_from(stat.f_type).is_ok_and(|kind| kind == NSFS_MAGIC))
}

/// Removes a namespace or its leftover file. The kernel deletes its interfaces once no process uses it.
pub fn remove(path: &Path) -> Result<(), NamespaceError> {
    while is_namespace(path) {
        rustix::mount::unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
            .map_err(|error| NamespaceError::Remove { path: path.to_owned(), source: error.into() })?;
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(NamespaceError::Remove { path: path.to_owned(), source: error })
        }
        _ => Ok(()),
    }
}
