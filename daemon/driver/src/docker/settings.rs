//! Parses the agent's `plugin "docker" { config { … } }` block.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nomadd_oci::wire::RegistryConnectionSettings;
use serde_json::Value;

use super::capability;
use crate::schema::{ConfigError, ConfigKey, ConfigReader, ValueKind, optional_key};

/// The configuration of a previously installed Docker daemon, whose mirrors and volumes are still honoured.
pub(super) const DOCKER_DAEMON_CONFIG: &str = "/etc/docker/daemon.json";
const MAX_DOCKER_FILE_BYTES: u64 = 1 << 20;

/// The plugin's settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerConfig {
    /// Whether tasks may use the driver.
    pub enabled: bool,
    /// Docker's `config.json` with credentials.
    pub auth_file: Option<PathBuf>,
    /// `NAME` of `docker-credential-NAME`.
    pub auth_helper: Option<String>,
    /// Whether images are removed after being unused for `image_delay`.
    pub remove_images: bool,
    /// See `remove_images`.
    pub image_delay: Duration,
    /// The size limit of all unpacked layers, in bytes. Images in use are never removed.
    pub image_disk_limit: Option<u64>,
    /// Whether jobs may mount host paths and named volumes.
    pub volumes_enabled: bool,
    /// Whether jobs may be privileged.
    pub allow_privileged: bool,
    /// The capabilities that jobs may have.
    pub allow_caps: BTreeSet<&'static str>,
    /// The timeout of a whole pull.
    pub image_pull_timeout: Duration,
    /// How long a registry may send nothing during a pull.
    pub pull_activity_timeout: Duration,
    /// Whether container output is discarded.
    pub disable_log_collection: bool,
    /// The default and maximum number of processes per task; 0 sets none.
    pub pids_limit: u64,
    /// The default `oom_score_adj` of containers.
    pub oom_score_adj: i64,
    /// Labels to add to every container, such as `job_name`.
    pub extra_labels: Vec<String>,
    /// The allowed modes for each namespace kind. A kind without an entry is unrestricted.
    pub allowed_modes: BTreeMap<String, Vec<String>>,
    /// Registries that may use plain HTTP, and whose certificates are not verified.
    pub insecure_registries: Vec<String>,
    /// Mirrors as (registry, URL). Without the key, those of Docker's `daemon.json` are used.
    pub registry_mirrors: Option<Vec<(String, String)>>,
    /// Directories with a subdirectory of certificates for each registry.
    pub certs_dirs: Vec<PathBuf>,
    /// The name servers of containers that do not set their own.
    pub dns_servers: Vec<String>,
}

impl Default for DockerConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            auth_file: None,
            auth_helper: None,
            remove_images: true,
            image_delay: Duration::from_secs(180),
            image_disk_limit: None,
            volumes_enabled: false,
            allow_privileged: false,
            allow_caps: capability::default_allowed(),
            image_pull_timeout: Duration::from_secs(300),
            pull_activity_timeout: Duration::from_secs(120),
            disable_log_collection: false,
            pids_limit: 0,
            oom_score_adj: 0,
            extra_labels: Vec::new(),
            allowed_modes: BTreeMap::new(),
            insecure_registries: Vec::new(),
            registry_mirrors: None,
            certs_dirs: vec!["/etc/docker/certs.d".into(), "/etc/containers/certs.d".into()],
            dns_servers: Vec::new(),
        }
    }
}

/// The values of `extra_labels` that have an effect.
const EXTRA_LABELS: [&str; 6] = ["job_id", "job_name", "task_group_name", "namespace", "node_id", "*"];
const AUTH_KEYS: [ConfigKey; 2] = [optional_key("config", ValueKind::Str), optional_key("helper", ValueKind::Str)];
const TLS_KEYS: [ConfigKey; 3] =
    [optional_key("cert", ValueKind::Str), optional_key("key", ValueKind::Str), optional_key("ca", ValueKind::Str)];
