//! Performs the release of one CSI claim. `State::next_release_action` decides each step, including when it is safe to
//! take a volume from an unreachable node. Each step is committed before the next begins, so any leader can continue.

use nomadd_model::{AllocationId, CSIVolume, VolumeOperation, VolumeUsage};
use nomadd_state::{Command, CsiClaimRelease, NamespacedKey, ReleaseAction, ReleaseStep, StoredClaim};

use super::{NodeConfirmation, VolumeResult, commit, controller, dispatch, permanent_error, with_decrypted_secrets};
use crate::server::Server;

/// The longest error text that a claim stores, in characters.
const MAX_ERROR_CHARS: usize = 512;
/// A release has fewer steps than this; the bound keeps a step that changes nothing from being repeated without
/// backoff.
const MAX_STEPS: usize = 8;

/// Identifies a claim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClaimKey {
    pub(super) volume: NamespacedKey,
    pub(super) alloc_id: AllocationId,
}

/// How a claim uses its volume.
pub(super) fn volume_usage(claim: &StoredClaim, volume: &CSIVolume) -> VolumeUsage {
    VolumeUsage {
        access_mode: claim.access_mode.clone(),
        attachment_mode: claim.attachment_mode.clone(),
        read_only: claim.read_only,
        mount_options: volume.mount_options.clone(),
    }
}

/// Performs every step that is possible now. Returns what the claim waits for, or `None` once it is released.
pub(super) async fn run_possible_steps(server: &Server, key: &ClaimKey) -> VolumeResult<Option<ReleaseAction>> {
    for _ in 0..MAX_STEPS {
        // A claim on the same node must not be attached between the decision to detach and the detach.
        let lock = server.volumes().csi_volume_locks.lock(key.volume.clone()).await;
        let state = server.state();
        let Some(stored) = state.csi_volume(&key.volume.namespace, &key.volume.id) else { return Ok(None) };
        let Some(claim) = stored.claim(key.alloc_id).cloned() else { return Ok(None) };
        let (action, volume) =
            (state.next_release_action(stored, &claim, server.now()), with_decrypted_secrets(server, &state, stored));
        drop(state);
        let step_result = match action {
            ReleaseAction::Commit(step) => Ok(step),
            ReleaseAction::UnpublishNode => {
                drop(lock);
                unpublish(server, &claim, volume).await
            }
            ReleaseAction::DetachController => detach(server, &claim, volume).await,
            ReleaseAction::Keep | ReleaseAction::WaitUntil(_) | ReleaseAction::WaitForOperator => {
                return Ok(Some(action));
            }
        };
        match step_result {
            Ok(step) => commit_step(server, key, claim.create_index, step, "").await?,
            Err(error) => {
                let message: String = error.message.chars().take(MAX_ERROR_CHARS).collect();
                if *claim.error != *message {
                    commit_step(server, key, claim.create_index, ReleaseStep::Failed, &message).await?;
                }
                return Err(error);
            }
        };
    }
    Err(super::retryable_error("the release of the claim makes no progress"))
}

/// Releases a claim for `volume detach`, or returns the reason why it cannot.
pub(super) async fn release_for_detach(
    server: &Server,
    key: &ClaimKey,
    confirmation: NodeConfirmation,
) -> VolumeResult<()> {
    let alloc = key.alloc_id.short();
    let blocker = match run_possible_steps(server, key).await {
        Ok(None) => return Ok(()),
        Ok(Some(ReleaseAction::Keep)) => {
            return Err(permanent_error(format!("volume in use: allocation {alloc} has not ended; stop it first")));
        }
        Ok(Some(_)) => permanent_error(format!(
            "the node has not confirmed that allocation {alloc} no longer uses the volume; if the node is switched off or cannot reach the storage, repeat with -force"
        )),
        Err(error) => error,
    };
    if confirmation == NodeConfirmation::Required {
        return Err(blocker);
    }
    tracing::warn!(volume = %key.volume.id, %alloc, "an operator forces the release of a volume claim");
    let _lock = server.volumes().csi_volume_locks.lock(key.volume.clone()).await;
    let state = server.state();
    let Some(stored) = state.csi_volume(&key.volume.namespace, &key.volume.id) else { return Ok(()) };
    let Some(claim) = stored.claim(key.alloc_id) else { return Ok(()) };
    // Many providers refuse to attach a volume elsewhere until it is detached, so that is tried first.
    let node_claims_ended =
        stored.claims.iter().all(|other| other.node_id != claim.node_id || state.is_claim_terminal(other));
    if claim.controller_publish
        && node_claims_ended
        && let Err(error) = detach(server, claim, with_decrypted_secrets(server, &state, stored)).await
    {
        tracing::warn!(volume = %key.volume.id, %error, "the controller did not detach the volume; its claim is freed regardless");
    }
    commit_step(server, key, claim.create_index, ReleaseStep::Force, "").await.map(drop)
}

/// Commits one step. It applies only to the claim that was created at that index.
pub(super) async fn commit_step(
    server: &Server,
    key: &ClaimKey,
    claim_create_index: u64,
    step: ReleaseStep,
    error: &str,
) -> VolumeResult<u64> {
    let NamespacedKey { namespace, id: volume_id } = key.volume.clone();
    let release = CsiClaimRelease {
        namespace,
        volume_id,
        alloc_id: key.alloc_id,
        claim_index: Some(claim_create_index),
        step,
        error: error.into(),
    };
    commit(server, Command::CsiClaimRelease(release)).await
}

async fn unpublish(server: &Server, claim: &StoredClaim, volume: VolumeResult<CSIVolume>) -> VolumeResult<ReleaseStep> {
    let volume = volume?;
    let operation =
        VolumeOperation::NodeUnpublish { alloc_id: claim.alloc_id, usage: volume_usage(claim, &volume), volume };
    dispatch::run_on_node(server, claim.node_id, operation).await?;
    Ok(ReleaseStep::NodeUnpublished)
}

async fn detach(server: &Server, claim: &StoredClaim, volume: VolumeResult<CSIVolume>) -> VolumeResult<ReleaseStep> {
    let volume = volume?;
    // A deposed leader must not detach a volume that its successor has attached again.
    server.read_barrier().await.map_err(super::retryable_error)?;
    let plugin_id = volume.plugin_id.clone();
    let operation = VolumeOperation::Detach { volume, external_node_id: claim.external_node_id.clone() };
    controller::call(server, &plugin_id, operation).await?;
    Ok(ReleaseStep::ControllerDetached)
}
