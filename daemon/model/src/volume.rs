//! Host and CSI volumes.

mod operation;
mod request;

use std::collections::BTreeMap;

pub use operation::*;
pub use request::*;

use crate::api_struct;
use crate::node::{CSIInfo, CSITopology};
use crate::spec::{CSIMountOptions, Constraint};
use crate::stub::AllocationListStub;
use crate::value::{Duration, Time};
use crate::variable::SecretMap;

api_struct! {
    /// A host volume.
    pub struct HostVolume {
        pub allocations: Vec<AllocationListStub> = "Allocations" [omit_empty],
        pub capacity_bytes: i64 = "CapacityBytes",
        pub constraints: Vec<Constraint> = "Constraints" [omit_empty],
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub host_path: String = "HostPath",
        pub id: String = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub name: String = "Name",
        pub namespace: String = "Namespace",
        pub node_id: String = "NodeID",
        pub node_pool: String = "NodePool",
        pub parameters: BTreeMap<String, String> = "Parameters" [omit_empty],
        pub plugin_id: String = "PluginID",
        pub requested_capabilities: Vec<HostVolumeCapability> = "RequestedCapabilities",
        pub requested_capacity_max_bytes: i64 = "RequestedCapacityMaxBytes",
        pub requested_capacity_min_bytes: i64 = "RequestedCapacityMinBytes",
        pub state: String = "State",
    }

    /// An access mode and attachment mode of a host volume.
    pub struct HostVolumeCapability {
        pub access_mode: String = "AccessMode",
        pub attachment_mode: String = "AttachmentMode",
    }

    /// A host volume in a list.
    pub struct HostVolumeStub {
        pub capacity_bytes: i64 = "CapacityBytes",
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub id: String = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub name: String = "Name",
        pub namespace: String = "Namespace",
        pub node_id: String = "NodeID",
        pub node_pool: String = "NodePool",
        pub plugin_id: String = "PluginID",
        pub state: String = "State",
    }

    /// A CSI volume.
    pub struct CSIVolume {
        pub access_mode: String = "AccessMode",
        pub allocations: Vec<AllocationListStub> = "Allocations",
        pub attachment_mode: String = "AttachmentMode",
        pub capacity: i64 = "Capacity",
        /// Not in Nomad: every claim, with how far releasing it has progressed.
        pub claims: Vec<CSIClaimStatus> = "Claims" [omit_empty],
        pub clone_id: String = "CloneID",
        pub context: BTreeMap<String, String> = "Context",
        pub controller_required: bool = "ControllerRequired",
        pub controllers_expected: i64 = "ControllersExpected",
        pub controllers_healthy: i64 = "ControllersHealthy",
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub external_id: String = "ExternalID",
        /// Not in Nomad: how long after its node went down a claim is released without the node confirming the unmount;
        /// 0 means never.
        pub force_detach_after: Duration = "ForceDetachAfter" [omit_empty],
        pub id: String = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub mount_options: Option<CSIMountOptions> = "MountOptions",
        pub name: String = "Name",
        pub namespace: String = "Namespace",
        pub nodes_expected: i64 = "NodesExpected",
        pub nodes_healthy: i64 = "NodesHealthy",
        pub parameters: BTreeMap<String, String> = "Parameters",
        pub plugin_id: String = "PluginID",
        pub provider: String = "Provider",
        pub provider_version: String = "ProviderVersion",
        /// The keys are allocation IDs; the values are `null`, as in Nomad.
        pub read_allocs: BTreeMap<String, Option<AllocationListStub>> = "ReadAllocs" [never_null],
        pub requested_capabilities: Vec<CSIVolumeCapability> = "RequestedCapabilities",
        pub requested_capacity_max: i64 = "RequestedCapacityMax",
        pub requested_capacity_min: i64 = "RequestedCapacityMin",
        pub requested_topologies: Option<CSITopologyRequest> = "RequestedTopologies",
        pub resource_exhausted: Time = "ResourceExhausted",
        pub schedulable: bool = "Schedulable",
        /// Always empty when stored and in API responses.
        pub secrets: SecretMap = "Secrets",
        pub snapshot_id: String = "SnapshotID",
        pub topologies: Vec<CSITopology> = "Topologies",
        pub write_allocs: BTreeMap<String, Option<AllocationListStub>> = "WriteAllocs" [never_null],
    }

    /// An access mode and attachment mode of a CSI volume.
    pub struct CSIVolumeCapability {
        pub access_mode: String = "AccessMode",
        pub attachment_mode: String = "AttachmentMode",
    }

    /// The required and preferred topologies of a volume.
    pub struct CSITopologyRequest {
        pub preferred: Vec<CSITopology> = "Preferred",
        pub required: Vec<CSITopology> = "Required",
    }

    /// A CSI volume in a list.
    pub struct CSIVolumeListStub {
        pub access_mode: String = "AccessMode",
        pub attachment_mode: String = "AttachmentMode",
        pub controller_required: bool = "ControllerRequired",
        pub controllers_expected: i64 = "ControllersExpected",
        pub controllers_healthy: i64 = "ControllersHealthy",
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub current_readers: i64 = "CurrentReaders",
        pub current_writers: i64 = "CurrentWriters",
        pub external_id: String = "ExternalID",
        pub id: String = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub name: String = "Name",
        pub namespace: String = "Namespace",
        pub nodes_expected: i64 = "NodesExpected",
        pub nodes_healthy: i64 = "NodesHealthy",
        pub plugin_id: String = "PluginID",
        pub provider: String = "Provider",
        pub resource_exhausted: Time = "ResourceExhausted",
        pub schedulable: bool = "Schedulable",
        pub topologies: Vec<CSITopology> = "Topologies",
    }

    /// A CSI plugin.
    pub struct CSIPlugin {
        pub allocations: Vec<AllocationListStub> = "Allocations",
        pub controller_required: bool = "ControllerRequired",
        pub controllers: BTreeMap<String, CSIInfo> = "Controllers",
        pub controllers_expected: i64 = "ControllersExpected",
        pub controllers_healthy: i64 = "ControllersHealthy",
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub id: String = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub nodes: BTreeMap<String, CSIInfo> = "Nodes",
        pub nodes_expected: i64 = "NodesExpected",
        pub nodes_healthy: i64 = "NodesHealthy",
        pub provider: String = "Provider",
        pub version: String = "Version",
    }

    /// A CSI plugin in a list.
    pub struct CSIPluginListStub {
        pub controller_required: bool = "ControllerRequired",
        pub controllers_expected: i64 = "ControllersExpected",
        pub controllers_healthy: i64 = "ControllersHealthy",
        pub create_index: u64 = "CreateIndex",
        pub id: String = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub nodes_expected: i64 = "NodesExpected",
        pub nodes_healthy: i64 = "NodesHealthy",
        pub provider: String = "Provider",
    }
}
