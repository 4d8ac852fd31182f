//! Resource accounting: an allocation's footprint (the resources that it holds), a node's capacity and usage, and the
//! fit check.
//!
//! The scheduler, the plan applier and `State::apply` share this arithmetic, so they cannot disagree. Usage is a
//! running total per node; nothing here reads more than one node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use nomadd_model::{AllocatedResources, AllocatedTaskResources, NetworkResource, Node, SharedStr, TaskGroup};

use crate::ports::PortRanges;

/// Identifies a device group: vendor, type and name.
pub type DeviceKey = (String, String, String);

/// The resources that one allocation holds: CPU in MHz, memory and disk in MB, and exclusive cores, ports and devices.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ComparableResources {
    /// MHz.
    pub cpu_shares: i64,
    /// MB that are guaranteed.
    pub memory_mb: i64,
    /// MB that may be used at most.
    pub memory_max_mb: i64,
    /// MB.
    pub disk_mb: i64,
    /// Reserved cores, ascending.
    pub cores: Vec<u16>,
    /// Host ports.
    pub ports: Vec<UsedPort>,
    /// Device instances.
    pub devices: Vec<(DeviceKey, String)>,
}

/// A host port on an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedPort {
    /// The address of the host; ports of different addresses do not collide.
    pub address: SharedStr,
    /// The port.
    pub port: u16,
    /// Whether the job sets `ignore_collision`.
    pub shared: bool,
}

impl ComparableResources {
    /// Computes the footprint of allocated resources. Prestart, main and poststop tasks do not run at the same time, so
    /// only the largest phase counts. Sidecars always count.
    pub fn from_resources(resources: &AllocatedResources) -> Self {
        // A negative amount would add capacity.
        let mut footprint = Self { disk_mb: resources.shared.disk_mb.max(0), ..Self::default() };
        let [mut sidecars, mut prestart, mut main, mut poststop] = [(0i64, 0i64, 0i64); 4];
        for (name, task) in &resources.tasks {
            let phase = match resources.task_lifecycles.get(name).and_then(Option::as_ref) {
                Some(lifecycle) if lifecycle.hook == "prestart" => {
                    if lifecycle.sidecar {
                        &mut sidecars
                    } else {
                        &mut prestart
                    }
                }
                Some(lifecycle) if lifecycle.hook == "poststop" => &mut poststop,
                _ => &mut main,
            };
            let maximum = if task.memory.memory_max_mb > 0 { task.memory.memory_max_mb } else { task.memory.memory_mb };
            phase.0 = phase.0.saturating_add(task.cpu.cpu_shares.max(0));
            phase.1 = phase.1.saturating_add(task.memory.memory_mb.max(0));
            phase.2 = phase.2.saturating_add(maximum.max(0));
            footprint.add_cores_ports_and_devices(task);
        }
        footprint.cpu_shares = prestart.0.max(main.0).max(poststop.0).saturating_add(sidecars.0);
        footprint.memory_mb = prestart.1.max(main.1).max(poststop.1).saturating_add(sidecars.1);
        footprint.memory_max_mb = prestart.2.max(main.2).max(poststop.2).saturating_add(sidecars.2);
        for port in &resources.shared.ports {
            footprint.add_port(&port.host_ip, port.value);
        }
        if resources.shared.ports.is_empty() {
            resources.shared.networks.iter().for_each(|network| footprint.add_network(network));
        }
        footprint.cores.sort_unstable();
        footprint
    }

    /// Like `from_resources`, but marks the group's `ignore_collision` ports as shared.
    pub fn for_group(resources: &AllocatedResources, group: &TaskGroup) -> Self {
        let mut footprint = Self::from_resources(resources);
        let is_shared = |value: u16| {
            let mut requested = group.networks.iter().flat_map(|network| &network.reserved_ports);
            requested.any(|port| port.ignore_collision && port.value == i64::from(value))
        };
        for port in &mut footprint.ports {
            port.shared = is_shared(port.port);
        }
        footprint
    }

