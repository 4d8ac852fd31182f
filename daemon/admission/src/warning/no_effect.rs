//! Warnings for keys that are accepted but have no effect, either at all or in combination with other keys.

use nomadd_model::{Duration, Job, JobType, NetworkResource, Service, ServiceCheck, Task, TaskGroup};
use serde_json::{Map, Value};

const DEFAULT_STAGGER: Duration = Duration::from_secs(30);
/// The `change_signal` that a `vault` block gets when it sets none.
const DEFAULT_VAULT_SIGNAL: &str = "SIGHUP";

/// A list of warnings of the form "KEY has no effect: REASON".
#[derive(Default)]
struct NoEffectWarnings(Vec<String>);

impl NoEffectWarnings {
    fn push_if(&mut self, is_set: bool, key: &str, reason: &str) {
        if is_set {
            self.0.push(format!("{key} has no effect: {reason}"));
        }
    }
}

pub(super) fn job_warnings(job: &Job) -> Vec<String> {
    let mut warnings = NoEffectWarnings::default();
    let groups = || job.task_groups.iter();
    warnings.push_if(
        groups().filter_map(|group| group.update.as_ref()).any(|update| update.stagger != DEFAULT_STAGGER),
        "stagger in the update block",
        "max_parallel and min_healthy_time set the pace of an update",
    );
    if job.kind == JobType::SystemBatch {
        let reason = "a sysbatch job runs once on every eligible node";
        let has_affinity = |group: &TaskGroup| {
            !group.affinities.is_empty() || group.tasks.iter().any(|task| !task.affinities.is_empty())
        };
        warnings.push_if(!job.affinities.is_empty() || groups().any(has_affinity), "affinity", reason);
        warnings.push_if(!job.spreads.is_empty() || groups().any(|group| !group.spreads.is_empty()), "spread", reason);
        warnings.push_if(groups().any(|group| group.count > 1), "a count above 1", reason);
    }
    if job.id.contains(char::is_control) {
        let id = job.id.as_str();
        warnings.0.push(format!("job ID {id:?} contains a control character, which makes it hard to use in commands"));
    }
    warnings.0
}

pub(super) fn group_warnings(group: &TaskGroup) -> Vec<String> {
    let mut warnings = NoEffectWarnings::default();
    for (is_set, key) in [
        (group.max_client_disconnect.is_some(), "max_client_disconnect"),
        (group.stop_after_client_disconnect.is_some(), "stop_after_client_disconnect"),
        (group.prevent_reschedule_on_lost, "prevent_reschedule_on_lost"),
    ] {
        warnings.push_if(is_set && group.disconnect.is_some(), key, "the group's disconnect block overrides it");
    }
    check_networks(&mut warnings, &group.networks);
    for network in &group.networks {
        let mode = network.mode.as_str();
        warnings.push_if(
            is_host_mode(network) && !network.hostname.is_empty(),
            "hostname of a network of mode \"host\"",
            "its tasks use the host's name",
        );
        warnings.push_if(
            matches!(mode, "" | "host" | "none") && network.cni.is_some(),
            "cni of a network of mode \"host\" or \"none\"",
            "no CNI plugin sets it up",
        );
    }
    let sets_dns_or_hostname =
        |network: &NetworkResource| network.dns.is_some() || (!network.hostname.is_empty() && !is_host_mode(network));
    if group.networks.iter().any(sets_dns_or_hostname) {
        for task in group.tasks.iter().filter(|task| task.driver == "raw_exec") {
            warnings.0.push(format!(
                "dns and hostname of the network have no effect on task {:?}: raw_exec sees the files and the name of the host",
                task.name
            ));
        }
    }
    for service in group.services.iter().chain(group.tasks.iter().flat_map(|task| &task.services)) {
        check_service(&mut warnings, service);
    }
    warnings.0
}

pub(super) fn task_warnings(job: &Job, task: &Task) -> Vec<String> {
    let mut warnings = NoEffectWarnings::default();
    warnings.push_if(
        task.resources.disk_mb > 0,
        "disk in a task's resources",
        "set size in the group's ephemeral_disk block",
    );
    check_networks(&mut warnings, &task.resources.networks);
    warnings.push_if(!task.kind.is_empty(), "kind", "it marks Consul Connect proxies, which are not supported");
    warnings.push_if(
        task.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.sidecar && lifecycle.hook == "poststop"),
        "sidecar in the lifecycle block",
        "a poststop task runs once, after the main tasks",
    );
    let takes_payload = job.parameterized_job.as_ref().is_some_and(|config| config.payload != "forbidden");
    warnings.push_if(
        task.dispatch_payload.is_some() && !takes_payload,
        "dispatch_payload",
        "the job has no parameterized block that allows a payload",
    );
    for template in &task.templates {
        for (is_set, key, mode) in [
            (!template.change_signal.is_empty(), "change_signal", "signal"),
            (template.change_script.is_some(), "change_script", "script"),
        ] {
            warnings.push_if(
                is_set && template.change_mode != mode,
                &format!("{key} of the template for {:?}", template.dest_path),
                &format!("set change_mode = {mode:?}"),
            );
        }
    }
    if let Some(vault) = &task.vault {
        warnings.push_if(
            !matches!(vault.change_signal.as_str(), "" | DEFAULT_VAULT_SIGNAL) && vault.change_mode != "signal",
            "change_signal in the vault block",
            "set change_mode = \"signal\"",
        );
    }
    let propagates = |mode: &str| !matches!(mode, "" | "private");
    warnings.push_if(
        task.driver == "qemu" && task.volume_mounts.iter().any(|mount| propagates(&mount.propagation_mode)),
        "propagation_mode in a volume_mount",
        "a virtual machine shares no mounts with its host",
    );
    if has_log_driver_options(&task.config) {
        warnings.0.push(
            "logging.config has no effect here: the task's logs block sets the size and number of its log files".into(),
        );
    }
    warnings.0
}

