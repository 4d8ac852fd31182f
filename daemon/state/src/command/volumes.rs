//! Raft commands about CSI volumes, dynamic host volumes, and the claims on them. A sticky claim binds a task group to
//! the host volume that it was placed on.

use nomadd_model::{AllocationId, CSIVolume, HostVolume, SharedStr, api_struct, string_enum};

use crate::ciphertext::Ciphertext;

string_enum! {
    /// Progress in the release of a CSI claim.
    pub enum ReleaseStep {
        /// A call to the plugin failed. Only the error is recorded.
        #[default] Failed = "failed",
        /// The allocation is terminal, so the release starts.
        Begin = "begin",
        /// The node has confirmed that the volume is no longer published for the allocation.
        NodeUnpublished = "node-unpublished",
        /// The controller has detached the volume from the node.
        ControllerDetached = "controller-detached",
        /// Nothing is left to undo, or the volume allows a release without confirmation.
        Free = "free",
        /// An operator frees the claim of a terminal allocation without any confirmation.
        Force = "force",
    }
}

api_struct! {
    /// Registers a CSI volume or updates it.
    pub struct CsiVolumeUpsert {
        /// Its `secrets` must be empty, since commands are stored in the Raft log.
        pub volume: CSIVolume = "Volume",
        pub secrets: Option<Ciphertext> = "Secrets",
        /// The modify index that the volume must have; 0 means that it must not exist.
        pub check_index: Option<u64> = "CheckIndex",
    }

    /// Marks an unclaimed volume so that it accepts no claims while its plugin deletes it, or removes that mark.
    pub struct CsiVolumeDeleting {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
        pub deleting: bool = "Deleting",
    }

    /// Removes a volume from the state.
    pub struct CsiVolumeDeregister {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
        /// Drops the claims of terminal allocations.
        pub force: bool = "Force",
    }

    /// Claims a volume for an allocation. Repeating it changes nothing.
    pub struct CsiClaimTake {
        pub namespace: SharedStr = "Namespace",
        pub volume_id: SharedStr = "VolumeID",
        pub alloc_id: AllocationId = "AllocID",
        /// Empty modes default to the first matching capability of the volume.
        pub access_mode: String = "AccessMode",
        pub attachment_mode: String = "AttachmentMode",
        pub read_only: bool = "ReadOnly",
    }

    /// Records a step in the release of a claim. It succeeds if the claim is already gone.
    pub struct CsiClaimRelease {
        pub namespace: SharedStr = "Namespace",
        pub volume_id: SharedStr = "VolumeID",
        pub alloc_id: AllocationId = "AllocID",
        /// The create index of the claim, so that a late step cannot release a newer claim of the same allocation.
        pub claim_index: Option<u64> = "ClaimIndex",
        pub step: ReleaseStep = "Step",
        pub error: SharedStr = "Error",
    }

    /// Registers a dynamic host volume or updates it.
    pub struct HostVolumeUpsert {
        pub volume: HostVolume = "Volume",
        pub check_index: Option<u64> = "CheckIndex",
    }

    /// Marks an unused host volume so that nothing is placed on it while its plugin deletes it, or removes that mark.
    pub struct HostVolumeDeleting {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
        pub deleting: bool = "Deleting",
    }

    /// Removes an unused host volume and its sticky claims.
    pub struct HostVolumeDelete {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
    }

    /// Unbinds a group from a sticky host volume.
    pub struct StickyClaimDelete {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
    }
}