    /// Whether two footprints hold the same resources.
    pub fn same_resources(a: &Self, b: &Self) -> bool {
        let ports = |footprint: &Self| -> BTreeSet<(SharedStr, u16)> {
            footprint.ports.iter().map(|port| (port.address.clone(), port.port)).collect()
        };
        (a.cpu_shares, a.memory_mb, a.memory_max_mb, a.disk_mb)
            == (b.cpu_shares, b.memory_mb, b.memory_max_mb, b.disk_mb)
            && (&a.cores, &a.devices) == (&b.cores, &b.devices)
            && ports(a) == ports(b)
    }

    fn add_cores_ports_and_devices(&mut self, task: &AllocatedTaskResources) {
        self.cores.extend(&task.cpu.reserved_cores);
        task.networks.iter().for_each(|network| self.add_network(network));
        for device in &task.devices {
            let key = (device.vendor.clone(), device.kind.clone(), device.name.clone());
            self.devices.extend(device.device_ids.iter().map(|id| (key.clone(), id.clone())));
        }
    }
    fn add_network(&mut self, network: &NetworkResource) {
        let address = SharedStr::from(&network.ip);
        for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
            self.add_port(&address, port.value);
        }
    }
    fn add_port(&mut self, address: &SharedStr, value: i64) {
        if let Ok(port @ 1..) = u16::try_from(value) {
            self.ports.push(UsedPort { address: address.clone(), port, shared: false });
        }
    }
}

/// A node's resources minus its reserved resources.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Capacity {
    /// MHz.
    pub cpu_shares: i64,
    /// MB.
    pub memory_mb: i64,
    /// MB.
    pub disk_mb: i64,
    /// Cores that allocations may reserve, ascending.
    pub cores: Vec<u16>,
    /// The maximum number of allocations; 0 means no limit.
    pub max_allocations: u64,
    /// Ports that the node reserves on every address.
    pub reserved_ports: PortRanges,
    /// Ports that the node reserves on one address.
    pub reserved_ports_by_address: BTreeMap<SharedStr, PortRanges>,
    /// Instances of each group of devices.
    pub devices: BTreeMap<DeviceKey, BTreeSet<String>>,
}

impl Capacity {
    /// Computes the capacity of a node.
    pub fn from_node(node: &Node) -> Self {
        let (total, reserved) = (&node.node_resources, &node.reserved_resources);
        let subtract =
            |total: i64, reserved: u64| total.saturating_sub(i64::try_from(reserved).unwrap_or(i64::MAX)).max(0);
        // Use a set: a node could send two lists with millions of entries, and a quadratic search would stall all
        // servers.
        let reserved_cores: BTreeSet<u16> = reserved.cpu.reserved_cpu_cores.iter().copied().collect();
        let mut cores: Vec<u16> =
            total.cpu.reservable_cpu_cores.iter().copied().filter(|core| !reserved_cores.contains(core)).collect();
        cores.sort_unstable();
        let addresses = total.node_networks.iter().flat_map(|network| &network.addresses);
        Self {
            cpu_shares: subtract(total.cpu.cpu_shares, reserved.cpu.cpu_shares),
            memory_mb: subtract(total.memory.memory_mb, reserved.memory.memory_mb),
            disk_mb: subtract(total.disk.disk_mb, reserved.disk.disk_mb),
            cores,
            max_allocations: u64::try_from(node.node_max_allocs).unwrap_or_default(),
            reserved_ports: PortRanges::parse(&reserved.networks.reserved_host_ports),
            reserved_ports_by_address: addresses
                .filter(|address| !address.reserved_ports.is_empty())
                .map(|address| (SharedStr::from(&address.address), PortRanges::parse(&address.reserved_ports)))
                .collect(),
            devices: total
                .devices
                .iter()
                .map(|group| {
                    let key = (group.vendor.clone(), group.kind.clone(), group.name.clone());
                    (key, group.instances.iter().map(|instance| instance.id.clone()).collect())
                })
                .collect(),
        }
    }
}

/// Running sums over the allocations that hold resources on a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeUsage {
    /// The number of allocations that hold resources.
    pub allocations: u32,
    /// MHz.
    pub cpu_shares: i64,
    /// MB that are guaranteed.
    pub memory_mb: i64,
    /// MB that may be used at most.
    pub memory_max_mb: i64,
    /// MB.
    pub disk_mb: i64,
    core_use_counts: Vec<(u16, u32)>,
    port_use_counts: BTreeMap<SharedStr, Vec<(u16, u32)>>,
    device_use_counts: BTreeMap<DeviceKey, BTreeMap<String, u32>>,
}

