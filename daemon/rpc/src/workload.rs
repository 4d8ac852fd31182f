//! The messages that nodes send on behalf of their tasks: subscriptions to data, and volume claims.

use std::collections::BTreeMap;

use nomadd_model::{
    AllocationId, Bytes, CSIVolume, DataKey, HostVolume, NodeId, Text, VolumeError, VolumeOperation, VolumeOutcome,
    VolumeUsage, noun,
};

use crate::message::NodeSecret;

noun! {
    /// A node subscribes to one key.
    pub struct NodeWatchRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub key: DataKey = "Key",
    }

    /// A node claims a volume for one of its allocations. Repeating it is harmless.
    pub struct VolumeClaimRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub alloc_id: AllocationId = "AllocID",
        /// The label of the group's `volume` block; the server reads the rest from the job.
        pub label: Text = "Label",
    }

    /// The claim was granted, unless `error` is set.
    pub struct VolumeClaimResponse {
        /// If it is retryable the node waits, shows the message, and asks again; otherwise the allocation fails.
        pub error: Option<VolumeError> = "Error",
        /// The CSI volume, with its secrets.
        pub volume: Option<CSIVolume> = "Volume",
        pub usage: VolumeUsage = "Usage",
        pub publish_context: BTreeMap<String, String> = "PublishContext",
        /// The host volume that a `create` block made.
        pub host_volume: Option<HostVolume> = "HostVolume",
    }

    /// A node confirms that an allocation's CSI volume is no longer published on it.
    pub struct VolumeReleaseRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub alloc_id: AllocationId = "AllocID",
        pub namespace: Text = "Namespace",
        pub volume_id: Text = "VolumeID",
    }

    /// A server asks the one that holds a node's control stream to have the node run an operation.
    pub struct VolumeRelayRequest {
        pub node_id: NodeId = "NodeID",
        pub operation: Option<VolumeOperation> = "Operation",
    }

    /// What the node answered.
    pub struct VolumeRelayResponse {
        pub outcome: VolumeOutcome = "Outcome",
        pub error: Option<VolumeError> = "Error",
    }

    /// A node's answer to `NodeOrder::Volume`.
    pub struct NodeVolumeResult {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        /// The 16 bytes of the order's id.
        pub order: Bytes = "Order",
        pub outcome: VolumeOutcome = "Outcome",
        pub error: Option<VolumeError> = "Error",
    }
}
