//! The messages of the Container Storage Interface, package `csi.v1`, as far as nomadd uses them.
//!
//! Messages with the same encoding share one type, and a `oneof` is declared as optional fields, which has the same
//! encoding.

use std::collections::BTreeMap;

/// A protobuf `map<string, string>`.
pub type StringMap = BTreeMap<String, String>;

/// Declares messages as `TAG field: Type [encoding]`. `Debug` shows no field, because secrets and mount flags are among
/// them.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($tag:tt $field:ident: $type:ty [$($encoding:tt)*],)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        #[prost(skip_debug)]
        pub struct $name {$(
            #[doc = concat!("Field ", $tag, ".")]
            #[prost($($encoding)*, tag = $tag)]
            pub $field: $type,
        )*}

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

messages! {
    /// A request or response without fields.
    Empty {}
    /// The response of `GetPluginInfo`.
    PluginInfo {
        1 name: String [string],
        2 vendor_version: String [string],
    }
    /// The response of `GetPluginCapabilities`.
    PluginCapabilities {
        1 capabilities: Vec<PluginCapability> [message, repeated],
    }
    /// One capability of a plugin; exactly one field is set.
    PluginCapability {
        1 service: Option<EnumValue> [message, optional],
        2 volume_expansion: Option<EnumValue> [message, optional],
    }
    /// A message that wraps the number of one enumeration value.
    EnumValue {
        1 value: i32 [int32],
    }
    /// The response of `ControllerGetCapabilities` and `NodeGetCapabilities`.
    ServiceCapabilities {
        1 capabilities: Vec<ServiceCapability> [message, repeated],
    }
    /// One capability of the controller or node service.
    ServiceCapability {
        1 rpc: Option<EnumValue> [message, optional],
    }
    /// The response of `Probe`; an absent `ready` means true.
    ProbeResponse {
        1 ready: Option<bool> [message, optional],
    }
    /// The response of `NodeGetInfo`.
    NodeInfo {
        1 node_id: String [string],
        2 max_volumes_per_node: i64 [int64],
        3 accessible_topology: Option<Topology> [message, optional],
    }
    /// A topological domain, such as a zone or rack, from which a volume is accessible.
    Topology {
        1 segments: StringMap [btree_map = "string, string"],
    }
    /// The required and preferred topologies of a new volume.
    TopologyRequirement {
        1 requisite: Vec<Topology> [message, repeated],
        2 preferred: Vec<Topology> [message, repeated],
    }
    /// The bounds of a volume's size; zero means no bound.
    CapacityRange {
        1 required_bytes: i64 [int64],
        2 limit_bytes: i64 [int64],
    }
    /// How a volume is used; exactly one of `block` and `mount` is set.
    VolumeCapability {
        1 block: Option<Empty> [message, optional],
        2 mount: Option<MountVolume> [message, optional],
        3 access_mode: Option<EnumValue> [message, optional],
    }
    /// The options of a volume with a file system.
    MountVolume {
        1 fs_type: String [string],
        2 mount_flags: Vec<String> [string, repeated],
    }
    /// The source of a new volume's content; exactly one field is set.
    ContentSource {
        1 snapshot: Option<SourceId> [message, optional],
        2 volume: Option<SourceId> [message, optional],
    }
    /// The ID of a snapshot or volume.
    SourceId {
        1 id: String [string],
    }
    /// A volume as the storage provider knows it.
    Volume {
        1 capacity_bytes: i64 [int64],
        2 volume_id: String [string],
        3 volume_context: StringMap [btree_map = "string, string"],
        4 content_source: Option<ContentSource> [message, optional],
        5 accessible_topology: Vec<Topology> [message, repeated],
    }
    /// The request of `CreateVolume`.
    CreateVolumeRequest {
        1 name: String [string],
        2 capacity_range: Option<CapacityRange> [message, optional],
        3 volume_capabilities: Vec<VolumeCapability> [message, repeated],
        4 parameters: StringMap [btree_map = "string, string"],
        5 secrets: StringMap [btree_map = "string, string"],
        6 volume_content_source: Option<ContentSource> [message, optional],
        7 accessibility_requirements: Option<TopologyRequirement> [message, optional],
    }
    /// The response of `CreateVolume`.
    CreateVolumeResponse {
        1 volume: Option<Volume> [message, optional],
    }
    /// The request of `DeleteVolume` and `DeleteSnapshot`.
    DeleteRequest {
        1 id: String [string],
        2 secrets: StringMap [btree_map = "string, string"],
    }
    /// The request of `ControllerPublishVolume`.
    ControllerPublishRequest {
        1 volume_id: String [string],
        2 node_id: String [string],
        3 volume_capability: Option<VolumeCapability> [message, optional],
        4 readonly: bool [bool],
        5 secrets: StringMap [btree_map = "string, string"],
        6 volume_context: StringMap [btree_map = "string, string"],
    }
    /// The response of `ControllerPublishVolume`.
    ControllerPublishResponse {
        1 publish_context: StringMap [btree_map = "string, string"],
    }
    /// The request of `ControllerUnpublishVolume`.
    ControllerUnpublishRequest {
        1 volume_id: String [string],
        2 node_id: String [string],
        3 secrets: StringMap [btree_map = "string, string"],
    }
    /// The request of `ValidateVolumeCapabilities`.
    ValidateRequest {
        1 volume_id: String [string],
        2 volume_context: StringMap [btree_map = "string, string"],
        3 volume_capabilities: Vec<VolumeCapability> [message, repeated],
        4 parameters: StringMap [btree_map = "string, string"],
        5 secrets: StringMap [btree_map = "string, string"],
    }
    /// The response of `ValidateVolumeCapabilities`.
    ValidateResponse {
        1 confirmed: Option<Confirmed> [message, optional],
        2 message: String [string],
    }
    /// The capabilities that a plugin has validated.
    Confirmed {
        1 volume_context: StringMap [btree_map = "string, string"],
        2 volume_capabilities: Vec<VolumeCapability> [message, repeated],
        3 parameters: StringMap [btree_map = "string, string"],
    }
    /// The request of `ListVolumes`.
    ListVolumesRequest {
        1 max_entries: i32 [int32],
        2 starting_token: String [string],
    }
    /// The response of `ListVolumes`.
    ListVolumesResponse {
        1 entries: Vec<VolumeEntry> [message, repeated],
        2 next_token: String [string],
    }
    /// A volume in a list.
    VolumeEntry {
        1 volume: Option<Volume> [message, optional],
        2 status: Option<VolumeStatus> [message, optional],
    }
    /// The nodes to which a volume is attached.
    VolumeStatus {
        1 published_node_ids: Vec<String> [string, repeated],
    }
    /// A point in time, counted from the Unix epoch.
    Timestamp {
        1 seconds: i64 [int64],
        2 nanos: i32 [int32],
    }
    /// A snapshot as the storage provider knows it.
    Snapshot {
        1 size_bytes: i64 [int64],
        2 snapshot_id: String [string],
        3 source_volume_id: String [string],
        4 creation_time: Option<Timestamp> [message, optional],
        5 ready_to_use: bool [bool],
    }
    /// The request of `CreateSnapshot`.
    CreateSnapshotRequest {
        1 source_volume_id: String [string],
        2 name: String [string],
        3 secrets: StringMap [btree_map = "string, string"],
        4 parameters: StringMap [btree_map = "string, string"],
    }
    /// The response of `CreateSnapshot`, and a snapshot in a list.
    SnapshotEntry {
        1 snapshot: Option<Snapshot> [message, optional],
    }
    /// The request of `ListSnapshots`.
    ListSnapshotsRequest {
        1 max_entries: i32 [int32],
        2 starting_token: String [string],
        3 source_volume_id: String [string],
        4 snapshot_id: String [string],
        5 secrets: StringMap [btree_map = "string, string"],
    }
    /// The response of `ListSnapshots`.
    ListSnapshotsResponse {
        1 entries: Vec<SnapshotEntry> [message, repeated],
        2 next_token: String [string],
    }
    /// The request of `ControllerExpandVolume`.
    ControllerExpandRequest {
        1 volume_id: String [string],
        2 capacity_range: Option<CapacityRange> [message, optional],
        3 secrets: StringMap [btree_map = "string, string"],
        4 volume_capability: Option<VolumeCapability> [message, optional],
    }
    /// The response of `ControllerExpandVolume`, and of `NodeExpandVolume`, which has only the capacity.
    ExpandResponse {
        1 capacity_bytes: i64 [int64],
        2 node_expansion_required: bool [bool],
    }
    /// The request of `NodeStageVolume`.
    NodeStageRequest {
        1 volume_id: String [string],
        2 publish_context: StringMap [btree_map = "string, string"],
        3 staging_target_path: String [string],
        4 volume_capability: Option<VolumeCapability> [message, optional],
        5 secrets: StringMap [btree_map = "string, string"],
        6 volume_context: StringMap [btree_map = "string, string"],
    }
    /// The request of `NodePublishVolume`.
    NodePublishRequest {
        1 volume_id: String [string],
        2 publish_context: StringMap [btree_map = "string, string"],
        3 staging_target_path: String [string],
        4 target_path: String [string],
        5 volume_capability: Option<VolumeCapability> [message, optional],
        6 readonly: bool [bool],
        7 secrets: StringMap [btree_map = "string, string"],
        8 volume_context: StringMap [btree_map = "string, string"],
    }
    /// The request of `NodeUnpublishVolume` and `NodeUnstageVolume`.
    NodeUnmountRequest {
        1 volume_id: String [string],
        2 path: String [string],
    }
    /// The request of `NodeExpandVolume`.
    NodeExpandRequest {
        1 volume_id: String [string],
        2 volume_path: String [string],
        3 capacity_range: Option<CapacityRange> [message, optional],
        4 staging_target_path: String [string],
        5 volume_capability: Option<VolumeCapability> [message, optional],
        6 secrets: StringMap [btree_map = "string, string"],
    }
}

