//! The rules of CSI claims: which allocations may share a volume, and when a claim may be released.
//!
//! `apply` enforces them. The scheduler and the leader's release loop call the same functions.

use nomadd_model::{
    AllocationId, CSIVolumeCapability, Duration, NodeId, NodeStatus, SharedStr, Time, api_struct, string_enum,
};

use crate::command::ReleaseStep;
use crate::state::State;
use crate::table::csi::StoredCsiVolume;

/// How long a node must be unreachable before a controller detaches a volume from it.
pub const UNREACHABLE_DETACH_DELAY: Duration = Duration::from_secs(120);

const MULTI_WRITER: &str = "multi-node-multi-writer";

string_enum! {
    /// The release phase of a claim. A claim excludes others in every phase.
    pub enum ClaimPhase {
        #[default] Taken = "taken",
        /// The allocation is terminal, and the volume may still be mounted.
        Unpublishing = "unpublishing",
        /// The node has unmounted the volume, and the controller has yet to detach it.
        NodeDetached = "node-detached",
    }
}

api_struct! {
    /// An allocation's claim on a CSI volume. It holds everything that its release needs, because the allocation and
    /// node may be removed first.
    pub struct StoredClaim {
        pub alloc_id: AllocationId = "AllocID",
        pub job_id: SharedStr = "JobID",
        pub node_id: NodeId = "NodeID",
        /// The plugin's name for the node.
        pub external_node_id: String = "ExternalNodeID",
        pub access_mode: String = "AccessMode",
        pub attachment_mode: String = "AttachmentMode",
        pub read_only: bool = "ReadOnly",
        /// Whether the plugin's controller attaches and detaches volumes.
        pub controller_publish: bool = "ControllerPublish",
        pub phase: ClaimPhase = "State",
        /// Why the last step of the release failed.
        pub error: SharedStr = "Error",
        pub create_index: u64 = "CreateIndex",
        /// When the release started.
        pub release_time: Time = "ReleaseTime",
    }
}

/// The leader's next action for a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseAction {
    /// Nothing: the claim is in use.
    Keep,
    /// Commit this step.
    Commit(ReleaseStep),
    /// Have the node unpublish, then commit [`ReleaseStep::NodeUnpublished`].
    UnpublishNode,
    /// Have the controller detach, then commit [`ReleaseStep::ControllerDetached`].
    DetachController,
    /// The node is unreachable; decide again at this time.
    WaitUntil(Time),
    /// The node is unreachable and cannot be fenced (cut off from the volume by the controller), so only its return or
    /// an operator frees the claim.
    WaitForOperator,
}

impl StoredCsiVolume {
    /// The claim of an allocation.
    pub fn claim(&self, id: AllocationId) -> Option<&StoredClaim> {
        self.claims.iter().find(|claim| claim.alloc_id == id)
    }

    /// Resolves the modes of a request. Empty ones default to the first matching capability. The error lists the
    /// volume's capabilities.
    pub fn resolve_modes(
        &self,
        access: &str,
        attachment: &str,
        read_only: bool,
    ) -> Result<CSIVolumeCapability, String> {
        let capabilities = &self.volume.requested_capabilities;
        // Any volume can be read, so a reader may name a mode for reading that the volume does not list.
        let any_access = access.is_empty() || read_only && is_reader_only(access);
        let fits = |capability: &&CSIVolumeCapability| {
            (any_access || capability.access_mode == access)
                && (attachment.is_empty() || capability.attachment_mode == attachment)
                && (read_only || !is_reader_only(&capability.access_mode))
        };
        let Some(mut found) = capabilities.iter().find(fits).cloned() else {
            let capabilities: Vec<_> =
                capabilities.iter().map(|found| format!("{} {}", found.access_mode, found.attachment_mode)).collect();
            let purpose = if read_only { "reading" } else { "writing" };
            let requested =
                [access, attachment].into_iter().filter(|mode| !mode.is_empty()).collect::<Vec<_>>().join(" ");
            let requested = if requested.is_empty() { requested } else { format!(" as {requested}") };
            let id = &self.volume.id;
            return Err(format!(
                "CSI volume {id} has no capability for {purpose}{requested} (it has {})",
                capabilities.join(", ")
            ));
        };
        if !access.is_empty() {
            access.clone_into(&mut found.access_mode);
        }
        Ok(found)
    }