const LOGGING_KEYS: [ConfigKey; 4] = [
    optional_key("type", ValueKind::Str),
    optional_key("config", ValueKind::Map),
    optional_key("driver", ValueKind::Str),
    optional_key("options", ValueKind::Map),
];
const SOCKET_KEYS: [ConfigKey; 2] = [optional_key("name", ValueKind::Str), optional_key("socket_path", ValueKind::Str)];
const DANGLING_CONTAINERS_KEYS: [ConfigKey; 4] = [
    optional_key("enabled", ValueKind::Bool),
    optional_key("dry_run", ValueKind::Bool),
    optional_key("period", ValueKind::Duration),
    optional_key("creation_grace", ValueKind::Duration),
];
const GC_KEYS: [ConfigKey; 5] = [
    optional_key("image", ValueKind::Bool),
    optional_key("image_delay", ValueKind::Duration),
    optional_key("image_disk_limit_mb", ValueKind::Number),
    optional_key("container", ValueKind::Bool),
    optional_key("dangling_containers", ValueKind::Blocks(&DANGLING_CONTAINERS_KEYS)),
];
const VOLUMES_KEYS: [ConfigKey; 2] =
    [optional_key("enabled", ValueKind::Bool), optional_key("selinuxlabel", ValueKind::Str)];
const ALLOWED_MODES_KEYS: [ConfigKey; 4] = [
    optional_key("pid", ValueKind::StringList),
    optional_key("ipc", ValueKind::StringList),
    optional_key("userns", ValueKind::StringList),
    optional_key("uts", ValueKind::StringList),
];
const KEYS: [ConfigKey; 30] = [
    optional_key("enabled", ValueKind::Bool),
    optional_key("allow_caps", ValueKind::StringList),
    optional_key("allow_privileged", ValueKind::Bool),
    optional_key("allow_runtimes", ValueKind::StringList),
    optional_key("allowed_modes", ValueKind::Blocks(&ALLOWED_MODES_KEYS)),
    optional_key("auth", ValueKind::Blocks(&AUTH_KEYS)),
    optional_key("container_exists_attempts", ValueKind::Number),
    optional_key("disable_log_collection", ValueKind::Bool),
    optional_key("endpoint", ValueKind::Str),
    optional_key("extra_labels", ValueKind::StringList),
    optional_key("gc", ValueKind::Blocks(&GC_KEYS)),
    optional_key("image_pull_timeout", ValueKind::Duration),
    optional_key("infra_image", ValueKind::Str),
    optional_key("infra_image_pull_timeout", ValueKind::Duration),
    optional_key("insecure_registries", ValueKind::StringList),
    optional_key("logging", ValueKind::Blocks(&LOGGING_KEYS)),
    optional_key("nvidia_runtime", ValueKind::Str),
    optional_key("oom_score_adj", ValueKind::Number),
    optional_key("pids_limit", ValueKind::Number),
    optional_key("pull_activity_timeout", ValueKind::Duration),
    optional_key("registry_mirrors", ValueKind::StringList),
    optional_key("certs_dirs", ValueKind::StringList),
    optional_key("dns_servers", ValueKind::StringList),
    optional_key("socket", ValueKind::Blocks(&SOCKET_KEYS)),
    optional_key("socket_path", ValueKind::Str),
    optional_key("tls", ValueKind::Blocks(&TLS_KEYS)),
    optional_key("volumes", ValueKind::Blocks(&VOLUMES_KEYS)),
    optional_key("windows_allow_insecure_container_admin", ValueKind::Bool),
    optional_key("recover_stopped", ValueKind::Bool),
    optional_key("client_http_timeout", ValueKind::Duration),
];
/// Keys that only matter to a Docker or Podman daemon. They are accepted with a warning.
const IGNORED_KEYS: [&str; 7] = [
    "container_exists_attempts",
    "infra_image",
    "infra_image_pull_timeout",
    "nvidia_runtime",
    "recover_stopped",
    "client_http_timeout",
    "windows_allow_insecure_container_admin",
];

