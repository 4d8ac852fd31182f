//! The environment of a task: Nomad's variables, and the interpolation of `${…}` in the job.
//!
//! This module does no I/O. Precedence, low to high: Nomad's own variables, the host's environment (never over
//! Nomad's), tokens, the task's `env`.

use std::collections::BTreeMap;
use std::path::Path;

use nomadd_model::{
    AllocNetworkStatus, AllocatedResources, Allocation, Job, NetworkResource, Node, PortMapping, SecretMap, Task,
    TaskGroup,
};
use serde_json::Value;

/// The inputs of a task's environment.
#[derive(Clone, Copy)]
pub struct EnvironmentInputs<'a> {
    /// The node that the task runs on.
    pub node: &'a Node,
    /// The node's region.
    pub region: &'a str,
    /// The job.
    pub job: &'a Job,
    /// The group of the allocation.
    pub group: &'a TaskGroup,
    /// The allocation.
    pub allocation: &'a Allocation,
    /// The allocation's resources, with the host's current addresses.
    pub resources: &'a AllocatedResources,
    /// The task.
    pub task: &'a Task,
    /// The shared directory, as the task sees it.
    pub alloc_dir: &'a Path,
    /// The task's own directory, as the task sees it.
    pub task_dir: &'a Path,
    /// The directory of secrets, as the task sees it.
    pub secrets_dir: &'a Path,
    /// The parent of the tasks' cgroups.
    pub parent_cgroup: &'a str,
    /// The network of the allocation, when it has one of its own.
    pub network: Option<&'a AllocNetworkStatus>,
    /// The part of the agent's environment that tasks may inherit.
    pub host_environment: &'a BTreeMap<String, String>,
    /// The task's tokens and secrets.
    pub credentials: &'a Credentials,
}

/// The secret parts of a task's environment.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// Variables such as `VAULT_TOKEN`.
    pub variables: SecretMap,
    /// What `${secret.NAME.KEY}` refers to, by that name.
    pub secrets: SecretMap,
}

impl Credentials {
    /// Removes the tokens and secrets from a message, also where it quotes them. A very short value would match inside
    /// ordinary words.
    pub fn redact(&self, message: String) -> String {
        const MIN_BYTES: usize = 4;
        let tokens = self.variables.iter().filter(|(name, _)| name.contains("TOKEN")).map(|(_, value)| value);
        let mut values: Vec<_> = tokens.chain(self.secrets.values()).filter(|value| value.len() >= MIN_BYTES).collect();
        values.sort_by_key(|value| std::cmp::Reverse(value.len()));
        values.into_iter().fold(message, |message, value| {
            let quoted = format!("{value:?}");
            message.replace(value, "[redacted]").replace(&quoted[1..quoted.len() - 1], "[redacted]")
        })
    }
}

/// A task's variables, and the values that `${…}` references resolve to.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, String>,
    node_references: BTreeMap<String, String>,
    secrets: SecretMap,
}

impl Environment {
    /// Builds the environment of a task.
    pub fn build(inputs: &EnvironmentInputs<'_>) -> Self {
        let references = node_references(inputs.node, inputs.region);
        let mut environment =
            Self { variables: builtin_variables(inputs), node_references: references, secrets: SecretMap::default() };
        for meta in [&inputs.job.meta, &inputs.group.meta, &inputs.task.meta] {
            environment.add_meta(meta);
        }
        for (name, value) in inputs.host_environment {
            environment.variables.entry(name.clone()).or_insert_with(|| value.clone());
        }
        // The credentials are added after the meta, because a dispatching user chooses the meta, which must not refer
        // to them.
        environment.variables.extend(inputs.credentials.variables.0.clone());
        environment.secrets.clone_from(&inputs.credentials.secrets);
        let task_variables: Vec<(String, String)> = inputs
            .task
            .env
            .iter()
            .map(|(name, value)| (sanitize_name(&environment.interpolate(name)), environment.interpolate(value)))
            .collect();
        environment.variables.extend(task_variables);
        environment
    }

    /// Adds `NOMAD_META_` variables, with each key as written and in upper case. Keys and values may refer to earlier
    /// variables.
    fn add_meta(&mut self, meta: &BTreeMap<String, String>) {
        for (key, value) in meta {
            let value = self.interpolate(value);
            for key in [&key.to_uppercase(), key] {
                let name = sanitize_name(&self.interpolate(&format!("NOMAD_META_{key}")));
                self.variables.insert(name, value.clone());
            }
        }
    }

