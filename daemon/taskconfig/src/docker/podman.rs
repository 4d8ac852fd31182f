//! The keys that only Nomad's podman driver has. Each works, produces a warning that it has no effect, or is rejected
//! with an alternative.

use crate::schema::{ConfigError, ConfigReader};

/// The unsupported keys, each with its harmless values and the reason for rejecting all others.
const UNSUPPORTED: [(&str, &[&str], &str); 8] = [
    ("arch", &[], "the image for the node's platform is used; name another one by its digest"),
    ("init_path", &[], "the agent has a built-in init; set init = true, or name yours in entrypoint"),
    ("memory_swappiness", &["0"], "tasks do not swap; set memory_max in the resources block for headroom"),
    ("os", &["linux"], "only Linux images run; remove the key"),
    ("selinux_opts", &["disable"], "containers get no SELinux labels; remove the key"),
    ("static_ips", &[], "addresses come from the group's CNI network; use network { mode = \"cni/NAME\" }"),
    ("static_macs", &[], "addresses come from the group's CNI network; use network { mode = \"cni/NAME\" }"),
    ("variant", &[], "the image for the node's platform is used; name another one by its digest"),
];

/// Rejects unsupported settings.
pub fn check(config: &ConfigReader<'_>) -> Result<(), ConfigError> {
    for (key, harmless, reason) in UNSUPPORTED {
        let values = config.strings(key);
        if let Some(value) = values.iter().find(|value| !value.is_empty() && !harmless.contains(&value.as_str())) {
            return Err(config.error(key, &format!("is {value:?}, which is not supported: {reason}")));
        }
    }
    if config.size("memory_swap").is_some_and(|size| size != 0) {
        let reason = "is not supported: tasks do not swap; set memory_max in the resources block for headroom";
        return Err(config.error("memory_swap", reason));
    }
    keep_id_user(config).map(drop)
}

/// The `UID[:GID]` that `userns = "keep-id:uid=…,gid=…"` runs the container as.
///
/// Containers share the host's user ids, which is what `host` and `keep-id` request. Other modes need a user namespace.
pub fn keep_id_user(config: &ConfigReader<'_>) -> Result<Option<String>, ConfigError> {
    let text = config.string("userns");
    let (mode, options) = text.split_once(':').unwrap_or((&text, ""));
    if !matches!(mode, "" | "host" | "keep-id") {
        let reason = format!(
            "is {text:?}, but containers share the host's user IDs: use \"host\" or \"keep-id\", and set the task's \
             user to a non-root user"
        );
        return Err(config.error("userns", &reason));
    }
    let (mut uid, mut gid) = (None, None);
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=').map(|(name, id)| (mode, name, id.parse::<u32>())) {
            Some(("keep-id", "uid", Ok(id))) => uid = Some(id),
            Some(("keep-id", "gid", Ok(id))) => gid = Some(id),
            _ => {
                let reason = format!("has the option {option:?}; keep-id takes uid=NUMBER and gid=NUMBER");
                return Err(config.error("userns", &reason));
            }
        }
    }
    Ok(match (uid, gid) {
        (uid, Some(gid)) => Some(format!("{}:{gid}", uid.unwrap_or(0))),
        (uid, None) => uid.map(|uid| uid.to_string()),
    })
}

/// Returns warnings about differences from rootless Podman.
pub fn warnings(config: &ConfigReader<'_>) -> Vec<ConfigError> {
    let mut warnings = Vec::new();
    if config.string("userns").starts_with("keep-id") {
        let reason = "creates no user namespace: containers share the host's user IDs, so files belong to the ID that the \
             task runs as";
        warnings.push(config.error("userns", reason));
    }
    if !matches!(config.string("socket").as_str(), "" | "default") {
        let reason =
            "has no effect: the agent runs containers itself, as root; set the task's user to run as another user";
        warnings.push(config.error("socket", reason));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::docker::{keys, options};

    fn check(mut config: Value) -> Result<Vec<String>, String> {
        config["image"] = json!("x");
        crate::check("podman", &config).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_podman_syntax() {
        let config = json!({"image": "x", "shm_size": "64m", "userns": "keep-id:uid=1000,gid=100",
            "devices": ["/dev/fuse", "/dev/net/tun:/dev/tun:rw", "/dev/kvm:rwm", {"host_path": "/dev/dri"}]});
        let config = ConfigReader::from_interpolated("podman", &keys::KEYS, &config).unwrap();
        assert_eq!(options::positive_size(&config, "shm_size"), Ok(Some(64 << 20)));
        assert_eq!(keep_id_user(&config), Ok(Some("1000:100".to_owned())));
        let container_paths: Vec<_> =
            options::devices(&config).unwrap().into_iter().map(|(_, container_path)| container_path).collect();
        assert_eq!(container_paths, ["/dev/dri", "/dev/fuse", "/dev/tun", "/dev/kvm"]);
        let without_warnings = json!({"socket": "default", "userns": "host", "logging": {"driver": "nomad"}, "pids_limit": -1,
            "auth": {"tls_verify": false}, "selinux_opts": ["disable"], "memory_reservation": "100m", "memory_swap": ""});
        assert_eq!(check(without_warnings), Ok(Vec::new()));
    }

    #[test]
    fn differences_produce_a_warning_and_unsupported_values_name_an_alternative() {
        for (config, warning) in [
            (json!({"userns": "keep-id"}), "creates no user namespace"),
            (json!({"socket": "app"}), "set the task's user"),
            (json!({"volumes": ["a:/b:rw:rprivate"]}), "fourth part has no effect"),
            (json!({"logging": {"options": [{"tag": "x"}]}}), "logs block"),
        ] {
            let warnings = check(config).unwrap();
            assert!(matches!(&warnings[..], [first] if first.contains(warning)), "{warnings:?}");
        }
        for (config, reason) in [
            (json!({"userns": "auto"}), "use \"host\" or \"keep-id\""),
            (json!({"userns": "keep-id:uid=me"}), "uid=NUMBER"),
            (json!({"init_path": "/bin/tini"}), "set init = true"),
            (json!({"memory_swap": "1g"}), "set memory_max"),
            (json!({"memory_swappiness": 60}), "set memory_max"),
            (json!({"selinux_opts": ["type:x"]}), "no SELinux labels"),
            (json!({"static_ips": ["10.0.0.9"]}), "cni/NAME"),
            (json!({"shm_size": "64 apples"}), "a size like \"64m\""),
            (json!({"devices": ["/etc/shadow"]}), "below /dev"),
        ] {
            let error = check(config).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
