//! Assigns ports, cores and devices to one allocation on one node. An `Ask` holds the requirements of its task group.
//!
//! A node's resource table is built from its allocations on first use and cached for the evaluation. Groups that
//! request none of these resources skip this module.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use nomadd_model::{AllocatedResources, NetworkResource, Node};

use crate::ask::Ask;
use crate::device::DeviceTable;
use crate::feasible::host_network;
use crate::ids::Random;
use crate::network::PortTable;
use crate::rank::binpack::ResourceAmount;

/// The ports, cores and devices that are in use on a node.
#[derive(Debug, Clone, Default)]
pub struct ResourceTable {
    ports: PortTable,
    cores: BTreeSet<u16>,
    devices: DeviceTable,
}

impl ResourceTable {
    /// Builds the table from the resources that allocations hold on the node.
    pub fn new<'a>(node: &Node, allocated: impl Iterator<Item = &'a AllocatedResources>) -> Self {
        let mut table = Self { ports: PortTable::new(node), cores: BTreeSet::new(), devices: DeviceTable::default() };
        for resources in allocated {
            table.add(resources);
        }
        table
    }

    fn add(&mut self, resources: &AllocatedResources) {
        self.ports.mark_allocated_ports(resources);
        self.devices.add(resources);
        self.cores.extend(resources.tasks.values().flat_map(|task| &task.cpu.reserved_cores));
    }

    /// Assigns resources for one allocation of the group, or returns the exhausted dimension.
    pub fn assign_resources(
        &mut self,
        ask: &Ask<'_>,
        node: &Node,
        random: &mut Random,
    ) -> Result<Arc<AllocatedResources>, String> {
        let mut updated_table = self.clone();
        let mut resources = (*ask.resources_template).clone();
        if let Some(network) = ask.network {
            let network = resolve_host_networks(network, node);
            let (network, ports) =
                updated_table.ports.assign(&network, random).map_err(|error| format!("network: {error}"))?;
            resources.shared.networks.push(network);
            resources.shared.ports = ports;
        }
        for (task, network) in &ask.task_networks {
            let (mut network, ports) =
                updated_table.ports.assign(network, random).map_err(|error| format!("network: {error}"))?;
            if let Some(first) = ports.first() {
                network.ip = first.host_ip.to_string();
                network.device = updated_table.ports.device_of(&first.host_ip);
            }
            if let Some(task_resources) = resources.tasks.get_mut(*task) {
                task_resources.networks.push(network);
            }
        }
        for (task, request) in &ask.devices {
            let (device, _) =
                updated_table.devices.assign(node, request).map_err(|error| format!("devices: {error}"))?;
            if let Some(task_resources) = resources.tasks.get_mut(*task) {
                task_resources.devices.push(device);
            }
        }
        if ask.cores > 0 {
            let mut free =
                usable_cores(node).into_iter().filter(|core| !updated_table.cores.contains(core)).collect::<Vec<_>>();
            if free.len() < ask.cores {
                return Err("cores".to_owned());
            }
            free.truncate(ask.cores);
            let mut free = free.into_iter();
            for task in ask.group.tasks.iter().filter(|task| task.resources.cores > 0) {
                let requested = usize::try_from(task.resources.cores).unwrap_or_default();
                let cores: Vec<u16> = free.by_ref().take(requested).collect();
                if let Some(task_resources) = resources.tasks.get_mut(&task.name) {
                    task_resources.cpu.cpu_shares = mhz_of_cores(node, cores.len());
                    task_resources.cpu.reserved_cores = cores;
                }
            }
            updated_table.cores.extend(resources.tasks.values().flat_map(|task| &task.cpu.reserved_cores));
        }
        *self = updated_table;
        Ok(Arc::new(resources))
    }
}

/// Resolves the host networks of a network's ports on a node.
fn resolve_host_networks<'a>(network: &'a NetworkResource, node: &Node) -> Cow<'a, NetworkResource> {
    let mut network = Cow::Borrowed(network);
    if network.reserved_ports.iter().chain(&network.dynamic_ports).any(|port| port.host_network.starts_with("${")) {
        let NetworkResource { reserved_ports, dynamic_ports, .. } = network.to_mut();
        for port in reserved_ports.iter_mut().chain(dynamic_ports) {
            if let Some(name) = host_network(port, node) {
                port.host_network = name;
            }
        }
    }
    network
}

/// The cores that allocations may reserve.
pub fn usable_cores(node: &Node) -> Vec<u16> {
    let reserved: BTreeSet<u16> = node.reserved_resources.cpu.reserved_cpu_cores.iter().copied().collect();
    node.node_resources.cpu.reservable_cpu_cores.iter().copied().filter(|core| !reserved.contains(core)).collect()
}

/// The MHz of that many cores.
pub fn mhz_of_cores(node: &Node, cores: usize) -> i64 {
    let cpu = &node.node_resources.cpu;
    let total = i64::try_from(cpu.total_cpu_cores).unwrap_or_default();
    if total <= 0 { 0 } else { cpu.cpu_shares / total * i64::try_from(cores).unwrap_or_default() }
}

/// The resources that one allocation of the group uses on a node, including reserved cores.
pub fn amount_on_node(ask: &Ask<'_>, node: &Node) -> ResourceAmount {
    let mut amount = ask.resource_amount;
    if ask.cores > 0 {
        amount.cpu += mhz_of_cores(node, ask.cores);
    }
    amount
}
