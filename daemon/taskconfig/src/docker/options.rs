//! Container options that can be validated without the agent or the host. They are read at registration, so that a
//! mistake cannot replace a working job version, and again when the container is created.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::image::ImageSource;
use super::name_resolution::NameResolution;
use super::{keys, mounts, podman};
use crate::isolation::IsolationMode;
use crate::schema::{ConfigError, ConfigReader};
use crate::{capability, resources};

/// The network that a task requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkMode {
    /// The group's network if it has one, or else the host's.
    Default,
    /// The host's network.
    Host,
    /// Only loopback.
    None,
}

/// Validates all options that are known before interpolation.
pub fn check(config: &ConfigReader<'_>) -> Result<(), ConfigError> {
    keys::reject_unsupported(config)?;
    // A value that needs interpolation reads as empty.
    if !config.string("image").is_empty() {
        ImageSource::read(config)?;
    }
    for key in ["pid_mode", "ipc_mode", "uts_mode", "cgroupns"] {
        namespace_mode(config, key)?;
    }
    check_userns_mode(config)?;
    podman::check(config)?;
    network_mode(config)?;
    hostname(config)?;
    for key in ["cap_add", "cap_drop"] {
        capability::parse(&config.strings(key)).map_err(|reason| config.error(key, &reason))?;
    }
    sysctl(config)?;
    devices(config)?;
    mounts::read(config)?;
    // The network is not known yet, so assume one that has a gateway.
    NameResolution::read(config, Some(Ipv4Addr::LOCALHOST.into()))?;
    cpu_period(config)?;
    cpuset_cpus(config)?;
    oom_score_adj(config)?;
    for key in ["shm_size", "memory_reservation", "memory_hard_limit"] {
        positive_size(config, key)?;
    }
    pids_limit(config)?;
    resources::ulimit(config).map(drop)
}

/// Reads a namespace mode such as `pid_mode`.
pub fn namespace_mode(config: &ConfigReader<'_>, key: &str) -> Result<IsolationMode, ConfigError> {
    match config.string(key).as_str() {
        "" | "private" | "shareable" => Ok(IsolationMode::Private),
        "host" => Ok(IsolationMode::Host),
        other => Err(config.error(key, &format!("is {other:?}; use \"host\" or \"private\""))),
    }
}

/// Validates `userns_mode`. Containers always use the host's user namespace.
fn check_userns_mode(config: &ConfigReader<'_>) -> Result<(), ConfigError> {
    match config.string("userns_mode").as_str() {
        "" | "host" => Ok(()),
        other => Err(config.error(
            "userns_mode",
            &format!(
                "is {other:?}, but only \"host\" is supported: containers share the host's user IDs, so set the \
                 task's user to a non-root user"
            ),
        )),
    }
}

/// `network_mode`.
pub fn network_mode(config: &ConfigReader<'_>) -> Result<NetworkMode, ConfigError> {
    match config.string("network_mode").as_str() {
        "" | "bridge" | "default" => Ok(NetworkMode::Default),
        "host" => Ok(NetworkMode::Host),
        "none" => Ok(NetworkMode::None),
        other => {
            let reason = format!(
                "is {other:?}; use \"host\", \"none\", or a group network: network {{ mode = \"bridge\" }} or \
                 \"cni/NAME\""
            );
            Err(config.error("network_mode", &reason))
        }
    }
}

/// Returns whether a character is valid in a hostname.
pub fn is_hostname_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '-' | '_')
}

/// Reads `hostname`; empty if the task sets none.
pub fn hostname(config: &ConfigReader<'_>) -> Result<String, ConfigError> {
    let name = config.string("hostname");
    if name.len() > 64 || !name.chars().all(is_hostname_char) {
        let reason = format!("is {name:?}; a hostname has up to 64 letters, digits, '.', '-' and '_'");
        return Err(config.error("hostname", &reason));
    }
    Ok(name)
}

/// The namespace that a sysctl belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SysctlNamespace {
    /// The network namespace.
    Network,
    /// The IPC namespace.
    Ipc,
}

/// Reads `sysctl`: each parameter's value, and the namespace that must be private to set it.
pub fn sysctl(config: &ConfigReader<'_>) -> Result<BTreeMap<String, (String, SysctlNamespace)>, ConfigError> {
    let namespace_of = |name: &str| {
        let is_valid_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-' | b'/');
        let is_ipc = ["kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem"].contains(&name)
            || name.starts_with("kernel.shm")
            || name.starts_with("fs.mqueue.");
        match name.bytes().all(is_valid_byte) && !name.contains("..") {
            true if name.starts_with("net.") => Some(SysctlNamespace::Network),
            true if is_ipc => Some(SysctlNamespace::Ipc),
            _ => None,
        }
    };
    let with_namespace = |(name, value): (String, String)| match namespace_of(&name) {
        Some(namespace) => Ok((name, (value, namespace))),
        None => Err(host_sysctl_error(config, &name)),
    };
    config.map("sysctl").into_iter().map(with_namespace).collect()
}

