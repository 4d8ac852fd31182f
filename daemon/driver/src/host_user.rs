//! Keeps the variables that describe the agent's own process and user out of tasks, and sets `HOME`, `USER` and
//! `LOGNAME` for a task that runs as another user.

use std::collections::BTreeMap;

use nomadd_supervisor::users::User;

use crate::{exec, java, raw_exec};

/// Variables that describe the agent's user or login session.
const USER_VARIABLES: [&str; 17] = [
    "DBUS_SESSION_BUS_ADDRESS",
    "HOME",
    "LOGNAME",
    "MAIL",
    "SSH_AGENT_PID",
    "SSH_AUTH_SOCK",
    "SUDO_COMMAND",
    "SUDO_GID",
    "SUDO_UID",
    "SUDO_USER",
    "USER",
    "XAUTHORITY",
    "XDG_CACHE_HOME",
    "XDG_CONFIG_HOME",
    "XDG_DATA_HOME",
    "XDG_RUNTIME_DIR",
    "XDG_STATE_HOME",
];

/// Whether a task inherits a variable of the agent's environment.
pub fn is_inherited(name: &str, driver: &str, user: &str) -> bool {
    let has_own_root = [exec::NAME, java::NAME].contains(&driver);
    let has_own_user = has_own_root || (driver == raw_exec::NAME && !user.is_empty());
    match name {
        // No task starts in the agent's working directory.
        "PWD" | "OLDPWD" => false,
        // The agent's temporary directory does not exist in the task's root.
        "TMPDIR" | "TMP" | "TEMP" => !has_own_root,
        name => !(has_own_user && USER_VARIABLES.contains(&name)),
    }
}

/// The variables that [`set_login_variables`] has set. The client interpolates before the user is known, so references
/// to them remain.
#[derive(Debug, Default)]
pub(crate) struct LoginVariables(Vec<(&'static str, String)>);

impl LoginVariables {
    /// Replaces `${HOME}`, `${USER}` and `${LOGNAME}`.
    pub(crate) fn interpolate(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("${{{name}}}"), value))
    }
}

/// Sets the login variables that the job has not set, and interpolates them in the other variables.
pub(crate) fn set_login_variables(env: &mut BTreeMap<String, String>, user: &User) -> LoginVariables {
    let missing = user.login_variables().into_iter().filter(|(name, _)| !env.contains_key(*name));
    let login = LoginVariables(missing.collect());
    for value in env.values_mut() {
        *value = login.interpolate(value);
    }
    env.extend(login.0.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    login
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_variables_describe_the_task_user_unless_the_job_sets_them() {
        let user = User { name: Some("web".into()), uid: 33, gid: 33, groups: Vec::new(), home: Some("/srv".into()) };
        let mut env = BTreeMap::from(
            [("LOGNAME", "own"), ("CACHE", "${HOME}/.cache")].map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        let login = set_login_variables(&mut env, &user);
        assert_eq!(
            ["HOME", "USER", "LOGNAME", "CACHE"].map(|name| env[name].as_str()),
            ["/srv", "web", "own", "/srv/.cache"]
        );
        assert_eq!(login.interpolate("--user=${USER} ${OTHER}"), "--user=web ${OTHER}");
    }

    #[test]
    fn variables_of_the_agents_session_are_not_inherited() {
        let inherits = |name| {
            [("exec", ""), ("raw_exec", "web"), ("raw_exec", "")].map(|(driver, user)| is_inherited(name, driver, user))
        };
        assert_eq!([inherits("HOME"), inherits("XDG_RUNTIME_DIR")], [[false, false, true]; 2]);
        assert_eq!(inherits("TMPDIR"), [false, true, true]);
        assert_eq!([inherits("PWD"), inherits("PATH")], [[false; 3], [true; 3]]);
    }
}
