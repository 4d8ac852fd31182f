//! Requested and allocated resources: CPU in MHz, memory and disk in MB, networks, ports and devices.

use crate::api_struct;
use crate::group::Affinity;
use crate::small_map::SmallMap;
use crate::spec::{CNIConfig, Constraint, DNSConfig, NUMAResource, TaskLifecycle};
use crate::value::SharedStr;

/// The highest port number.
pub const MAX_PORT: i64 = 65_535;
/// The CNI plugins that `bridge` mode needs. Nodes report their versions, and jobs get implied constraints on them.
pub const BRIDGE_PLUGINS: [&str; 5] = ["bridge", "firewall", "host-local", "loopback", "portmap"];

api_struct! {
    /// The resources of a task: CPU in MHz, memory in MB.
    pub struct Resources {
        pub cpu: i64 = "CPU",
        pub cores: i64 = "Cores",
        pub devices: Vec<RequestedDevice> = "Devices",
        pub disk_mb: i64 = "DiskMB",
        pub iops: i64 = "IOPS",
        pub memory_mb: i64 = "MemoryMB",
        pub memory_max_mb: i64 = "MemoryMaxMB",
        pub numa: Option<NUMAResource> = "NUMA",
        pub networks: Vec<NetworkResource> = "Networks",
        pub secrets_mb: i64 = "SecretsMB",
    }

    /// A device request.
    pub struct RequestedDevice {
        pub affinities: Vec<Affinity> = "Affinities",
        pub constraints: Vec<Constraint> = "Constraints",
        pub count: u64 = "Count",
        pub name: String = "Name",
    }

    /// A requested or allocated network of a group or task.
    pub struct NetworkResource {
        pub cidr: String = "CIDR" [omit_empty],
        pub cni: Option<CNIConfig> = "CNI" [omit_empty],
        pub dns: Option<DNSConfig> = "DNS" [omit_empty],
        pub device: String = "Device" [omit_empty],
        pub dynamic_ports: Vec<Port> = "DynamicPorts" [omit_empty],
        pub hostname: String = "Hostname" [omit_empty],
        pub ip: String = "IP" [omit_empty],
        pub mbits: i64 = "MBits" [omit_empty],
        pub mode: String = "Mode" [omit_empty],
        pub reserved_ports: Vec<Port> = "ReservedPorts" [omit_empty],
    }

    /// A requested port.
    pub struct Port {
        pub host_network: String = "HostNetwork" [omit_empty],
        pub ignore_collision: bool = "IgnoreCollision" [omit_empty],
        pub label: String = "Label" [omit_empty],
        pub to: i64 = "To" [omit_empty],
        pub value: i64 = "Value" [omit_empty],
    }

    /// The resources that an allocation holds on its node.
    pub struct AllocatedResources {
        pub shared: AllocatedSharedResources = "Shared",
        pub task_lifecycles: SmallMap<SharedStr, Option<TaskLifecycle>> = "TaskLifecycles",
        pub tasks: SmallMap<SharedStr, AllocatedTaskResources> = "Tasks",
    }

    /// The resources of one task.
    pub struct AllocatedTaskResources {
        pub cpu: AllocatedCpuResources = "Cpu",
        pub devices: Vec<AllocatedDeviceResource> = "Devices",
        pub memory: AllocatedMemoryResources = "Memory",
        pub networks: Vec<NetworkResource> = "Networks",
    }

    /// The resources that an allocation's tasks share.
    pub struct AllocatedSharedResources {
        pub disk_mb: i64 = "DiskMB",
        pub networks: Vec<NetworkResource> = "Networks",
        pub ports: Vec<PortMapping> = "Ports",
    }

    /// An assigned port.
    pub struct PortMapping {
        pub host_ip: SharedStr = "HostIP",
        pub label: SharedStr = "Label",
        pub to: i64 = "To" [omit_empty],
        pub value: i64 = "Value",
    }

    /// CPU in MHz, and reserved cores.
    pub struct AllocatedCpuResources {
        pub cpu_shares: i64 = "CpuShares",
        pub reserved_cores: Vec<u16> = "ReservedCores",
    }

    /// Memory in MB: the reservation, and the limit (0 means equal to the reservation, -1 means none).
    pub struct AllocatedMemoryResources {
        pub memory_mb: i64 = "MemoryMB",
        pub memory_max_mb: i64 = "MemoryMaxMB",
    }

    /// Assigned device instances.
    pub struct AllocatedDeviceResource {
        pub device_ids: Vec<String> = "DeviceIDs",
        pub name: String = "Name",
        pub kind: String = "Type",
        pub vendor: String = "Vendor",
    }
}
