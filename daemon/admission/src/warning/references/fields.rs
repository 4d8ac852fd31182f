//! The strings of a group or task that the client interpolates.

use nomadd_model::{Service, Task, TaskGroup};
use serde_json::Value;

/// The interpolation rules that apply to a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldKind {
    Standard,
    /// In the `env` block, which cannot see the variables that it or a template sets.
    Env,
    /// In a driver's `config`, where `$${` is an escape.
    Config,
    /// In the `config` of a task that runs `sh -c` or the like. The shell resolves ordinary variables itself.
    ShellScript,
    /// In a script's arguments or in metadata, where an ordinary variable is probably meant for whatever reads the
    /// value.
    PassThrough,
}

/// A string that contains a reference.
pub(super) struct Field<'a> {
    /// The block or key, as a job file names it.
    pub(super) key: &'static str,
    pub(super) kind: FieldKind,
    pub(super) text: &'a str,
}

#[derive(Default)]
struct Fields<'a>(Vec<Field<'a>>);

pub(super) fn group_fields(group: &TaskGroup) -> Vec<Field<'_>> {
    let mut fields = Fields::default();
    for network in &group.networks {
        fields.add("hostname", FieldKind::Standard, [&network.hostname]);
        let dns = network.dns.iter().flat_map(|dns| [&dns.servers, &dns.searches, &dns.options]);
        fields.add("dns", FieldKind::Standard, dns.flatten().flatten());
        fields.add(
            "cni",
            FieldKind::Standard,
            network.cni.iter().flat_map(|cni| &cni.args).flat_map(|args| args.values()),
        );
    }
    fields.add_services(&group.services);
    fields.0
}

pub(super) fn task_fields(task: &Task) -> Vec<Field<'_>> {
    let mut fields = Fields::default();
    fields.add("env", FieldKind::Env, task.env.values());
    fields.add("user", FieldKind::Standard, [&task.user]);
    let mut config = Vec::new();
    task.config.values().for_each(|value| collect_strings(value, &mut config));
    let runs_shell = config.iter().any(|text| is_shell(text));
    fields.add("config", if runs_shell { FieldKind::ShellScript } else { FieldKind::Config }, config);
    for artifact in &task.artifacts {
        let maps = artifact.getter_options.values().chain(artifact.getter_headers.values());
        fields.add("artifact", FieldKind::Standard, maps.chain([&artifact.getter_source, &artifact.relative_dest]));
    }
    for template in &task.templates {
        fields.add("template", FieldKind::Standard, [&template.source_path, &template.dest_path]);
        let script = template.change_script.iter().flat_map(|script| script.args.iter().chain([&script.command]));
        fields.add("change_script", FieldKind::PassThrough, script);
    }
    fields.add("volume_mount", FieldKind::Standard, task.volume_mounts.iter().map(|mount| &mount.destination));
    fields.add("secret", FieldKind::Standard, task.secrets.iter().map(|secret| &secret.path));
    fields.add("meta", FieldKind::PassThrough, task.meta.values());
    let checks = task.services.iter().flat_map(|service| &service.checks);
    fields.add("check", FieldKind::PassThrough, checks.flat_map(|check| check.args.iter().chain([&check.command])));
    fields.add_services(&task.services);
    fields.0
}

impl<'a> Fields<'a> {
    fn add(&mut self, key: &'static str, kind: FieldKind, texts: impl IntoIterator<Item = &'a String>) {
        self.0.extend(texts.into_iter().filter(|text| text.contains("${")).map(|text| Field { key, kind, text }));
    }

    fn add_services(&mut self, services: &'a [Service]) {
        for service in services {
            let maps = [&service.meta, &service.canary_meta, &service.tagged_addresses];
            self.add("service", FieldKind::Standard, [&service.name, &service.address, &service.port_label]);
            self.add("service", FieldKind::Standard, service.tags.iter().chain(&service.canary_tags));
            self.add("service", FieldKind::Standard, maps.into_iter().flat_map(|map| map.values()));
            for check in &service.checks {
                self.add("check", FieldKind::Standard, [&check.path, &check.grpc_service, &check.tls_server_name]);
                self.add("check", FieldKind::Standard, check.header.values().flatten());
            }
        }
    }
}

fn collect_strings<'a>(value: &'a Value, found: &mut Vec<&'a String>) {
    match value {
        Value::String(text) => found.push(text),
        Value::Array(items) => items.iter().for_each(|item| collect_strings(item, found)),
        Value::Object(map) => map.values().for_each(|item| collect_strings(item, found)),
        _ => {}
    }
}

/// Whether an argument names a shell, or is the flag that passes a script to one.
fn is_shell(argument: &str) -> bool {
    matches!(argument.rsplit('/').next(), Some("sh" | "bash" | "dash" | "ash" | "zsh")) || argument == "-c"
}
