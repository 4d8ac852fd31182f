//! The `config` keys of Nomad's docker driver, and the reasons for those that are unsupported.

use crate::schema::{ConfigError, Key, Kind, Presence, Reader, key};

/// `auth`.
pub const AUTH: [Key; 5] = [
    key("username", Kind::Text),
    key("password", Kind::Text),
    key("email", Kind::Text),
    key("server_address", Kind::Text),
    key("tls_verify", Kind::Bool),
];
/// `devices`.
pub const DEVICES: [Key; 3] = [
    Key { name: "host_path", kind: Kind::Text, need: Presence::Required },
    key("container_path", Kind::Text),
    key("cgroup_permissions", Kind::Text),
];
/// `logging`.
pub const LOGGING: [Key; 4] =
    [key("type", Kind::Text), key("driver", Kind::Text), key("config", Kind::Map), key("options", Kind::Map)];
/// `mount` and `mounts`.
pub const MOUNT: [Key; 7] = [
    key("type", Kind::Text),
    Key { name: "target", kind: Kind::Text, need: Presence::Required },
    key("source", Kind::Text),
    key("readonly", Kind::Bool),
    key("bind_options", Kind::Blocks(&BIND)),
    key("tmpfs_options", Kind::Blocks(&TMPFS)),
    key("volume_options", Kind::Blocks(&VOLUME)),
];
/// `bind_options`.
pub const BIND: [Key; 1] = [key("propagation", Kind::Text)];
/// `tmpfs_options`.
pub const TMPFS: [Key; 2] = [key("size", Kind::Number), key("mode", Kind::Number)];
/// `volume_options`.
pub const VOLUME: [Key; 3] =
    [key("no_copy", Kind::Bool), key("labels", Kind::Map), key("driver_config", Kind::Blocks(&VOLUME_DRIVER))];
/// `driver_config`.
pub const VOLUME_DRIVER: [Key; 2] = [key("name", Kind::Text), key("options", Kind::Map)];
/// `healthchecks`.
pub const HEALTHCHECKS: [Key; 1] = [key("disable", Kind::Bool)];

/// All keys.
pub const KEYS: [Key; 74] = [
    Key { name: "image", kind: Kind::Text, need: Presence::Required },
    key("advertise_ipv6_address", Kind::Bool),
    key("args", Kind::Texts),
    key("auth", Kind::Blocks(&AUTH)),
    key("auth_soft_fail", Kind::Bool),
    key("cap_add", Kind::Texts),
    key("cap_drop", Kind::Texts),
    key("cgroupns", Kind::Text),
    key("command", Kind::Text),
    key("container_exists_attempts", Kind::Number),
    key("cpu_cfs_period", Kind::Number),
    key("cpu_hard_limit", Kind::Bool),
    key("cpuset_cpus", Kind::Text),
    key("devices", Kind::BlocksOrTexts(&DEVICES)),
    key("dns_options", Kind::Texts),
    key("dns_search_domains", Kind::Texts),
    key("dns_servers", Kind::Texts),
    key("entrypoint", Kind::Texts),
    key("extra_hosts", Kind::Texts),
    key("force_pull", Kind::Bool),
    key("group_add", Kind::Texts),
    key("healthchecks", Kind::Blocks(&HEALTHCHECKS)),
    key("hostname", Kind::Text),
    key("image_pull_timeout", Kind::Time),
    key("init", Kind::Bool),
    key("interactive", Kind::Bool),
    key("ipc_mode", Kind::Text),
    key("ipv4_address", Kind::Text),
    key("ipv6_address", Kind::Text),
    key("isolation", Kind::Text),
    key("labels", Kind::Map),
    key("load", Kind::Text),
    key("logging", Kind::Blocks(&LOGGING)),
    key("mac_address", Kind::Text),
    key("memory_hard_limit", Kind::Number),
    key("mount", Kind::Blocks(&MOUNT)),
    key("mounts", Kind::Blocks(&MOUNT)),
    key("network_aliases", Kind::Texts),
    key("network_mode", Kind::Text),
    key("oom_score_adj", Kind::Number),
    key("pid_mode", Kind::Text),
    key("pids_limit", Kind::Number),
    key("port_map", Kind::Map),
    key("ports", Kind::Texts),
    key("privileged", Kind::Bool),
    key("readonly_rootfs", Kind::Bool),
    key("runtime", Kind::Text),
    key("security_opt", Kind::Texts),
    key("shm_size", Kind::Size),
    key("storage_opt", Kind::Map),
    key("sysctl", Kind::Map),
    key("tty", Kind::Bool),
    key("ulimit", Kind::Map),
    key("userns_mode", Kind::Text),
    key("uts_mode", Kind::Text),
    key("volume_driver", Kind::Text),
    key("volumes", Kind::Texts),
    key("work_dir", Kind::Text),
    // Keys of podman's driver.
    key("apparmor_profile", Kind::Text),
    key("arch", Kind::Text),
    key("init_path", Kind::Text),
    key("memory_reservation", Kind::Size),
    key("memory_swap", Kind::Size),
    key("memory_swappiness", Kind::Number),
    key("os", Kind::Text),
    key("selinux_opts", Kind::Texts),
    key("socket", Kind::Text),
    key("static_ips", Kind::Texts),
    key("static_macs", Kind::Texts),
    key("userns", Kind::Text),
    key("variant", Kind::Text),
    key("image_pull_policy", Kind::Text),
    key("tmpfs", Kind::Texts),
    key("working_dir", Kind::Text),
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
pub fn reject_unsupported(config: &Reader<'_>) -> Result<(), ConfigError> {
    for (key, reason) in UNSUPPORTED {
        let value = config.text(key);
        if !is_default(key, &value) {
            return Err(config.error(key, reason));
        }
    }
    if config.is_true("advertise_ipv6_address") {
        return Err(config.error("advertise_ipv6_address", "is not supported: use a group network with IPv6"));
    }
    if !config.texts("network_aliases").is_empty() {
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
    let runtime = config.text("runtime");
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
    for option in config.texts("security_opt") {
        let known = ["no-new-privileges", "seccomp=unconfined", "apparmor=unconfined", "label=disable"];
        let switch = ["no-new-privileges=true", "no-new-privileges=false"];
        let normalized = option.replacen(':', "=", 1);
        let profile = ["seccomp=", "apparmor="]
            .iter()
            .any(|key| normalized.strip_prefix(key).is_some_and(|name| !name.is_empty()));
        if !profile && !known.contains(&&*normalized) && !switch.contains(&&*normalized) {
            let known = known.join(", ");
            let reason = format!(
                "contains {option:?}; supported are {known}, no-new-privileges=false, apparmor=PROFILE and \
                 seccomp=FILE"
            );
            return Err(config.error("security_opt", &reason));
        }
    }
    for logging in config.blocks("logging", &LOGGING)? {
        for key in ["type", "driver"] {
            let kind = logging.text(key);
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
        let config = Reader::as_written("docker", &KEYS, &config).unwrap();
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
