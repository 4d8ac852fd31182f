//! The service manager that runs tasks: the system's for root, or else the agent user's (`systemd --user`), which can
//! only use the controllers delegated to it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

use super::SystemdError;
use crate::cgroup::{Controller, Hierarchies};
use crate::sys;

/// A directory that exists on hosts booted with systemd.
const BOOTED: &str = "/run/systemd/system";
/// The directory that lists users whose managers run without a session.
const LINGERING: &str = "/var/lib/systemd/linger";

/// A service manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Manager {
    /// The system's manager.
    System,
    /// A user's manager, with its runtime directory.
    User(PathBuf),
}

impl Manager {
    /// Returns the manager that this process may use.
    pub fn detect() -> Result<Self, SystemdError> {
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

    /// Returns the directory of unit files that last until the next boot.
    pub fn runtime_units(&self) -> PathBuf {
        match self {
            Self::System => BOOTED.into(),
            Self::User(directory) => directory.join("systemd/user"),
        }
    }

    /// Returns the directory in which systemd stores properties set on a loaded unit. They outlive the unit unless it
    /// is transient.
    pub fn control_directory(&self, unit: &str) -> PathBuf {
        self.runtime_units().with_extension("control").join(format!("{unit}.d"))
    }

    /// Returns the cgroup hierarchies available to this manager.
    pub fn hierarchies(&self) -> Hierarchies {
        let all = Hierarchies::detect();
        match self {
            Self::System => all,
            Self::User(_) => {
                let uid = sys::user_id();
                let controllers_file = format!("user.slice/user-{uid}.slice/user@{uid}.service/cgroup.controllers");
                let text = all.unified.as_ref().and_then(|root| fs::read_to_string(root.join(controllers_file)).ok());
                let text = text.unwrap_or_default();
                let delegated =
                    Controller::ALL.into_iter().filter(|it| text.split_whitespace().any(|name| name == it.as_str()));
                all.for_user_manager(delegated.collect::<BTreeSet<_>>())
            }
        }
    }

    /// Logs a warning if this is a user's manager that stops with the user's last session.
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
        let control_directory = |manager: Manager| manager.control_directory("a-b.slice");
        assert_eq!(control_directory(Manager::System), Path::new("/run/systemd/system.control/a-b.slice.d"));
        let user = Manager::User("/run/user/1000".into());
        assert_eq!(control_directory(user), Path::new("/run/user/1000/systemd/user.control/a-b.slice.d"));
    }
}
