//! Feasibility: filters the nodes that can run a group, regardless of free resources. `Ask` is the group's parsed
//! requirements, a `Rule` one of its constraints, and `Fleet` the scheduler's cached table of nodes.
//!
//! Checks run once per class: nodes that differ only in unique attributes. Only those attributes and device health are
//! checked per node. The reasons use Nomad's wording, because placement metrics and the `job why` command show them.

use std::collections::BTreeMap;

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{ALLOC_INDEX_PLACEHOLDER, Feature, Job, Node, NodePool, Port, SharedStr};

use crate::ask::{Ask, Rule};
use crate::device;
use crate::fleet::Fleet;
use crate::target::{Target, datacenter_matches};

pub mod distinct;
pub mod volumes;

/// The reason that a node is filtered out.
pub type FilterReason = String;

/// The name of the pool that holds every node.
const ALL_POOL: &str = "all";

/// Whether a node is in the job's node pool and datacenters.
pub fn is_in_pool_and_datacenters(job: &Job, node: &Node) -> bool {
    (*job.node_pool == *ALL_POOL
        || node.node_pool == job.node_pool
        || job.node_pool.is_empty() && &*node.node_pool == "default")
        && job.datacenters.iter().any(|pattern| datacenter_matches(pattern, &node.datacenter))
}

/// Runs the checks that apply to a whole class, on a sample node.
pub fn check_class(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    check_job(ask, node)?;
    check_features(ask, node)?;
    check_drivers(ask, node)?;
    check_rules(ask.group_rules.iter().filter(|rule| !rule.varies_within_class), node)?;
    check_network(ask, node)?;
    check_volumes(ask, node)
}

/// Runs the class checks whose result cannot change while a node keeps its computed class. A recovered driver or a new
/// volume or network does not change that class, so a job that lacks one must be evaluated again.
pub fn check_stable_class_rules(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    check_job(ask, node)?;
    check_rules(ask.group_rules.iter().filter(|rule| !rule.varies_within_class), node)
}

/// Runs the job-level class checks.
pub fn check_job(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    check_rules(ask.job_rules.iter().filter(|rule| !rule.varies_within_class), node)
}

/// Whether the result can differ between nodes of one class.
pub fn needs_node_check(ask: &Ask<'_>) -> bool {
    !ask.devices.is_empty() || ask.rules().any(|rule| rule.varies_within_class)
}

/// Runs the checks that are specific to a node.
pub fn check_node(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    check_rules(ask.rules().filter(|rule| rule.varies_within_class), node)?;
    if !ask.devices.is_empty() && !device::has_devices(node, ask.devices.iter().map(|(_, request)| *request)) {
        return Err("missing devices".to_owned());
    }
    Ok(())
}

/// Runs both the class checks and the node checks.
pub fn check_class_and_node(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    check_class(ask, node)?;
    check_node(ask, node)
}

fn check_rules<'a>(mut rules: impl Iterator<Item = &'a Rule>, node: &Node) -> Result<(), FilterReason> {
    match rules.find(|rule| !rule.matches(node)) {
        Some(rule) => Err(rule.text.clone()),
        None => Ok(()),
    }
}

/// Drivers that a node lacks.
pub fn missing_drivers<'a>(ask: &Ask<'a>, node: &Node) -> Vec<&'a str> {
    let usable = |name: &str| match node.drivers.get(name) {
        Some(info) => info.detected && info.healthy,
        // Older nodes do not report driver health, and only set an attribute.
        None => node
            .attributes
            .get(format!("driver.{name}").as_str())
            .is_some_and(|value| matches!(value.as_str(), "1" | "true")),
    };
    ask.drivers.iter().copied().filter(|name| !usable(name)).collect()
}

fn check_drivers(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    if missing_drivers(ask, node).is_empty() { Ok(()) } else { Err("missing drivers".to_owned()) }
}

