//! The service manager that runs tasks: the system's for root, or else the agent user's (`systemd --user`), which can
//! only use the controllers delegated to it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

use super::SystemdError;
use crate::cgroup::{Controller, Hierarchies};
use crate::sys;

/// A directory that exists on hosts booted with systemd.
const SYSTEM_RUNTIME_DIR: &str = "/run/systemd/system";
/// The directory that lists users whose managers run without a session.
const LINGER_DIR: &str = "/var/lib/systemd/linger";

/// A service manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceManager {
    /// The system's manager.
    System,
    /// A user's manager, with its runtime directory.
    User(PathBuf),
}

impl ServiceManager {
    /// Returns the manager that this process may use.
    pub fn detect() -> Result<Self, SystemdError> {
        if !Path::new(SYSTEM_RUNTIME_DIR).is_dir() {
            return Err(SystemdError::NotBooted);
        }
        let uid = sys::effective_uid();
        if uid == 0 {
            return Ok(Self::System);
        }
        let directory = env::var_os("XDG_RUNTIME_DIR").map_or_else(|| format!("/run/user/{uid}").into(), PathBuf::from);
        if directory.join("systemd").is_dir() {
            Ok(Self::User(directory))
        } else {
            Err(SystemdError::NoUserManager(uid))
        }
    }

    /// Returns the directory of unit files that last until the next boot.
    pub fn runtime_unit_directory(&self) -> PathBuf {
        match self {
            Self::System => SYSTEM_RUNTIME_DIR.into(),
            Self::User(directory) => directory.join("systemd/user"),
        }
    }

    /// Returns the directory in which systemd stores properties set on a loaded unit. They outlive the unit unless it
    /// is transient.
    pub fn control_directory(&self, unit: &str) -> PathBuf {
        self.runtime_unit_directory().with_extension("control").join(format!("{unit}.d"))
    }

    /// Returns the cgroup hierarchies available to this manager.
    pub fn hierarchies(&self) -> Hierarchies {
        let host = Hierarchies::detect();
        match self {
            Self::System => host,
            Self::User(_) => {
                let uid = sys::effective_uid();
                let controllers_file = format!("user.slice/user-{uid}.slice/user@{uid}.service/cgroup.controllers");
                let text = host.unified.as_ref().and_then(|root| fs::read_to_string(root.join(controllers_file)).ok());
                let text = text.unwrap_or_default();
                let delegated = Controller::ALL
                    .into_iter()
                    .filter(|controller| text.split_whitespace().any(|name| name == controller.as_str()));
                host.for_user_manager(delegated.collect::<BTreeSet<_>>())
            }
        }
    }

    /// Logs a warning if this is a user's manager that stops with the user's last session.
    pub fn warn_if_not_lingering(&self) {
        let Self::User(_) = self else { return };
        let name = sys::user_by_id(sys::effective_uid()).ok().flatten().map(|user| user.name).unwrap_or_default();
        if !Path::new(LINGER_DIR).join(&name).exists() {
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
    fn control_directory_is_a_sibling_of_the_runtime_unit_directory() {
        let control_directory = |manager: ServiceManager| manager.control_directory("a-b.slice");
        assert_eq!(control_directory(ServiceManager::System), Path::new("/run/systemd/system.control/a-b.slice.d"));
        let user = ServiceManager::User("/run/user/1000".into());
        assert_eq!(control_directory(user), Path::new("/run/user/1000/systemd/user.control/a-b.slice.d"));
    }
}