/// Returns the error for a sysctl that would affect the host.
pub fn host_sysctl_error(config: &ConfigReader<'_>, name: &str) -> ConfigError {
    let reason = format!(
        "sets {name:?}, which would affect the whole host: only sysctls of the container's own namespaces are allowed"
    );
    config.error("sysctl", &reason)
}

/// `devices`, as blocks or as `HOST[:CONTAINER][:PERMISSIONS]`: each with its path on the host and inside.
pub fn devices(config: &ConfigReader<'_>) -> Result<Vec<(String, String)>, ConfigError> {
    let blocks = config.blocks("devices", &keys::DEVICES)?.into_iter();
    let blocks =
        blocks.map(|device| ["host_path", "container_path", "cgroup_permissions"].map(|key| device.string(key)));
    let from_strings = config.strings("devices").into_iter().map(|text| {
        let (host, rest) = text.split_once(':').unwrap_or((&text, ""));
        let (container_path, permissions) = match rest.split_once(':') {
            Some(pair) => pair,
            None if rest.contains('/') => (rest, ""),
            None => ("", rest),
        };
        [host, container_path, permissions].map(str::to_owned)
    });
    let mut devices = Vec::new();
    for [host, container_path, permissions] in blocks.chain(from_strings) {
        // Device nodes created in a container never work, so `m` is ignored.
        let mut letters: Vec<char> = permissions.chars().filter(|letter| *letter != 'm').collect();
        letters.sort_unstable();
        if !permissions.is_empty() && letters != ['r', 'w'] {
            let reason =
                format!("is {permissions:?}; only rw and rwm are supported, and the device's file mode still applies");
            return Err(config.error("devices.cgroup_permissions", &reason));
        }
        let container_path = if container_path.is_empty() { host.clone() } else { container_path };
        // CSI plugins request this, and a privileged container has all devices anyway.
        if [&host, &container_path].into_iter().all(|path| path.trim_end_matches('/') == "/dev") {
            if config.is_true("privileged") {
                continue;
            }
            return Err(config.error("devices", "names all of /dev: list individual devices, or set privileged = true"));
        }
        if [&host, &container_path].into_iter().any(|path| !path.starts_with("/dev/") || path.contains("..")) {
            let reason = format!("names {host:?} as {container_path:?}; both must be below /dev");
            return Err(config.error("devices", &reason));
        }
        devices.push((host, container_path));
    }
    Ok(devices)
}

/// `cpu_cfs_period`, in microseconds.
pub fn cpu_period(config: &ConfigReader<'_>) -> Result<Option<u64>, ConfigError> {
    let period = config.number("cpu_cfs_period").unwrap_or(0);
    match u64::try_from(period) {
        Ok(0) => Ok(None),
        Ok(period @ 1000..=1_000_000) => Ok(Some(period)),
        _ => Err(config.error("cpu_cfs_period", &format!("must be between 1000 and 1000000 (µs), not {period}"))),
    }
}

/// `cpuset_cpus`.
pub fn cpuset_cpus(config: &ConfigReader<'_>) -> Result<Option<String>, ConfigError> {
    let cores = config.string("cpuset_cpus");
    let is_range = |part: &str| {
        let mut bounds = part.splitn(2, '-').map(|end| end.parse::<u16>().ok());
        match (bounds.next().flatten(), bounds.next()) {
            (Some(first), Some(Some(last))) => first <= last,
            (first, None) => first.is_some(),
            _ => false,
        }
    };
    match cores.is_empty() || cores.split(',').all(is_range) {
        true => Ok(Some(cores).filter(|cores| !cores.is_empty())),
        false => Err(config.error("cpuset_cpus", &format!("is {cores:?}, which is not a list like 0-2,7"))),
    }
}

/// Reads `oom_score_adj`, if it is set.
pub fn oom_score_adj(config: &ConfigReader<'_>) -> Result<Option<i64>, ConfigError> {
    match config.number("oom_score_adj") {
        Some(score) if !(0..=1000).contains(&score) => {
            Err(config.error("oom_score_adj", &format!("must be between 0 and 1000, not {score}")))
        }
        score => Ok(score),
    }
}

