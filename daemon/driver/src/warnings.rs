//! Warnings for task events about values that this node caps or ignores. They depend on the task's resources, its
//! network or the agent's configuration, so job registration cannot report them.

use nomadd_supervisor::container::Propagation;
use nomadd_taskconfig::docker::{keys, options};
use nomadd_taskconfig::isolation::{EXEC_KEYS, JAVA_KEYS};

use crate::schema::{ConfigError, ConfigReader};
use crate::task::TaskContext;
use crate::{docker, exec, java, qemu};

/// Returns the warnings for a task. An invalid configuration has none, because preparing the task reports the error.
///
/// `plugin_pids_limit` is the `pids_limit` of the docker plugin, or 0.
pub(crate) fn for_task(driver: &str, task: &TaskContext, plugin_pids_limit: u64) -> Vec<String> {
    let warnings = match driver {
        exec::NAME => ConfigReader::from_interpolated(driver, &EXEC_KEYS, &task.config)
            .map(|config| isolation_warnings(&config, task)),
        java::NAME => ConfigReader::from_interpolated(driver, &JAVA_KEYS, &task.config)
            .map(|config| isolation_warnings(&config, task)),
        qemu::NAME => return qemu_warnings(task),
        name if docker::DRIVER_NAMES.contains(&name) => {
            ConfigReader::from_interpolated(driver, &keys::KEYS, &task.config)
                .and_then(|config| container_warnings(&config, task, plugin_pids_limit))
        }
        _ => return Vec::new(),
    };
    warnings.unwrap_or_default().iter().map(ToString::to_string).collect()
}

fn isolation_warnings(config: &ConfigReader<'_>, task: &TaskContext) -> Vec<ConfigError> {
    let is_ignored = config.is_false("no_new_privileges") && !matches!(task.user.as_deref(), Some("root" | "0"));
    let reason = "is false, which has no effect: it is always on for users other than root";
    is_ignored.then(|| config.error("no_new_privileges", reason)).into_iter().collect()
}

fn qemu_warnings(task: &TaskContext) -> Vec<String> {
    let ignored = task.volumes.iter().filter(|volume| volume.propagation == Propagation::Bidirectional);
    ignored
        .map(|volume| {
            format!("propagation_mode of volume {:?} has no effect: the host never sees a guest's mounts", volume.name)
        })
        .collect()
}

fn container_warnings(
    config: &ConfigReader<'_>,
    task: &TaskContext,
    plugin_pids_limit: u64,
) -> Result<Vec<ConfigError>, ConfigError> {
    let mut warnings = Vec::new();
    let mut warn = |key: &str, reason: &str| warnings.push(config.error(key, reason));
    if let Some(memory) = task.limits.memory_bytes {
        let megabytes = memory >> 20;
        if options::positive_size(config, "memory_hard_limit")?.is_some_and(|limit| limit < megabytes) {
            warn("memory_hard_limit", &format!("is below the task's memory, so the limit is {megabytes} MB"));
        }
        if options::positive_size(config, "memory_reservation")?.is_some_and(|reserved| reserved > memory) {
            warn("memory_reservation", &format!("is capped at the task's memory of {megabytes} MB"));
        }
    }
    if config.number("pids_limit") == Some(-1) {
        let limit = match plugin_pids_limit {
            0 => "the node's default limit".to_owned(),
            limit => format!("the agent's pids_limit of {limit}"),
        };
        warn("pids_limit", &format!("is -1, but {limit} applies"));
    }
    if config.string("network_mode") == "bridge" && task.network.namespace.is_none() {
        warn(
            "network_mode",
            "is \"bridge\", but the container uses the host's network: set mode = \"bridge\" in the group's network block",
        );
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::test_task_context;

    #[test]
    fn capped_or_ignored_values_cause_a_warning() {
        for (driver, config, expected) in [
            ("docker", json!({"image": "x", "memory_hard_limit": 10}), "so the limit is 64 MB"),
            ("podman", json!({"image": "x", "memory_reservation": "1g"}), "capped at the task's memory of 64 MB"),
            ("docker", json!({"image": "x", "pids_limit": -1}), "pids_limit of 100 applies"),
            ("docker", json!({"image": "x", "network_mode": "bridge"}), "uses the host's network"),
            ("exec", json!({"command": "x", "no_new_privileges": false}), "always on"),
        ] {
            let mut task = test_task_context(config);
            task.limits.memory_bytes = Some(64 << 20);
            let warnings = for_task(driver, &task, 100);
            assert!(matches!(&warnings[..], [warning] if warning.contains(expected)), "{warnings:?}");
        }
        assert!(for_task("docker", &test_task_context(json!({"image": "x", "pids_limit": 5})), 100).is_empty());
    }
}
