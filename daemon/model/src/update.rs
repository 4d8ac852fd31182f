//! Compares job versions, to decide whether a registration creates a version and whether an update replaces
//! allocations.
//!
//! The scheduler's reconciler calls `tasks_updated` for each group, and job registration calls `specification_changed`.
//! Both are pure.

use std::collections::BTreeMap;

use crate::group::{EphemeralDisk, TaskGroup};
use crate::job::Job;
use crate::resources::{NetworkResource, Resources};
use crate::service::Service;
use crate::spec::{Consul, ConsulConnect};
use crate::task::{CONTAINER_DRIVERS, Task};
use crate::value::SharedStr;

/// The first difference found that makes an update destructive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The task in which it was found; `None` for the group itself.
    pub task: Option<SharedStr>,
    /// The setting that differs, as a job file names it: `driver`, `env`, `network`.
    pub setting: &'static str,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.task {
            Some(task) => write!(f, "{} of task {task:?} differs", self.setting),
            None => write!(f, "{} of the group differs", self.setting),
        }
    }
}

/// Whether the allocations of `group` must be replaced to go from `old` to `new`, and why.
///
/// A group that one of the jobs does not have is a difference, called `group`.
pub fn tasks_updated(old: &Job, new: &Job, group: &str) -> Option<Difference> {
    let group_difference = |setting| Some(Difference { task: None, setting });
    let (Some(old_group), Some(new_group)) = (old.group(group), new.group(group)) else {
        return group_difference("group");
    };
    if old_group.tasks.len() != new_group.tasks.len() {
        return group_difference("number of tasks");
    }
    let EphemeralDisk { migrate, size_mb, sticky } = &old_group.ephemeral_disk;
    if (migrate, size_mb, sticky)
        != (&new_group.ephemeral_disk.migrate, &new_group.ephemeral_disk.size_mb, &new_group.ephemeral_disk.sticky)
    {
        return group_difference("ephemeral_disk");
    }
    if networks_updated(&old_group.networks, &new_group.networks) {
        return group_difference("network");
    }
    if consul_updated(old_group.consul.as_ref(), new_group.consul.as_ref()) {
        return group_difference("consul");
    }
    if old_group.volumes != new_group.volumes {
        return group_difference("volume");
    }
    if connect_updated(&old_group.services, &new_group.services) {
        return group_difference("service with connect");
    }
    if old_group.restart_policy.render_templates != new_group.restart_policy.render_templates {
        return group_difference("restart.render_templates");
    }
    let new_tasks: BTreeMap<&SharedStr, &Task> = new_group.tasks.iter().map(|task| (&task.name, task)).collect();
    old_group.tasks.iter().find_map(|task| {
        let setting = match new_tasks.get(&task.name) {
            Some(new_task) => task_updated(task, new_task, (old, old_group), (new, new_group)),
            None => Some("name"),
        };
        setting.map(|setting| Difference { task: Some(task.name.clone()), setting })
    })
}

impl Job {
    /// The group of that name.
    pub fn group(&self, name: &str) -> Option<&TaskGroup> {
        self.task_groups.iter().find(|group| group.name == *name)
    }

    /// A task's effective metadata. The task's overrides the group's, which overrides the job's.
    pub fn merged_meta(&self, group: &TaskGroup, task: &Task) -> BTreeMap<String, String> {
        let mut meta = self.meta.clone();
        meta.extend(group.meta.clone());
        meta.extend(task.meta.clone());
        meta
    }
}

impl TaskGroup {
    /// The task of that name.
    pub fn task(&self, name: &str) -> Option<&Task> {
        self.tasks.iter().find(|task| task.name == *name)
    }
}

