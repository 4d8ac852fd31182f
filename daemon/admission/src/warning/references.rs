//! Warnings for `${…}` references that the client will leave unresolved, and that therefore reach the task as they are.
//!
//! The names mirror those that the client's `environment` module defines. A name that depends on something unknown
//! here, such as a template with `env = true`, causes no warning.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{CONTAINER_DRIVERS, Job, NetworkResource, Node, Task, TaskGroup};
use nomadd_scheduler::target::Target;

mod fields;

use fields::{Field, FieldKind};

/// How many distinct attributes and metadata keys are looked up on every node.
const MAX_NODE_LOOKUPS: usize = 64;
/// How many references are reported for one job.
const MAX_WARNINGS: usize = 20;

const NODE_VARIABLES: [&str; 6] =
    ["node.unique.id", "node.unique.name", "node.datacenter", "node.region", "node.class", "node.pool"];
/// Variables of every group, without the prefix `NOMAD_`.
const GROUP_VARIABLES: [&str; 13] = [
    "ALLOC_DIR",
    "ALLOC_ID",
    "SHORT_ALLOC_ID",
    "ALLOC_NAME",
    "ALLOC_INDEX",
    "GROUP_NAME",
    "JOB_ID",
    "JOB_NAME",
    "JOB_PARENT_ID",
    "DC",
    "REGION",
    "NAMESPACE",
    "PARENT_CGROUP",
];
/// Variables that only tasks have, without the prefix `NOMAD_`.
const TASK_VARIABLES: [&str; 9] = [
    "TASK_DIR",
    "SECRETS_DIR",
    "UNIX_ADDR",
    "TASK_NAME",
    "MEMORY_LIMIT",
    "MEMORY_MAX_LIMIT",
    "CPU_LIMIT",
    "CPU_CORES",
    "TOKEN",
];
/// The prefixes between `NOMAD_` and a port's label.
const PORT_PREFIXES: [&str; 10] = [
    "IP_",
    "PORT_",
    "ADDR_",
    "HOST_IP_",
    "HOST_PORT_",
    "HOST_ADDR_",
    "ALLOC_PORT_",
    "ALLOC_IP_",
    "ALLOC_ADDR_",
    "ALLOC_INTERFACE_",
];
/// Variables that an agent usually has, and that tasks outside containers inherit.
const USUAL_HOST_VARIABLES: [&str; 7] = ["PATH", "HOME", "USER", "LOGNAME", "SHELL", "LANG", "TMPDIR"];

pub(super) fn check(job: &Job, nodes: &[&Node]) -> Vec<String> {
    let mut checker = Checker { nodes, node_lookups: BTreeMap::new(), warnings: Vec::new() };
    let dispatch_meta = job.parameterized_job.iter().flat_map(|config| [&config.meta_required, &config.meta_optional]);
    let job_meta = meta_names(job.meta.keys().chain(dispatch_meta.flatten().flatten()));
    for group in &job.task_groups {
        let (group_meta, ports) = (meta_names(group.meta.keys()), port_names(group));
        let scope =
            Scope { task: None, meta: [&job_meta, &group_meta, &group_meta], ports: &ports, has_env_template: false };
        checker.check(&format!("group {:?}", group.name), &scope, &fields::group_fields(group));
        for task in &group.tasks {
            let has_env_template = task.templates.iter().any(|template| template.envvars);
            let task_meta = meta_names(task.meta.keys());
            let scope =
                Scope { task: Some(task), meta: [&job_meta, &group_meta, &task_meta], ports: &ports, has_env_template };
            checker.check(&format!("group {:?}, task {:?}", group.name, task.name), &scope, &fields::task_fields(task));
        }
    }
    checker.warnings
}

/// What a group or task defines.
struct Scope<'a> {
    task: Option<&'a Task>,
    meta: [&'a BTreeSet<String>; 3],
    ports: &'a BTreeSet<String>,
    /// Whether a template adds variables, whose names are not known here.
    has_env_template: bool,
}

struct Checker<'a> {
    nodes: &'a [&'a Node],
    /// Whether some node has the attribute or metadata key.
    node_lookups: BTreeMap<String, bool>,
    warnings: Vec<String>,
}

impl Checker<'_> {
    fn check(&mut self, owner: &str, scope: &Scope<'_>, fields: &[Field<'_>]) {
        let mut seen = BTreeSet::new();
        for field in fields {
            for name in reference_names(field) {
                if self.warnings.len() == MAX_WARNINGS {
                    return;
                }
                if seen.insert((field.key, name))
                    && let Some(cause) = self.unresolved_cause(scope, field.kind, name)
                {
                    self.warnings.push(format!("{owner}: ${{{name}}} in {} will stay unresolved: {cause}", field.key));
                }
            }
        }
    }

    /// Why a reference will not be resolved; `None` if it will or may be.
    fn unresolved_cause(&mut self, scope: &Scope<'_>, kind: FieldKind, name: &str) -> Option<String> {
        match name.split_once('.') {
            Some(("node", _)) => {
                (!NODE_VARIABLES.contains(&name)).then(|| format!("a node has only {}", NODE_VARIABLES.join(", ")))
            }
            Some(("attr" | "meta", _)) if self.may_resolve_on_a_node(name) => None,
            Some(("meta", key)) if scope.has_meta(key) => {
                Some(format!("that names node metadata; the job's own is ${{NOMAD_META_{key}}}"))
            }
            Some(("attr" | "meta", _)) => Some("no node has it".to_owned()),
            Some(("secret", rest)) => {
                let block = rest.split('.').next().unwrap_or_default();
                let is_defined = scope.task.is_some_and(|task| task.secrets.iter().any(|secret| secret.name == block));
                (!is_defined).then(|| format!("there is no secret block named {block:?}"))
            }
            Some(("env", variable)) => scope.unresolved_variable(kind, variable),
            _ => scope.unresolved_variable(kind, name),
        }
    }

    fn may_resolve_on_a_node(&mut self, name: &str) -> bool {
        if let Some(cached) = self.node_lookups.get(name) {
            return *cached;
        }
        if self.nodes.is_empty() || self.node_lookups.len() == MAX_NODE_LOOKUPS {
            return true;
        }
        let target = Target::parse(&format!("${{{name}}}"));
        let found = self.nodes.iter().any(|node| target.resolve(node, "").is_some());
        self.node_lookups.insert(name.to_owned(), found);
        found
    }
}

