//! Explains what excludes a node for a group, regardless of capacity, with remedies. The scheduler stops at the first
//! obstacle, but this reports all of them so that they can be fixed together.
//!
//! An `Ask` holds the requirements of a group, and its rules are its parsed constraints.

use nomadd_model::{Feature, Job, Node, NodeStatus};

use crate::ask::{Ask, Rule};
use crate::target::Target;
use crate::{feasible, fleet};

/// The prefix of the attributes that list a node's CNI plugins.
const CNI_ATTRIBUTE_PREFIX: &str = "plugins.cni.version.";

/// How many nodes a suggestion names.
const MAX_NODES_NAMED: usize = 10;

/// A phrase about the affected nodes ("lack driver exec"), and a remedy, which may be empty.
pub(super) type Obstacle = (String, String);

/// Checks that a node is ready and in the job's pool and datacenters.
pub(super) fn check_readiness_and_location(job: &Job, node: &Node) -> Result<(), Obstacle> {
    let no_help = String::new;
    if node.status != NodeStatus::Ready {
        return Err((format!("are {}", node.status), no_help()));
    }
    if node.drain || node.drain_strategy.is_some() {
        return Err(("are being drained".to_owned(), no_help()));
    }
    if !fleet::is_ready(node) {
        let help = "make nodes eligible with `nomadctl node eligibility -enable NODE`".to_owned();
        return Err(("are ineligible for new allocations".to_owned(), help));
    }
    if feasible::is_in_pool_and_datacenters(job, node) {
        return Ok(());
    }
    let in_datacenter =
        job.datacenters.iter().any(|pattern| crate::target::datacenter_matches(pattern, &node.datacenter));
    if in_datacenter {
        let help = format!("set `node_pool` to one that has nodes, such as {:?}", node.node_pool);
        Err((format!("are not in node pool {:?}", job.node_pool), help))
    } else {
        let datacenters = job.datacenters.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(", ");
        let help = format!("add {:?} to `datacenters`", node.datacenter);
        Err((format!("are not in datacenter {datacenters}"), help))
    }
}

/// The distinct reasons that a ready node cannot run the group. Empty if it can.
pub(super) fn collect(ask: &Ask<'_>, node: &Node) -> Vec<Obstacle> {
    let Err(first_failure) = feasible::check_class_and_node(ask, node) else { return Vec::new() };
    let exclusion_obstacle = |reason| (format!("are excluded: {reason}"), String::new());
    let mut obstacles: Vec<Obstacle> =
        ask.rules().filter(|rule| !rule.matches(node)).map(|rule| constraint_obstacle(rule, node)).collect();
    obstacles.extend(feature_obstacle(ask, node));
    obstacles.extend(driver_obstacle(ask, node));
    // Missing CNI plugins, reported above, already explain a missing bridge.
    if !ask.rules().any(|rule| is_cni_constraint(rule) && !rule.matches(node)) {
        obstacles.extend(feasible::check_network(ask, node).err().map(exclusion_obstacle));
    }
    obstacles.extend(feasible::missing_volumes(ask, node).map(|source| volume_obstacle(source, node)));
    if obstacles.is_empty() {
        obstacles.push(exclusion_obstacle(first_failure));
    }
    obstacles.sort();
    obstacles.dedup();
    obstacles
}

/// Whether this is an implied CNI constraint, which the job's author cannot change.
fn is_cni_constraint(rule: &Rule) -> bool {
    matches!(&rule.left, Target::Attribute(key) if key.starts_with(CNI_ATTRIBUTE_PREFIX))
}

fn constraint_obstacle(rule: &Rule, node: &Node) -> Obstacle {
    let (id, name) = (node.id.to_string(), &node.name);
    let help = match rule.left.resolve(node, &id) {
        Some(value) => {
            let cause =
                rule.right.resolve(node, &id).and_then(|right| rule.predicate.incomparable_reason(value, right));
            let cause = cause.map(|cause| format!(", which {cause}")).unwrap_or_default();
            format!("change the constraint `{}`: on {name} it is {value:?}{cause}", rule.text)
        }
        None if is_cni_constraint(rule) => {
            format!("install the CNI plugins on {name} (`nomadctl doctor` there names the package)")
        }
        None => match rule.left.suggest_name(node) {
            Some(suggested) => {
                format!("change the constraint `{}`: {name} does not have it, but has {suggested}", rule.text)
            }
            None => format!("change the constraint `{}`: {name} does not have it", rule.text),
        },
    };
    (format!("do not satisfy `{}`", rule.text), help)
}

fn feature_obstacle(ask: &Ask<'_>, node: &Node) -> Option<Obstacle> {
    let missing: Vec<_> = feasible::missing_features(ask, node).into_iter().map(Feature::as_str).collect();
    let reason = format!("run a release of nomadd without support for {}", missing.join(", "));
    (!missing.is_empty()).then(|| (reason, String::new()))
}

/// Names the nodes whose upgrade would let them run the group.
pub(super) fn upgrade_advice(ask: &Ask<'_>, nodes: &[&Node]) -> Option<String> {
    let outdated = nodes.iter().filter(|node| !feasible::missing_features(ask, node).is_empty());
    let mut names: Vec<&str> = outdated.map(|node| node.name.as_str()).collect();
    names.sort_unstable();
    let suffix = match names.len().saturating_sub(MAX_NODES_NAMED) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    names.truncate(MAX_NODES_NAMED);
    (!names.is_empty()).then(|| format!("upgrade nomadd on {}{suffix}", names.join(", ")))
}

fn driver_obstacle(ask: &Ask<'_>, node: &Node) -> Option<Obstacle> {
    let missing = feasible::missing_drivers(ask, node);
    if missing.is_empty() {
        return None;
    }
    let names = missing.join(", ");
    let unhealthy = missing.iter().find_map(|name| {
        let info = node.drivers.get(*name)?;
        (info.detected && !info.healthy).then(|| info.health_description.clone())
    });
    let help = match unhealthy.as_deref() {
        None | Some("") => format!("enable or install driver {names} on a node"),
        Some(text) => format!("driver {names} on {} reports: {text}", node.name),
    };
    Some((format!("lack driver {names}"), help))
}

fn volume_obstacle(source: &str, node: &Node) -> Obstacle {
    if node.host_volumes.get(source).is_some_and(|volume| volume.read_only) {
        let help =
            format!("set `read_only = true` in the `volume` whose source is {source:?}, if nothing writes there");
        return (format!("have host volume {source:?} only as read-only"), help);
    }
    let help = format!("add `host_volume {source:?}` to the `client` block of a node, and reload its agent");
    (format!("lack host volume {source:?}"), help)
}
