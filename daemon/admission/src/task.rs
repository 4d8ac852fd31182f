//! Validates a task: its name, driver, resources, logs, lifecycle and services.

use nomadd_model::spec::{Constraint, TaskLifecycle};
use nomadd_model::{JobType, LogConfig, Resources, Task, TaskGroup};

use crate::problems::Problems;
use crate::{AdmissionContext, constraint, identity, service, task_inputs, template, volume};

pub(crate) fn check(task: &Task, group: &TaskGroup, job_type: JobType, context: &AdmissionContext<'_>) -> Problems {
    let mut problems = Problems::default();
    match &*task.name {
        "" => problems.push("Missing task name"),
        "alloc" => problems.push("Task cannot be named \"alloc\""),
        // The name is used as a directory in the allocation.
        name if name.contains(['/', '\\']) => problems.push("Task name cannot include slashes"),
        "." | ".." => problems.push("Task name cannot be a relative path"),
        name if name.contains('\0') => problems.push("Task name cannot include null characters"),
        _ => {}
    }
    if task.driver.is_empty() {
        problems.push("Missing task driver");
    } else {
        for error in context.drivers.check(&task.driver, &task.config) {
            problems.push(error);
        }
    }
    problems.extend(check_stop_timeouts(task, group, job_type));
    problems.extend(check_resources(&task.resources));
    problems.extend(check_log_config(&task.log_config, group.ephemeral_disk.size_mb));
    problems.extend(constraint::check_constraints(&task.constraints));
    for (index, Constraint { operand, .. }) in task.constraints.iter().enumerate() {
        if matches!(operand.as_str(), "distinct_hosts" | "distinct_property") {
            problems.push(format!("Constraint {} has disallowed Operand at task level: {operand}", index + 1));
        }
    }
    problems.extend(constraint::check_affinities(&task.affinities, job_type));
    problems.extend(service::check_task_services(task, group));
    problems.extend(volume::check_task_volumes(task, group));
    problems.extend(template::check_task_templates(task));
    problems.extend(task_inputs::check(task));
    problems.extend(identity::check(task, context));
    if let Some(TaskLifecycle { hook, sidecar: _ }) = &task.lifecycle
        && !matches!(hook.as_str(), "prestart" | "poststart" | "poststop")
    {
        problems.push(format!("Lifecycle validation failed: invalid hook: {hook}"));
    }
    problems
}

/// Checks `kill_timeout` and `shutdown_delay`.
fn check_stop_timeouts(task: &Task, group: &TaskGroup, job_type: JobType) -> Problems {
    let mut problems = Problems::default();
    if task.kill_timeout.0 < 0 {
        problems.push("KillTimeout must be a positive value");
    } else if let Some(update) = group.update.as_ref().filter(|_| job_type == JobType::Service)
        && update.progress_deadline.0 > 0
        && task.kill_timeout > update.progress_deadline
    {
        problems.push(format!(
            "KillTimout ({}) longer than the group's ProgressDeadline ({})",
            task.kill_timeout, update.progress_deadline
        ));
    }
    problems.push_if(task.shutdown_delay.0 < 0, "ShutdownDelay must be a positive value");
    problems
}

fn check_resources(resources: &Resources) -> Problems {
    let Resources {
        cpu,
        cores,
        devices,
        disk_mb: _,
        iops: _,
        memory_mb,
        memory_max_mb,
        numa: _,
        networks: _,
        secrets_mb,
    } = resources;
    let mut problems = Problems::default();
    problems.push_if(*cores > 0 && *cpu > 0, "Task can only ask for 'cpu' or 'cores' resource, not both.");
    if *cores < 0 {
        problems.push(format!("minimum Cores value is 0; got {cores}"));
    }
    if *cpu < 1 && *cores == 0 {
        problems.push(format!("minimum CPU value is 1; got {cpu}"));
    }
    if *memory_mb < 10 {
        problems.push(format!("minimum MemoryMB value is 10; got {memory_mb}"));
    }
    for (index, device) in devices.iter().enumerate() {
        let mut inner = Problems::default();
        inner.push_if(
            device.name.is_empty(),
            "device name must be given as one of the following: type, vendor/type, or vendor/type/name",
        );
        inner.extend(constraint::check_constraints(&device.constraints));
        inner.extend(constraint::check_affinities(&device.affinities, JobType::Service));
        problems.push_nested(format_args!("device {} failed validation", index + 1), inner);
    }
    if !matches!(memory_max_mb, -1 | 0) && memory_max_mb < memory_mb {
        problems
            .push(format!("MemoryMaxMB value ({memory_max_mb}) should be larger than MemoryMB value ({memory_mb})"));
    }
    problems.push_if(*secrets_mb < 0, "SecretsMB value cannot be negative");
    if secrets_mb > memory_mb {
        problems.push(format!("SecretsMB value ({secrets_mb}) cannot exceed MemoryMB value ({memory_mb})"));
    }
    problems
}

fn check_log_config(logs: &LogConfig, disk_mb: i64) -> Problems {
    let LogConfig { disabled: _, max_file_size_mb, max_files } = logs;
    let mut problems = Problems::default();
    if *max_files < 1 {
        problems.push(format!("minimum number of files is 1; got {max_files}"));
    }
    if *max_file_size_mb < 1 {
        problems.push(format!("minimum file size is 1MB; got {max_file_size_mb}"));
    }
    let needed_mb = max_files.saturating_mul(*max_file_size_mb);
    if needed_mb >= disk_mb {
        problems.push(format!("log storage ({needed_mb} MB) must be less than requested disk capacity ({disk_mb} MB)"));
    }
    problems
}
