//! A task group's requirements (its "ask"), parsed once per evaluation: constraints, resources, ports, volumes and
//! devices.
//!
//! This is plain data derived from the job. The `feasible` module checks it against nodes, `rank` scores nodes with it,
//! and `offer` assigns the resources. A `Target` is one side of a constraint: a node property or a literal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::spec::{Constraint, VolumeRequest};
use nomadd_model::{
    Affinity, AllocatedCpuResources, AllocatedMemoryResources, AllocatedResources, AllocatedSharedResources,
    AllocatedTaskResources, Feature, Job, NetworkResource, Node, NodeStatus, RequestedDevice, SharedStr, Task,
    TaskGroup,
};

use nomadd_state::{ComparableResources, State};

use crate::constraint::Predicate;
use crate::rank::binpack::ResourceAmount;
use crate::target::Target;

/// A constraint or affinity, parsed.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The left side.
    pub left: Target,
    /// The right side.
    pub right: Target,
    /// The operator.
    pub predicate: Predicate,
    /// `left operator right`, as placement metrics show it.
    pub text: String,
    /// Whether the result can differ between nodes of one computed class.
    pub varies_within_class: bool,
}

impl Rule {
    /// Parses the attribute, operator and value.
    pub fn new(left: &str, operator: &str, right: &str) -> Self {
        let (left_target, right_target) = (Target::parse(left), Target::parse(right));
        Self {
            predicate: Predicate::parse(operator, right_target.literal()).for_attribute(left),
            text: format!("{left} {operator} {right}"),
            varies_within_class: left_target.varies_within_class() || right_target.varies_within_class(),
            left: left_target,
            right: right_target,
        }
    }

    /// Whether a node satisfies it.
    pub fn matches(&self, node: &Node) -> bool {
        let id = if self.left == Target::NodeId || self.right == Target::NodeId {
            node.id.to_string()
        } else {
            String::new()
        };
        self.predicate.matches(self.left.resolve(node, &id), self.right.resolve(node, &id))
    }
}

/// The allocations that a `distinct_*` constraint counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConstraintScope {
    /// All allocations of the job.
    Job,
    /// The allocations of the group.
    Group,
}

/// A `distinct_property` constraint.
#[derive(Debug, Clone)]
pub struct DistinctProperty {
    /// The property as written, for metrics.
    pub name: String,
    /// The property.
    pub target: Target,
    /// How many allocations may share a value.
    pub max_per_value: u64,
    /// The allocations that count towards the limit.
    pub scope: ConstraintScope,
}

/// A spread block with its target counts.
#[derive(Debug, Clone)]
pub struct SpreadAsk {
    /// The attribute.
    pub target: Target,
    /// The block's weight.
    pub weight: f64,
    /// The target number of allocations per value, with `*` for all other values. Empty for an even spread.
    pub desired: BTreeMap<String, f64>,
}