fn task_updated(
    old_task: &Task,
    new_task: &Task,
    old: (&Job, &TaskGroup),
    new: (&Job, &TaskGroup),
) -> Option<&'static str> {
    let Task {
        // These are updated in place, or compared separately below.
        actions: _,
        affinities: _,
        constraints: _,
        dispatch_payload: _,
        kill_timeout: _,
        kind: _,
        leader: _,
        meta: _,
        name: _,
        scaling_policies: _,
        schedule: _,
        services: _,
        shutdown_delay: _,
        artifacts,
        csi_plugin_config,
        config,
        consul,
        driver,
        env,
        identities,
        identity,
        kill_signal,
        lifecycle,
        log_config,
        resources,
        restart_policy: _,
        secrets,
        templates,
        user,
        vault,
        volume_mounts,
    } = old_task;
    let renders_templates = |task: &Task| task.restart_policy.as_ref().is_some_and(|restart| restart.render_templates);
    let is_container = CONTAINER_DRIVERS.contains(&driver.as_str());
    let comparisons = [
        ("driver", *driver != new_task.driver),
        ("user", *user != new_task.user),
        ("config", *config != new_task.config),
        ("env", *env != new_task.env),
        ("artifact", *artifacts != new_task.artifacts),
        ("vault", *vault != new_task.vault),
        ("secret", *secrets != new_task.secrets),
        ("consul", consul_updated(consul.as_ref(), new_task.consul.as_ref())),
        ("template", *templates != new_task.templates),
        ("csi_plugin", *csi_plugin_config != new_task.csi_plugin_config),
        ("volume_mount", *volume_mounts != new_task.volume_mounts),
        ("identity", *identity != new_task.identity || *identities != new_task.identities),
        ("logs.disabled", log_config.disabled != new_task.log_config.disabled),
        // The executor (the per-task monitor process) reads its log limits once, when the task starts.
        ("logs", !log_config.disabled && *log_config != new_task.log_config),
        ("lifecycle", *lifecycle != new_task.lifecycle),
        // A container falls back to its image's STOPSIGNAL, which is resolved when it starts.
        ("kill_signal", is_container && kill_signal.is_empty() != new_task.kill_signal.is_empty()),
        ("vault_namespace", vault.is_some() && old.0.vault_namespace != new.0.vault_namespace),
        ("restart.render_templates", renders_templates(old_task) != renders_templates(new_task)),
        ("network", networks_updated(&resources.networks, &new_task.resources.networks)),
        ("resources", resources_updated(resources, &new_task.resources)),
    ];
    if let Some((setting, _)) = comparisons.into_iter().find(|(_, differs)| *differs) {
        return Some(setting);
    }
    let is_same_meta = old_task.meta == new_task.meta && old.1.meta == new.1.meta && old.0.meta == new.0.meta;
    (!is_same_meta && old.0.merged_meta(old.1, old_task) != new.0.merged_meta(new.1, new_task)).then_some("meta")
}

/// Compares networks as requested, ignoring assigned dynamic port numbers.
fn networks_updated(a: &[NetworkResource], b: &[NetworkResource]) -> bool {
    a.len() != b.len() || a.iter().zip(b).any(|(a, b)| network_updated(a, b))
}

fn network_updated(a: &NetworkResource, b: &NetworkResource) -> bool {
    let NetworkResource {
        cidr: _,
        device: _,
        ip: _,
        cni,
        dns,
        dynamic_ports: _,
        hostname,
        mbits,
        mode,
        reserved_ports: _,
    } = a;
    let ports = |network: &NetworkResource| {
        let reserved = network.reserved_ports.iter().map(|port| (port, port.value));
        let dynamic = network.dynamic_ports.iter().map(|port| (port, -1));
        let mut ports: Vec<_> = reserved
            .chain(dynamic)
            .map(|(port, value)| (port.label.clone(), value, port.to, port.host_network.clone()))
            .collect();
        ports.sort();
        ports
    };
    *mode != b.mode
        || *mbits != b.mbits
        || *hostname != b.hostname
        || *dns != b.dns
        || *cni != b.cni
        || ports(a) != ports(b)
}

/// Adding or removing the block matters only if that changes the namespace.
fn consul_updated(a: Option<&Consul>, b: Option<&Consul>) -> bool {
    let namespace = |consul: Option<&Consul>| consul.map(|consul| consul.namespace.clone()).unwrap_or_default();
    match (a, b) {
        (Some(a), Some(b)) if a.cluster != b.cluster || a.partition != b.partition => true,
        _ => namespace(a) != namespace(b),
    }
}

fn resources_updated(a: &Resources, b: &Resources) -> bool {
    let Resources { cpu, cores, devices, disk_mb: _, iops: _, memory_mb, memory_max_mb, numa, networks: _, secrets_mb } =
        a;
    *cpu != b.cpu
        || *cores != b.cores
        || *devices != b.devices
        || *memory_mb != b.memory_mb
        || *memory_max_mb != b.memory_max_mb
        || *numa != b.numa
        || *secrets_mb != b.secrets_mb
}

/// Whether the Connect sidecars change. Services are matched by name.
fn connect_updated(a: &[Service], b: &[Service]) -> bool {
    let with_connect = |services: &[Service]| services.iter().filter(|service| service.connect.is_some()).count();
    if with_connect(a) != with_connect(b) {
        return true;
    }
    a.iter().any(|service| {
        let Some(connect) = &service.connect else { return false };
        let Some(other) = b.iter().find(|other| other.name == service.name) else { return true };
        let Some(other_connect) = &other.connect else { return true };
        service.port_label != other.port_label
            || service.cluster != other.cluster
            || connect_block_updated(connect, other_connect)
    })
}

fn connect_block_updated(a: &ConsulConnect, b: &ConsulConnect) -> bool {
    let ConsulConnect { native, gateway, sidecar_service, sidecar_task } = a;
    let port = |connect: &ConsulConnect| connect.sidecar_service.as_ref().map(|sidecar| sidecar.port.clone());
    *native != b.native
        || *gateway != b.gateway
        || *sidecar_task != b.sidecar_task
        || sidecar_service.is_some() != b.sidecar_service.is_some()
        || port(a) != port(b)
}