/// The exhausted dimension, with Nomad's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FitError {
    /// A core is taken, or cannot be reserved.
    Cores,
    /// Not enough CPU.
    Cpu,
    /// Not enough memory.
    Memory,
    /// Not enough disk.
    Disk,
    /// The node has reached its maximum number of allocations.
    Allocations,
    /// A device is in use or no longer exists.
    Devices,
    /// A port is taken, or reserved.
    Port {
        /// The port.
        port: u16,
    },
}

impl fmt::Display for FitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cores => f.write_str("cores"),
            Self::Cpu => f.write_str("cpu"),
            Self::Memory => f.write_str("memory"),
            Self::Disk => f.write_str("disk"),
            Self::Allocations => f.write_str("max allocation exceeded"),
            Self::Devices => f.write_str("device oversubscribed"),
            Self::Port { port } => write!(f, "reserved alloc port collision: {port}"),
        }
    }
}

fn use_count(counts: &[(u16, u32)], key: u16) -> u32 {
    counts
        .binary_search_by_key(&key, |entry| entry.0)
        .ok()
        .and_then(|position| counts.get(position))
        .map_or(0, |entry| entry.1)
}

fn add(counts: &mut Vec<(u16, u32)>, key: u16) {
    match counts.binary_search_by_key(&key, |entry| entry.0) {
        Ok(position) => counts[position].1 += 1,
        Err(position) => counts.insert(position, (key, 1)),
    }
}

fn subtract(counts: &mut Vec<(u16, u32)>, key: u16) {
    if let Ok(position) = counts.binary_search_by_key(&key, |entry| entry.0) {
        counts[position].1 -= 1;
        if counts[position].1 == 0 {
            counts.remove(position);
        }
    }
}

impl NodeUsage {
    /// Adds an allocation's footprint.
    pub fn add(&mut self, footprint: &ComparableResources) {
        self.allocations = self.allocations.saturating_add(1);
        self.cpu_shares = self.cpu_shares.saturating_add(footprint.cpu_shares);
        self.memory_mb = self.memory_mb.saturating_add(footprint.memory_mb);
        self.memory_max_mb = self.memory_max_mb.saturating_add(footprint.memory_max_mb);
        self.disk_mb = self.disk_mb.saturating_add(footprint.disk_mb);
        footprint.cores.iter().for_each(|core| add(&mut self.core_use_counts, *core));
        for port in &footprint.ports {
            if let Some(ports) = self.port_use_counts.get_mut(&port.address) {
                add(ports, port.port);
            } else {
                self.port_use_counts.insert(port.address.clone(), vec![(port.port, 1)]);
            }
        }
        for (key, id) in &footprint.devices {
            *self.device_use_counts.entry(key.clone()).or_default().entry(id.clone()).or_default() += 1;
        }
    }

    /// Subtracts a footprint that was added before.
    pub fn subtract(&mut self, footprint: &ComparableResources) {
        self.allocations = self.allocations.saturating_sub(1);
        self.cpu_shares = self.cpu_shares.saturating_sub(footprint.cpu_shares);
        self.memory_mb = self.memory_mb.saturating_sub(footprint.memory_mb);
        self.memory_max_mb = self.memory_max_mb.saturating_sub(footprint.memory_max_mb);
        self.disk_mb = self.disk_mb.saturating_sub(footprint.disk_mb);
        footprint.cores.iter().for_each(|core| subtract(&mut self.core_use_counts, *core));
        for port in &footprint.ports {
            if let Some(ports) = self.port_use_counts.get_mut(&port.address) {
                subtract(ports, port.port);
                if ports.is_empty() {
                    self.port_use_counts.remove(&port.address);
                }
            }
        }
        for (key, id) in &footprint.devices {
            let Some(group) = self.device_use_counts.get_mut(key) else { continue };
            if let Some(count) = group.get_mut(id) {
                *count -= 1;
                if *count == 0 {
                    group.remove(id);
                }
            }
            if group.is_empty() {
                self.device_use_counts.remove(key);
            }
        }
    }

