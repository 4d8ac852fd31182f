//! CSI and dynamic host volumes on the servers.
//!
//! `csi`, `snapshots` and `host` are the operator's calls, `claims` answers nodes, and `reconciler` finishes releases and
//! deletions. The state decides who may hold a claim; these modules order the calls to plugins around its commands. A task locks
//! a volume before it locks the volume's plugin.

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
use nomadd_state::{Command, JobKey, Refused, State, StoredCsiVolume};

use self::keyed_lock::KeyedLock;
use crate::error::EndpointError;
use crate::keyring::{self, Owner};
use crate::server::Server;

/// Whether the operator accepts going on without a node's confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    /// The call fails instead.
    No,
    /// The operator knows that the node no longer uses the volume.
    Yes,
}

/// Orders the operations of this server on volumes. Nothing in it needs to survive a change of leader.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    plugins: KeyedLock<String>,
    csi_volumes: KeyedLock<JobKey>,
    /// By namespace and name, which volumes on several nodes may share, and node.
    host_volumes: KeyedLock<(JobKey, String)>,
    claims: claims::InFlight,
}

/// The result of work that involves plugins: its error says whether trying again may help.
type Attempt<T> = Result<T, VolumeError>;

impl From<VolumeError> for EndpointError {
    fn from(error: VolumeError) -> Self {
        Self::refused(error.message)
    }
}

fn key_of(namespace: &str, id: &str) -> JobKey {
    JobKey { namespace: namespace.into(), id: id.into() }
}

fn retryable(message: impl ToString) -> VolumeError {
    VolumeError { message: message.to_string(), retryable: true }
}

fn permanent(message: impl ToString) -> VolumeError {
    VolumeError { message: message.to_string(), retryable: false }
}

/// Commits a command and returns its index. A failure of the log is retryable, a refusal only if it says to wait.
async fn commit(server: &Server, command: Command) -> Attempt<u64> {
    let committed = server.propose(command).await.map_err(retryable)?;
    match committed.response.refused() {
        None => Ok(committed.index),
        Some(refused @ Refused::Wait(_)) => Err(retryable(refused)),
        Some(refused) => Err(permanent(refused)),
    }
}

/// A stored volume as plugins need it.
fn with_secrets(server: &Server, state: &State, stored: &StoredCsiVolume) -> Attempt<CSIVolume> {
    let owner = Owner::CsiVolume { namespace: &stored.volume.namespace, id: &stored.volume.id };
    let secrets = keyring::decrypt(server, state, owner, stored.secrets.as_ref()).map_err(retryable)?;
    Ok(CSIVolume { secrets, ..stored.volume.clone() })
}
