//! The `config` keys of Nomad's docker driver, and the reasons for those that are unsupported.

use crate::schema::{ConfigError, ConfigReader, Key, Presence, ValueKind, key};

/// `auth`.
pub const AUTH: [Key; 5] = [
    key("username", ValueKind::Str),
    key("password", ValueKind::Str),
    key("email", ValueKind::Str),
    key("server_address", ValueKind::Str),
    key("tls_verify", ValueKind::Bool),
];
/// `devices`.
pub const DEVICES: [Key; 3] = [
    Key { name: "host_path", kind: ValueKind::Str, presence: Presence::Required },
    key("container_path", ValueKind::Str),
    key("cgroup_permissions", ValueKind::Str),
];
/// `logging`.
pub const LOGGING: [Key; 4] = [
    key("type", ValueKind::Str),
    key("driver", ValueKind::Str),
    key("config", ValueKind::Map),
    key("options", ValueKind::Map),
];
/// `mount` and `mounts`.
pub const MOUNT: [Key; 7] = [
    key("type", ValueKind::Str),
    Key { name: "target", kind: ValueKind::Str, presence: Presence::Required },
    key("source", ValueKind::Str),
    key("readonly", ValueKind::Bool),
    key("bind_options", ValueKind::Blocks(&BIND)),
    key("tmpfs_options", ValueKind::Blocks(&TMPFS)),
    key("volume_options", ValueKind::Blocks(&VOLUME)),
];
/// `bind_options`.
pub const BIND: [Key; 1] = [key("propagation", ValueKind::Str)];
/// `tmpfs_options`.
pub const TMPFS: [Key; 2] = [key("size", ValueKind::Number), key("mode", ValueKind::Number)];
/// `volume_options`.
pub const VOLUME: [Key; 3] = [
    key("no_copy", ValueKind::Bool),
    key("labels", ValueKind::Map),
    key("driver_config", ValueKind::Blocks(&VOLUME_DRIVER)),
];
/// `driver_config`.
pub const VOLUME_DRIVER: [Key; 2] = [key("name", ValueKind::Str), key("options", ValueKind::Map)];
/// `healthchecks`.
pub const HEALTHCHECKS: [Key; 1] = [key("disable", ValueKind::Bool)];

/// All keys.
pub const KEYS: [Key; 74] = [
    Key { name: "image", kind: ValueKind::Str, presence: Presence::Required },
    key("advertise_ipv6_address", ValueKind::Bool),
    key("args", ValueKind::TextList),
    key("auth", ValueKind::Blocks(&AUTH)),
    key("auth_soft_fail", ValueKind::Bool),
    key("cap_add", ValueKind::TextList),
    key("cap_drop", ValueKind::TextList),
    key("cgroupns", ValueKind::Str),
    key("command", ValueKind::Str),
    key("container_exists_attempts", ValueKind::Number),
    key("cpu_cfs_period", ValueKind::Number),
    key("cpu_hard_limit", ValueKind::Bool),
    key("cpuset_cpus", ValueKind::Str),
    key("devices", ValueKind::BlocksOrTextList(&DEVICES)),
    key("dns_options", ValueKind::TextList),
    key("dns_search_domains", ValueKind::TextList),
    key("dns_servers", ValueKind::TextList),
    key("entrypoint", ValueKind::TextList),
    key("extra_hosts", ValueKind::TextList),
    key("force_pull", ValueKind::Bool),
    key("group_add", ValueKind::TextList),
    key("healthchecks", ValueKind::Blocks(&HEALTHCHECKS)),
    key("hostname", ValueKind::Str),
    key("image_pull_timeout", ValueKind::Duration),
    key("init", ValueKind::Bool),
    key("interactive", ValueKind::Bool),
    key("ipc_mode", ValueKind::Str),
    key("ipv4_address", ValueKind::Str),
    key("ipv6_address", ValueKind::Str),
    key("isolation", ValueKind::Str),
    key("labels", ValueKind::Map),
    key("load", ValueKind::Str),
    key("logging", ValueKind::Blocks(&LOGGING)),
    key("mac_address", ValueKind::Str),
    key("memory_hard_limit", ValueKind::Number),
    key("mount", ValueKind::Blocks(&MOUNT)),
    key("mounts", ValueKind::Blocks(&MOUNT)),
    key("network_aliases", ValueKind::TextList),
    key("network_mode", ValueKind::Str),
    key("oom_score_adj", ValueKind::Number),
    key("pid_mode", ValueKind::Str),
    key("pids_limit", ValueKind::Number),
    key("port_map", ValueKind::Map),
    key("ports", ValueKind::TextList),
    key("privileged", ValueKind::Bool),
    key("readonly_rootfs", ValueKind::Bool),
    key("runtime", ValueKind::Str),
    key("security_opt", ValueKind::TextList),
    key("shm_size", ValueKind::Size),
    key("storage_opt", ValueKind::Map),
    key("sysctl", ValueKind::Map),
    key("tty", ValueKind::Bool),
    key("ulimit", ValueKind::Map),
    key("userns_mode", ValueKind::Str),
    key("uts_mode", ValueKind::Str),
    key("volume_driver", ValueKind::Str),
    key("volumes", ValueKind::TextList),
    key("work_dir", ValueKind::Str),
    // Keys of podman's driver.
    key("apparmor_profile", ValueKind::Str),
    key("arch", ValueKind::Str),
    key("init_path", ValueKind::Str),
    key("memory_reservation", ValueKind::Size),
    key("memory_swap", ValueKind::Size),
    key("memory_swappiness", ValueKind::Number),
    key("os", ValueKind::Str),
    key("selinux_opts", ValueKind::TextList),
    key("socket", ValueKind::Str),
    key("static_ips", ValueKind::TextList),
    key("static_macs", ValueKind::TextList),
    key("userns", ValueKind::Str),
    key("variant", ValueKind::Str),
    key("image_pull_policy", ValueKind::Str),
    key("tmpfs", ValueKind::TextList),
    key("working_dir", ValueKind::Str),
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