    /// Checks that one more allocation fits. Returns the first exhausted dimension, in Nomad's order.
    pub fn check_fit(&self, capacity: &Capacity, extra: &ComparableResources) -> Result<(), FitError> {
        let has_duplicate = |cores: &[u16]| cores.windows(2).any(|pair| pair[0] == pair[1]);
        let is_free =
            |core: &u16| capacity.cores.binary_search(core).is_ok() && use_count(&self.core_use_counts, *core) == 0;
        if !extra.cores.iter().all(is_free) || has_duplicate(&extra.cores) {
            return Err(FitError::Cores);
        }
        let exceeds = |used: i64, extra: i64, limit: i64| extra > 0 && used.saturating_add(extra) > limit;
        if exceeds(self.cpu_shares, extra.cpu_shares, capacity.cpu_shares) {
            return Err(FitError::Cpu);
        }
        if exceeds(self.memory_mb, extra.memory_mb, capacity.memory_mb) {
            return Err(FitError::Memory);
        }
        if exceeds(self.disk_mb, extra.disk_mb, capacity.disk_mb) {
            return Err(FitError::Disk);
        }
        if capacity.max_allocations > 0 && u64::from(self.allocations) >= capacity.max_allocations {
            return Err(FitError::Allocations);
        }
        for (position, (key, id)) in extra.devices.iter().enumerate() {
            let exists = capacity.devices.get(key).is_some_and(|group| group.contains(id));
            let taken = self.device_use_counts.get(key).is_some_and(|group| group.contains_key(id));
            if !exists || taken || extra.devices[..position].iter().any(|earlier| earlier == &extra.devices[position]) {
                return Err(FitError::Devices);
            }
        }
        for (position, port) in extra.ports.iter().enumerate() {
            let is_duplicate = |earlier: &UsedPort| earlier.port == port.port && earlier.address == port.address;
            let taken =
                self.port_use_count(&port.address, port.port) > 0 || extra.ports[..position].iter().any(is_duplicate);
            if !port.shared && (taken || capacity.reserves_port(&port.address, port.port)) {
                return Err(FitError::Port { port: port.port });
            }
        }
        Ok(())
    }

    /// Whether two allocations hold the same core, port or device.
    pub fn has_collision(&self) -> bool {
        self.core_use_counts.iter().any(|entry| entry.1 > 1)
            || self.port_use_counts.values().flatten().any(|entry| entry.1 > 1)
            || self.device_use_counts.values().flat_map(BTreeMap::values).any(|count| *count > 1)
    }
    /// How many allocations hold a port of an address.
    pub fn port_use_count(&self, address: &str, port: u16) -> u32 {
        self.port_use_counts.get(address).map_or(0, |ports| use_count(ports, port))
    }
    /// All held ports of an address, ascending.
    pub fn ports_on_address(&self, address: &str) -> impl Iterator<Item = u16> {
        self.port_use_counts.get(address).into_iter().flatten().map(|entry| entry.0)
    }
    /// All addresses with held ports.
    pub fn addresses(&self) -> impl Iterator<Item = &SharedStr> {
        self.port_use_counts.keys()
    }
    /// Whether a core is reserved by an allocation.
    pub fn is_core_reserved(&self, core: u16) -> bool {
        use_count(&self.core_use_counts, core) > 0
    }
    /// All cores that allocations reserve, ascending.
    pub fn cores(&self) -> impl Iterator<Item = u16> {
        self.core_use_counts.iter().map(|entry| entry.0)
    }
    /// Whether an instance of a device is held.
    pub fn is_device_in_use(&self, key: &DeviceKey, id: &str) -> bool {
        self.device_use_counts.get(key).is_some_and(|group| group.contains_key(id))
    }
}

impl Capacity {
    /// Whether the node reserves a port on an address.
    pub fn reserves_port(&self, address: &str, port: u16) -> bool {
        self.reserved_ports.contains(port)
            || self.reserved_ports_by_address.get(address).is_some_and(|ports| ports.contains(port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_is_computed_quickly_for_very_long_lists() {
        const LIST_LENGTH: usize = 20_000_000;
        let mut node = Node::default();
        node.node_resources.cpu.reservable_cpu_cores = vec![2; LIST_LENGTH];
        node.reserved_resources.cpu.reserved_cpu_cores = vec![1; LIST_LENGTH];
        // A quadratic search would take hours here.
        assert_eq!(Capacity::from_node(&node).cores.len(), LIST_LENGTH);
    }
}
