//! The keys of the `raw_exec` driver.

use std::path::{Path, PathBuf};

use crate::resources::{self, ResourceOptions};
use crate::schema::{ConfigError, ConfigKey, ConfigReader, Presence, ValueKind};

/// The driver's `config` keys.
pub const KEYS: [ConfigKey; 17] = resources::with_resource_keys([
    ConfigKey { name: "command", kind: ValueKind::Str, presence: Presence::Required },
    ConfigKey { name: "args", kind: ValueKind::StringList, presence: Presence::Optional },
    ConfigKey { name: "cgroup_v2_override", kind: ValueKind::Str, presence: Presence::Optional },
    ConfigKey { name: "cgroup_v1_override", kind: ValueKind::Map, presence: Presence::Optional },
    ConfigKey { name: "oom_score_adj", kind: ValueKind::Number, presence: Presence::Optional },
    ConfigKey { name: "work_dir", kind: ValueKind::Str, presence: Presence::Optional },
    ConfigKey { name: "denied_envvars", kind: ValueKind::StringList, presence: Presence::Optional },
    // Listed so that the error can name the drivers that support it.
    ConfigKey { name: "dynamic_user", kind: ValueKind::Bool, presence: Presence::Optional },
]);

/// Validates everything that does not depend on the host.
pub fn check(config: &ConfigReader<'_>) -> Result<ResourceOptions, ConfigError> {
    if config.is_true("dynamic_user") {
        let reason = "is not supported by raw_exec, whose files on the host would pass to the user ID's next owner: use the \
             driver exec, or set user";
        return Err(config.error("dynamic_user", reason));
    }
    let options = ResourceOptions::read(config)?;
    let override_key = ["cgroup_v2_override", "cgroup_v1_override"].into_iter().find(|key| config.has(key));
    if let (Some(key), Some(override_key)) = (options.key_needing_cgroup(), override_key) {
        let reason = format!("cannot be combined with {override_key}: the owner of that cgroup sets its limits");
        return Err(config.error(key, &reason));
    }
    work_dir(config)?;
    oom_score_adj(config)?;
    Ok(options)
}

/// Reads the working directory, if it is set.
pub fn work_dir(config: &ConfigReader<'_>) -> Result<Option<PathBuf>, ConfigError> {
    let path = config.string("work_dir");
    match path.is_empty() || Path::new(&path).is_absolute() {
        true => Ok(Some(path).filter(|path| !path.is_empty()).map(PathBuf::from)),
        false => Err(config.error("work_dir", &format!("must be an absolute path, not {path:?}"))),
    }
}

/// Reads `oom_score_adj`. Like Nomad, rejects negative values, so that a task is not favoured over system processes.
pub fn oom_score_adj(config: &ConfigReader<'_>) -> Result<i32, ConfigError> {
    let score = config.number("oom_score_adj").unwrap_or(0);
    let valid_score = i32::try_from(score).ok().filter(|score| (0..=1000).contains(score));
    valid_score.ok_or_else(|| config.error("oom_score_adj", &format!("must be between 0 and 1000, not {score}")))
}
