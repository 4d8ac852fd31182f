//! The `config` keys of Nomad's docker driver, and the reasons for those that are unsupported.

use crate::schema::{ConfigError, ConfigKey, ConfigReader, Presence, ValueKind, optional_key};

/// `auth`.
pub const AUTH: [ConfigKey; 5] = [
    optional_key("username", ValueKind::Str),
    optional_key("password", ValueKind::Str),
    optional_key("email", ValueKind::Str),
    optional_key("server_address", ValueKind::Str),
    optional_key("tls_verify", ValueKind::Bool),
];
/// `devices`.
pub const DEVICES: [ConfigKey; 3] = [
    ConfigKey { name: "host_path", kind: ValueKind::Str, presence: Presence::Required },
    optional_key("container_path", ValueKind::Str),
    optional_key("cgroup_permissions", ValueKind::Str),
];
/// `logging`.
pub const LOGGING: [ConfigKey; 4] = [
    optional_key("type", ValueKind::Str),
    optional_key("driver", ValueKind::Str),
    optional_key("config", ValueKind::Map),
    optional_key("options", ValueKind::Map),
];
/// `mount` and `mounts`.
pub const MOUNT: [ConfigKey; 7] = [
    optional_key("type", ValueKind::Str),
    ConfigKey { name: "target", kind: ValueKind::Str, presence: Presence::Required },
    optional_key("source", ValueKind::Str),
    optional_key("readonly", ValueKind::Bool),
    optional_key("bind_options", ValueKind::Blocks(&BIND)),
    optional_key("tmpfs_options", ValueKind::Blocks(&TMPFS)),
    optional_key("volume_options", ValueKind::Blocks(&VOLUME)),
];
/// `bind_options`.
pub const BIND: [ConfigKey; 1] = [optional_key("propagation", ValueKind::Str)];
/// `tmpfs_options`.
pub const TMPFS: [ConfigKey; 2] = [optional_key("size", ValueKind::Number), optional_key("mode", ValueKind::Number)];
/// `volume_options`.
pub const VOLUME: [ConfigKey; 3] = [
    optional_key("no_copy", ValueKind::Bool),
    optional_key("labels", ValueKind::Map),
    optional_key("driver_config", ValueKind::Blocks(&VOLUME_DRIVER)),
];
/// `driver_config`.
pub const VOLUME_DRIVER: [ConfigKey; 2] =
    [optional_key("name", ValueKind::Str), optional_key("options", ValueKind::Map)];
/// `healthchecks`.
pub const HEALTHCHECKS: [ConfigKey; 1] = [optional_key("disable", ValueKind::Bool)];