impl DockerConfig {
    /// Parses the block and returns the settings with any warnings.
    pub fn read(driver: &str, settings: &Value) -> Result<(Self, Vec<String>), ConfigError> {
        let reader = ConfigReader::from_interpolated(driver, &KEYS, settings)?;
        let mut config = Self::default();
        let mut warnings = Vec::new();
        for key in IGNORED_KEYS.iter().filter(|key| reader.has(key)) {
            warnings
                .push(format!("plugin {driver:?}: config key {key:?} has no effect: there is no Docker daemon here"));
        }
        if let Some(key) = ["endpoint", "socket", "socket_path", "tls"].into_iter().find(|key| reader.has(key)) {
            let reason = "names a container daemon, but this agent runs containers itself: remove the key";
            return Err(reader.error(key, reason));
        }
        let runtimes = reader.strings("allow_runtimes");
        if let Some(invalid) = runtimes.iter().find(|name| !matches!(name.as_str(), "runc" | "nvidia")) {
            let reason = format!("contains {invalid:?}, but other runtimes are not supported: remove it");
            return Err(reader.error("allow_runtimes", &reason));
        }
        if reader.has("enabled") {
            config.enabled = reader.is_true("enabled");
        }
        for auth in reader.blocks("auth", &AUTH_KEYS)? {
            config.auth_file = Some(auth.string("config")).filter(|path| !path.is_empty()).map(PathBuf::from);
            config.auth_helper = Some(auth.string("helper")).filter(|name| !name.is_empty());
        }
        for gc in reader.blocks("gc", &GC_KEYS)? {
            if gc.has("image") {
                config.remove_images = gc.is_true("image");
            }
            config.image_delay = gc.duration("image_delay").unwrap_or(config.image_delay);
            config.image_disk_limit = positive_number(&gc, "image_disk_limit_mb")?.map(|limit| limit << 20);
            if gc.has("container") && !gc.is_true("container") {
                let reason = "is false, but exited containers are always removed: remove the key";
                return Err(reader.error("gc.container", reason));
            }
            for dangling in gc.blocks("dangling_containers", &DANGLING_CONTAINERS_KEYS)? {
                if dangling.is_true("dry_run") || (dangling.has("enabled") && !dangling.is_true("enabled")) {
                    let reason = "would keep orphaned containers, but they are always removed: remove the block";
                    return Err(reader.error("gc.dangling_containers", reason));
                }
            }
        }
        for volumes in reader.blocks("volumes", &VOLUMES_KEYS)? {
            config.volumes_enabled = volumes.is_true("enabled");
            if !volumes.string("selinuxlabel").is_empty() {
                let text = "config key \"volumes.selinuxlabel\" has no effect: containers get no SELinux labels, so their volumes need none";
                warnings.push(format!("plugin {driver:?}: {text}"));
            }
        }
        for logging in reader.blocks("logging", &LOGGING_KEYS)? {
            let kind = logging.string(if logging.has("type") { "type" } else { "driver" });
            match kind.as_str() {
                "" | "json-file" | "journald" | "local" | "nomad" => {}
                "none" => config.disable_log_collection = true,
                _ => {
                    let reason = format!("is {kind:?}; use json-file, journald or none");
                    return Err(reader.error("logging.type", &reason));
                }
            }
            for key in ["config", "options"].into_iter().filter(|key| !logging.map(key).is_empty()) {
                let text = format!("config key \"logging.{key}\" has no effect: a task's logs block sets the rotation");
                warnings.push(format!("plugin {driver:?}: {text}"));
            }
        }
        config.allow_privileged = reader.is_true("allow_privileged");
        if reader.has("allow_caps") {
            let capabilities = capability::parse(&reader.strings("allow_caps"));
            config.allow_caps = capabilities.map_err(|reason| reader.error("allow_caps", &reason))?;
        }
        config.image_pull_timeout = reader.duration("image_pull_timeout").unwrap_or(config.image_pull_timeout);
        config.pull_activity_timeout = reader.duration("pull_activity_timeout").unwrap_or(config.pull_activity_timeout);
        config.disable_log_collection |= reader.is_true("disable_log_collection");
        config.pids_limit = positive_number(&reader, "pids_limit")?.unwrap_or(0);
        config.oom_score_adj = reader.number("oom_score_adj").unwrap_or(0);
        config.extra_labels = reader.strings("extra_labels");
        config.insecure_registries = reader.strings("insecure_registries");
        if reader.has("registry_mirrors") {
            let invalid_reason = "must contain URLs like \"https://mirror.example\" for Docker Hub, or \
                 \"ghcr.io=https://mirror.example\"";
            let mirrors: Option<Vec<_>> =
                reader.strings("registry_mirrors").iter().map(|text| parse_mirror(text)).collect();
            config.registry_mirrors = Some(mirrors.ok_or_else(|| reader.error("registry_mirrors", invalid_reason))?);
        }
        if reader.has("certs_dirs") {
            config.certs_dirs = reader.strings("certs_dirs").into_iter().map(PathBuf::from).collect();
        }
        config.dns_servers = reader.strings("dns_servers");
        if let Some(invalid) = config.dns_servers.iter().find(|server| server.parse::<std::net::IpAddr>().is_err()) {
            return Err(reader.error("dns_servers", &format!("contains {invalid:?}, which is not an IP address")));
        }
        for modes in reader.blocks("allowed_modes", &ALLOWED_MODES_KEYS)? {
            for kind in ["pid", "ipc", "userns", "uts"].into_iter().filter(|kind| modes.has(kind)) {
                config.allowed_modes.insert(kind.to_owned(), modes.strings(kind));
            }
        }
        warnings.extend(
            config
                .warnings(&reader)?
                .into_iter()
                .map(|(key, reason)| format!("plugin {driver:?}: config key {key:?} {reason}")),
        );
        Ok((config, warnings))
    }