    /// Adds variables, which override existing ones.
    pub fn extend(&mut self, variables: &BTreeMap<String, String>) {
        self.variables.extend(variables.clone());
    }

    /// What `${attr.…}`, `${node.…}` and `${meta.…}` refer to.
    pub fn node_references(&self) -> &BTreeMap<String, String> {
        &self.node_references
    }

    /// The variables of the process.
    pub fn variables(&self) -> &BTreeMap<String, String> {
        &self.variables
    }

    /// Replaces every known reference in a text; unknown ones stay as they are.
    pub fn interpolate(&self, text: &str) -> String {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(start) = rest.find("${") {
            let (before, reference) = rest.split_at(start);
            out.push_str(before);
            let Some(end) = reference.find('}') else {
                out.push_str(reference);
                return out;
            };
            let (placeholder, after) = reference.split_at(end + 1);
            match self.lookup(placeholder[2..end].trim()) {
                Some(value) => out.push_str(value),
                None => out.push_str(placeholder),
            }
            rest = after;
        }
        out.push_str(rest);
        out
    }

    /// The value of a variable, or of a reference such as `attr.cpu.arch`.
    pub fn lookup(&self, reference: &str) -> Option<&str> {
        if let Some(name) = reference.strip_prefix("env[").and_then(|rest| rest.strip_suffix(']')) {
            let name = name.trim().trim_matches('"');
            return self.variables.get(name).map(String::as_str);
        }
        if let Some(name) = reference.strip_prefix("env.")
            && let Some(value) = self.variables.get(name)
        {
            return Some(value);
        }
        // A reference may use a label or key as the job writes it, such as `${NOMAD_META_my-key}`.
        let resolved = self.node_references.get(reference).or_else(|| self.secrets.get(reference));
        resolved.or_else(|| self.variables.get(&sanitize_name(reference))).map(String::as_str)
    }

    /// Replaces the references in a template, in which `$${` and `%%{` are escapes for a literal `${` and `%{`.
    fn render(&self, template: &str) -> String {
        let render_segment =
            |text: &str| text.split("%%{").map(|text| self.interpolate(text)).collect::<Vec<_>>().join("%{");
        template.split("$${").map(render_segment).collect::<Vec<_>>().join("${")
    }

    /// Interpolates a driver's configuration. As in Nomad, every string in it is evaluated as a template again.
    pub fn interpolate_json(&self, value: &Value) -> Value {
        match value {
            Value::String(text) => Value::String(self.render(text)),
            Value::Array(items) => Value::Array(items.iter().map(|item| self.interpolate_json(item)).collect()),
            Value::Object(map) => {
                let entries = map.iter().map(|(key, value)| (self.render(key), self.interpolate_json(value)));
                Value::Object(entries.collect())
            }
            other => other.clone(),
        }
    }
}

/// Whether the tasks of a group share a network that is not the host's.
pub fn has_own_network(group: &TaskGroup) -> bool {
    group.networks.first().is_some_and(|network| !matches!(network.mode.as_str(), "" | "host"))
}

/// What `${node.…}`, `${attr.…}` and `${meta.…}` mean on a node.
fn node_references(node: &Node, region: &str) -> BTreeMap<String, String> {
    let mut references: BTreeMap<String, String> = [
        ("node.unique.id", node.id.to_string()),
        ("node.unique.name", node.name.to_string()),
        ("node.datacenter", node.datacenter.to_string()),
        ("node.region", region.to_owned()),
        ("node.class", node.node_class.to_string()),
        ("node.pool", node.node_pool.to_string()),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value))
    .collect();
    references.extend(node.attributes.iter().map(|(name, value)| (format!("attr.{name}"), value.to_string())));
    references.extend(node.meta.iter().map(|(name, value)| (format!("meta.{name}"), value.to_string())));
    references
}

