//! CSI and dynamic host volumes on the servers.
//!
//! `csi`, `snapshots` and `host` are the operator's endpoints, `claims` serves nodes, and `reconciler` finishes
//! releases and deletions. The state decides who may hold a claim; these modules sequence the plugin calls around its
//! commands. Lock order: a volume first, then its plugin.

pub(crate) mod claims;
mod controller;
pub mod csi;
pub(crate) mod dispatch;
pub mod host;
mod keyed_lock;
pub(crate) mod reconciler;
mod release;
pub mod snapshots;
mod validate;

use nomadd_model::{CSIVolume, VolumeError};
use nomadd_state::{Command, NamespacedKey, Refused, State, StoredCsiVolume};

use self::keyed_lock::KeyedLock;
use crate::error::EndpointError;
use crate::keyring::{self, EncryptionContext};
use crate::server::Server;

/// Whether to proceed without a node's confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeConfirmation {
    /// The call fails if the node does not confirm.
    Required,
    /// The operator knows that the node no longer uses the volume.
    Skipped,
}

/// Serialises this server's volume operations. Nothing in it needs to survive a leader change.
#[derive(Debug, Default)]
pub(crate) struct VolumeCoordinator {
    plugin_locks: KeyedLock<String>,
    csi_volume_locks: KeyedLock<NamespacedKey>,
    /// Keyed by namespace, name and node, because volumes on several nodes may share a name.
    host_volume_locks: KeyedLock<(NamespacedKey, String)>,
    claims: claims::InFlightClaims,
}

/// The result of work that involves plugins. Its error records whether it is retryable.
type VolumeResult<T> = Result<T, VolumeError>;

impl From<VolumeError> for EndpointError {
    fn from(error: VolumeError) -> Self {
        Self::server_error(error.message)
    }
}

fn volume_key(namespace: &str, id: &str) -> NamespacedKey {
    NamespacedKey { namespace: namespace.into(), id: id.into() }
}

fn retryable_error(message: impl ToString) -> VolumeError {
    VolumeError { message: message.to_string(), retryable: true }
}

fn permanent_error(message: impl ToString) -> VolumeError {
    VolumeError { message: message.to_string(), retryable: false }
}

/// Commits a command and returns its index. A Raft failure is retryable; a rejection is retryable only if it is
/// temporary.
async fn commit(server: &Server, command: Command) -> VolumeResult<u64> {
    let committed = server.propose(command).await.map_err(retryable_error)?;
    match committed.response.refused() {
        None => Ok(committed.index),
        Some(rejection @ Refused::RetryLater(_)) => Err(retryable_error(rejection)),
        Some(rejection) => Err(permanent_error(rejection)),
    }
}

/// A stored volume with its secrets decrypted, as plugins need it.
fn with_decrypted_secrets(server: &Server, state: &State, stored: &StoredCsiVolume) -> VolumeResult<CSIVolume> {
    let encryption_context =
        EncryptionContext::CsiVolume { namespace: &stored.volume.namespace, id: &stored.volume.id };
    let secrets =
        keyring::decrypt(server, state, encryption_context, stored.secrets.as_ref()).map_err(retryable_error)?;
    Ok(CSIVolume { secrets, ..stored.volume.clone() })
}