    /// Lists the accepted keys whose values have no effect or cannot work, each with the reason.
    fn warnings(&self, reader: &ConfigReader<'_>) -> Result<Vec<(&'static str, String)>, ConfigError> {
        let mut warnings = Vec::new();
        if reader.strings("allow_runtimes").iter().any(|name| name == "nvidia") {
            warnings.push(("allow_runtimes", "has no effect: tasks with runtime = \"nvidia\" are rejected".to_owned()));
        }
        for gc in reader.blocks("gc", &GC_KEYS)? {
            if gc
                .blocks("dangling_containers", &DANGLING_CONTAINERS_KEYS)?
                .iter()
                .any(|block| block.has("period") || block.has("creation_grace"))
            {
                warnings.push((
                    "gc.dangling_containers",
                    "has no effect: orphaned containers are removed when the agent starts".to_owned(),
                ));
            }
        }
        for label in self.extra_labels.iter().filter(|label| !EXTRA_LABELS.contains(&label.as_str())) {
            warnings.push((
                "extra_labels",
                format!("contains {label:?}, which has no effect; use {}", EXTRA_LABELS.join(", ")),
            ));
        }
        for registry in self.insecure_registries.iter().filter(|registry| registry.contains("://")) {
            warnings.push((
                "insecure_registries",
                format!("contains {registry:?}, which matches no registry: write HOST[:PORT]"),
            ));
        }
        if !(0..=1000).contains(&self.oom_score_adj) {
            warnings.push((
                "oom_score_adj",
                "is outside 0 to 1000, so containers that do not set their own will fail".to_owned(),
            ));
        }
        for (key, timeout) in
            [("image_pull_timeout", self.image_pull_timeout), ("pull_activity_timeout", self.pull_activity_timeout)]
        {
            if timeout.is_zero() {
                warnings.push((key, "is zero, so image pulls will time out at once".to_owned()));
            }
        }
        Ok(warnings)
    }

    /// Returns the mirrors and TLS settings for a registry.
    pub(super) fn registry_access(&self, registry: &str) -> RegistryConnectionSettings {
        let all_mirrors = self
            .registry_mirrors
            .clone()
            .unwrap_or_else(|| docker_mirrors(&read_docker_file(Path::new(DOCKER_DAEMON_CONFIG))));
        let mirrors =
            all_mirrors.into_iter().filter(|(mirrored, _)| mirrored == registry).map(|(_, url)| url).collect();
        RegistryConnectionSettings {
            insecure: self.insecure_registries.clone(),
            certs_dirs: self.certs_dirs.clone(),
            mirrors,
        }
    }
}

/// Reads `URL` or `REGISTRY=URL`.
fn parse_mirror(text: &str) -> Option<(String, String)> {
    let (registry, url) = text.split_once('=').unwrap_or(("docker.io", text));
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
    let is_valid = !rest.is_empty() && !rest.starts_with('/') && !rest.contains(['@', '?', '#', ' ']);
    is_valid.then(|| (registry.to_ascii_lowercase(), url.trim_end_matches('/').to_owned()))
}

/// Reads a file that Docker left on this host. A missing file is empty; an unreadable one is also logged.
pub(super) fn read_docker_file(path: &Path) -> String {
    nomadd_fs::read_text(path, MAX_DOCKER_FILE_BYTES).unwrap_or_else(|error| {
        if !error.is_not_found() {
            tracing::warn!(%error, "ignoring a Docker configuration file");
        }
        String::new()
    })
}

fn docker_mirrors(settings: &str) -> Vec<(String, String)> {
    let settings: Value = serde_json::from_str(settings).unwrap_or_default();
    settings["registry-mirrors"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|url| parse_mirror(url.as_str()?))
        .collect()
}