/// Nomad's own variables.
fn builtin_variables(inputs: &EnvironmentInputs<'_>) -> BTreeMap<String, String> {
    let EnvironmentInputs { node, region, job, group, allocation, resources, task, parent_cgroup, .. } = *inputs;
    let EnvironmentInputs { alloc_dir, task_dir, secrets_dir, .. } = *inputs;
    let mut variables = BTreeMap::new();
    let mut set = |name: &str, value: &str| {
        if !value.is_empty() {
            variables.insert(name.to_owned(), value.to_owned());
        }
    };
    let id = allocation.id.to_string();
    set("NOMAD_ALLOC_DIR", &alloc_dir.to_string_lossy());
    set("NOMAD_TASK_DIR", &task_dir.to_string_lossy());
    set("NOMAD_SECRETS_DIR", &secrets_dir.to_string_lossy());
    if !secrets_dir.as_os_str().is_empty() {
        set("NOMAD_UNIX_ADDR", &format!("unix://{}/api.sock", secrets_dir.display()));
    }
    set("NOMAD_ALLOC_ID", &id);
    set("NOMAD_SHORT_ALLOC_ID", &allocation.id.short());
    set("NOMAD_ALLOC_NAME", &allocation.name);
    set("NOMAD_ALLOC_INDEX", alloc_index(&allocation.name));
    set("NOMAD_TASK_NAME", &task.name);
    set("NOMAD_GROUP_NAME", &group.name);
    set("NOMAD_JOB_ID", &job.id);
    set("NOMAD_JOB_NAME", &job.name);
    set("NOMAD_JOB_PARENT_ID", &job.parent_id);
    set("NOMAD_DC", &node.datacenter);
    set("NOMAD_REGION", region);
    set("NOMAD_NAMESPACE", &allocation.namespace);
    set("NOMAD_PARENT_CGROUP", parent_cgroup);
    if let Some(task_resources) = resources.tasks.get(&task.name) {
        let positive = |number: i64| if number > 0 { number.to_string() } else { String::new() };
        set("NOMAD_MEMORY_LIMIT", &positive(task_resources.memory.memory_mb));
        set("NOMAD_MEMORY_MAX_LIMIT", &positive(task_resources.memory.memory_max_mb));
        set("NOMAD_CPU_LIMIT", &positive(task_resources.cpu.cpu_shares));
        // Set even without reserved cores, as scripts under `set -u` expect.
        variables.insert("NOMAD_CPU_CORES".to_owned(), format_core_list(&task_resources.cpu.reserved_cores));
    }
    let mapped_ports = port_map(&Value::Object(task.config.clone()));
    for (name, allocated) in &resources.tasks {
        for network in &allocated.networks {
            add_task_network_variables(&mut variables, task.name == *name, name, network, &mapped_ports);
        }
    }
    // A group with its own network maps its ports itself.
    let container_ports = if has_own_network(group) { BTreeMap::new() } else { mapped_ports };
    for port in &resources.shared.ports {
        let mut port = port.clone();
        port.to = container_ports.get(port.label.as_str()).copied().unwrap_or(port.to);
        let port = &port;
        add_port_variables(&mut variables, port);
        if let Some(network) = inputs.network {
            add_alloc_network_variables(&mut variables, port, network);
        }
    }
    variables
}

fn add_port_variables(variables: &mut BTreeMap<String, String>, port: &PortMapping) {
    let PortMapping { host_ip, label, to, value } = port;
    let inner_port = if *to > 0 { *to } else { *value };
    let address = |port: i64| format_address(host_ip, port);
    for (prefix, text) in [
        ("NOMAD_IP_", host_ip.to_string()),
        ("NOMAD_PORT_", inner_port.to_string()),
        ("NOMAD_ADDR_", address(*value)),
        ("NOMAD_HOST_IP_", host_ip.to_string()),
        ("NOMAD_HOST_PORT_", value.to_string()),
        ("NOMAD_HOST_ADDR_", address(*value)),
        ("NOMAD_ALLOC_PORT_", inner_port.to_string()),
    ] {
        variables.insert(sanitize_name(&format!("{prefix}{label}")), text);
    }
}

/// Adds the variables of a port's address inside the allocation's own network.
fn add_alloc_network_variables(
    variables: &mut BTreeMap<String, String>,
    port: &PortMapping,
    network: &AllocNetworkStatus,
) {
    let AllocNetworkStatus { address, address_i_pv6: address6, interface_name, dns: _ } = network;
    let address = if address.is_empty() { address6 } else { address };
    if address.is_empty() {
        return;
    }
    let inner_port = if port.to > 0 { port.to } else { port.value };
    for (prefix, text) in [
        ("NOMAD_ALLOC_INTERFACE_", interface_name.clone()),
        ("NOMAD_ALLOC_IP_", address.clone()),
        ("NOMAD_ALLOC_ADDR_", format_address(address, inner_port)),
    ] {
        variables.insert(sanitize_name(&format!("{prefix}{}", port.label)), text);
    }
}

