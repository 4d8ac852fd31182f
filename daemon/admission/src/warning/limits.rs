//! Warnings for values that a node will cap, and for logs that can outgrow the group's disk.

use std::collections::BTreeMap;

use nomadd_model::{Duration, Job, LogConfig, MAX_KILL_TIMEOUT_ATTRIBUTE, Node, TaskGroup};

/// The default of `client.max_kill_timeout`.
const DEFAULT_MAX_KILL_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_DISK_MB: i64 = 300;
const DEFAULT_LOGS: LogConfig = LogConfig { disabled: false, max_file_size_mb: 10, max_files: 10 };

pub(super) fn check(job: &Job, nodes: &[&Node]) -> Vec<String> {
    let mut warnings: Vec<String> = job.task_groups.iter().filter_map(log_storage_warning).collect();
    warnings.extend(kill_timeout_warnings(job, nodes));
    warnings
}

/// Job validation counts only stdout or stderr of one task, as Nomad does. This counts both, for all tasks.
fn log_storage_warning(group: &TaskGroup) -> Option<String> {
    let disk = group.ephemeral_disk.size_mb;
    let logs = || group.tasks.iter().map(|task| &task.log_config).filter(|logs| !logs.disabled);
    if disk >= DEFAULT_DISK_MB && logs().all(|logs| *logs == DEFAULT_LOGS) {
        return None;
    }
    let per_stream = logs().map(|logs| logs.max_files.saturating_mul(logs.max_file_size_mb));
    let total = per_stream.fold(0, i64::saturating_add).saturating_mul(2);
    (total > disk).then(|| {
        format!(
            "group {:?}: the stdout and stderr logs of its tasks can use {total} MB together, more than its ephemeral_disk of {disk} MB; raise size, or lower max_files or max_file_size",
            group.name
        )
    })
}

fn kill_timeout_warnings(job: &Job, nodes: &[&Node]) -> Vec<String> {
    let mut nodes_by_limit: BTreeMap<Duration, usize> = BTreeMap::new();
    for node in nodes.iter().filter(|node| nomadd_scheduler::feasible::is_in_pool_and_datacenters(job, node)) {
        let limit = node.attributes.get(MAX_KILL_TIMEOUT_ATTRIBUTE).and_then(|text| Duration::parse(text).ok());
        *nodes_by_limit.entry(limit.unwrap_or(DEFAULT_MAX_KILL_TIMEOUT)).or_default() += 1;
    }
    let lowest = nodes_by_limit.keys().next().copied().unwrap_or(DEFAULT_MAX_KILL_TIMEOUT);
    let mut warnings = Vec::new();
    for group in &job.task_groups {
        for task in group.tasks.iter().filter(|task| task.kill_timeout > lowest) {
            let capping_nodes: usize = nodes_by_limit.range(..task.kill_timeout).map(|(_, count)| count).sum();
            let where_capped = match capping_nodes {
                0 => "by default".to_owned(),
                _ => format!("on {capping_nodes} of {} nodes", nodes_by_limit.values().sum::<usize>()),
            };
            warnings.push(format!(
                "group {:?}, task {:?}: kill_timeout {} is capped {where_capped}, to as little as {lowest}; raise client.max_kill_timeout in the agent's configuration",
                group.name, task.name, task.kill_timeout
            ));
        }
    }
    warnings
}
