//! The strings of a group or task that the client interpolates.

use nomadd_model::{Service, Task, TaskGroup};
use serde_json::Value;

/// How a string is interpolated, where that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    /// In the `env` block, which cannot see the variables that it or a template sets.
    Env,
    /// In a driver's `config`, where `$${` is an escape.
    Config,
    /// In the `config` of a task that runs `sh -c` or the like. The shell resolves ordinary variables itself.
    ShellScript,
    /// In a script's arguments or in metadata, where an ordinary variable is probably meant for whatever reads the value.
    PassedOn,
}

/// A string that contains a reference.
pub(super) struct Field<'a> {
    /// The block or key, as a job file names it.
    pub(super) key: &'static str,
    pub(super) kind: Kind,
    pub(super) text: &'a str,
}

#[derive(Default)]
struct Fields<'a>(Vec<Field<'a>>);

pub(super) fn of_group(group: &TaskGroup) -> Vec<Field<'_>> {
    let mut fields = Fields::default();
    for network in &group.networks {
        fields.add("hostname", Kind::Plain, [&network.hostname]);
        let dns = network.dns.iter().flat_map(|dns| [&dns.servers, &dns.searches, &dns.options]);
        fields.add("dns", Kind::Plain, dns.flatten().flatten());
        fields.add("cni", Kind::Plain, network.cni.iter().flat_map(|cni| &cni.args).flat_map(|args| args.values()));
    }
    fields.add_services(&group.services);
    fields.0
}

pub(super) fn of_task(task: &Task) -> Vec<Field<'_>> {
    let mut fields = Fields::default();
    fields.add("env", Kind::Env, task.env.values());
    fields.add("user", Kind::Plain, [&task.user]);
    let mut config = Vec::new();
    task.config.values().for_each(|value| strings(value, &mut config));
    let runs_shell = config.iter().any(|text| is_shell(text));
    fields.add("config", if runs_shell { Kind::ShellScript } else { Kind::Config }, config);
    for artifact in &task.artifacts {
        let maps = artifact.getter_options.values().chain(artifact.getter_headers.values());
        fields.add("artifact", Kind::Plain, maps.chain([&artifact.getter_source, &artifact.relative_dest]));
    }
    for template in &task.templates {
        fields.add("template", Kind::Plain, [&template.source_path, &template.dest_path]);
        let script = template.change_script.iter().flat_map(|script| script.args.iter().chain([&script.command]));
        fields.add("change_script", Kind::PassedOn, script);
    }
    fields.add("volume_mount", Kind::Plain, task.volume_mounts.iter().map(|mount| &mount.destination));
    fields.add("secret", Kind::Plain, task.secrets.iter().map(|secret| &secret.path));
    fields.add("meta", Kind::PassedOn, task.meta.values());
    let checks = task.services.iter().flat_map(|service| &service.checks);
    fields.add("check", Kind::PassedOn, checks.flat_map(|check| check.args.iter().chain([&check.command])));
    fields.add_services(&task.services);
    fields.0
}

impl<'a> Fields<'a> {
    fn add(&mut self, key: &'static str, kind: Kind, texts: impl IntoIterator<Item = &'a String>) {
        self.0.extend(texts.into_iter().filter(|text| text.contains("${")).map(|text| Field { key, kind, text }));
    }

    fn add_services(&mut self, services: &'a [Service]) {
        for service in services {
            let maps = [&service.meta, &service.canary_meta, &service.tagged_addresses];
            self.add("service", Kind::Plain, [&service.name, &service.address, &service.port_label]);
            self.add("service", Kind::Plain, service.tags.iter().chain(&service.canary_tags));
            self.add("service", Kind::Plain, maps.into_iter().flat_map(|map| map.values()));
            for check in &service.checks {
                self.add("check", Kind::Plain, [&check.path, &check.grpc_service, &check.tls_server_name]);
                self.add("check", Kind::Plain, check.header.values().flatten());
            }
        }
    }
}

fn strings<'a>(value: &'a Value, found: &mut Vec<&'a String>) {
    match value {
        Value::String(text) => found.push(text),
        Value::Array(items) => items.iter().for_each(|item| strings(item, found)),
        Value::Object(map) => map.values().for_each(|item| strings(item, found)),
        _ => {}
    }
}

/// Whether an argument names a shell, or is the flag that passes a script to one.
fn is_shell(word: &str) -> bool {
    matches!(word.rsplit('/').next(), Some("sh" | "bash" | "dash" | "ash" | "zsh")) || word == "-c"
}
