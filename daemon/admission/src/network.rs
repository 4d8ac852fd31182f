//! Validates a group's network, and the ports of the group and its tasks.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{MAX_PORT, NetworkResource, Port, TaskGroup};

use crate::problems::Problems;

/// The owner of group-level ports in error messages.
const GROUP_OWNER: &str = "taskgroup network";

pub(crate) fn check(group: &TaskGroup) -> Problems {
    let mut checker = PortChecker::default();
    for network in &group.networks {
        checker.problems.extend(check_network_settings(network));
    }
    for network in &group.networks {
        for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
            checker.add(network, port, GROUP_OWNER);
        }
    }
    for task in &group.tasks {
        for network in &task.resources.networks {
            for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
                checker.add(network, port, &task.name);
            }
        }
    }
    checker.problems
}

/// Checks a network's mode, hostname and DNS settings.
fn check_network_settings(network: &NetworkResource) -> Problems {
    let mut problems = Problems::default();
    let NetworkResource { mode, dns, hostname, .. } = network;
    match mode.as_str() {
        "" | "host" | "none" | "bridge" => {}
        other if other.strip_prefix("cni/").is_some_and(|name| !name.is_empty()) => {}
        other => problems.push(format!(
            "network mode {other:?} is none of \"host\", \"bridge\", \"none\" and \"cni/NAME\" with the name of a network"
        )),
    }
    // A hostname with `${...}` references can only be checked on the client.
    if !hostname.contains("${") && !hostname.is_empty() && !is_host_name(hostname) {
        problems.push(format!("Hostname {hostname:?} is not a valid DNS name"));
    }
    let dns_values = dns.iter().flat_map(|dns| [&dns.servers, &dns.searches, &dns.options]).flatten().flatten();
    for text in
        dns_values.filter(|text| text.is_empty() || text.contains(|c: char| c.is_whitespace() || c.is_control()))
    {
        problems.push(format!("{text:?} in the dns block is not valid in resolv.conf: it is empty or contains whitespace or control characters"));
    }
    problems
}

/// Whether a name is a valid DNS name: labels of at most 63 letters, digits and dashes that neither start nor end with
/// a dash.
fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let has_valid_chars = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        (1..=63).contains(&label.len()) && has_valid_chars && !label.starts_with('-') && !label.ends_with('-')
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

/// The ports seen so far: the group's labels, and the owner of each static port by host network and number.
#[derive(Default)]
struct PortChecker<'a> {
    labels: BTreeSet<&'a str>,
    static_port_owners: BTreeMap<(&'a str, i64), String>,
    problems: Problems,
}

impl<'a> PortChecker<'a> {
    fn add(&mut self, network: &NetworkResource, port: &'a Port, owner: &str) {
        let Port { host_network, ignore_collision, label, to, value } = port;
        // Task-level networks may reuse labels, because each task sees the others' ports prefixed with their task
        // names.
        if self.labels.contains(label.as_str()) {
            self.problems.push(format!("Port label {label} already in use by {GROUP_OWNER}"));
        } else if owner == GROUP_OWNER {
            self.labels.insert(label);
        }
        if *value > MAX_PORT {
            self.problems.push(format!("Port {label} ({value}) cannot be greater than {MAX_PORT}"));
        } else if *value < 0 {
            self.problems.push(format!("Port {label} ({value}) cannot be negative"));
        } else if *value != 0 {
            match self.static_port_owners.get(&(host_network.as_str(), *value)) {
                Some(_) if *ignore_collision => {}
                Some(other) => self.problems.push(format!("Static port {value} already reserved by {other}")),
                None => {
                    self.static_port_owners.insert((host_network, *value), format!("{owner}:{label}"));
                }
            }
        }
        if *to < -1 {
            self.problems.push(format!("Port {label:?} cannot be mapped to negative value {to}"));
        } else if *to > MAX_PORT {
            self.problems.push(format!("Port {label:?} cannot be mapped to a port ({to}) greater than {MAX_PORT}"));
        }
        if *ignore_collision && !matches!(network.mode.as_str(), "" | "host") {
            self.problems.push(format!("collision may not be ignored on non-host network mode {:?}", network.mode));
        }
    }
}
