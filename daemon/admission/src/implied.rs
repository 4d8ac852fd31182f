//! Constraints that follow from what a job uses, added to its groups.
//!
//! Services of provider consul imply no constraint, because the built-in registry serves them. A job that was exported
//! from Nomad has a constraint on Consul's version, which is removed.

use std::collections::BTreeSet;

use nomadd_model::spec::Constraint;
use nomadd_model::{BRIDGE_PLUGINS, CONTAINER_DRIVERS, Job, NetworkResource, Port, Service, Task, TaskGroup};
use serde_json::Value;

/// The minimum version of a node's CNI plugins.
const MIN_PLUGIN_VERSION: &str = ">= 0.4.0";

/// Adds the implied constraints that are not already present.
pub(crate) fn add_constraints(job: &mut Job) {
    for group in &mut job.task_groups {
        let (has_services, has_checks) = uses_nomad_services(group);
        if has_services {
            add_unless_constrained(group, "${attr.nomad.service_discovery}", "=", "true");
        }
        if has_checks {
            add_unless_constrained(group, "${attr.nomad.version}", "semver", ">= 1.4.0");
        }
        if all_services(group).any(|service| service.provider == "consul") {
            group.constraints.retain(|constraint| !is_added_for_consul(constraint));
        }
        let signals: BTreeSet<&str> =
            group.tasks.iter().map(|task| task.kill_signal.as_str()).filter(|signal| !signal.is_empty()).collect();
        if !signals.is_empty() {
            let signals = signals.into_iter().collect::<Vec<_>>().join(",");
            add_unless_present(group, constraint("${attr.os.signals}", "set_contains", &signals));
        }
        if group
            .tasks
            .iter()
            .any(|task| task.vault.as_ref().is_some_and(|vault| matches!(&*vault.cluster, "" | "default")))
        {
            add_unless_constrained(group, "${attr.vault.version}", "semver", ">= 0.6.1");
        }
        if needs_bridge(group) {
            for plugin in BRIDGE_PLUGINS {
                add_unless_present(
                    group,
                    constraint(&format!("${{attr.plugins.cni.version.{plugin}}}"), "semver", MIN_PLUGIN_VERSION),
                );
            }
        }
    }
}

/// Whether the group uses bridge mode, or uses host mode and has a container that will be put on the bridge.
fn needs_bridge(group: &TaskGroup) -> bool {
    let is_host_mode = group.networks.first().is_none_or(|network| matches!(network.mode.as_str(), "" | "host"));
    group.networks.iter().any(|network| network.mode == "bridge")
        || is_host_mode && group.tasks.iter().any(|task| is_container_on_bridge(group, task))
}

/// Whether a container will get a bridge network: the job requests one, the container modifies its network, or one of
/// its ports maps to a different number. The client applies the same rule (`allocation/network.rs`) once dynamic ports
/// are assigned.
fn is_container_on_bridge(group: &TaskGroup, task: &Task) -> bool {
    if !CONTAINER_DRIVERS.contains(&task.driver.as_str()) {
        return false;
    }
    match task.config.get("network_mode").and_then(Value::as_str).unwrap_or_default() {
        "bridge" => return true,
        "" | "default" if task.can_modify_network() => return true,
        "" | "default" => {}
        _ => return false,
    }
    // A block or a list of maps.
    let map = task.config.get("port_map").unwrap_or(&Value::Null);
    let maps = map.as_array().map_or(std::slice::from_ref(map), Vec::as_slice);
    let mapped_port = |label: &str| maps.iter().find_map(|map| map.get(label));
    let listed = task.config.get("ports").and_then(Value::as_array);
    let is_listed = |label: &str| listed.is_some_and(|labels| labels.iter().any(|listed| listed == label));
    let is_remapped = |port: &Port| match mapped_port(&port.label) {
        Some(container_port) => {
            container_port.as_i64().or_else(|| container_port.as_str()?.parse().ok()).is_some_and(|to| to != port.value)
        }
        None => port.to > 0 && port.to != port.value,
    };
    let group_ports = group.networks.iter().flat_map(ports);
    let group_ports = group_ports.filter(|port| is_listed(&port.label) || mapped_port(&port.label).is_some());
    task.resources.networks.iter().flat_map(ports).chain(group_ports).any(is_remapped)
}

fn ports(network: &NetworkResource) -> impl Iterator<Item = &Port> {
    network.reserved_ports.iter().chain(&network.dynamic_ports)
}

fn all_services(group: &TaskGroup) -> impl Iterator<Item = &Service> {
    group.services.iter().chain(group.tasks.iter().flat_map(|task| &task.services))
}

/// Whether this is the constraint that current or earlier Nomad servers add for Consul services.
fn is_added_for_consul(constraint: &Constraint) -> bool {
    let Constraint { l_target, r_target, operand } = constraint;
    l_target == "${attr.consul.version}" && operand == "semver" && matches!(r_target.as_str(), ">= 1.7.0" | ">= 1.8.0")
}

/// Whether the group has services of provider `nomad`, and whether any of them has checks.
fn uses_nomad_services(group: &TaskGroup) -> (bool, bool) {
    let services: Vec<_> = all_services(group).filter(|service| service.provider == "nomad").collect();
    (!services.is_empty(), services.iter().any(|service| !service.checks.is_empty()))
}

fn constraint(left: &str, operand: &str, right: &str) -> Constraint {
    Constraint { l_target: left.into(), r_target: right.into(), operand: operand.into() }
}

/// Adds a constraint, unless the job has its own on the same attribute.
fn add_unless_constrained(group: &mut TaskGroup, left: &str, operand: &str, right: &str) {
    if group.constraints.iter().all(|existing| existing.l_target != left) {
        group.constraints.push(constraint(left, operand, right));
    }
}

fn add_unless_present(group: &mut TaskGroup, implied: Constraint) {
    if !group.constraints.contains(&implied) {
        group.constraints.push(implied);
    }
}
