//! The keys of the `raw_exec` driver.

use std::path::{Path, PathBuf};

use crate::resources::{self, Wanted};
use crate::schema::{ConfigError, Key, Kind, Need, Reader};

/// What a task's `config` may hold.
pub const KEYS: [Key; 17] = resources::beside([
    Key { name: "command", kind: Kind::Text, need: Need::Required },
    Key { name: "args", kind: Kind::Texts, need: Need::Optional },
    Key { name: "cgroup_v2_override", kind: Kind::Text, need: Need::Optional },
    Key { name: "cgroup_v1_override", kind: Kind::Map, need: Need::Optional },
    Key { name: "oom_score_adj", kind: Kind::Number, need: Need::Optional },
    Key { name: "work_dir", kind: Kind::Text, need: Need::Optional },
    Key { name: "denied_envvars", kind: Kind::Texts, need: Need::Optional },
    // Known, so that it can be said where it belongs.
    Key { name: "dynamic_user", kind: Kind::Truth, need: Need::Optional },
]);

/// Checks what nothing of the host is needed for.
pub fn check(config: &Reader<'_>) -> Result<Wanted, ConfigError> {
    if config.is_true("dynamic_user") {
        let reason = "is for tasks with a root of their own, which leave nothing on the host that their user's next \
            owner would get: use the driver exec, or name a user";
        return Err(config.error("dynamic_user", reason));
    }
    let wanted = Wanted::read(config)?;
    let named = ["cgroup_v2_override", "cgroup_v1_override"].into_iter().find(|key| config.has(key));
    if let (Some(key), Some(named)) = (wanted.of_cgroup(), named) {
        let reason = format!("must not be set beside {named}: that cgroup's limits are its owner's");
        return Err(config.error(key, &reason));
    }
    work_dir(config)?;
    oom_score_adj(config)?;
    Ok(wanted)
}

/// Where the task starts, if it says so.
pub fn work_dir(config: &Reader<'_>) -> Result<Option<PathBuf>, ConfigError> {
    let path = config.text("work_dir");
    match path.is_empty() || Path::new(&path).is_absolute() {
        true => Ok(Some(path).filter(|path| !path.is_empty()).map(PathBuf::from)),
        false => Err(config.error("work_dir", &format!("must be an absolute path, not {path:?}"))),
    }
}

/// Nomad allows no negative ones: a task shall not outlive the system's own processes.
pub fn oom_score_adj(config: &Reader<'_>) -> Result<i32, ConfigError> {
    let score = config.number("oom_score_adj").unwrap_or(0);
    let fits = i32::try_from(score).ok().filter(|score| (0..=1000).contains(score));
    fits.ok_or_else(|| config.error("oom_score_adj", &format!("must be in 0 … 1000, not {score}")))
}
