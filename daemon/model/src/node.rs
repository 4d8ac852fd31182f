//! Nodes: the machines that run allocations, with their resources and status.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::api_struct;
use crate::enums::{Eligibility, NodeStatus};
use crate::resources::NetworkResource;
use crate::value::{Duration, NodeId, SharedStr, Time};

api_struct! {
    /// A machine that runs allocations.
    pub struct Node {
        pub attributes: BTreeMap<SharedStr, SharedStr> = "Attributes",
        pub csi_controller_plugins: BTreeMap<String, CSIInfo> = "CSIControllerPlugins" [never_null],
        pub csi_node_plugins: BTreeMap<String, CSIInfo> = "CSINodePlugins" [never_null],
        pub cgroup_parent: String = "CgroupParent",
        pub computed_class: SharedStr = "ComputedClass",
        pub create_index: u64 = "CreateIndex",
        pub datacenter: SharedStr = "Datacenter",
        pub drain: bool = "Drain",
        pub drain_strategy: Option<DrainStrategy> = "DrainStrategy",
        pub drivers: BTreeMap<String, DriverInfo> = "Drivers",
        pub events: Vec<Arc<NodeEvent>> = "Events",
        pub gc_volumes_on_node_gc: bool = "GCVolumesOnNodeGC",
        pub http_addr: String = "HTTPAddr",
        pub host_networks: BTreeMap<String, HostNetworkInfo> = "HostNetworks",
        pub host_volumes: BTreeMap<String, HostVolumeInfo> = "HostVolumes",
        pub id: NodeId = "ID",
        pub last_alloc_update_index: u64 = "LastAllocUpdateIndex",
        pub last_drain: Option<DrainMetadata> = "LastDrain",
        pub last_missed_heartbeat_index: u64 = "LastMissedHeartbeatIndex",
        pub links: BTreeMap<String, String> = "Links" [never_null],
        pub meta: BTreeMap<SharedStr, SharedStr> = "Meta" [never_null],
        pub modify_index: u64 = "ModifyIndex",
        pub name: SharedStr = "Name",
        pub node_class: SharedStr = "NodeClass",
        pub node_max_allocs: i64 = "NodeMaxAllocs",
        pub node_pool: SharedStr = "NodePool",
        pub node_resources: NodeResources = "NodeResources",
        pub reserved_resources: NodeReservedResources = "ReservedResources",
        pub scheduling_eligibility: Eligibility = "SchedulingEligibility",
        pub status: NodeStatus = "Status",
        pub status_description: String = "StatusDescription",
        pub status_updated_at: i64 = "StatusUpdatedAt",
        pub tls_enabled: bool = "TLSEnabled",
    }

    /// The fingerprint of a driver.
    pub struct DriverInfo {
        pub attributes: BTreeMap<String, String> = "Attributes" [never_null],
        pub detected: bool = "Detected",
        pub health_description: String = "HealthDescription",
        pub healthy: bool = "Healthy",
        pub update_time: Time = "UpdateTime",
    }

    /// A host directory that jobs may mount.
    pub struct HostVolumeInfo {
        pub id: String = "ID",
        pub name: String = "Name",
        pub path: String = "Path",
        pub read_only: bool = "ReadOnly",
    }

    /// A named network of the host.
    pub struct HostNetworkInfo {
        pub cidr: String = "CIDR",
        pub interface: String = "Interface",
        pub name: String = "Name",
        pub reserved_ports: String = "ReservedPorts",
    }

    /// The status and metadata of the last drain.
    pub struct DrainMetadata {
        pub accessor_id: String = "AccessorID",
        pub meta: BTreeMap<String, String> = "Meta" [never_null],
        pub started_at: Time = "StartedAt",
        pub status: String = "Status",
        pub updated_at: Time = "UpdatedAt",
    }

    /// The strategy of a drain in progress.
    pub struct DrainStrategy {
        pub deadline: Duration = "Deadline",
        pub force_deadline: Time = "ForceDeadline",
        pub ignore_system_jobs: bool = "IgnoreSystemJobs",
        pub started_at: Time = "StartedAt",
    }

    /// The parameters of a requested drain.
    pub struct DrainSpec {
        pub deadline: Duration = "Deadline",
        pub ignore_system_jobs: bool = "IgnoreSystemJobs",
    }

    /// An event in a node's history.
    pub struct NodeEvent {
        pub create_index: u64 = "CreateIndex",
        pub details: BTreeMap<String, String> = "Details",
        pub message: String = "Message",
        pub subsystem: String = "Subsystem",
        pub timestamp: Time = "Timestamp",
    }

    /// The total resources of a node.
    pub struct NodeResources {
        pub cpu: NodeCpuResources = "Cpu",
        pub devices: Vec<NodeDeviceResource> = "Devices",
        pub disk: NodeDiskResources = "Disk",
        pub max_dynamic_port: i64 = "MaxDynamicPort",
        pub memory: NodeMemoryResources = "Memory",
        pub min_dynamic_port: i64 = "MinDynamicPort",
        pub networks: Vec<NetworkResource> = "Networks",
        pub node_networks: Vec<NodeNetworkResource> = "NodeNetworks",
        pub processors: Option<Map<String, Value>> = "Processors",
    }

    /// CPU in MHz and cores.
    pub struct NodeCpuResources {
        pub cpu_shares: i64 = "CpuShares",
        pub reservable_cpu_cores: Vec<u16> = "ReservableCpuCores",
        pub total_cpu_cores: u64 = "TotalCpuCores",
    }

    /// Memory in MB.
    pub struct NodeMemoryResources {
        pub memory_mb: i64 = "MemoryMB",
    }

    /// Disk in MB.
    pub struct NodeDiskResources {
        pub disk_mb: i64 = "DiskMB",
    }

    /// A network device of a node.
    pub struct NodeNetworkResource {
        pub addresses: Vec<NodeNetworkAddress> = "Addresses",
        pub device: String = "Device",
        pub mac_address: String = "MacAddress",
        pub mode: String = "Mode",
        pub speed: i64 = "Speed",
    }

    /// An address of a network device. Ports are assigned per alias.
    pub struct NodeNetworkAddress {
        pub address: String = "Address",
        pub alias: String = "Alias",
        pub family: String = "Family",
        pub gateway: String = "Gateway",
        pub reserved_ports: String = "ReservedPorts",
    }

    /// The resources that a node reserves for itself.
    pub struct NodeReservedResources {
        pub cpu: NodeReservedCpuResources = "Cpu",
        pub disk: NodeReservedDiskResources = "Disk",
        pub memory: NodeReservedMemoryResources = "Memory",
        pub networks: NodeReservedNetworkResources = "Networks",
    }

    /// Reserved CPU in MHz and cores.
    pub struct NodeReservedCpuResources {
        pub cpu_shares: u64 = "CpuShares",
        pub reserved_cpu_cores: Vec<u16> = "ReservedCpuCores",
    }

    /// Reserved memory in MB.
    pub struct NodeReservedMemoryResources {
        pub memory_mb: u64 = "MemoryMB",
    }

    /// Reserved disk in MB.
    pub struct NodeReservedDiskResources {
        pub disk_mb: u64 = "DiskMB",
    }

    /// Reserved host ports, such as `22,80,8000-8100`.
    pub struct NodeReservedNetworkResources {
        pub reserved_host_ports: String = "ReservedHostPorts",
    }

    /// A group of identical devices.
    pub struct NodeDeviceResource {
        pub attributes: BTreeMap<String, Attribute> = "Attributes",
        pub instances: Vec<NodeDevice> = "Instances",
        pub name: String = "Name",
        pub kind: String = "Type",
        pub vendor: String = "Vendor",
    }

    /// One device.
    pub struct NodeDevice {
        pub health_description: String = "HealthDescription",
        pub healthy: bool = "Healthy",
        pub id: String = "ID",
        pub locality: Option<NodeDeviceLocality> = "Locality",
    }

    /// The location of a device.
    pub struct NodeDeviceLocality {
        pub pci_bus_id: String = "PciBusID",
    }

    /// A typed attribute of a device.
    pub struct Attribute {
        pub bool_val: Option<bool> = "Bool" [omit_empty],
        pub float_val: Option<f64> = "Float" [omit_empty],
        pub int_val: Option<i64> = "Int" [omit_empty],
        pub string_val: Option<String> = "String" [omit_empty],
        pub unit: String = "Unit",
    }

    /// A CSI plugin instance on a node.
    pub struct CSIInfo {
        pub alloc_id: String = "AllocID",
        pub controller_info: Option<CSIControllerInfo> = "ControllerInfo" [omit_empty],
        pub health_description: String = "HealthDescription",
        pub healthy: bool = "Healthy",
        pub node_info: Option<CSINodeInfo> = "NodeInfo" [omit_empty],
        pub plugin_id: String = "PluginID",
        pub provider: String = "Provider" [omit_empty],
        pub provider_version: String = "ProviderVersion" [omit_empty],
        pub requires_controller_plugin: bool = "RequiresControllerPlugin",
        pub requires_topologies: bool = "RequiresTopologies",
        pub update_time: Time = "UpdateTime",
    }

    /// The capabilities of a CSI node plugin.
    pub struct CSINodeInfo {
        pub accessible_topology: Option<CSITopology> = "AccessibleTopology",
        pub id: String = "ID",
        pub max_volumes: i64 = "MaxVolumes",
        pub requires_node_stage_volume: bool = "RequiresNodeStageVolume",
        pub supports_condition: bool = "SupportsCondition",
        pub supports_expand: bool = "SupportsExpand",
        pub supports_stats: bool = "SupportsStats",
    }

    /// The capabilities of a CSI controller.
    pub struct CSIControllerInfo {
        pub supports_attach_detach: bool = "SupportsAttachDetach",
        pub supports_clone: bool = "SupportsClone",
        pub supports_condition: bool = "SupportsCondition",
        pub supports_create_delete: bool = "SupportsCreateDelete",
        pub supports_create_delete_snapshot: bool = "SupportsCreateDeleteSnapshot",
        pub supports_expand: bool = "SupportsExpand",
        pub supports_get: bool = "SupportsGet",
        pub supports_get_capacity: bool = "SupportsGetCapacity",
        pub supports_list_snapshots: bool = "SupportsListSnapshots",
        pub supports_list_volumes: bool = "SupportsListVolumes",
        pub supports_list_volumes_attached_nodes: bool = "SupportsListVolumesAttachedNodes",
        pub supports_read_only_attach: bool = "SupportsReadOnlyAttach",
    }

    /// The topology segments from which a volume is accessible.
    pub struct CSITopology {
        pub segments: BTreeMap<String, String> = "Segments",
    }
}
