//! The messages that nodes send on behalf of their tasks: subscriptions to services and variables, workload identities,
//! the key/value store (KV) and volume claims.

use std::collections::BTreeMap;

use nomadd_model::{
    AllocationId, Bytes, CSIVolume, HostVolume, KvEntry, KvWrite, NodeId, Redacted, SharedStr, SubscriptionKey,
    VolumeError, VolumeOperation, VolumeOutcome, VolumeUsage, api_struct,
};

use crate::message::NodeSecret;

api_struct! {
    /// A node subscribes to one key.
    pub struct NodeWatchRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub key: SubscriptionKey = "Key",
    }

    /// A node asks for a signed identity of a live allocation that it runs.
    pub struct NodeIdentityRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub allocation: AllocationId = "AllocID",
        /// Empty for the identity of the group.
        pub task: SharedStr = "Task",
        /// `default`, the name of one of the task's identities, or `vault_CLUSTER`.
        pub name: String = "Name",
    }

    /// A signed workload identity.
    pub struct NodeIdentityResponse {
        pub jwt: Redacted<String> = "JWT",
    }

    /// An error that an agent passes on to its HTTP caller.
    pub struct CallError {
        pub status: u16 = "Status",
        pub message: String = "Message",
    }

    /// An agent reads KV for the holder of a token.
    pub struct KvReadRequest {
        pub token: Redacted<String> = "Token",
        pub key: SharedStr = "Key",
        /// The key is a prefix.
        pub recurse: bool = "Recurse",
    }

    /// The entries that the token may read. A response with an error is the last one.
    pub struct KvReadResponse {
        pub index: u64 = "Index",
        pub entries: Vec<KvEntry> = "Entries",
        pub error: Option<CallError> = "Error",
    }

    /// An agent writes KV for the holder of a token.
    pub struct KvWriteRequest {
        pub token: Redacted<String> = "Token",
        pub write: KvWrite = "Write",
    }

    /// The outcome of a KV write.
    pub struct KvWriteResponse {
        pub index: u64 = "Index",
        /// False if the check-and-set index did not match.
        pub applied: bool = "Applied",
        pub error: Option<CallError> = "Error",
    }

    /// A node claims a volume for one of its allocations. Repeating it is harmless.
    pub struct VolumeClaimRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub alloc_id: AllocationId = "AllocID",
        /// The label of the group's `volume` block; the server reads the rest from the job.
        pub label: SharedStr = "Label",
    }

    /// The claim was granted, unless `error` is set.
    pub struct VolumeClaimResponse {
        /// If it is retryable the node waits, shows the message, and asks again; otherwise the allocation fails.
        pub error: Option<VolumeError> = "Error",
        /// The CSI volume, with its secrets.
        pub volume: Option<CSIVolume> = "Volume",
        pub usage: VolumeUsage = "Usage",
        pub publish_context: BTreeMap<String, String> = "PublishContext",
        /// The host volume that was created for a `create` block.
        pub host_volume: Option<HostVolume> = "HostVolume",
    }

    /// A node confirms that an allocation's CSI volume is no longer published on it.
    pub struct VolumeReleaseRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub alloc_id: AllocationId = "AllocID",
        pub namespace: SharedStr = "Namespace",
        pub volume_id: SharedStr = "VolumeID",
    }

    /// A server asks the one that holds a node's control stream (the node's standing subscription to server requests)
    /// to have the node run a volume operation.
    pub struct VolumeRelayRequest {
        pub node_id: NodeId = "NodeID",
        pub operation: Option<VolumeOperation> = "Operation",
    }

    /// The node's result.
    pub struct VolumeRelayResponse {
        pub outcome: VolumeOutcome = "Outcome",
        pub error: Option<VolumeError> = "Error",
    }

    /// A node's response to `NodeControlMessage::Volume`.
    pub struct NodeVolumeResult {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        /// The 16 bytes of the request id.
        pub request_id: Bytes = "Order",
        pub outcome: VolumeOutcome = "Outcome",
        pub error: Option<VolumeError> = "Error",
    }
}
