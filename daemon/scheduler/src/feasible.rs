//! Feasibility: which nodes may run a group at all, before resources are looked at.
//!
//! Everything that nodes of one class share is decided once per class; only unique attributes and device health are
//! looked at node by node. Reasons have Nomad's texts, as metrics and `job why` show them.

use std::collections::BTreeMap;

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{ALLOC_INDEX_PLACEHOLDER, Feature, Job, Node, NodePool, Port, Text};

use crate::ask::{Ask, Rule};
use crate::device;
use crate::fleet::Fleet;
use crate::target::{Target, datacenter_matches};

pub mod distinct;
pub mod volumes;

/// Why a node is filtered.
pub type Reason = String;

/// The name of the pool that holds every node.
const ALL_POOL: &str = "all";

/// Whether the nodes of a class are a job's to use: its pool and its datacenters.
pub fn is_in_reach(job: &Job, node: &Node) -> bool {
    (*job.node_pool == *ALL_POOL
        || node.node_pool == job.node_pool
        || job.node_pool.is_empty() && &*node.node_pool == "default")
        && job.datacenters.iter().any(|pattern| datacenter_matches(pattern, &node.datacenter))
}

/// Decides for all nodes of a class, by one of them.
pub fn class_verdict(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    job_verdict(ask, node)?;
    check_features(ask, node)?;
    check_drivers(ask, node)?;
    failing(ask.group_rules.iter().filter(|rule| !rule.unique), node)?;
    check_network(ask, node)?;
    check_volumes(ask, node)
}

/// The part of the class' verdict that stands for as long as a node is of its computed class. Drivers that recover, volumes and
/// networks that the operator adds leave that class as it is: a job that lacks them looks again.
pub fn lasting_verdict(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    job_verdict(ask, node)?;
    failing(ask.group_rules.iter().filter(|rule| !rule.unique), node)
}

/// The part of the class' verdict that is about the job and not the group.
pub fn job_verdict(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    failing(ask.job_rules.iter().filter(|rule| !rule.unique), node)
}

/// Whether nodes of one class may get different verdicts.
pub fn needs_node_verdict(ask: &Ask<'_>) -> bool {
    !ask.devices.is_empty() || ask.rules().any(|rule| rule.unique)
}

/// Decides what a class leaves open.
pub fn node_verdict(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    failing(ask.rules().filter(|rule| rule.unique), node)?;
    if !ask.devices.is_empty() && !device::has_devices(node, ask.devices.iter().map(|(_, request)| *request)) {
        return Err("missing devices".to_owned());
    }
    Ok(())
}

/// Both verdicts of one node.
pub fn verdict(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    class_verdict(ask, node)?;
    node_verdict(ask, node)
}

fn failing<'a>(mut rules: impl Iterator<Item = &'a Rule>, node: &Node) -> Result<(), Reason> {
    match rules.find(|rule| !rule.holds(node)) {
        Some(rule) => Err(rule.text.clone()),
        None => Ok(()),
    }
}

/// Drivers that a node lacks.
pub fn missing_drivers<'a>(ask: &Ask<'a>, node: &Node) -> Vec<&'a str> {
    let usable = |name: &str| match node.drivers.get(name) {
        Some(info) => info.detected && info.healthy,
        // Nodes of before driver health only say so in an attribute.
        None => node
            .attributes
            .get(format!("driver.{name}").as_str())
            .is_some_and(|value| matches!(value.as_str(), "1" | "true")),
    };
    ask.drivers.iter().copied().filter(|name| !usable(name)).collect()
}

fn check_drivers(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    if missing_drivers(ask, node).is_empty() { Ok(()) } else { Err("missing drivers".to_owned()) }
}