fn positive_number(reader: &ConfigReader<'_>, key: &str) -> Result<Option<u64>, ConfigError> {
    let Some(number) = reader.number(key) else { return Ok(None) };
    match u64::try_from(number) {
        Ok(number) => Ok(Some(number).filter(|number| *number > 0)),
        Err(_) => Err(reader.error(key, &format!("must not be negative, but is {number}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn plugin_settings_are_parsed() {
        let settings = json!({
            "auth": [{"config": "/etc/docker/config.json"}], "volumes": [{"enabled": true}], "allow_privileged": true,
            "allow_caps": ["CAP_NET_RAW", "kill"], "gc": [{"image": true, "image_delay": "10m", "image_disk_limit_mb": 100}],
            "extra_labels": ["job_name"], "image_pull_timeout": "1m", "infra_image": "pause", "pids_limit": 100,
        });
        let (config, warnings) = DockerConfig::read("docker", &settings).unwrap();
        assert_eq!(config.auth_file, Some("/etc/docker/config.json".into()));
        assert_eq!((config.image_delay, config.image_disk_limit), (Duration::from_secs(600), Some(100 << 20)));
        assert_eq!((config.allow_caps, config.pids_limit), (BTreeSet::from(["CAP_KILL", "CAP_NET_RAW"]), 100));
        assert!(config.volumes_enabled && config.allow_privileged && warnings.len() == 1, "{warnings:?}");
        assert_eq!(DockerConfig::read("docker", &Value::Null).unwrap().0, DockerConfig::default());
    }

    #[test]
    fn mirrors_are_per_registry_and_a_selinux_label_is_a_warning() {
        let mirrors = ["https://hub.example/", "ghcr.io=http://cache.example:5000"];
        let settings = json!({"registry_mirrors": mirrors, "volumes": {"selinuxlabel": "z"}});
        let (config, warnings) = DockerConfig::read("docker", &settings).unwrap();
        assert_eq!(config.registry_access("docker.io").mirrors, ["https://hub.example"]);
        assert_eq!(config.registry_access("ghcr.io").mirrors, ["http://cache.example:5000"]);
        assert!(config.registry_access("quay.io").mirrors.is_empty());
        assert!(matches!(&warnings[..], [warning] if warning.contains("selinuxlabel")), "{warnings:?}");
        let daemon_mirrors = docker_mirrors(r#"{"registry-mirrors": ["https://hub.example"]}"#);
        assert_eq!(daemon_mirrors, [("docker.io".to_owned(), "https://hub.example".to_owned())]);
    }

    #[test]
    fn unsupported_plugin_settings_are_rejected() {
        for (settings, reason) in [
            (
                json!({"endpoint": "unix:///var/run/docker.sock"}),
                "\"endpoint\" of driver \"docker\" names a container daemon",
            ),
            (json!({"gc": {"container": false}}), "\"gc.container\" of driver \"docker\" is false"),
            (json!({"gc": {"dangling_containers": {"dry_run": true}}}), "\"gc.dangling_containers\""),
            (json!({"allow_runtimes": ["kata"]}), "contains \"kata\""),
            (json!({"allow_caps": ["net_rwa"]}), "contains \"net_rwa\", which is not a capability"),
            (json!({"logging": {"type": "syslog"}}), "is \"syslog\"; use json-file"),
            (json!({"allow_priviliged": true}), "did you mean \"allow_privileged\""),
            (json!({"registry_mirrors": ["mirror.example"]}), "must contain URLs like"),
        ] {
            let error = DockerConfig::read("docker", &settings).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn values_without_effect_cause_a_warning_that_names_the_key() {
        for (settings, key) in [
            (json!({"allow_runtimes": ["runc", "nvidia"]}), "allow_runtimes"),
            (json!({"gc": {"dangling_containers": {"period": "5m"}}}), "gc.dangling_containers"),
            (json!({"extra_labels": ["job_name", "node_name"]}), "extra_labels"),
            (json!({"insecure_registries": ["http://registry.example"]}), "insecure_registries"),
            (json!({"oom_score_adj": -5}), "oom_score_adj"),
            (json!({"image_pull_timeout": "0s"}), "image_pull_timeout"),
        ] {
            let (_, warnings) = DockerConfig::read("docker", &settings).unwrap();
            assert!(matches!(&warnings[..], [warning] if warning.contains(&format!("{key:?}"))), "{warnings:?}");
        }
    }
}