/// The requirements of one group.
#[derive(Debug)]
pub struct Ask<'a> {
    /// The job.
    pub job: &'a Job,
    /// The group.
    pub group: &'a TaskGroup,
    /// CPU of the tasks without reserved cores, memory including the secrets directory, and the shared disk.
    pub resource_amount: ResourceAmount,
    /// The number of cores to reserve exclusively.
    pub cores: usize,
    /// Drivers by name, sorted.
    pub drivers: Vec<&'a str>,
    /// The constraints of the job.
    pub job_rules: Vec<Rule>,
    /// The constraints of the group and its tasks.
    pub group_rules: Vec<Rule>,
    /// The scope of `distinct_hosts`, if it is set. Job scope takes precedence because it is stricter.
    pub distinct_hosts: Option<ConstraintScope>,
    /// The `distinct_property` constraints.
    pub distinct_properties: Vec<DistinctProperty>,
    /// Affinities with their weights.
    pub affinities: Vec<(Rule, f64)>,
    /// Spreads.
    pub spreads: Vec<SpreadAsk>,
    /// The sum of the weights of the spreads.
    pub total_spread_weight: f64,
    /// The first network of the group.
    pub network: Option<&'a NetworkResource>,
    /// The first network of each task that has one (a deprecated form).
    pub task_networks: Vec<(&'a SharedStr, &'a NetworkResource)>,
    /// The host volumes that a node must already have.
    pub host_volumes: Vec<&'a VolumeRequest>,
    /// The CSI plugins that have a healthy controller; empty unless the group has a CSI volume.
    pub csi_controllers: BTreeSet<String>,
    /// The features that a node must advertise, because clients of earlier releases lack them.
    pub features: Vec<Feature>,
    /// Devices by task.
    pub devices: Vec<(&'a SharedStr, &'a RequestedDevice)>,
    /// Whether the group escapes the computed node class, so that a blocked evaluation cannot track eligibility by
    /// class.
    pub escapes_node_class: bool,
    /// Whether memory oversubscription is enabled, so that `memory_max` applies.
    pub oversubscription: bool,
    /// The resources of an allocation without ports, cores and devices.
    pub resources_template: Arc<AllocatedResources>,
}

impl<'a> Ask<'a> {
    /// Parses a group of a job.
    pub fn new(job: &'a Job, group: &'a TaskGroup, state: &State) -> Self {
        let mut ask = Self {
            job,
            group,
            resource_amount: ResourceAmount::default(),
            cores: 0,
            drivers: Vec::new(),
            job_rules: Vec::new(),
            group_rules: Vec::new(),
            distinct_hosts: None,
            distinct_properties: Vec::new(),
            affinities: Vec::new(),
            spreads: Vec::new(),
            total_spread_weight: 0.0,
            network: group.networks.first(),
            task_networks: Vec::new(),
            host_volumes: Vec::new(),
            csi_controllers: BTreeSet::new(),
            features: if state.requires_features(job) { group.required_features() } else { Vec::new() },
            devices: Vec::new(),
            escapes_node_class: false,
            oversubscription: state.memory_oversubscription(&job.node_pool),
            resources_template: Arc::default(),
        };
        let group_constraints = group.constraints.iter().chain(group.tasks.iter().flat_map(|task| &task.constraints));
        for (scope, constraint) in job
            .constraints
            .iter()
            .map(|constraint| (ConstraintScope::Job, constraint))
            .chain(group_constraints.map(|constraint| (ConstraintScope::Group, constraint)))
        {
            ask.add_constraint(scope, constraint);
        }
        let affinities = job.affinities.iter().chain(&group.affinities);
        for Affinity { l_target, operand, r_target, weight } in
            affinities.chain(group.tasks.iter().flat_map(|task| &task.affinities))
        {
            ask.affinities.push((Rule::new(l_target, operand, r_target), *weight as f64));
        }
        for spread in group.spreads.iter().chain(&job.spreads) {
            ask.add_spread(spread);
        }
        for task in &group.tasks {
            ask.add_task(task);
        }
        ask.drivers.sort_unstable();
        ask.drivers.dedup();
        ask.add_volumes(state);
        ask.resources_template = Arc::new(AllocatedResources {
            shared: AllocatedSharedResources { disk_mb: group.ephemeral_disk.size_mb, ..Default::default() },
            task_lifecycles: group.tasks.iter().map(|task| (task.name.clone(), task.lifecycle.clone())).collect(),
            tasks: group.tasks.iter().map(|task| (task.name.clone(), ask.task_resources(task))).collect(),
        });
        ask.resource_amount =
            ResourceAmount::from_comparable(&ComparableResources::from_resources(&ask.resources_template));
        ask
    }