/// Formats `ip:port`.
fn format_address(ip: &str, port: i64) -> String {
    if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }
}

/// The variables of a task-level `network` block. The task itself gets them like a group's; its siblings get them with
/// the task's name and the host port, because they connect through the host.
fn add_task_network_variables(
    variables: &mut BTreeMap<String, String>,
    is_own_task: bool,
    task: &str,
    network: &NetworkResource,
    container_ports: &BTreeMap<String, i64>,
) {
    for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
        let (label, to) = if is_own_task {
            (port.label.clone(), container_ports.get(&port.label).copied().unwrap_or(port.to))
        } else {
            (format!("{task}_{}", port.label), 0)
        };
        let host_ip = network.ip.as_str().into();
        add_port_variables(variables, &PortMapping { host_ip, label: label.into(), to, value: port.value });
    }
}

/// The container ports by label from a driver's `port_map`, which job files write as a block or as a list of maps.
pub fn port_map(config: &Value) -> BTreeMap<String, i64> {
    let value = &config["port_map"];
    let maps = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let entries = maps.iter().filter_map(Value::as_object).flatten();
    let number = |value: &Value| value.as_i64().or_else(|| value.as_str()?.parse().ok());
    entries.filter_map(|(label, value)| Some((label.clone(), number(value)?))).collect()
}

/// The index in an allocation's name, `job.group[3]`.
fn alloc_index(name: &str) -> &str {
    name.rsplit_once('[').and_then(|(_, rest)| rest.strip_suffix(']')).unwrap_or_default()
}

/// Cores as a list with ranges: `0-2,7`.
pub fn format_core_list(cores: &[u16]) -> String {
    let mut sorted = cores.to_vec();
    sorted.sort_unstable();
    sorted.dedup();
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for core in sorted {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == core => *last = core,
            _ => ranges.push((core, core)),
        }
    }
    let texts = ranges.iter().map(|(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    });
    texts.collect::<Vec<_>>().join(",")
}

/// Makes a variable name valid for shells. Only names with the prefixes that hold the job's labels and keys are
/// changed.
pub fn sanitize_name(name: &str) -> String {
    const SANITIZED_PREFIXES: [&str; 5] =
        ["NOMAD_ADDR_", "NOMAD_IP_", "NOMAD_PORT_", "NOMAD_HOST_PORT_", "NOMAD_META_"];
    if !SANITIZED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return name.to_owned();
    }
    let mut out = String::with_capacity(name.len());
    for byte in name.bytes() {
        let keep = byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'.';
        out.push(if keep { char::from(byte) } else { '_' });
    }
    out
}

#[cfg(test)]
mod tests {
    use nomadd_model::{AllocatedTaskResources, NodeId};
    use std::sync::Arc;

    use super::*;

    fn environment(change: impl FnOnce(&mut Task, &mut Allocation)) -> Environment {
        environment_in_network(None, change)
    }

    fn environment_in_network(
        network: Option<&AllocNetworkStatus>,
        change: impl FnOnce(&mut Task, &mut Allocation),
    ) -> Environment {
        let mut node = Node { datacenter: "dc1".into(), name: "n1".into(), ..Node::default() };
        node.id = NodeId::from_random([7; 16]);
        node.attributes.insert("kernel.name".into(), "linux".into());
        node.meta.insert("rack".into(), "r1".into());
        let job = Job {
            id: "web".into(),
            name: "Web".into(),
            meta: [("a".to_owned(), "job".to_owned()), ("b".to_owned(), "job".to_owned())].into(),
            ..Job::default()
        };
        let mut group =
            TaskGroup { name: "g".into(), meta: [("b".to_owned(), "group".to_owned())].into(), ..TaskGroup::default() };
        let mut task = Task { name: "t".into(), ..Task::default() };
        task.meta.insert("some-key".to_owned(), "v".to_owned());
        let mut resources = AllocatedResources::default();
        let mut task_resources = AllocatedTaskResources::default();
        task_resources.cpu.cpu_shares = 100;
        task_resources.cpu.reserved_cores = vec![2, 0, 1, 7];
        task_resources.memory.memory_mb = 64;
        resources.tasks.insert("t".into(), task_resources);
        resources.shared.ports.push(PortMapping {
            host_ip: "10.0.0.1".into(),
            label: "http-x".into(),
            to: 80,
            value: 23456,
        });
        let mut allocation = Allocation {
            id: nomadd_model::AllocationId::from_random([1; 16]),
            name: "web.g[3]".into(),
            namespace: "default".into(),
            allocated_resources: Arc::new(resources),
            ..Allocation::default()
        };
        change(&mut task, &mut allocation);
        group.tasks.push(task.clone());
        let host_environment =
            [("PATH".to_owned(), "/bin".to_owned()), ("NOMAD_DC".to_owned(), "fake".to_owned())].into();
        Environment::build(&EnvironmentInputs {
            node: &node,
            region: "global",
            job: &job,
            group: &group,
            allocation: &allocation,
            resources: &allocation.allocated_resources,
            task: &task,
            alloc_dir: Path::new("/a/alloc"),
            task_dir: Path::new("/a/t/local"),
            secrets_dir: Path::new("/a/t/secrets"),
            parent_cgroup: "nomad.slice",
            network,
            host_environment: &host_environment,
            credentials: &Credentials::default(),
        })
    }

