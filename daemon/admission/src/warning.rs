//! What an author should know of a job that is taken all the same.

use nomadd_model::{Job, TaskGroup};
use serde_json::{Map, Value};

use crate::AdmissionContext;

pub(crate) fn warnings(job: &Job, context: &AdmissionContext<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for group in &job.task_groups {
        let of_group = group_warnings(group);
        if !of_group.is_empty() {
            let text = crate::error_text(&of_group);
            warnings.push(format!("Group {:?} has warnings: {text}", group.name));
        }
    }
    let promoted = |group: &&TaskGroup| group.update.as_ref().is_some_and(|update| update.auto_promote);
    let promoting = job.task_groups.iter().filter(promoted).count();
    if promoting > 0 && promoting < job.task_groups.len() {
        warnings.push("auto_promote must be true for all groups to enable automatic promotion".into());
    }
    if job.periodic.as_ref().is_some_and(|periodic| !periodic.spec.is_empty()) {
        warnings.push("cron is deprecated and may be removed in a future release. Use crons instead".into());
    }
    if !oversubscription(job, context) {
        for group in &job.task_groups {
            for task in group.tasks.iter().filter(|task| task.resources.memory_max_mb != 0) {
                warnings.push(format!(
                    "Memory oversubscription is not enabled; Task \"{}.{}\" memory_max value will be ignored. Update the Scheduler Configuration to allow oversubscription.",
                    group.name, task.name
                ));
            }
        }
    }
    for group in &job.task_groups {
        warnings.extend(shutdown_delay(group));
    }
    warnings
}

/// Whether tasks may use more memory than they reserve, in the job's node pool.
fn oversubscription(job: &Job, context: &AdmissionContext<'_>) -> bool {
    let of_pool = context.places.node_pool(&job.node_pool);
    let of_pool = of_pool.and_then(|pool| pool.scheduler_configuration.as_ref());
    let of_pool = of_pool.and_then(|configuration| configuration.memory_oversubscription_enabled);
    of_pool.unwrap_or(context.scheduler.memory_oversubscription_enabled)
}

fn group_warnings(group: &TaskGroup) -> Vec<String> {
    let mut warnings = Vec::new();
    let count = group.count;
    if let Some(update) = &group.update
        && count > 1
        && update.max_parallel > count
    {
        warnings.push(format!(
            "Update max parallel count is greater than task group count ({} > {count}). A destructive change would result in the simultaneous replacement of all allocations.",
            update.max_parallel
        ));
    }
    for (written, old, new) in [
        (group.max_client_disconnect.is_some(), "MaxClientDisconnect", "Disconnect.LostAfter"),
        (group.stop_after_client_disconnect.is_some(), "StopAfterClientDisconnect", "Disconnect.StopOnClientAfter"),
        (group.prevent_reschedule_on_lost, "PreventRescheduleOnLost", "Disconnect.Replace"),
    ] {
        if written {
            warnings.push(format!("{old} will be deprecated favor of {new}"));
        }
    }
    if group.networks.iter().any(|network| network.mbits > 0) {
        warnings
            .push("mbits has been deprecated as of Nomad 0.12.0. Please remove mbits from the network block".into());
    }
    for network in &group.networks {
        let mode = network.mode.as_str();
        if matches!(mode, "" | "host") && !network.hostname.is_empty() {
            warnings
                .push("hostname of a network of mode \"host\" has no effect: tasks there have the host's name".into());
        }
        if matches!(mode, "" | "host" | "none") && network.cni.is_some() {
            warnings
                .push("cni of a network of mode \"host\" or \"none\" has no effect: no CNI plugin sets it up".into());
        }
    }
    for service in group.services.iter().chain(group.tasks.iter().flat_map(|task| &task.services)) {
        let has_notes = service.checks.iter().any(|check| !check.notes.is_empty());
        let unused = [
            (service.enable_tag_override, "enable_tag_override"),
            (!service.kind.is_empty(), "kind"),
            (has_notes, "notes in a check"),
        ];
        for (_, key) in unused.into_iter().filter(|(is_set, _)| *is_set) {
            warnings.push(format!("{key} of service {:?} has no effect: the registry does not store it", service.name));
        }
    }
    let named = group.networks.iter().any(|network| {
        network.dns.is_some() || (!network.hostname.is_empty() && !matches!(network.mode.as_str(), "" | "host"))
    });
    for task in group.tasks.iter().filter(|task| named && task.driver == "raw_exec") {
        warnings.push(format!(
            "dns and hostname of the network have no effect on task {:?}: raw_exec sees the files and the name of the host",
            task.name
        ));
    }
    for task in &group.tasks {
        let mut of_task = crate::identity::warnings(task);
        of_task.extend(nomadd_taskconfig::check(&task.driver, &Value::Object(task.config.clone())).unwrap_or_default());
        if task.resources.disk_mb > 0 {
            of_task.push(
                "disk in a task's resources has no effect: set size in the group's ephemeral_disk block".to_owned(),
            );
        }
        if task.resources.iops > 0 {
            of_task
                .push("IOPS has been deprecated as of Nomad 0.9.0. Please remove IOPS from resource block.".to_owned());
        }
        if !task.resources.networks.is_empty() {
            of_task.push(
                "task network resources have been deprecated as of Nomad 0.12.0. Please configure networking via group network block."
                    .to_owned(),
            );
        }
        if task.resources.networks.iter().any(|network| network.mbits > 0) {
            of_task.push(
                "mbits has been deprecated as of Nomad 0.12.0. Please remove mbits from the network block".to_owned(),
            );
        }
        if task.templates.iter().any(|template| template.vault_grace.0 != 0) {
            of_task.push("VaultGrace has been deprecated as of Nomad 0.11 and ignored since Vault 0.5. Please remove VaultGrace / vault_grace from template block.".to_owned());
        }
        if keeps_logs_elsewhere(&task.config) {
            of_task.push(
                "logging.config has no effect here: the task's logs block says how large its log files grow and how many are kept"
                    .to_owned(),
            );
        }
        if !of_task.is_empty() {
            warnings.push(format!("Task {:?} has warnings: {}", task.name, crate::error_text(&of_task)));
        }
    }
    warnings
}

/// Whether a container's configuration has options for a log driver of Docker (`logging { config { … } }`), as a block or a
/// list of it.
fn keeps_logs_elsewhere(config: &Map<String, Value>) -> bool {
    let blocks = |value: &Value| value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
    let logging = config.get("logging").map(blocks).unwrap_or_default();
    let options = logging.iter().filter_map(|logging| logging.get("config")).flat_map(blocks);
    options.into_iter().any(|options| options.as_object().is_some_and(|options| !options.is_empty()))
}

/// A service without a delay loses requests while it is stopped.
fn shutdown_delay(group: &TaskGroup) -> Option<String> {
    let services = group.services.iter().chain(group.tasks.iter().flat_map(|task| &task.services)).count();
    let delayed = group.shutdown_delay.is_some_and(|delay| delay.0 > 0)
        || group.tasks.iter().any(|task| task.shutdown_delay.0 > 0);
    (services > 0 && !delayed).then(|| {
        let name = &group.name;
        format!("group {name:?} defines services, but neither the group nor any of its tasks have shutdown_delay set")
    })
}
