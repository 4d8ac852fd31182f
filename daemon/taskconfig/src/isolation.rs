//! The `config` keys of the `exec` and `java` drivers, including their isolation settings.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use crate::capability;
use crate::resources::{self, ResourceOptions};
use crate::schema::{ConfigError, ConfigKey, ConfigReader, Presence, ValueKind, optional_key};

/// The `config` keys of an exec task.
pub const EXEC_KEYS: [ConfigKey; 19] = concat_keys::<2, 10, 19>([
    ConfigKey { name: "command", kind: ValueKind::Str, presence: Presence::Required },
    optional_key("args", ValueKind::StringList),
]);

/// The `config` keys of a java task.
pub const JAVA_KEYS: [ConfigKey; 22] = concat_keys::<5, 13, 22>([
    optional_key("class", ValueKind::Str),
    optional_key("class_path", ValueKind::Str),
    optional_key("jar_path", ValueKind::Str),
    optional_key("jvm_options", ValueKind::StringList),
    optional_key("args", ValueKind::StringList),
]);

/// Whether a namespace is private to the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IsolationMode {
    /// The task has a private namespace.
    Private,
    /// The task shares the host's namespace.
    Host,
}

impl IsolationMode {
    /// Reads `private` or `host`.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "private" => Some(Self::Private),
            "host" => Some(Self::Host),
            _ => None,
        }
    }
}

/// The isolation keys that both drivers share.
const COMMON_KEYS: [ConfigKey; 8] = [
    optional_key("pid_mode", ValueKind::Str),
    optional_key("ipc_mode", ValueKind::Str),
    optional_key("cap_add", ValueKind::StringList),
    optional_key("cap_drop", ValueKind::StringList),
    optional_key("work_dir", ValueKind::Str),
    optional_key("dynamic_user", ValueKind::Bool),
    optional_key("no_new_privileges", ValueKind::Bool),
    optional_key("seccomp", ValueKind::Str),
];

/// Concatenates a driver's own keys, the isolation keys and the resource limit keys. `DRIVER` is the length of the
/// first list, `COMBINED` of the first two, and `ALL` of all three.
const fn concat_keys<const DRIVER: usize, const COMBINED: usize, const ALL: usize>(
    driver_keys: [ConfigKey; DRIVER],
) -> [ConfigKey; ALL] {
    assert!(COMBINED == DRIVER + COMMON_KEYS.len(), "the result must be as long as both key lists together");
    let mut combined = [COMMON_KEYS[0]; COMBINED];
    let mut index = 0;
    while index < COMBINED {
        combined[index] = if index < DRIVER { driver_keys[index] } else { COMMON_KEYS[index - DRIVER] };
        index += 1;
    }
    resources::with_resource_keys(combined)
}

/// Validates everything that does not depend on the host or the agent.
pub fn check(config: &ConfigReader<'_>) -> Result<ResourceOptions, ConfigError> {
    let seccomp = config.string("seccomp");
    if !matches!(seccomp.as_str(), "" | "default" | "unconfined") {
        return Err(config.error("seccomp", &format!("must be \"default\" or \"unconfined\", not {seccomp:?}")));
    }
    for key in ["pid_mode", "ipc_mode"] {
        read_namespace_mode(config, key)?;
    }
    for key in ["cap_add", "cap_drop"] {
        read_capabilities(config, key)?;
    }
    read_work_dir(config)?;
    ResourceOptions::read(config)
}

/// Warns about a combination of java keys that the JVM ignores, or that names nothing to run.
pub fn java_warning(config: &ConfigReader<'_>) -> Option<ConfigError> {
    if !config.has("jar_path") && !config.has("class") {
        return Some(config.error("jar_path", "is not set, and neither is class, so the task will fail to start"));
    }
    let is_ignored = !config.string("jar_path").is_empty() && config.has("class_path");
    is_ignored.then(|| config.error("class_path", "has no effect with jar_path: the JVM uses the JAR's Class-Path"))
}

/// Reads an optional namespace mode such as `pid_mode`.
pub fn read_namespace_mode(config: &ConfigReader<'_>, key: &str) -> Result<Option<IsolationMode>, ConfigError> {
    let text = config.string(key);
    let mode = IsolationMode::parse(&text);
    match text.is_empty() || mode.is_some() {
        true => Ok(mode),
        false => Err(config.error(key, &format!("must be \"private\" or \"host\", not {text:?}"))),
    }
}

/// The capabilities that a key names.
pub fn read_capabilities(config: &ConfigReader<'_>, key: &str) -> Result<BTreeSet<&'static str>, ConfigError> {
    capability::parse(&config.strings(key)).map_err(|reason| config.error(key, &reason))
}

/// Reads the working directory inside the task's root.
pub fn read_work_dir(config: &ConfigReader<'_>) -> Result<PathBuf, ConfigError> {
    match config.string("work_dir") {
        path if path.is_empty() => Ok("/".into()),
        path if Path::new(&path).is_absolute() => Ok(path.into()),
        path => {
            let reason = format!("must be an absolute path inside the task's root, not {path:?}");
            Err(config.error("work_dir", &reason))
        }
    }
}

/// Returns whether a path is absolute, below `/`, and free of `..` and NUL. NUL separates the fields of a mount in the
/// message to the task's monitor process, so it would let a target override the mount's source.
pub fn is_normal_absolute(path: &Path) -> bool {
    let mut parts = path.components();
    parts.next() == Some(Component::RootDir)
        && parts.clone().next().is_some()
        && parts.all(|part| matches!(part, Component::Normal(_)))
        && !path.as_os_str().as_encoded_bytes().contains(&0)
}