/// The AppArmor profile that the task names, which may be `unconfined`.
pub fn apparmor_profile(config: &ConfigReader<'_>) -> Option<String> {
    let profile_name = |option: &String| Some(option.strip_prefix("apparmor")?.strip_prefix(['=', ':'])?.to_owned());
    let option = config.strings("security_opt").iter().rev().find_map(profile_name);
    option.or_else(|| Some(config.string("apparmor_profile")).filter(|name| !name.is_empty()))
}

/// Reads `pids_limit`. As in Docker and Podman, -1 means unlimited.
pub fn pids_limit(config: &ConfigReader<'_>) -> Result<Option<u64>, ConfigError> {
    if config.number("pids_limit") == Some(-1) { Ok(None) } else { positive_size(config, "pids_limit") }
}

/// Reads an optional positive number.
pub fn positive_size(config: &ConfigReader<'_>, key: &str) -> Result<Option<u64>, ConfigError> {
    let Some(number) = config.size(key) else { return Ok(None) };
    match u64::try_from(number) {
        Ok(number) => Ok(Some(number).filter(|number| *number > 0)),
        Err(_) => Err(config.error(key, &format!("must not be negative, but is {number}"))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::docker::check;

    fn validate(mut config: Value) -> Result<(), String> {
        if config.get("image").is_none() {
            config["image"] = json!("x");
        }
        check("docker", &config).map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn a_configuration_that_no_node_could_start_is_rejected_at_registration() {
        for (config, reason) in [
            (json!({"image": "UPPER/case:1"}), "\"image\" of driver \"docker\" is invalid"),
            (json!({"image_pull_policy": "sometimes"}), "use missing, always or newer"),
            (json!({"network_mode": "mynet"}), "is \"mynet\"; use \"host\", \"none\""),
            (json!({"pid_mode": "hots"}), "is \"hots\"; use \"host\" or \"private\""),
            (json!({"uts_mode": "x"}), "\"uts_mode\" of driver \"docker\" is \"x\""),
            (json!({"cgroupns": "x"}), "\"cgroupns\" of driver \"docker\" is \"x\""),
            (json!({"userns_mode": "private"}), "only \"host\" is supported: containers share the host's user IDs"),
            (
                json!({"cap_drop": ["nett"]}),
                "\"cap_drop\" of driver \"docker\" contains \"nett\", which is not a capability",
            ),
            (json!({"ulimit": {"nofiles": "1"}}), "there is no such limit"),
            (json!({"ulimit": [{"nofile": "2:1"}]}), "the soft limit is above the hard one"),
            (json!({"cpuset_cpus": "0-x"}), "is \"0-x\", which is not a list like 0-2,7"),
            (json!({"cpuset_cpus": "3-1"}), "not a list like"),
            (json!({"volumes": ["/srv"]}), "which is not HOST:CONTAINER"),
            (json!({"mount": [{"type": "bnid", "target": "/x", "source": "/srv"}]}), "has the type \"bnid\""),
            (json!({"devices": [{"host_path": "/etc/shadow"}]}), "both must be below /dev"),
            (json!({"sysctl": {"vm.swappiness": "1"}}), "which would affect the whole host"),
            (json!({"extra_hosts": ["db"]}), "which is not NAME:ADDRESS"),
            (json!({"hostname": "a b"}), "a hostname has up to 64"),
            (json!({"oom_score_adj": 2000}), "must be between 0 and 1000"),
            (json!({"shm_size": -1}), "must not be negative"),
        ] {
            let error = validate(config).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn node_dependent_and_uninterpolated_values_pass_registration() {
        for config in [
            json!({"image": "${meta.image}", "network_mode": "${meta.network}", "ulimit": {"nofile": "${meta.files}"}}),
            json!({"volumes": ["${meta.disk}:/srv", "/no/such:/x"], "cap_add": ["${meta.cap}", "sys_admin"]}),
            json!({"mount": [{"type": "${meta.kind}", "target": "/x"}, {"type": "bind", "source": "/no", "target": "/y"}]}),
            json!({"devices": [{"host_path": "/dev/no-such"}], "sysctl": {"net.core.somaxconn": "1"}, "privileged": true}),
            json!({"devices": [{"host_path": "/dev", "container_path": "/dev"}], "privileged": true}),
            json!({"extra_hosts": ["a:host-gateway"], "cpuset_cpus": "0-2,7", "load": "image.tar", "ports": ["http"]}),
        ] {
            assert_eq!(validate(config.clone()), Ok(()), "{config}");
        }
    }
}
