//! `HOME`, `USER` and `LOGNAME`. They describe the user of a process, so a task that runs as another user than the agent gets
//! its own instead of the agent's.

use std::collections::BTreeMap;

use nomadd_supervisor::users::User;

use crate::{exec, java, raw_exec};

/// Whether a task inherits a variable of the agent's environment. The driver fills in those that it does not.
pub fn is_inherited(name: &str, driver: &str, user: &str) -> bool {
    let has_own_user = [exec::NAME, java::NAME].contains(&driver) || (driver == raw_exec::NAME && !user.is_empty());
    !(has_own_user && matches!(name, "HOME" | "USER" | "LOGNAME"))
}

/// Sets the variables that the job has not set. A user who is not in the database is named by number.
pub(crate) fn fill(env: &mut BTreeMap<String, String>, user: &User) {
    let name = user.name.as_ref().map_or_else(|| user.uid.to_string(), |name| name.to_string_lossy().into_owned());
    let home = user.home.as_ref().map_or_else(|| "/".to_owned(), |home| home.display().to_string());
    for (variable, value) in [("HOME", home), ("USER", name.clone()), ("LOGNAME", name)] {
        env.entry(variable.to_owned()).or_insert(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_of_another_user_gets_that_users_variables_unless_the_job_sets_them() {
        let inherits = [("exec", ""), ("raw_exec", "web"), ("raw_exec", "")]
            .map(|(driver, user)| is_inherited("HOME", driver, user));
        assert_eq!((inherits, is_inherited("PATH", "exec", "web")), ([false, false, true], true));
        let user = User { name: Some("web".into()), uid: 33, gid: 33, groups: Vec::new(), home: Some("/srv".into()) };
        let mut env = BTreeMap::from([("LOGNAME".to_owned(), "own".to_owned())]);
        fill(&mut env, &user);
        assert_eq!(["HOME", "USER", "LOGNAME"].map(|name| env[name].as_str()), ["/srv", "web", "own"]);
    }
}