impl Scope<'_> {
    fn has_meta(&self, key: &str) -> bool {
        self.meta.iter().any(|names| names.contains(&to_variable_name(key)))
    }

    fn unresolved_variable(&self, kind: FieldKind, name: &str) -> Option<String> {
        let is_in_env = self.task.is_some_and(|task| task.env.contains_key(name));
        let has_env_template = self.has_env_template;
        // The `env` block is resolved before its own variables, and those of templates, are set.
        if kind != FieldKind::Env && (is_in_env || has_env_template) {
            return None;
        }
        if let Some(builtin) = name.strip_prefix("NOMAD_").filter(|_| !is_in_env) {
            return self.unresolved_builtin(builtin);
        }
        let inherits_host_env = self.task.is_some_and(|task| !CONTAINER_DRIVERS.contains(&task.driver.as_str()));
        let is_from_vault = name.starts_with("VAULT_") && self.task.is_some_and(|task| task.vault.is_some());
        let is_resolved_by_task = matches!(kind, FieldKind::ShellScript | FieldKind::PassThrough);
        if is_resolved_by_task || is_from_vault || inherits_host_env && USUAL_HOST_VARIABLES.contains(&name) {
            return None;
        }
        let cause = match kind {
            FieldKind::Env if is_in_env => "an env block cannot refer to its own variables",
            FieldKind::Env if has_env_template => "an env block cannot refer to variables that a template sets",
            _ if inherits_host_env => {
                "the job does not define it, so only an agent that has it in its own environment resolves it"
            }
            _ => "the job does not define it",
        };
        Some(cause.to_owned())
    }

    /// Why a `NOMAD_` variable will not be resolved; `None` if it will. `name` is what follows the prefix.
    fn unresolved_builtin(&self, name: &str) -> Option<String> {
        if GROUP_VARIABLES.contains(&name) {
            return None;
        }
        if TASK_VARIABLES.contains(&name) || name.starts_with("TOKEN_") {
            return self.task.is_none().then(|| "only tasks have it".to_owned());
        }
        if let Some(key) = name.strip_prefix("META_") {
            return (!self.has_meta(key)).then(|| format!("no meta block has the key {key:?}"));
        }
        if let Some(label) = PORT_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) {
            return (!self.ports.contains(&to_variable_name(label)))
                .then(|| format!("no port has the label {label:?}"));
        }
        let name = format!("NOMAD_{name}");
        let known: Vec<String> =
            GROUP_VARIABLES.iter().chain(&TASK_VARIABLES).map(|known| format!("NOMAD_{known}")).collect();
        Some(match nomadd_text::closest_match(&name, known.iter().map(String::as_str)) {
            Some(nearest) => format!("there is no such variable; did you mean ${{{nearest}}}?"),
            None => "there is no such variable".to_owned(),
        })
    }
}

/// The names in a field's references. Shell and regex syntax such as `${A:-b}` or `${1}` is meant for the task, and is
/// skipped.
fn reference_names<'a>(field: &Field<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    let (text, has_escapes) = (field.text, matches!(field.kind, FieldKind::Config | FieldKind::ShellScript));
    text.match_indices("${").filter_map(move |(start, _)| {
        let (before, reference) = text.split_at(start);
        let inner = reference.strip_prefix("${")?.trim_start();
        let end = inner.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '.' | '-'))?;
        let (name, rest) = inner.split_at(end);
        let is_name = rest.trim_start().starts_with('}') && name.starts_with(|c: char| c.is_ascii_alphabetic());
        (is_name && !(has_escapes && before.ends_with('$'))).then_some(name)
    })
}

/// A label or key as it appears in a variable's name.
fn to_variable_name(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect()
}

/// Each key is available as written and in upper case.
fn meta_names<'a>(keys: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
    keys.flat_map(|key| [to_variable_name(key), to_variable_name(&key.to_uppercase())]).collect()
}

/// The port labels of a group. Those of a task's own network are also available as `TASK_LABEL`.
fn port_names(group: &TaskGroup) -> BTreeSet<String> {
    let labels = |networks: &[NetworkResource]| -> Vec<String> {
        let ports = networks.iter().flat_map(|network| network.reserved_ports.iter().chain(&network.dynamic_ports));
        ports.map(|port| to_variable_name(&port.label)).collect()
    };
    let mut names: BTreeSet<String> = labels(&group.networks).into_iter().collect();
    for task in &group.tasks {
        for label in labels(&task.resources.networks) {
            names.extend([format!("{}_{label}", to_variable_name(&task.name)), label]);
        }
    }
    names
}