fn is_host_mode(network: &NetworkResource) -> bool {
    matches!(network.mode.as_str(), "" | "host")
}

fn check_networks(warnings: &mut NoEffectWarnings, networks: &[NetworkResource]) {
    warnings.push_if(networks.len() > 1, "a second network block", "only the first is used; put all ports in that one");
    let Some(NetworkResource { cidr, device, ip, .. }) = networks.first() else { return };
    for (value, key) in [(cidr, "cidr"), (device, "device"), (ip, "ip")] {
        warnings.push_if(
            !value.is_empty(),
            &format!("{key} in the network block"),
            "select an address with host_network in a port block",
        );
    }
}

fn check_service(warnings: &mut NoEffectWarnings, service: &Service) {
    let not_stored = "the built-in registry does not store it";
    let has_notes = service.checks.iter().any(|check| !check.notes.is_empty());
    let overrides_address = !service.address.is_empty() && !matches!(service.address_mode.as_str(), "" | "auto");
    for (is_set, key, reason) in [
        (service.enable_tag_override, "enable_tag_override", "only an external Consul agent honours it"),
        (!service.kind.is_empty(), "kind", not_stored),
        (has_notes, "notes in a check", not_stored),
        (overrides_address, "address", "it is advertised only with address_mode = \"auto\""),
    ] {
        warnings.push_if(is_set, &format!("{key} of service {:?}", service.name), reason);
    }
    for check in &service.checks {
        if ["${NOMAD_", "${node.", "${attr.", "${meta."].iter().any(|start| check.body.contains(start)) {
            warnings.0.push(format!("body in a check of service {:?} is sent without interpolation", service.name));
        }
        for (key, reason) in ignored_check_keys(check, service) {
            warnings.push_if(true, &format!("{key} in a {} check of service {:?}", check.kind, service.name), reason);
        }
    }
}

fn ignored_check_keys(check: &ServiceCheck, service: &Service) -> Vec<(&'static str, &'static str)> {
    let kind = check.kind.as_str();
    let may_use_tls = match kind {
        "http" => !matches!(check.protocol.to_ascii_lowercase().as_str(), "" | "http"),
        _ => kind == "grpc" && check.grpc_use_tls,
    };
    let http = [
        ("path", !check.path.is_empty()),
        ("method", !check.method.is_empty()),
        ("header", !check.header.is_empty()),
        ("body", !check.body.is_empty()),
        ("protocol", !check.protocol.is_empty() && check.protocol != kind),
    ];
    let script = [("command", !check.command.is_empty()), ("args", !check.args.is_empty())];
    let grpc = [("grpc_service", !check.grpc_service.is_empty()), ("grpc_use_tls", check.grpc_use_tls)];
    let tls = [("tls_server_name", !check.tls_server_name.is_empty()), ("tls_skip_verify", check.tls_skip_verify)];
    let thresholds = [
        ("success_before_passing", check.success_before_passing > 0),
        ("failures_before_warning", check.failures_before_warning > 0),
        ("failures_before_critical", check.failures_before_critical > 0),
    ];
    let initial_status = [("initial_status", !check.initial_status.is_empty())];
    let (expose, advertise) = ([("expose", check.expose)], [("advertise", !check.advertise.is_empty())]);
    let rules = [
        (kind != "http", &http[..], "it applies to http checks"),
        (kind != "script", &script[..], "it applies to script checks"),
        (kind != "grpc", &grpc[..], "it applies to grpc checks"),
        (!may_use_tls, &tls[..], "the check does not use TLS"),
        (kind == "script", &thresholds[..], "a script's result applies at once"),
        (service.provider == "nomad", &initial_status[..], "it applies to services with provider = \"consul\""),
        (true, &expose[..], "it needs Consul Connect, which is not supported"),
        (true, &advertise[..], "use address_mode"),
    ];
    let mut unused = Vec::new();
    for (_, keys, reason) in rules.into_iter().filter(|(is_ignored, ..)| *is_ignored) {
        unused.extend(keys.iter().filter(|(_, is_set)| *is_set).map(|(key, _)| (*key, reason)));
    }
    unused
}

/// Whether a container's configuration has options for a Docker log driver: `logging { config { … } }`, as a block or a
/// list.
fn has_log_driver_options(config: &Map<String, Value>) -> bool {
    let blocks = |value: &Value| value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
    let logging = config.get("logging").map(blocks).unwrap_or_default();
    let options = logging.iter().filter_map(|logging| logging.get("config")).flat_map(blocks);
    options.into_iter().any(|options| options.as_object().is_some_and(|options| !options.is_empty()))
}
