//! Warnings for a job that is accepted. This file has Nomad's own warnings; the modules below it add nomadd's.

mod comparisons;
mod limits;
mod no_effect;
mod references;

use nomadd_model::{Job, TaskGroup};
use serde_json::Value;

use crate::AdmissionContext;

pub(crate) fn warnings(job: &Job, context: &AdmissionContext<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    let nodes = context.cluster_lookup.nodes();
    for group in &job.task_groups {
        let group_messages = group_warnings(job, group);
        if !group_messages.is_empty() {
            let text = crate::format_errors(&group_messages);
            warnings.push(format!("Group {:?} has warnings: {text}", group.name));
        }
    }
    let has_auto_promote = |group: &&TaskGroup| group.update.as_ref().is_some_and(|update| update.auto_promote);
    let auto_promote_groups = job.task_groups.iter().filter(has_auto_promote).count();
    if auto_promote_groups > 0 && auto_promote_groups < job.task_groups.len() {
        warnings.push("auto_promote must be true for all groups to enable automatic promotion".into());
    }
    if job.periodic.as_ref().is_some_and(|periodic| !periodic.spec.is_empty()) {
        warnings.push("cron is deprecated and may be removed in a future release. Use crons instead".into());
    }
    if !is_oversubscription_enabled(job, context) {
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
        warnings.extend(shutdown_delay_warning(group));
    }
    warnings.extend(no_effect::job_warnings(job));
    warnings.extend(comparisons::check(job, &nodes));
    warnings.extend(references::check(job, &nodes));
    warnings.extend(limits::check(job, &nodes));
    warnings
}

/// Whether tasks may use more memory than they reserve, in the job's node pool.
fn is_oversubscription_enabled(job: &Job, context: &AdmissionContext<'_>) -> bool {
    let pool = context.cluster_lookup.node_pool(&job.node_pool);
    let pool_scheduler = pool.and_then(|pool| pool.scheduler_configuration.as_ref());
    let pool_setting = pool_scheduler.and_then(|configuration| configuration.memory_oversubscription_enabled);
    pool_setting.unwrap_or(context.scheduler.memory_oversubscription_enabled)
}

fn group_warnings(job: &Job, group: &TaskGroup) -> Vec<String> {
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
    for (is_set, old, new) in [
        (group.max_client_disconnect.is_some(), "MaxClientDisconnect", "Disconnect.LostAfter"),
        (group.stop_after_client_disconnect.is_some(), "StopAfterClientDisconnect", "Disconnect.StopOnClientAfter"),
        (group.prevent_reschedule_on_lost, "PreventRescheduleOnLost", "Disconnect.Replace"),
    ] {
        if is_set {
            warnings.push(format!("{old} will be deprecated favor of {new}"));
        }
    }
    if group.networks.iter().any(|network| network.mbits > 0) {
        warnings
            .push("mbits has been deprecated as of Nomad 0.12.0. Please remove mbits from the network block".into());
    }
    warnings.extend(no_effect::group_warnings(group));
    for task in &group.tasks {
        let mut task_warnings = crate::identity::warnings(task);
        task_warnings
            .extend(nomadd_taskconfig::check(&task.driver, &Value::Object(task.config.clone())).unwrap_or_default());
        task_warnings.extend(no_effect::task_warnings(job, task));
        if task.resources.iops > 0 {
            task_warnings
                .push("IOPS has been deprecated as of Nomad 0.9.0. Please remove IOPS from resource block.".to_owned());
        }
        if !task.resources.networks.is_empty() {
            task_warnings.push(
                "task network resources have been deprecated as of Nomad 0.12.0. Please configure networking via group network block."
                    .to_owned(),
            );
        }
        if task.resources.networks.iter().any(|network| network.mbits > 0) {
            task_warnings.push(
                "mbits has been deprecated as of Nomad 0.12.0. Please remove mbits from the network block".to_owned(),
            );
        }
        if task.templates.iter().any(|template| template.vault_grace.0 != 0) {
            task_warnings.push("VaultGrace has been deprecated as of Nomad 0.11 and ignored since Vault 0.5. Please remove VaultGrace / vault_grace from template block.".to_owned());
        }
        if !task_warnings.is_empty() {
            warnings.push(format!("Task {:?} has warnings: {}", task.name, crate::format_errors(&task_warnings)));
        }
    }
    warnings
}

/// Without a shutdown delay, a service drops requests while it stops.
fn shutdown_delay_warning(group: &TaskGroup) -> Option<String> {
    let services = group.services.iter().chain(group.tasks.iter().flat_map(|task| &task.services)).count();
    let has_delay = group.shutdown_delay.is_some_and(|delay| delay.0 > 0)
        || group.tasks.iter().any(|task| task.shutdown_delay.0 > 0);
    (services > 0 && !has_delay).then(|| {
        let name = &group.name;
        format!("group {name:?} defines services, but neither the group nor any of its tasks have shutdown_delay set")
    })
}