/// The values of `PluginCapability.Service.Type`.
pub mod plugin_service {
    pub const CONTROLLER_SERVICE: i32 = 1;
    pub const VOLUME_ACCESSIBILITY_CONSTRAINTS: i32 = 2;
}

/// The values of `ControllerServiceCapability.RPC.Type`.
pub mod controller_rpc {
    pub const CREATE_DELETE_VOLUME: i32 = 1;
    pub const PUBLISH_UNPUBLISH_VOLUME: i32 = 2;
    pub const LIST_VOLUMES: i32 = 3;
    pub const GET_CAPACITY: i32 = 4;
    pub const CREATE_DELETE_SNAPSHOT: i32 = 5;
    pub const LIST_SNAPSHOTS: i32 = 6;
    pub const CLONE_VOLUME: i32 = 7;
    pub const PUBLISH_READONLY: i32 = 8;
    pub const EXPAND_VOLUME: i32 = 9;
    pub const LIST_VOLUMES_PUBLISHED_NODES: i32 = 10;
    pub const VOLUME_CONDITION: i32 = 11;
    pub const GET_VOLUME: i32 = 12;
}

/// The values of `NodeServiceCapability.RPC.Type`.
pub mod node_rpc {
    pub const STAGE_UNSTAGE_VOLUME: i32 = 1;
    pub const GET_VOLUME_STATS: i32 = 2;
    pub const EXPAND_VOLUME: i32 = 3;
    pub const VOLUME_CONDITION: i32 = 4;
}

/// The values of `VolumeCapability.AccessMode.Mode`.
pub mod access_mode {
    pub const SINGLE_NODE_WRITER: i32 = 1;
    pub const SINGLE_NODE_READER_ONLY: i32 = 2;
    pub const MULTI_NODE_READER_ONLY: i32 = 3;
    pub const MULTI_NODE_SINGLE_WRITER: i32 = 4;
    pub const MULTI_NODE_MULTI_WRITER: i32 = 5;
    pub const SINGLE_NODE_SINGLE_WRITER: i32 = 6;
    pub const SINGLE_NODE_MULTI_WRITER: i32 = 7;
}

impl ServiceCapabilities {
    /// Whether the service has declared this capability.
    pub fn has(&self, rpc: i32) -> bool {
        self.capabilities.iter().filter_map(|capability| capability.rpc.as_ref()).any(|kind| kind.value == rpc)
    }
}

impl PluginCapabilities {
    /// Whether the plugin has declared this service.
    pub fn has(&self, service: i32) -> bool {
        self.capabilities.iter().filter_map(|capability| capability.service.as_ref()).any(|kind| kind.value == service)
    }
}