    /// All constraints, the job's first.
    pub fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.job_rules.iter().chain(&self.group_rules)
    }

    /// Whether each allocation needs its own volume.
    pub fn has_volume_per_allocation(&self) -> bool {
        self.group.volumes.values().any(VolumeRequest::is_per_allocation)
    }

    fn add_volumes(&mut self, state: &State) {
        let requests = || self.group.volumes.values();
        self.host_volumes.extend(requests().filter(|request| !request.is_csi() && request.create.is_none()));
        if requests().any(VolumeRequest::is_csi) {
            let ready = state.nodes().filter(|node| node.status == NodeStatus::Ready);
            let healthy = ready.flat_map(|node| &node.csi_controller_plugins).filter(|(_, info)| info.healthy);
            self.csi_controllers.extend(healthy.map(|(plugin, _)| plugin.clone()));
            // A controller on a node of any class can make the group placeable.
            self.escapes_node_class = true;
        }
    }

    fn add_constraint(&mut self, scope: ConstraintScope, constraint: &Constraint) {
        let Constraint { l_target, r_target, operand } = constraint;
        self.escapes_node_class |= crate::target::escapes_class(l_target) || crate::target::escapes_class(r_target);
        match operand.as_str() {
            // Each group of a system job already runs once per node, alongside the other groups.
            "distinct_hosts" if self.job.kind.is_system() => {}
            "distinct_hosts" => {
                if !matches!(r_target.as_str(), "false" | "0" | "f" | "F" | "FALSE" | "False") {
                    self.distinct_hosts = Some(self.distinct_hosts.map_or(scope, |other| other.min(scope)));
                }
            }
            "distinct_property" => self.distinct_properties.push(DistinctProperty {
                name: l_target.clone(),
                target: Target::parse(l_target),
                max_per_value: r_target.parse().unwrap_or(1),
                scope,
            }),
            _ => {
                let rule = Rule::new(l_target, operand, r_target);
                match scope {
                    ConstraintScope::Job => self.job_rules.push(rule),
                    ConstraintScope::Group => self.group_rules.push(rule),
                }
            }
        }
    }

    fn add_spread(&mut self, spread: &nomadd_model::Spread) {
        let count = self.group.count as f64;
        let mut desired: BTreeMap<String, f64> = spread
            .spread_target
            .iter()
            .map(|target| (target.value.clone(), target.percent as f64 / 100.0 * count))
            .collect();
        let sum: f64 = desired.values().sum();
        if sum > 0.0 && sum < count {
            desired.insert("*".to_owned(), count - sum);
        }
        self.total_spread_weight += spread.weight as f64;
        self.spreads.push(SpreadAsk {
            target: Target::parse(&spread.attribute),
            weight: spread.weight as f64,
            desired,
        });
    }

    fn add_task(&mut self, task: &'a Task) {
        let resources = &task.resources;
        if resources.cores > 0 {
            self.cores += usize::try_from(resources.cores).unwrap_or_default();
        }
        self.drivers.push(&task.driver);
        if let Some(network) = resources.networks.first() {
            self.task_networks.push((&task.name, network));
        }
        self.devices.extend(resources.devices.iter().map(|device| (&task.name, device)));
    }

    fn task_resources(&self, task: &Task) -> AllocatedTaskResources {
        let resources = &task.resources;
        let secrets = resources.secrets_mb.max(0);
        let memory_max = match resources.memory_max_mb {
            _ if !self.oversubscription => 0,
            limit if limit > 0 => limit.saturating_add(secrets),
            other => other,
        };
        AllocatedTaskResources {
            cpu: AllocatedCpuResources {
                cpu_shares: if resources.cores > 0 { 0 } else { resources.cpu },
                reserved_cores: Vec::new(),
            },
            devices: Vec::new(),
            memory: AllocatedMemoryResources {
                memory_mb: resources.memory_mb.saturating_add(secrets),
                memory_max_mb: memory_max,
            },
            networks: Vec::new(),
        }
    }

    /// Whether each allocation needs its own assignment of ports, cores or devices.
    pub fn needs_assignment(&self) -> bool {
        self.cores > 0 || !self.devices.is_empty() || !self.task_networks.is_empty() || self.network.is_some()
    }
}