/// Checks that a node supports the requested network mode and has the host networks of the ports.
pub(crate) fn check_network(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    let Some(network) = ask.network else { return Ok(()) };
    let mode = network.mode.as_str();
    if !matches!(mode, "" | "host" | "none") {
        let supports_mode = node.node_resources.networks.iter().any(|offered| offered.mode == mode)
            || node.node_resources.node_networks.iter().any(|offered| offered.mode == mode);
        if !supports_mode {
            return Err("missing network".to_owned());
        }
    }
    let is_default = |name: &str| matches!(name, "" | "default");
    for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
        // A unique attribute differs within a class, so it is checked when the port is assigned.
        if is_default(&port.host_network) || Target::parse(&port.host_network).varies_within_class() {
            continue;
        }
        let network_name = host_network(port, node).unwrap_or_else(|| port.host_network.clone());
        let has_alias = |alias: &str| {
            let mut addresses = node.node_resources.node_networks.iter().flat_map(|network| &network.addresses);
            addresses.any(|address| address.alias == alias)
        };
        if !is_default(&network_name) && !has_alias(&network_name) {
            return Err(format!("missing host network {network_name:?} for port {:?}", port.label));
        }
    }
    Ok(())
}

/// Resolves a port's host network on a node. The name may be a reference such as `${meta.uplink}`.
pub fn host_network(port: &Port, node: &Node) -> Option<String> {
    distinct::resolve_target(&Target::parse(&port.host_network), node)
}

fn check_volumes(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    if missing_volumes(ask, node).next().is_none() { Ok(()) } else { Err("missing compatible host volumes".to_owned()) }
}

/// The host volumes that a node lacks, or has read-only although the group writes to them.
pub(crate) fn missing_volumes<'a>(ask: &Ask<'a>, node: &Node) -> impl Iterator<Item = &'a str> {
    // A per-allocation volume has the allocation's index in its name. Any index makes the node a candidate.
    let has_volume = move |request: &VolumeRequest| {
        let prefix = request.source.split(ALLOC_INDEX_PLACEHOLDER).next().unwrap_or_default();
        node.host_volumes.iter().any(|(name, volume)| {
            let name_matches = match name.strip_prefix(prefix) {
                Some(_) if request.source_has_alloc_index() => true,
                Some(rest) if request.per_alloc => rest.starts_with('[') && rest.ends_with(']'),
                rest => rest == Some(""),
            };
            name_matches && (request.read_only || !volume.read_only)
        })
    };
    ask.host_volumes.iter().copied().filter(move |request| !has_volume(request)).map(|request| request.source.as_str())
}

/// The features that a group needs and a node's release lacks.
pub fn missing_features(ask: &Ask<'_>, node: &Node) -> Vec<Feature> {
    ask.features.iter().copied().filter(|feature| !node.has_feature(*feature)).collect()
}

fn check_features(ask: &Ask<'_>, node: &Node) -> Result<(), FilterReason> {
    match missing_features(ask, node).first() {
        Some(feature) => Err(format!("missing node feature {feature}")),
        None => Ok(()),
    }
}

/// Counts of the ready nodes in a job's pool and datacenters.
#[derive(Debug, Clone, Default)]
pub struct ReadyNodeCounts {
    /// Ready nodes by class, in the order of `Fleet::classes`. Classes that the job cannot use have 0.
    pub by_class: Vec<u32>,
    /// Ready nodes by datacenter.
    pub by_datacenter: BTreeMap<String, i64>,
    /// The sum over all datacenters.
    pub total: i64,
    /// The count for the `NodesInPool` metric. It equals the sum over the job's datacenters.
    pub in_pool: i64,
}

impl ReadyNodeCounts {
    /// Counts the nodes that a job can use.
    pub fn new(fleet: &Fleet, job: &Job) -> Self {
        let mut ready_nodes = Self { by_class: vec![0; fleet.classes().len()], ..Self::default() };
        for (count, (class, ready)) in
            ready_nodes.by_class.iter_mut().zip(fleet.classes().iter().zip(fleet.ready_by_class()))
        {
            if is_in_pool_and_datacenters(job, &class.sample_node) {
                *count = *ready;
            }
        }
        for (count, class) in ready_nodes.by_class.iter().zip(fleet.classes()) {
            if *count > 0 {
                *ready_nodes.by_datacenter.entry(class.sample_node.datacenter.to_string()).or_default() +=
                    i64::from(*count);
                ready_nodes.total += i64::from(*count);
            }
        }
        ready_nodes.in_pool = ready_nodes.total;
        ready_nodes
    }
}

/// The node pool's scheduler algorithm, if it overrides the cluster's.
pub fn pool_algorithm(pool: Option<&NodePool>) -> Option<SharedStr> {
    let configuration = pool?.scheduler_configuration.as_ref()?;
    Some(SharedStr::from(&configuration.scheduler_algorithm)).filter(|name| !name.is_empty())
}
