//! The operations that servers request from a node's CSI and host volume plugins.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CSISnapshot, CSIVolume, CSIVolumeExternalStub, HostVolume};
use crate::api_struct;
use crate::field::Field;
use crate::node::CSITopology;
use crate::spec::CSIMountOptions;
use crate::value::AllocationId;
use crate::variable::SecretMap;

api_struct! {
    /// How an allocation uses a CSI volume.
    pub struct VolumeUsage {
        pub access_mode: String = "AccessMode",
        pub attachment_mode: String = "AttachmentMode",
        pub read_only: bool = "ReadOnly",
        /// The volume's mount options, overridden by those that the job sets.
        pub mount_options: Option<CSIMountOptions> = "MountOptions",
    }

    /// The result of an operation. Each variant of [`VolumeOperation`] names the fields that it fills.
    pub struct VolumeOutcome {
        pub external_id: String = "ExternalID",
        pub capacity: i64 = "Capacity",
        pub context: BTreeMap<String, String> = "Context",
        pub topologies: Vec<CSITopology> = "Topologies",
        pub node_expansion_required: bool = "NodeExpansionRequired",
        pub snapshots: Vec<CSISnapshot> = "Snapshots",
        pub volumes: Vec<CSIVolumeExternalStub> = "Volumes",
        pub next_token: String = "NextToken",
        pub host_path: String = "HostPath",
    }

    /// The error of a failed operation.
    pub struct VolumeError {
        pub message: String = "Message",
        /// Whether the same operation may succeed later: the plugin is unreachable, busy, or not ready.
        pub retryable: bool = "Retryable",
    }
}

/// An idempotent call to a plugin. A `CSIVolume` in it carries its secrets in plaintext.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum VolumeOperation {
    /// `ValidateVolumeCapabilities`.
    Validate { volume: CSIVolume },
    /// `CreateVolume`; fills `external_id`, `capacity`, `context` and `topologies`.
    Create { volume: CSIVolume },
    /// `DeleteVolume`.
    Delete { volume: CSIVolume },
    /// `ControllerExpandVolume` to the requested capacity; fills `capacity` and `node_expansion_required`.
    Expand { volume: CSIVolume },
    /// `ControllerPublishVolume`; fills `context` with the publish context.
    Attach { volume: CSIVolume, external_node_id: String, usage: VolumeUsage },
    /// `ControllerUnpublishVolume`.
    Detach { volume: CSIVolume, external_node_id: String },
    /// `NodeExpandVolume` where the allocation has the volume published.
    NodeExpand { volume: CSIVolume, alloc_id: AllocationId, usage: VolumeUsage },
    /// `NodeUnpublishVolume` and, for the last user, `NodeUnstageVolume`. Rejected while the allocation's tasks run.
    NodeUnpublish { volume: CSIVolume, alloc_id: AllocationId, usage: VolumeUsage },
    /// `CreateSnapshot`; fills `snapshots` with one entry.
    CreateSnapshot { snapshot: CSISnapshot },
    /// `DeleteSnapshot`.
    DeleteSnapshot { snapshot: CSISnapshot },
    /// `ListSnapshots`; fills `snapshots` and `next_token`.
    ListSnapshots { plugin_id: String, secrets: SecretMap, per_page: i32, next_token: String },
    /// `ListVolumes`; fills `volumes` and `next_token`.
    ListVolumes { plugin_id: String, per_page: i32, next_token: String },
    /// Runs a host volume plugin's `create` and advertises the volume in the node's `HostVolumes`; fills `host_path`
    /// and `capacity`.
    HostCreate { volume: HostVolume },
    /// Advertises an existing directory as a host volume.
    HostRegister { volume: HostVolume },
    /// Runs the plugin's `delete`, if the volume has one, and stops advertising the volume.
    HostDelete { volume: HostVolume },
}

impl Field for VolumeOperation {
    fn is_zero(&self) -> bool {
        false
    }
}

impl std::fmt::Display for VolumeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for VolumeError {}
