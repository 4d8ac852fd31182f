//! The `config` keys of the `exec` and `java` drivers, including their isolation settings.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use crate::capability;
use crate::resources::{self, ResourceOptions};
use crate::schema::{ConfigError, Key, Kind, Presence, Reader, key};

/// The `config` keys of an exec task.
pub const EXEC_KEYS: [Key; 19] = concat_keys::<2, 10, 19>([
    Key { name: "command", kind: Kind::Text, need: Presence::Required },
    key("args", Kind::Texts),
]);

/// The `config` keys of a java task.
pub const JAVA_KEYS: [Key; 22] = concat_keys::<5, 13, 22>([
    key("class", Kind::Text),
    key("class_path", Kind::Text),
    key("jar_path", Kind::Text),
    key("jvm_options", Kind::Texts),
    key("args", Kind::Texts),
]);

/// Whether a namespace is private to the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The task has a private namespace.
    Private,
    /// The task shares the host's namespace.
    Host,
}

impl Mode {
    /// Reads `private` or `host`.
    pub fn parse(word: &str) -> Option<Self> {
        match word {
            "private" => Some(Self::Private),
            "host" => Some(Self::Host),
            _ => None,
        }
    }
}

/// The isolation keys that both drivers share.
const COMMON_KEYS: [Key; 8] = [
    key("pid_mode", Kind::Text),
    key("ipc_mode", Kind::Text),
    key("cap_add", Kind::Texts),
    key("cap_drop", Kind::Texts),
    key("work_dir", Kind::Text),
    key("dynamic_user", Kind::Bool),
    key("no_new_privileges", Kind::Bool),
    key("seccomp", Kind::Text),
];

/// Concatenates a driver's own keys with the shared ones.
const fn concat_keys<const PROGRAM: usize, const COMBINED: usize, const ALL: usize>(
    program: [Key; PROGRAM],
) -> [Key; ALL] {
    assert!(COMBINED == PROGRAM + COMMON_KEYS.len(), "the result must be as long as both key lists together");
    let mut all = [COMMON_KEYS[0]; COMBINED];
    let mut index = 0;
    while index < COMBINED {
        all[index] = if index < PROGRAM { program[index] } else { COMMON_KEYS[index - PROGRAM] };
        index += 1;
    }
    resources::concat_keys(all)
}

/// Validates everything that does not depend on the host or the agent.
pub fn check(config: &Reader<'_>) -> Result<ResourceOptions, ConfigError> {
    let seccomp = config.text("seccomp");
    if !matches!(seccomp.as_str(), "" | "default" | "unconfined") {
        return Err(config.error("seccomp", &format!("must be \"default\" or \"unconfined\", not {seccomp:?}")));
    }
    for key in ["pid_mode", "ipc_mode"] {
        mode(config, key)?;
    }
    for key in ["cap_add", "cap_drop"] {
        named_capabilities(config, key)?;
    }
    work_dir(config)?;
    ResourceOptions::read(config)
}

/// Warns about a combination of java keys that the JVM ignores, or that names nothing to run.
pub fn java_warning(config: &Reader<'_>) -> Option<ConfigError> {
    if !config.has("jar_path") && !config.has("class") {
        return Some(config.error("jar_path", "is not set, and neither is class, so the task will fail to start"));
    }
    let is_ignored = !config.text("jar_path").is_empty() && config.has("class_path");
    is_ignored.then(|| config.error("class_path", "has no effect with jar_path: the JVM uses the JAR's Class-Path"))
}

/// Reads an optional namespace mode such as `pid_mode`.
pub fn mode(config: &Reader<'_>, key: &str) -> Result<Option<Mode>, ConfigError> {
    let word = config.text(key);
    let mode = Mode::parse(&word);
    match word.is_empty() || mode.is_some() {
        true => Ok(mode),
        false => Err(config.error(key, &format!("must be \"private\" or \"host\", not {word:?}"))),
    }
}

/// The capabilities that a key names.
pub fn named_capabilities(config: &Reader<'_>, key: &str) -> Result<BTreeSet<&'static str>, ConfigError> {
    capability::read(&config.texts(key)).map_err(|reason| config.error(key, &reason))
}

/// Reads the working directory inside the task's root.
pub fn work_dir(config: &Reader<'_>) -> Result<PathBuf, ConfigError> {
    match config.text("work_dir") {
        path if path.is_empty() => Ok("/".into()),
        path if Path::new(&path).is_absolute() => Ok(path.into()),
        path => {
            let reason = format!("must be an absolute path inside the task's root, not {path:?}");
            Err(config.error("work_dir", &reason))
        }
    }
}

/// Returns whether a path is absolute, below `/`, and free of `..` and NUL. NUL separates the fields of a mount sent to
/// the executor, so it would let a target override the mount's source.
pub fn is_normal_absolute(path: &Path) -> bool {
    let mut parts = path.components();
    parts.next() == Some(Component::RootDir)
        && parts.clone().next().is_some()
        && parts.all(|part| matches!(part, Component::Normal(_)))
        && !path.as_os_str().as_encoded_bytes().contains(&0)
}