/// All keys.
pub const KEYS: [ConfigKey; 74] = [
    ConfigKey { name: "image", kind: ValueKind::Str, presence: Presence::Required },
    optional_key("advertise_ipv6_address", ValueKind::Bool),
    optional_key("args", ValueKind::StringList),
    optional_key("auth", ValueKind::Blocks(&AUTH)),
    optional_key("auth_soft_fail", ValueKind::Bool),
    optional_key("cap_add", ValueKind::StringList),
    optional_key("cap_drop", ValueKind::StringList),
    optional_key("cgroupns", ValueKind::Str),
    optional_key("command", ValueKind::Str),
    optional_key("container_exists_attempts", ValueKind::Number),
    optional_key("cpu_cfs_period", ValueKind::Number),
    optional_key("cpu_hard_limit", ValueKind::Bool),
    optional_key("cpuset_cpus", ValueKind::Str),
    optional_key("devices", ValueKind::BlocksOrStringList(&DEVICES)),
    optional_key("dns_options", ValueKind::StringList),
    optional_key("dns_search_domains", ValueKind::StringList),
    optional_key("dns_servers", ValueKind::StringList),
    optional_key("entrypoint", ValueKind::StringList),
    optional_key("extra_hosts", ValueKind::StringList),
    optional_key("force_pull", ValueKind::Bool),
    optional_key("group_add", ValueKind::StringList),
    optional_key("healthchecks", ValueKind::Blocks(&HEALTHCHECKS)),
    optional_key("hostname", ValueKind::Str),
    optional_key("image_pull_timeout", ValueKind::Duration),
    optional_key("init", ValueKind::Bool),
    optional_key("interactive", ValueKind::Bool),
    optional_key("ipc_mode", ValueKind::Str),
    optional_key("ipv4_address", ValueKind::Str),
    optional_key("ipv6_address", ValueKind::Str),
    optional_key("isolation", ValueKind::Str),
    optional_key("labels", ValueKind::Map),
    optional_key("load", ValueKind::Str),
    optional_key("logging", ValueKind::Blocks(&LOGGING)),
    optional_key("mac_address", ValueKind::Str),
    optional_key("memory_hard_limit", ValueKind::Number),
    optional_key("mount", ValueKind::Blocks(&MOUNT)),
    optional_key("mounts", ValueKind::Blocks(&MOUNT)),
    optional_key("network_aliases", ValueKind::StringList),
    optional_key("network_mode", ValueKind::Str),
    optional_key("oom_score_adj", ValueKind::Number),
    optional_key("pid_mode", ValueKind::Str),
    optional_key("pids_limit", ValueKind::Number),
    optional_key("port_map", ValueKind::Map),
    optional_key("ports", ValueKind::StringList),
    optional_key("privileged", ValueKind::Bool),
    optional_key("readonly_rootfs", ValueKind::Bool),
    optional_key("runtime", ValueKind::Str),
    optional_key("security_opt", ValueKind::StringList),
    optional_key("shm_size", ValueKind::Size),
    optional_key("storage_opt", ValueKind::Map),
    optional_key("sysctl", ValueKind::Map),
    optional_key("tty", ValueKind::Bool),
    optional_key("ulimit", ValueKind::Map),
    optional_key("userns_mode", ValueKind::Str),
    optional_key("uts_mode", ValueKind::Str),
    optional_key("volume_driver", ValueKind::Str),
    optional_key("volumes", ValueKind::StringList),
    optional_key("work_dir", ValueKind::Str),
    // Keys of podman's driver.
    optional_key("apparmor_profile", ValueKind::Str),
    optional_key("arch", ValueKind::Str),
    optional_key("init_path", ValueKind::Str),
    optional_key("memory_reservation", ValueKind::Size),
    optional_key("memory_swap", ValueKind::Size),
    optional_key("memory_swappiness", ValueKind::Number),
    optional_key("os", ValueKind::Str),
    optional_key("selinux_opts", ValueKind::StringList),
    optional_key("socket", ValueKind::Str),
    optional_key("static_ips", ValueKind::StringList),
    optional_key("static_macs", ValueKind::StringList),
    optional_key("userns", ValueKind::Str),
    optional_key("variant", ValueKind::Str),
    optional_key("image_pull_policy", ValueKind::Str),
    optional_key("tmpfs", ValueKind::StringList),
    optional_key("working_dir", ValueKind::Str),
];

/// The unsupported string keys, each with an alternative.
const UNSUPPORTED: [(&str, &str); 5] = [
    ("ipv4_address", "is not supported: the CNI configuration of the group's network assigns addresses"),
    ("ipv6_address", "is not supported: the CNI configuration of the group's network assigns addresses"),
    ("isolation", "is for Windows: remove it"),
    ("mac_address", "is not supported: remove it, because the network assigns one"),
    (
        "volume_driver",
        "is not supported: Docker volume plugins are not available; use a CSI or host volume with volume and volume_mount blocks",
    ),
];

/// Returns whether a value only requests the default behaviour.
fn is_default(key: &str, value: &str) -> bool {
    value.is_empty()
        || match key {
            "volume_driver" => value == "local",
            "isolation" => value == "default",
            _ => false,
        }
}