/// Whether a node has the kind of network that is asked for, and the host networks of its ports.
pub(crate) fn check_network(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    let Some(network) = ask.network else { return Ok(()) };
    let mode = network.mode.as_str();
    if !matches!(mode, "" | "host" | "none") {
        let has = node.node_resources.networks.iter().any(|found| found.mode == mode)
            || node.node_resources.node_networks.iter().any(|found| found.mode == mode);
        if !has {
            return Err("missing network".to_owned());
        }
    }
    let is_default = |name: &str| matches!(name, "" | "default");
    for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
        // In what is unique nodes of one class differ: that shows when the port is given out.
        if is_default(&port.host_network) || Target::parse(&port.host_network).is_unique() {
            continue;
        }
        let wanted = host_network(port, node).unwrap_or_else(|| port.host_network.clone());
        let known = |alias: &str| {
            let mut addresses = node.node_resources.node_networks.iter().flat_map(|network| &network.addresses);
            addresses.any(|address| address.alias == alias)
        };
        if !is_default(&wanted) && !known(&wanted) {
            return Err(format!("missing host network {wanted:?} for port {:?}", port.label));
        }
    }
    Ok(())
}

/// The host network that a port means on a node; a job may leave its name to the node, as in `${meta.uplink}`.
pub fn host_network(port: &Port, node: &Node) -> Option<String> {
    distinct::value_of(&Target::parse(&port.host_network), node)
}

fn check_volumes(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    if missing_volumes(ask, node).next().is_none() { Ok(()) } else { Err("missing compatible host volumes".to_owned()) }
}

/// The host volumes that a node lacks, or has only for reading where they are to be written.
pub(crate) fn missing_volumes<'a>(ask: &Ask<'a>, node: &Node) -> impl Iterator<Item = &'a str> {
    // A volume per allocation has the allocation's index in its name; any index makes the node a candidate.
    let has = move |request: &VolumeRequest| {
        let stem = request.source.split(ALLOC_INDEX_PLACEHOLDER).next().unwrap_or_default();
        node.host_volumes.iter().any(|(name, volume)| {
            let named = match name.strip_prefix(stem) {
                Some(_) if request.is_indexed() => true,
                Some(rest) if request.per_alloc => rest.starts_with('[') && rest.ends_with(']'),
                rest => rest == Some(""),
            };
            named && (request.read_only || !volume.read_only)
        })
    };
    ask.host_volumes.iter().copied().filter(move |request| !has(request)).map(|request| request.source.as_str())
}

/// The features that a group needs and a node's release lacks.
pub fn missing_features(ask: &Ask<'_>, node: &Node) -> Vec<Feature> {
    ask.features.iter().copied().filter(|feature| !node.has_feature(*feature)).collect()
}

fn check_features(ask: &Ask<'_>, node: &Node) -> Result<(), Reason> {
    match missing_features(ask, node).first() {
        Some(feature) => Err(format!("missing node feature {feature}")),
        None => Ok(()),
    }
}

/// What was seen of the fleet for one job: how many nodes are in reach, by datacenter and by class.
#[derive(Debug, Clone, Default)]
pub struct Reach {
    /// Ready nodes by class, in the order of `Fleet::classes`; 0 for classes out of reach.
    pub by_class: Vec<u32>,
    /// Ready nodes in reach by datacenter.
    pub by_datacenter: BTreeMap<String, i64>,
    /// Their sum.
    pub total: i64,
    /// Ready nodes that are in the pool, in whatever datacenter.
    pub in_pool: i64,
}

impl Reach {
    /// Looks at a fleet for a job.
    pub fn new(fleet: &Fleet, job: &Job) -> Self {
        let mut reach = Self { by_class: vec![0; fleet.classes().len()], ..Self::default() };
        for (count, (class, ready)) in reach.by_class.iter_mut().zip(fleet.classes().iter().zip(fleet.ready_by_class()))
        {
            if is_in_reach(job, &class.sample) {
                *count = *ready;
            }
        }
        for (count, class) in reach.by_class.iter().zip(fleet.classes()) {
            if *count > 0 {
                *reach.by_datacenter.entry(class.sample.datacenter.to_string()).or_default() += i64::from(*count);
                reach.total += i64::from(*count);
            }
        }
        reach.in_pool = reach.total;
        reach
    }
}

/// The pool's own scheduler settings, where it has some.
pub fn pool_algorithm(pool: Option<&NodePool>) -> Option<Text> {
    let configuration = pool?.scheduler_configuration.as_ref()?;
    Some(Text::from(&configuration.scheduler_algorithm)).filter(|name| !name.is_empty())
}