    #[test]
    fn a_task_gets_nomads_variables() {
        let environment = environment(|_, _| {});
        for (name, value) in [
            ("NOMAD_ALLOC_DIR", "/a/alloc"),
            ("NOMAD_TASK_DIR", "/a/t/local"),
            ("NOMAD_SECRETS_DIR", "/a/t/secrets"),
            ("NOMAD_ALLOC_INDEX", "3"),
            ("NOMAD_SHORT_ALLOC_ID", "01010101"),
            ("NOMAD_CPU_LIMIT", "100"),
            ("NOMAD_CPU_CORES", "0-2,7"),
            ("NOMAD_MEMORY_LIMIT", "64"),
            ("NOMAD_DC", "dc1"),
            ("NOMAD_JOB_ID", "web"),
            ("NOMAD_JOB_NAME", "Web"),
            ("NOMAD_META_a", "job"),
            ("NOMAD_META_B", "group"),
            ("NOMAD_META_some_key", "v"),
            ("NOMAD_META_SOME_KEY", "v"),
            ("NOMAD_IP_http_x", "10.0.0.1"),
            ("NOMAD_PORT_http_x", "80"),
            ("NOMAD_HOST_PORT_http_x", "23456"),
            ("NOMAD_ADDR_http_x", "10.0.0.1:23456"),
            ("NOMAD_HOST_ADDR_http-x", "10.0.0.1:23456"),
            ("NOMAD_ALLOC_PORT_http-x", "80"),
            ("NOMAD_PARENT_CGROUP", "nomad.slice"),
            ("PATH", "/bin"),
        ] {
            assert_eq!(environment.variables().get(name).map(String::as_str), Some(value), "{name}");
        }
        assert!(!environment.variables().contains_key("NOMAD_MEMORY_MAX_LIMIT"));
        assert!(!environment.variables().contains_key("NOMAD_JOB_PARENT_ID"));
    }

    #[test]
    fn a_port_has_inner_variables_in_a_group_network() {
        let mut network = AllocNetworkStatus {
            address: "172.26.64.2".to_owned(),
            interface_name: "eth0".to_owned(),
            ..AllocNetworkStatus::default()
        };
        let environment = environment_in_network(Some(&network), |_, _| {});
        for (name, value) in [
            ("NOMAD_ALLOC_IP_http-x", "172.26.64.2"),
            ("NOMAD_ALLOC_ADDR_http-x", "172.26.64.2:80"),
            ("NOMAD_ALLOC_INTERFACE_http-x", "eth0"),
            ("NOMAD_ADDR_http_x", "10.0.0.1:23456"),
        ] {
            assert_eq!(environment.variables().get(name).map(String::as_str), Some(value), "{name}");
        }
        (network.address, network.address_i_pv6) = (String::new(), "fd00::2".to_owned());
        let environment = environment_in_network(Some(&network), |_, _| {});
        assert_eq!(environment.variables()["NOMAD_ALLOC_ADDR_http-x"], "[fd00::2]:80");
    }

