//! Validates a task group.

use std::collections::BTreeMap;

use nomadd_model::{Job, JobType, SharedStr, TaskGroup};

use crate::problems::Problems;
use crate::{AdmissionContext, constraint, network, policy, service, task, volume};

pub(crate) fn check(group: &TaskGroup, job: &Job, context: &AdmissionContext<'_>) -> Problems {
    let mut problems = Problems::default();
    match &*group.name {
        "" => problems.push("Missing task group name"),
        name if name.contains('\0') => problems.push("Task group name contains null character"),
        _ => {}
    }
    problems.push_if(group.count < 0, "Task group count can't be negative");
    problems.push_if(group.tasks.is_empty(), "Missing tasks for task group");
    problems.push_if(
        !group.tasks.is_empty() && group.tasks.iter().all(|task| task.lifecycle.is_some()),
        "Task group must have at least one main task, one without a lifecycle block",
    );
    problems.extend(constraint::check_constraints(&group.constraints));
    problems.extend(constraint::check_affinities(&group.affinities, job.kind));
    problems.extend(policy::check_restart(&group.restart_policy));
    problems.extend(constraint::check_spreads(&group.spreads, job.kind));
    match &group.reschedule_policy {
        Some(_) if job.kind.is_system() => {
            problems.push("System or sysbatch jobs should not have a reschedule policy");
        }
        Some(reschedule) => problems.extend(policy::check_reschedule(reschedule)),
        None => {}
    }
    let disk = group.ephemeral_disk.size_mb;
    if disk < 10 {
        problems.push(format!("minimum DiskMB value is 10; got {disk}"));
    }
    if let Some(update) = &group.update {
        if !matches!(job.kind, JobType::Service | JobType::System) {
            problems.push(format!("Job type {:?} does not allow update block", job.kind.as_str()));
        }
        problems.push_if(
            job.kind == JobType::System && update.canary > 100,
            "canary of a system job is a percentage of its nodes, at most 100",
        );
        problems.extend(policy::check_update(update));
    }
    if let Some(migrate) = &group.migrate {
        match job.kind {
            JobType::Service => problems.extend(policy::check_migrate(migrate)),
            kind => problems.push(format!("Job type {:?} does not allow migrate block", kind.as_str())),
        }
    }
    if let Some(disconnect) = &group.disconnect {
        problems.extend(policy::check_disconnect(disconnect, job.kind));
    }
    if let Some(max_duration) = group.max_run_duration {
        problems.push_if(max_duration.0 <= 0, "max_run_duration must be greater than zero");
        problems.push_if(!job.kind.is_batch(), "max_run_duration can only be used with batch or sysbatch jobs");
    }
    problems.extend(check_task_names(group));
    problems.push_nested(format_args!("Task group network validation failed"), network::check(group));
    problems.push_nested(format_args!("Task group service validation failed"), service::check_group_services(group));
    problems.extend(volume::check_group_volumes(group, job.kind));
    if let Some(scaling) = &group.scaling {
        problems.push_nested(
            format_args!("Task group scaling policy validation failed"),
            policy::check_scaling(scaling, group.count),
        );
    }
    for task in &group.tasks {
        problems.push_nested(
            format_args!("Task {} validation failed", task.name),
            task::check(task, group, job.kind, context),
        );
    }
    problems
}

/// Checks that task names are unique, and that at most one task is the leader.
fn check_task_names(group: &TaskGroup) -> Problems {
    let mut problems = Problems::default();
    let mut seen: BTreeMap<&SharedStr, usize> = BTreeMap::new();
    for (index, task) in group.tasks.iter().enumerate() {
        let name = &task.name;
        if name.is_empty() {
            problems.push(format!("Task {} missing name", index + 1));
        } else if let Some(first) = seen.get(name) {
            problems.push(format!("Task {} redefines '{name}' from task {}", index + 1, first + 1));
        } else {
            seen.insert(name, index);
        }
    }
    let leaders = group.tasks.iter().filter(|task| task.leader).count();
    problems.push_if(leaders > 1, "Only one task may be marked as leader");
    problems
}