/// Rejects unsupported settings.
pub fn reject_unsupported(config: &ConfigReader<'_>) -> Result<(), ConfigError> {
    for (key, reason) in UNSUPPORTED {
        let value = config.string(key);
        if !is_default(key, &value) {
            return Err(config.error(key, reason));
        }
    }
    if config.is_true("advertise_ipv6_address") {
        return Err(config.error("advertise_ipv6_address", "is not supported: use a group network with IPv6"));
    }
    if !config.strings("network_aliases").is_empty() {
        return Err(config
            .error("network_aliases", "is not supported: Docker's embedded DNS is not available; use service blocks"));
    }
    if !config.map("storage_opt").is_empty() {
        return Err(config.error(
            "storage_opt",
            "is not supported: root file systems are overlays without a quota; put data that needs a quota on a \
             volume",
        ));
    }
    let runtime = config.string("runtime");
    if !matches!(runtime.as_str(), "" | "runc" | "crun" | "youki") {
        let alternative = match runtime.as_str() {
            "nvidia" => {
                "pass the GPU with devices (/dev/nvidia0, /dev/nvidiactl, /dev/nvidia-uvm) and mount the driver's libraries with volumes"
            }
            _ => "for stronger isolation use security_opt with a seccomp profile, or the qemu driver",
        };
        let reason = format!(
            "is {runtime:?}, but this agent runs containers itself and has no other runtimes: remove the key; {alternative}"
        );
        return Err(config.error("runtime", &reason));
    }
    for option in config.strings("security_opt") {
        let supported = ["no-new-privileges", "seccomp=unconfined", "apparmor=unconfined", "label=disable"];
        let boolean_forms = ["no-new-privileges=true", "no-new-privileges=false"];
        let normalized = option.replacen(':', "=", 1);
        let has_profile_name = ["seccomp=", "apparmor="]
            .iter()
            .any(|key| normalized.strip_prefix(key).is_some_and(|name| !name.is_empty()));
        if !has_profile_name && !supported.contains(&&*normalized) && !boolean_forms.contains(&&*normalized) {
            let supported = supported.join(", ");
            let reason = format!(
                "contains {option:?}; supported are {supported}, no-new-privileges=false, apparmor=PROFILE and \
                 seccomp=FILE"
            );
            return Err(config.error("security_opt", &reason));
        }
    }
    for logging in config.blocks("logging", &LOGGING)? {
        for key in ["type", "driver"] {
            let kind = logging.string(key);
            if !matches!(kind.as_str(), "" | "none" | "json-file" | "local" | "journald" | "nomad") {
                let reason = format!(
                    "names the log driver {kind:?}; output goes to the task's log files and the journal, or nowhere with \"none\""
                );
                return Err(config.error("logging", &reason));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(mut config: Value) -> Result<(), String> {
        config["image"] = json!("x");
        let config = ConfigReader::before_interpolation("docker", &KEYS, &config).unwrap();
        reject_unsupported(&config).map_err(|error| error.to_string())
    }

    #[test]
    fn unsupported_keys_are_rejected_with_an_alternative() {
        for (key, value, reason) in [
            ("advertise_ipv6_address", json!(true), "use a group network with IPv6"),
            ("ipv4_address", json!("10.0.0.9"), "the CNI configuration of the group's network"),
            ("ipv6_address", json!("fd00::9"), "the CNI configuration of the group's network"),
            ("isolation", json!("hyperv"), "is for Windows"),
            ("logging", json!({"driver": "fluentd"}), "names the log driver \"fluentd\""),
            ("mac_address", json!("02:00:00:00:00:01"), "the network assigns one"),
            ("network_aliases", json!(["db"]), "use service blocks"),
            ("runtime", json!("kata"), "remove"),
            ("security_opt", json!(["label=type:x"]), "supported are no-new-privileges"),
            ("storage_opt", json!({"size": "1G"}), "root file systems are overlays"),
            ("volume_driver", json!("pxd"), "use a CSI or host volume"),
        ] {
            let error = check(json!({key: value})).unwrap_err();
            assert!(error.contains(&format!("{key:?}")) && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn unsupported_keys_accept_their_default_values() {
        let config = json!({"advertise_ipv6_address": false, "ipv4_address": "", "isolation": "default", "runtime": "runc",
            "volume_driver": "local", "network_aliases": [], "logging": [{"type": "json-file"}, {"driver": "journald"}],
            "security_opt": ["no-new-privileges:true", "apparmor=unconfined", "seccomp=unconfined", "label=disable"]});
        assert_eq!(check(config), Ok(()));
    }
}
