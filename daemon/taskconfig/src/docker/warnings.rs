//! Warnings about container `config` keys that are accepted but have no effect, alone or in this combination.

use std::net::IpAddr;

use super::keys;
use crate::schema::{ConfigError, ConfigReader};

/// Returns the warnings for a configuration that has passed validation.
pub fn collect(config: &ConfigReader<'_>) -> Result<Vec<ConfigError>, ConfigError> {
    let mut warnings = ignored_keys(config);
    warnings.extend(value_warnings(config));
    warnings.extend(block_warnings(config)?);
    Ok(warnings)
}

fn ignored_keys(config: &ConfigReader<'_>) -> Vec<ConfigError> {
    let is_host = |key| config.string(key) == "host";
    let lacks_hard_limit = !config.has("cpu_hard_limit") || config.is_false("cpu_hard_limit");
    let cases = [
        ("container_exists_attempts", true, "has no effect: there is no Docker daemon to retry against"),
        (
            "runtime",
            matches!(config.string("runtime").as_str(), "crun" | "youki"),
            "has no effect: the agent creates all containers with its built-in runtime",
        ),
        ("cpu_cfs_period", lacks_hard_limit, "has no effect without cpu_hard_limit = true"),
        (
            "cap_drop",
            config.is_true("privileged"),
            "has no effect with privileged = true, which grants all capabilities",
        ),
        ("shm_size", is_host("ipc_mode"), "has no effect with ipc_mode = \"host\", which uses the host's /dev/shm"),
        ("hostname", is_host("uts_mode"), "does not change the kernel's hostname with uts_mode = \"host\""),
        ("working_dir", !config.string("work_dir").is_empty(), "has no effect when work_dir is set"),
    ];
    let ignored = cases.into_iter().filter(|(key, is_ignored, _)| *is_ignored && config.has(key));
    ignored.map(|(key, _, reason)| config.error(key, reason)).collect()
}

fn value_warnings(config: &ConfigReader<'_>) -> Vec<ConfigError> {
    let mut warnings = Vec::new();
    let mut warn =
        |key, value: &str, reason| warnings.push(config.error(key, &format!("contains {value:?}, {reason}")));
    for volume in config.strings("volumes") {
        let mut parts = volume.split(':').skip(2);
        if parts.next().is_some_and(|options| options.split(',').any(|option| matches!(option, "z" | "Z"))) {
            warn("volumes", &volume, "whose option z or Z has no effect: containers get no SELinux labels");
        }
        if parts.next().is_some() {
            warn("volumes", &volume, "whose fourth part has no effect, as in Nomad: separate options with commas");
        }
    }
    // An IPv6 name server may have a zone, as in fe80::1%eth0.
    let is_address = |server: &str| server.split('%').next().is_some_and(|address| address.parse::<IpAddr>().is_ok());
    for server in config.strings("dns_servers").iter().filter(|server| !is_address(server)) {
        warn("dns_servers", server, "which resolvers ignore: use an IP address without a port");
    }
    warnings
}

fn block_warnings(config: &ConfigReader<'_>) -> Result<Vec<ConfigError>, ConfigError> {
    let mut warnings = Vec::new();
    let mut warn = |key: &str, reason: &str| warnings.push(config.error(key, reason));
    // The server's job admission checks warn about Docker's name for the same setting, `logging.config`.
    if config.blocks("logging", &keys::LOGGING)?.iter().any(|logging| !logging.map("options").is_empty()) {
        warn("logging.options", "has no effect: the task's logs block sets the rotation");
    }
    for auth in config.blocks("auth", &keys::AUTH)? {
        if !auth.string("email").is_empty() {
            warn("auth.email", "has no effect: registries do not use it");
        }
        if auth.string("username").is_empty() && !auth.string("password").is_empty() {
            warn("auth.password", "has no effect without auth.username");
        }
    }
    for key in ["mount", "mounts"] {
        for mount in config.blocks(key, &keys::MOUNT)? {
            let kind =
                Some(mount.string("type")).filter(|kind| !kind.is_empty()).unwrap_or_else(|| "volume".to_owned());
            for other_kind in ["bind", "tmpfs", "volume"].into_iter().filter(|other_kind| *other_kind != kind) {
                if mount.has(&format!("{other_kind}_options")) {
                    warn(&format!("{key}.{other_kind}_options"), &format!("has no effect on a mount of type {kind:?}"));
                }
            }
            if mount.blocks("volume_options", &keys::VOLUME)?.iter().any(|options| !options.map("labels").is_empty()) {
                warn(&format!("{key}.volume_options.labels"), "has no effect: volumes have no labels");
            }
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn warnings(mut config: Value) -> Vec<String> {
        config["image"] = json!("x");
        crate::check("docker", &config).unwrap()
    }

    #[test]
    fn each_ineffective_key_produces_one_warning_that_names_it() {
        for (config, key) in [
            (json!({"container_exists_attempts": 3}), "container_exists_attempts"),
            (json!({"runtime": "crun"}), "runtime"),
            (json!({"cpu_cfs_period": 5000}), "cpu_cfs_period"),
            (json!({"privileged": true, "cap_drop": ["all"]}), "cap_drop"),
            (json!({"ipc_mode": "host", "shm_size": 1}), "shm_size"),
            (json!({"uts_mode": "host", "hostname": "a"}), "hostname"),
            (json!({"work_dir": "/a", "working_dir": "/b"}), "working_dir"),
            (json!({"volumes": ["a:/b:ro,Z"]}), "volumes"),
            (json!({"dns_servers": ["10.0.0.1:53", "fe80::1%eth0"]}), "dns_servers"),
            (json!({"auth": {"username": "a", "email": "a@example.com"}}), "auth.email"),
            (json!({"auth": {"password": "a"}}), "auth.password"),
            (json!({"mount": {"target": "/a", "tmpfs_options": {"size": 1}}}), "mount.tmpfs_options"),
            (
                json!({"mounts": {"target": "/a", "volume_options": {"labels": {"a": "b"}}}}),
                "mounts.volume_options.labels",
            ),
        ] {
            let warnings = warnings(config);
            assert!(matches!(&warnings[..], [only] if only.contains(&format!("key {key:?}"))), "{warnings:?}");
        }
    }

    #[test]
    fn effective_keys_produce_no_warning() {
        let config =
            json!({"cpu_cfs_period": 5000, "cpu_hard_limit": "${meta.hard}", "runtime": "runc", "shm_size": 1});
        assert_eq!(warnings(config), Vec::<String>::new());
    }
}