    /// The existing claims that conflict with a new one of this mode.
    pub fn conflicts<'a>(&'a self, access: &'a str, read_only: bool) -> impl Iterator<Item = &'a StoredClaim> {
        self.claims.iter().filter(move |existing| !is_compatible(existing, access, read_only))
    }
}

fn is_reader_only(access: &str) -> bool {
    access.ends_with("-reader-only")
}

/// Whether a claim is compatible with a new one.
fn is_compatible(existing: &StoredClaim, access: &str, read_only: bool) -> bool {
    match (existing.read_only, read_only) {
        (_, true) => existing.access_mode.starts_with("multi-node-") && access.starts_with("multi-node-"),
        (true, false) => !is_reader_only(&existing.access_mode),
        (false, false) => existing.access_mode == MULTI_WRITER && access == MULTI_WRITER,
    }
}

impl State {
    /// Whether a claim's allocation is client-terminal (including lost) or was garbage collected.
    pub fn is_claim_terminal(&self, claim: &StoredClaim) -> bool {
        self.allocation(claim.alloc_id).is_none_or(|allocation| allocation.client_status.is_terminal())
    }

    /// The next step in the release of a claim.
    pub fn next_release_action(&self, volume: &StoredCsiVolume, claim: &StoredClaim, now: Time) -> ReleaseAction {
        // A detach removes the volume from the whole node, so only the node's last claim triggers it.
        let other_claims =
            || volume.claims.iter().filter(|other| other.node_id == claim.node_id && other.alloc_id != claim.alloc_id);
        match claim.phase {
            ClaimPhase::NodeDetached if claim.controller_publish && other_claims().next().is_none() => {
                ReleaseAction::DetachController
            }
            ClaimPhase::NodeDetached => ReleaseAction::Commit(ReleaseStep::Free),
            _ if !self.is_claim_terminal(claim) => ReleaseAction::Keep,
            ClaimPhase::Taken => ReleaseAction::Commit(ReleaseStep::Begin),
            ClaimPhase::Unpublishing => match self.node(claim.node_id) {
                Some(node) if node.status == NodeStatus::Ready => ReleaseAction::UnpublishNode,
                node => {
                    let status_changed_at =
                        Time(node.map_or(0, |node| node.status_updated_at.saturating_mul(1_000_000_000)));
                    let can_detach =
                        claim.controller_publish && other_claims().all(|other| self.is_claim_terminal(other));
                    fencing_action(volume, claim, can_detach, Time(claim.release_time.0.max(status_changed_at.0)), now)
                }
            },
        }
    }
}

/// The action for a claim whose node has been unreachable since `since`. The node may only be partitioned, and its
/// tasks may still write.
fn fencing_action(
    volume: &StoredCsiVolume,
    claim: &StoredClaim,
    can_detach: bool,
    since: Time,
    now: Time,
) -> ReleaseAction {
    let mut modes = volume.volume.requested_capabilities.iter().map(|capability| capability.access_mode.as_str());
    let is_safe_to_share = claim.read_only || modes.all(|mode| mode == MULTI_WRITER || is_reader_only(mode));
    let free = ReleaseAction::Commit(ReleaseStep::Free);
    let force_after = Some(volume.volume.force_detach_after).filter(|delay| delay.as_nanos() > 0);
    let fencing = match (can_detach, is_safe_to_share) {
        (true, _) => Some((UNREACHABLE_DETACH_DELAY, ReleaseAction::DetachController)),
        (false, true) => Some((UNREACHABLE_DETACH_DELAY, free)),
        (false, false) => None,
    };
    let (delay, action) = match (force_after, fencing) {
        // A volume with `force_detach_after` is detached first where possible, and freed regardless once that has
        // failed.
        (Some(delay), _) if can_detach && claim.error.is_empty() => {
            (Duration(delay.as_nanos().min(UNREACHABLE_DETACH_DELAY.as_nanos())), ReleaseAction::DetachController)
        }
        (Some(delay), Some(fencing)) if now.since(since).as_nanos() < delay.as_nanos() => {
            if fencing.0.as_nanos() < delay.as_nanos() { fencing } else { (delay, free) }
        }
        (Some(delay), _) => (delay, free),
        (None, Some(fencing)) => fencing,
        (None, None) => return ReleaseAction::WaitForOperator,
    };
    let deadline = since.plus(delay);
    if now.0 >= deadline.0 { action } else { ReleaseAction::WaitUntil(deadline) }
}
