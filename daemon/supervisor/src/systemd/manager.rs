//! Whose service manager runs the tasks: the host's, which only root may ask, or that of the agent's own user
//! (`systemd --user`), which limits with what the host has left to it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

use super::SystemdError;
use crate::cgroup::{Controller, Hierarchies};
use crate::sys;

/// There on hosts that systemd has booted.
const BOOTED: &str = "/run/systemd/system";
/// Where it is noted whose managers live without a session.
const LINGERING: &str = "/var/lib/systemd/linger";

/// A service manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Manager {
    /// The host's.
    System,
    /// That of a user, with the folder of its sockets and runtime units.
    User(PathBuf),
}

impl Manager {
    /// The one that this process may ask.
    pub fn own() -> Result<Self, SystemdError> {
        if !Path::new(BOOTED).is_dir() {
            return Err(SystemdError::NotBooted);
        }
        let uid = sys::user_id();
        if uid == 0 {
            return Ok(Self::System);
        }
        let directory = env::var_os("XDG_RUNTIME_DIR").map_or_else(|| format!("/run/user/{uid}").into(), PathBuf::from);
        if directory.join("systemd").is_dir() { Ok(Self::User(directory)) } else { Err(SystemdError::NoManager(uid)) }
    }

    /// Where settings of units are that go with the next boot.
    pub fn runtime_units(&self) -> PathBuf {
        match self {
            Self::System => BOOTED.into(),
            Self::User(directory) => directory.join("systemd/user"),
        }
    }

    /// Where systemd keeps properties that it was given for a loaded unit. They outlive the unit, if that was not a transient one.
    pub fn control_directory(&self, unit: &str) -> PathBuf {
        self.runtime_units().with_extension("control").join(format!("{unit}.d"))
    }

    /// The host's cgroups, as far as this manager has them.
    pub fn hierarchies(&self) -> Hierarchies {
        let all = Hierarchies::detect();
        match self {
            Self::System => all,
            Self::User(_) => {
                let uid = sys::user_id();
                let own = format!("user.slice/user-{uid}.slice/user@{uid}.service/cgroup.controllers");
                let text = all.unified.as_ref().and_then(|root| fs::read_to_string(root.join(own)).ok());
                let text = text.unwrap_or_default();
                let left =
                    Controller::ALL.into_iter().filter(|it| text.split_whitespace().any(|name| name == it.as_str()));
                all.for_user_manager(left.collect::<BTreeSet<_>>())
            }
        }
    }

    /// Says what an operator should know who runs the agent like this.
    pub fn warn(&self) {
        let Self::User(_) = self else { return };
        let name = sys::user_by_id(sys::user_id()).ok().flatten().map(|user| user.name).unwrap_or_default();
        if !Path::new(LINGERING).join(&name).exists() {
            let name = name.display();
            tracing::warn!(
                "the agent and its tasks stop when the last session of user {name} ends; run `loginctl \
                 enable-linger {name}` to prevent that"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_of_loaded_units_are_kept_beside_the_runtime_units() {
        let kept = |manager: Manager| manager.control_directory("a-b.slice");
        assert_eq!(kept(Manager::System), Path::new("/run/systemd/system.control/a-b.slice.d"));
        let user = Manager::User("/run/user/1000".into());
        assert_eq!(kept(user), Path::new("/run/user/1000/systemd/user.control/a-b.slice.d"));
    }
}
