//! Parses the agent's `plugin "docker" { config { … } }` block.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nomadd_oci::wire::RegistryAccess;
use serde_json::Value;

use super::capability;
use crate::schema::{ConfigError, Key, Kind, Reader, key};

/// The configuration of a previously installed Docker daemon, whose mirrors and volumes are still honoured.
pub(super) const DOCKER_SETTINGS: &str = "/etc/docker/daemon.json";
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
    pub volumes: bool,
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
            volumes: false,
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
const AUTH: [Key; 2] = [key("config", Kind::Text), key("helper", Kind::Text)];
const TLS: [Key; 3] = [key("cert", Kind::Text), key("key", Kind::Text), key("ca", Kind::Text)];
const LOGGING: [Key; 4] =
    [key("type", Kind::Text), key("config", Kind::Map), key("driver", Kind::Text), key("options", Kind::Map)];
const SOCKET: [Key; 2] = [key("name", Kind::Text), key("socket_path", Kind::Text)];
const DANGLING: [Key; 4] = [
    key("enabled", Kind::Bool),
    key("dry_run", Kind::Bool),
    key("period", Kind::Time),
    key("creation_grace", Kind::Time),
];
const GC: [Key; 5] = [
    key("image", Kind::Bool),
    key("image_delay", Kind::Time),
    key("image_disk_limit_mb", Kind::Number),
    key("container", Kind::Bool),
    key("dangling_containers", Kind::Blocks(&DANGLING)),
];
const VOLUMES: [Key; 2] = [key("enabled", Kind::Bool), key("selinuxlabel", Kind::Text)];
const MODES: [Key; 4] =
    [key("pid", Kind::Texts), key("ipc", Kind::Texts), key("userns", Kind::Texts), key("uts", Kind::Texts)];