/// Whether registering `new` over `old` creates a version, that is, whether any field that servers do not set differs.
pub fn specification_changed(old: &Job, new: &Job) -> bool {
    let normalized = Job {
        create_index: old.create_index,
        modify_index: old.modify_index,
        job_modify_index: old.job_modify_index,
        version: old.version,
        version_tag: old.version_tag.clone(),
        status: old.status,
        status_description: old.status_description.clone(),
        stable: old.stable,
        submit_time: old.submit_time,
        nomad_token_id: old.nomad_token_id.clone(),
        ..new.clone()
    };
    normalized != *old
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::WorkloadIdentity;

    fn job() -> Job {
        let task = Task { name: "t".into(), driver: "raw_exec".into(), ..Task::default() };
        let group = TaskGroup { name: "g".into(), tasks: vec![task], ..TaskGroup::default() };
        Job { id: "j".into(), task_groups: vec![group], ..Job::default() }
    }

    fn destructive_change(change: impl FnOnce(&mut Job)) -> Option<&'static str> {
        let (old, mut new) = (job(), job());
        change(&mut new);
        tasks_updated(&old, &new, "g").map(|difference| difference.setting)
    }

    #[test]
    fn changing_start_time_settings_is_destructive() {
        assert_eq!(destructive_change(|job| job.task_groups[0].tasks[0].driver = "exec".into()), Some("driver"));
        assert_eq!(destructive_change(|job| job.task_groups[0].tasks[0].resources.cpu = 7), Some("resources"));
        assert_eq!(
            destructive_change(|job| job.task_groups[0].tasks[0].log_config.disabled = true),
            Some("logs.disabled")
        );
        assert_eq!(
            destructive_change(|job| job.task_groups[0].restart_policy.render_templates = true),
            Some("restart.render_templates")
        );
        assert_eq!(destructive_change(|job| job.task_groups[0].ephemeral_disk.size_mb = 9), Some("ephemeral_disk"));
        assert_eq!(destructive_change(|job| job.task_groups[0].tasks[0].name = "u".into()), Some("name"));
        assert_eq!(destructive_change(|job| job.task_groups[0].name = "h".into()), Some("group"));
        let identity = WorkloadIdentity { env: true, ..WorkloadIdentity::default() };
        assert_eq!(destructive_change(|job| job.task_groups[0].tasks[0].identity = Some(identity)), Some("identity"));
    }

    #[test]
    fn settings_that_a_client_cannot_apply_to_a_running_task_are_destructive() {
        assert_eq!(destructive_change(|job| job.task_groups[0].tasks[0].log_config.max_files = 3), Some("logs"));
        assert_eq!(destructive_change(|job| job.task_groups[0].tasks[0].log_config.max_file_size_mb = 3), Some("logs"));
        assert_eq!(
            destructive_change(|job| job.task_groups[0].tasks[0].lifecycle = Some(Default::default())),
            Some("lifecycle")
        );
        let container = |signal: &str| {
            let mut job = job();
            job.task_groups[0].tasks[0].driver = "docker".into();
            job.task_groups[0].tasks[0].kill_signal = signal.into();
            job
        };
        let changed_setting =
            |old, new| tasks_updated(&container(old), &container(new), "g").map(|difference| difference.setting);
        assert_eq!((changed_setting("SIGHUP", ""), changed_setting("SIGHUP", "SIGINT")), (Some("kill_signal"), None));
    }

    #[test]
    fn scheduling_and_service_changes_are_in_place() {
        assert_eq!(destructive_change(|job| job.priority = 70), None);
        assert_eq!(destructive_change(|job| job.task_groups[0].count = 7), None);
        assert_eq!(destructive_change(|job| job.task_groups[0].restart_policy.attempts = 9), None);
        assert_eq!(destructive_change(|job| job.task_groups[0].tasks[0].kill_signal = "SIGHUP".into()), None);
        assert_eq!(destructive_change(|job| job.task_groups[0].services.push(Service::default())), None);
        assert_eq!(destructive_change(|job| job.task_groups[0].consul = Some(Consul::default())), None);
    }

    #[test]
    fn compares_the_effective_meta_of_a_task() {
        assert_eq!(destructive_change(|job| _ = job.meta.insert("a".into(), "1".into())), Some("meta"));
        let (mut old, mut new) = (job(), job());
        old.meta.insert("a".into(), "1".into());
        new.task_groups[0].tasks[0].meta.insert("a".into(), "1".into());
        assert_eq!(tasks_updated(&old, &new, "g"), None);
    }

    #[test]
    fn only_specification_changes_create_a_version() {
        let (old, mut new) = (job(), job());
        new.status = crate::JobStatus::Dead;
        new.modify_index = 9;
        new.stable = true;
        assert!(!specification_changed(&old, &new));
        new.priority = 3;
        assert!(specification_changed(&old, &new));
    }
}