    #[test]
    fn a_legacy_port_map_sets_the_inner_port() {
        let environment = environment(|task, allocation| {
            let map = serde_json::json!({ "port_map": [{ "db": 3306 }, { "web": "80" }] });
            task.config = map.as_object().unwrap().clone();
            let resources = Arc::make_mut(&mut allocation.allocated_resources);
            let port =
                |label: &str| nomadd_model::Port { label: label.to_owned(), value: 23_000, ..Default::default() };
            let network = NetworkResource {
                ip: "10.0.0.1".to_owned(),
                dynamic_ports: vec![port("db"), port("plain")],
                ..NetworkResource::default()
            };
            resources.tasks.get_mut("t").unwrap().networks.push(network);
        });
        for (name, value) in [
            ("NOMAD_PORT_db", "3306"),
            ("NOMAD_HOST_PORT_db", "23000"),
            ("NOMAD_ADDR_db", "10.0.0.1:23000"),
            ("NOMAD_PORT_plain", "23000"),
        ] {
            assert_eq!(environment.variables().get(name).map(String::as_str), Some(value), "{name}");
        }
    }

    #[test]
    fn sibling_tasks_get_the_host_port_of_a_task_network() {
        let environment = environment(|_, allocation| {
            let port = nomadd_model::Port { label: "db".to_owned(), value: 23_000, to: 3306, ..Default::default() };
            let network =
                NetworkResource { ip: "10.0.0.1".to_owned(), dynamic_ports: vec![port], ..NetworkResource::default() };
            let sibling = AllocatedTaskResources { networks: vec![network], ..AllocatedTaskResources::default() };
            Arc::make_mut(&mut allocation.allocated_resources).tasks.insert("mysql".into(), sibling);
        });
        for (name, value) in [("NOMAD_PORT_mysql_db", "23000"), ("NOMAD_ADDR_mysql_db", "10.0.0.1:23000")] {
            assert_eq!(environment.variables()[name], value, "{name}");
        }
    }

    #[test]
    fn metadata_may_refer_to_the_node_and_the_allocation() {
        let environment = environment(|task, _| {
            task.meta.insert("place".to_owned(), "${meta.rack}-${NOMAD_ALLOC_INDEX}".to_owned());
            task.env.insert("MINE".to_owned(), "${NOMAD_META_place}".to_owned());
        });
        for name in ["NOMAD_META_place", "NOMAD_META_PLACE", "MINE"] {
            assert_eq!(environment.variables()[name], "r1-3", "{name}");
        }
    }

    #[test]
    fn references_are_replaced_and_unknown_ones_stay() {
        let environment = environment(|task, _| {
            task.env.insert("MINE".to_owned(), "${NOMAD_ALLOC_INDEX}-${node.datacenter}".to_owned());
            task.env.insert("PATH".to_owned(), "/mine:${env[\"PATH\"]}".to_owned());
        });
        for (text, expected) in [
            ("${attr.kernel.name}/${meta.rack}", "linux/r1"),
            ("${node.unique.name} ${node.region}", "n1 global"),
            ("${env[\"MINE\"]} ${MINE}", "3-dc1 3-dc1"),
            ("$PATH ${PATH}", "$PATH /mine:/bin"),
            ("${NOMAD_META_some-key} ${NOMAD_ADDR_http-x}", "v 10.0.0.1:23456"),
            ("${attr.nothing} ${nope", "${attr.nothing} ${nope"),
            ("ü${NOMAD_DC}ü", "üdc1ü"),
        ] {
            assert_eq!(environment.interpolate(text), expected);
        }
    }

    #[test]
    fn escapes_in_driver_config_are_unescaped() {
        let environment = environment(|_, _| {});
        let config = serde_json::json!({
            "args": ["$${NOMAD_DC} ${NOMAD_DC}", "$$${x} %%{y} %{z} ${nope}", 5],
            "labels": { "$${NOMAD_DC}": "%%{${NOMAD_DC}}" },
        });
        let expected = serde_json::json!({
            "args": ["${NOMAD_DC} dc1", "$${x} %{y} %{z} ${nope}", 5],
            "labels": { "${NOMAD_DC}": "%{dc1}" },
        });
        assert_eq!(environment.interpolate_json(&config), expected);
        assert_eq!(environment.interpolate("$${NOMAD_DC}"), "$dc1", "other strings are not templates");
    }

    #[test]
    fn only_names_with_certain_prefixes_are_sanitized() {
        for (name, sanitized) in [
            ("NOMAD_META_a-b.c", "NOMAD_META_a_b.c"),
            ("NOMAD_PORT_ü", "NOMAD_PORT___"),
            ("NOMAD_HOST_IP_a-b", "NOMAD_HOST_IP_a-b"),
            ("MY-NAME", "MY-NAME"),
        ] {
            assert_eq!(sanitize_name(name), sanitized);
        }
    }
}