const KEYS: [Key; 30] = [
    key("enabled", Kind::Bool),
    key("allow_caps", Kind::Texts),
    key("allow_privileged", Kind::Bool),
    key("allow_runtimes", Kind::Texts),
    key("allowed_modes", Kind::Blocks(&MODES)),
    key("auth", Kind::Blocks(&AUTH)),
    key("container_exists_attempts", Kind::Number),
    key("disable_log_collection", Kind::Bool),
    key("endpoint", Kind::Text),
    key("extra_labels", Kind::Texts),
    key("gc", Kind::Blocks(&GC)),
    key("image_pull_timeout", Kind::Time),
    key("infra_image", Kind::Text),
    key("infra_image_pull_timeout", Kind::Time),
    key("insecure_registries", Kind::Texts),
    key("logging", Kind::Blocks(&LOGGING)),
    key("nvidia_runtime", Kind::Text),
    key("oom_score_adj", Kind::Number),
    key("pids_limit", Kind::Number),
    key("pull_activity_timeout", Kind::Time),
    key("registry_mirrors", Kind::Texts),
    key("certs_dirs", Kind::Texts),
    key("dns_servers", Kind::Texts),
    key("socket", Kind::Blocks(&SOCKET)),
    key("socket_path", Kind::Text),
    key("tls", Kind::Blocks(&TLS)),
    key("volumes", Kind::Blocks(&VOLUMES)),
    key("windows_allow_insecure_container_admin", Kind::Bool),
    key("recover_stopped", Kind::Bool),
    key("client_http_timeout", Kind::Time),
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
        let read = Reader::interpolated(driver, &KEYS, settings)?;
        let mut config = Self::default();
        let mut warnings = Vec::new();
        for key in IGNORED_KEYS.iter().filter(|key| read.has(key)) {
            warnings
                .push(format!("plugin {driver:?}: config key {key:?} has no effect: there is no Docker daemon here"));
        }
        if let Some(key) = ["endpoint", "socket", "socket_path", "tls"].into_iter().find(|key| read.has(key)) {
            let reason = "names a container daemon, but this agent runs containers itself: remove the key";
            return Err(read.error(key, reason));
        }
        let runtimes = read.texts("allow_runtimes");
        if let Some(other) = runtimes.iter().find(|name| !matches!(name.as_str(), "runc" | "nvidia")) {
            let reason = format!("contains {other:?}, but other runtimes are not supported: remove it");
            return Err(read.error("allow_runtimes", &reason));
        }
        if read.has("enabled") {
            config.enabled = read.is_true("enabled");
        }
        for auth in read.blocks("auth", &AUTH)? {
            config.auth_file = Some(auth.text("config")).filter(|path| !path.is_empty()).map(PathBuf::from);
            config.auth_helper = Some(auth.text("helper")).filter(|name| !name.is_empty());
        }
        for gc in read.blocks("gc", &GC)? {
            if gc.has("image") {
                config.remove_images = gc.is_true("image");
            }
            config.image_delay = gc.time("image_delay").unwrap_or(config.image_delay);
            config.image_disk_limit = positive(&gc, "image_disk_limit_mb")?.map(|limit| limit << 20);
            if gc.has("container") && !gc.is_true("container") {
                let reason = "is false, but exited containers are always removed: remove the key";
                return Err(read.error("gc.container", reason));
            }
            for dangling in gc.blocks("dangling_containers", &DANGLING)? {
                if dangling.is_true("dry_run") || (dangling.has("enabled") && !dangling.is_true("enabled")) {
                    let reason = "would keep orphaned containers, but they are always removed: remove the block";
                    return Err(read.error("gc.dangling_containers", reason));
                }
            }
        }
        for volumes in read.blocks("volumes", &VOLUMES)? {
            config.volumes = volumes.is_true("enabled");
            if !volumes.text("selinuxlabel").is_empty() {
                let text = "config key \"volumes.selinuxlabel\" has no effect: containers get no SELinux labels, so their volumes need none";
                warnings.push(format!("plugin {driver:?}: {text}"));
            }
        }
        for logging in read.blocks("logging", &LOGGING)? {
            let kind = logging.text(if logging.has("type") { "type" } else { "driver" });
            match kind.as_str() {
                "" | "json-file" | "journald" | "local" | "nomad" => {}
                "none" => config.disable_log_collection = true,
                _ => {
                    let reason = format!("is {kind:?}; use json-file, journald or none");
                    return Err(read.error("logging.type", &reason));
                }
            }
            for key in ["config", "options"].into_iter().filter(|key| !logging.map(key).is_empty()) {
                let text = format!("config key \"logging.{key}\" has no effect: a task's logs block sets the rotation");
                warnings.push(format!("plugin {driver:?}: {text}"));
            }
        }
        config.allow_privileged = read.is_true("allow_privileged");
        if read.has("allow_caps") {
            let named = capability::read(&read.texts("allow_caps"));
            config.allow_caps = named.map_err(|reason| read.error("allow_caps", &reason))?;
        }
        config.image_pull_timeout = read.time("image_pull_timeout").unwrap_or(config.image_pull_timeout);
        config.pull_activity_timeout = read.time("pull_activity_timeout").unwrap_or(config.pull_activity_timeout);
        config.disable_log_collection |= read.is_true("disable_log_collection");
        config.pids_limit = positive(&read, "pids_limit")?.unwrap_or(0);
        config.oom_score_adj = read.number("oom_score_adj").unwrap_or(0);
        config.extra_labels = read.texts("extra_labels");
        config.insecure_registries = read.texts("insecure_registries");
        if read.has("registry_mirrors") {
            let invalid_reason = "must contain URLs like \"https://mirror.example\" for Docker Hub, or \
                 \"ghcr.io=https://mirror.example\"";
            let all: Option<Vec<_>> = read.texts("registry_mirrors").iter().map(|text| mirror(text)).collect();
            config.registry_mirrors = Some(all.ok_or_else(|| read.error("registry_mirrors", invalid_reason))?);
        }
        if read.has("certs_dirs") {
            config.certs_dirs = read.texts("certs_dirs").into_iter().map(PathBuf::from).collect();
        }
        config.dns_servers = read.texts("dns_servers");
        if let Some(other) = config.dns_servers.iter().find(|server| server.parse::<std::net::IpAddr>().is_err()) {
            return Err(read.error("dns_servers", &format!("contains {other:?}, which is not an IP address")));
        }
        for modes in read.blocks("allowed_modes", &MODES)? {
            for kind in ["pid", "ipc", "userns", "uts"].into_iter().filter(|kind| modes.has(kind)) {
                config.allowed_modes.insert(kind.to_owned(), modes.texts(kind));
            }
        }
        warnings.extend(
            config
                .warnings(&read)?
                .into_iter()
                .map(|(key, reason)| format!("plugin {driver:?}: config key {key:?} {reason}")),
        );
        Ok((config, warnings))
    }

    /// Lists the accepted keys whose values have no effect or cannot work, each with the reason.
    fn warnings(&self, read: &Reader<'_>) -> Result<Vec<(&'static str, String)>, ConfigError> {
        let mut warnings = Vec::new();
        if read.texts("allow_runtimes").iter().any(|name| name == "nvidia") {
            warnings.push(("allow_runtimes", "has no effect: tasks with runtime = \"nvidia\" are rejected".to_owned()));
        }
        for gc in read.blocks("gc", &GC)? {
            if gc
                .blocks("dangling_containers", &DANGLING)?
                .iter()
                .any(|it| it.has("period") || it.has("creation_grace"))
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
    pub(super) fn registry_access(&self, registry: &str) -> RegistryAccess {
        let all = self
            .registry_mirrors
            .clone()
            .unwrap_or_else(|| docker_mirrors(&read_docker_file(Path::new(DOCKER_SETTINGS))));
        let mirrors = all.into_iter().filter(|(mirrored, _)| mirrored == registry).map(|(_, url)| url).collect();
        RegistryAccess { insecure: self.insecure_registries.clone(), certs_dirs: self.certs_dirs.clone(), mirrors }
    }
}

/// Reads `URL` or `REGISTRY=URL`.
fn mirror(text: &str) -> Option<(String, String)> {
    let (registry, url) = text.split_once('=').unwrap_or(("docker.io", text));
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
    let is_plain = !rest.is_empty() && !rest.starts_with('/') && !rest.contains(['@', '?', '#', ' ']);
    is_plain.then(|| (registry.to_ascii_lowercase(), url.trim_end_matches('/').to_owned()))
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
    settings["registry-mirrors"].as_array().into_iter().flatten().filter_map(|url| mirror(url.as_str()?)).collect()
}

fn positive(read: &Reader<'_>, key: &str) -> Result<Option<u64>, ConfigError> {
    let Some(number) = read.number(key) else { return Ok(None) };
    match u64::try_from(number) {
        Ok(number) => Ok(Some(number).filter(|number| *number > 0)),
        Err(_) => Err(read.error(key, &format!("must not be negative, but is {number}"))),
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
        assert!(config.volumes && config.allow_privileged && warnings.len() == 1, "{warnings:?}");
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
        assert!(matches!(&warnings[..], [only] if only.contains("selinuxlabel")), "{warnings:?}");
        let dockers = docker_mirrors(r#"{"registry-mirrors": ["https://hub.example"]}"#);
        assert_eq!(dockers, [("docker.io".to_owned(), "https://hub.example".to_owned())]);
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
    fn values_without_effect_draw_a_warning_that_names_the_key() {
        for (settings, key) in [
            (json!({"allow_runtimes": ["runc", "nvidia"]}), "allow_runtimes"),
            (json!({"gc": {"dangling_containers": {"period": "5m"}}}), "gc.dangling_containers"),
            (json!({"extra_labels": ["job_name", "node_name"]}), "extra_labels"),
            (json!({"insecure_registries": ["http://registry.example"]}), "insecure_registries"),
            (json!({"oom_score_adj": -5}), "oom_score_adj"),
            (json!({"image_pull_timeout": "0s"}), "image_pull_timeout"),
        ] {
            let (_, warnings) = DockerConfig::read("docker", &settings).unwrap();
            assert!(matches!(&warnings[..], [only] if only.contains(&format!("{key:?}"))), "{warnings:?}");
        }
    }
}
