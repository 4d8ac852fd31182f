//! The `raw_exec` driver: runs a command on the host, isolated only by cgroups. It is therefore disabled by default,
//! and the operator can deny users, groups and environment variables.

use std::ffi::OsString;
use std::path::Path;

use nomadd_supervisor::container::Mount;
use nomadd_supervisor::users::User;
use nomadd_supervisor::{CgroupOverride, ProcessSpec, program};
use nomadd_taskconfig::isolation::is_normal_absolute;
use nomadd_taskconfig::raw_exec::{KEYS, check, oom_score_adj, work_dir};

use crate::denied_ids::DeniedIds;
use crate::host_user;
use crate::isolation::sort_outermost_first;
use crate::registry::{DriverState, PrepareError};
use crate::resources;
use crate::schema::{ConfigError, ConfigReader};
use crate::task::{TaskContext, TaskVolume};

/// The driver's name.
pub const NAME: &str = "raw_exec";

/// `plugin "raw_exec" { config { … } }` of the agent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RawExecConfig {
    /// Whether tasks may use it.
    pub enabled: bool,
    /// User ids that no task may run as: `0,10-20`.
    pub denied_host_uids: String,
    /// Group ids that no task may run as: `0,10-20`.
    pub denied_host_gids: String,
    /// Environment variables that no task sees; `*` stands for any characters.
    pub denied_envvars: Vec<String>,
}

/// The raw_exec driver, with its validated configuration.
#[derive(Debug)]
pub struct RawExec {
    enabled: bool,
    denied_ids: DeniedIds,
    denied_variables: Vec<String>,
}

impl RawExec {
    /// Validates the plugin configuration.
    pub fn new(config: &RawExecConfig) -> Result<Self, ConfigError> {
        let RawExecConfig { enabled, denied_host_uids, denied_host_gids, denied_envvars } = config;
        Ok(Self {
            enabled: *enabled,
            denied_ids: DeniedIds::new(NAME, denied_host_uids, denied_host_gids)?,
            denied_variables: denied_envvars.clone(),
        })
    }

    /// Whether the driver is enabled.
    pub fn state(&self) -> DriverState {
        if self.enabled { DriverState::Enabled } else { DriverState::Disabled }
    }

    /// Builds a task's process specification.
    pub fn prepare(&self, task: TaskContext) -> Result<ProcessSpec, PrepareError> {
        let TaskContext {
            id,
            labels,
            config,
            mut env,
            user,
            task_directory,
            shared_directory: _,
            volumes,
            image: _,
            // The client sets the network namespace later. The network's files, such as `/etc/hosts`, apply only to
            // tasks with their own root file system.
            network: _,
            mut limits,
            log,
            state_directory,
            kill_signal,
            kill_signal_origin: _,
            kill_timeout,
        } = task;
        let config = ConfigReader::from_interpolated(NAME, &KEYS, &config)?;
        let rlimits = resources::apply_limits(check(&config)?, &config, &mut limits)?;
        let user = user.filter(|user| !user.is_empty());
        let resolved_user = self.check_user(user.as_deref())?.filter(|_| user.is_some());
        let login_variables = resolved_user
            .map(|resolved_user| host_user::set_login_variables(&mut env, &resolved_user))
            .unwrap_or_default();
        let (work_dir, oom_score_adj) = (work_dir(&config)?, oom_score_adj(&config)?);
        let denied = config.strings("denied_envvars");
        let is_denied =
            |name: &str| self.denied_variables.iter().chain(&denied).any(|pattern| glob_matches(pattern, name));
        let env: std::collections::BTreeMap<_, _> = env.into_iter().filter(|(name, _)| !is_denied(name)).collect();
        let command = login_variables.interpolate(&config.string("command"));
        let local = task_directory.join("local");
        let path = env.get("PATH").map(String::as_str);
        program::make_executable(Path::new(&command), &task_directory);
        let program = program::find(&command, &task_directory, &[&local, &task_directory], path)?;
        let arguments =
            config.strings("args").into_iter().map(|argument| OsString::from(login_variables.interpolate(&argument)));
        let mounts = volume_mounts(volumes, &task_directory)?;
        Ok(ProcessSpec {
            id,
            labels,
            argv: std::iter::once(program.clone().into_os_string()).chain(arguments).collect(),
            program,
            env,
            user,
            working_directory: work_dir.unwrap_or(task_directory),
            container: None,
            mounts,
            log,
            limits,
            cgroup_override: cgroup_override(&config)?,
            oom_score_adj,
            rlimits,
            umask: 0o022,
            network_namespace: None,
            state_directory,
            kill_signal,
            kill_timeout,
        })
    }

    /// Checks the task's user, or the agent's if it sets none, against the denied IDs.
    fn check_user(&self, user: Option<&str>) -> Result<Option<User>, PrepareError> {
        if user.is_none() && self.denied_ids.is_empty() {
            return Ok(None);
        }
        let name_or_id = user.map_or_else(agent_uid, str::to_owned);
        self.denied_ids.lookup_user(&name_or_id).map(Some)
    }
}

/// Builds the volume mounts. The task shares the host's file system, so missing mount points are created only inside
/// the task directory.
fn volume_mounts(volumes: Vec<TaskVolume>, task_directory: &Path) -> Result<Vec<Mount>, PrepareError> {
    let mount = |volume: TaskVolume| {
        let TaskVolume { name, source, destination, access, propagation } = volume;
        let target = task_directory.join(&destination);
        let reject = |reason: String| PrepareError::Volume { name: name.clone(), destination, reason };
        if !is_normal_absolute(&target) {
            return Err(reject("is not a path below /".to_owned()));
        }
        if !target.starts_with(task_directory) && !target.is_dir() {
            let message = "is not a directory on this host, whose file system raw_exec tasks share; create it, or use a path \
                 relative to the task directory";
            return Err(reject(message.to_owned()));
        }
        Ok(Mount { propagation, ..Mount::bind(source, target, access) })
    };
    let mut mounts = volumes.into_iter().map(mount).collect::<Result<Vec<_>, _>>()?;
    sort_outermost_first(&mut mounts);
    Ok(mounts)
}

fn agent_uid() -> String {
    use std::os::unix::fs::MetadataExt;
    // `/proc/self` is owned by the agent's effective user.
    std::fs::metadata("/proc/self").map_or(0, |entry| entry.uid()).to_string()
}

fn cgroup_override(config: &ConfigReader<'_>) -> Result<Option<CgroupOverride>, ConfigError> {
    let (v2, v1) = (config.string("cgroup_v2_override"), config.map("cgroup_v1_override"));
    match (v2.is_empty(), v1.is_empty()) {
        (true, true) => Ok(None),
        (false, true) => Ok(Some(CgroupOverride::V2(v2))),
        (true, false) => Ok(Some(CgroupOverride::V1(v1))),
        (false, false) => Err(config.error("cgroup_v2_override", "cannot be combined with cgroup_v1_override")),
    }
}

/// Whether a name matches a pattern in which `*` stands for any characters.
fn glob_matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let Some(mut name) = name.strip_prefix(first) else { return false };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let last = parts.pop().unwrap_or_default();
    for part in parts {
        match name.find(part) {
            Some(offset) => name = &name[offset + part.len()..],
            None => return false,
        }
    }
    name.ends_with(last)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use serde_json::{Value, json};

    use super::*;
    use crate::testing::test_task_context;

    fn driver(customize: impl Fn(&mut RawExecConfig)) -> RawExec {
        let mut config = RawExecConfig { enabled: true, ..RawExecConfig::default() };
        customize(&mut config);
        RawExec::new(&config).unwrap()
    }

    fn prepare(config: Value) -> Result<ProcessSpec, String> {
        driver(|_| ()).prepare(test_task_context(config)).map_err(|error| error.to_string())
    }

    #[test]
    fn a_command_becomes_a_process_in_the_tasks_directory() {
        let spec = prepare(json!({"command": "sh", "args": ["-c", 1]})).unwrap();
        assert_eq!(spec.program, PathBuf::from("/bin/sh"));
        assert_eq!(spec.argv, ["/bin/sh", "-c", "1"].map(OsString::from));
        assert_eq!(spec.working_directory, PathBuf::from("/usr"));
        assert_eq!(prepare(json!({"command": "bin/env"})).unwrap().program, PathBuf::from("/usr/bin/env"));
        let spec = prepare(json!({"command": "/bin/sh", "work_dir": "/tmp", "oom_score_adj": 7})).unwrap();
        assert_eq!((spec.working_directory, spec.oom_score_adj), (PathBuf::from("/tmp"), 7));
    }

    #[test]
    fn an_invalid_command_or_configuration_is_rejected_with_the_reason() {
        let check = |config: Value, expected: &str| assert_eq!(prepare(config).unwrap_err(), expected);
        check(json!({"command": "nosuch"}), "failed to start task: command \"nosuch\" not found; searched PATH=/bin");
        check(
            json!({"command": "sh", "work_dir": "x"}),
            "failed driver config validation: config key \"work_dir\" of driver \"raw_exec\" must be an absolute path, not \"x\"",
        );
        check(
            json!({"command": "sh", "oom_score_adj": -1}),
            "failed driver config validation: config key \"oom_score_adj\" of driver \"raw_exec\" must be between 0 and 1000, not -1",
        );
        check(
            json!({"command": "sh", "cgroup_v2_override": "a", "cgroup_v1_override": [{"pids": "b"}]}),
            "failed driver config validation: config key \"cgroup_v2_override\" of driver \"raw_exec\" cannot be combined with cgroup_v1_override",
        );
    }

    #[test]
    fn volumes_need_an_existing_host_directory_or_a_relative_destination() {
        let mount = |destination: &str| {
            let mut task = test_task_context(json!({"command": "sh"}));
            task.volumes = vec![TaskVolume {
                name: "v".into(),
                source: "/srv".into(),
                destination: destination.into(),
                access: nomadd_supervisor::container::Access::ReadOnly,
                propagation: nomadd_supervisor::container::Propagation::Private,
            }];
            driver(|_| ()).prepare(task).map(|spec| spec.mounts[0].target.clone()).map_err(|error| error.to_string())
        };
        assert_eq!(mount("/tmp"), Ok("/tmp".into()));
        assert_eq!(mount("data"), Ok("/usr/data".into()));
        assert!(mount("/no/such").unwrap_err().contains("/no/such is not a directory on this host"));
        assert!(mount("../x").unwrap_err().contains("is not a path below /"));
    }

    #[test]
    fn denied_variables_are_not_passed() {
        let driver = driver(|config| config.denied_envvars = vec!["AWS_*".into()]);
        let spec = driver.prepare(test_task_context(json!({"command": "sh", "denied_envvars": ["A"]}))).unwrap();
        assert_eq!(spec.env.keys().collect::<Vec<_>>(), ["PATH"]);
        for (pattern, name, is_match) in
            [("*", "x", true), ("a*c*", "abcd", true), ("a*d", "abc", false), ("a", "ab", false)]
        {
            assert_eq!(glob_matches(pattern, name), is_match, "{pattern} {name}");
        }
    }

    #[test]
    fn rejects_denied_and_unknown_users_including_the_agent_user() {
        let deny = |uids: &str, gids: &str, user: Option<&str>| {
            let driver =
                driver(|config| (config.denied_host_uids, config.denied_host_gids) = (uids.into(), gids.into()));
            let mut task = test_task_context(json!({"command": "sh"}));
            task.user = user.map(str::to_owned);
            driver.prepare(task).map(drop).map_err(|error| error.to_string())
        };
        assert_eq!(deny("", "", Some("daemon")), Ok(()));
        let text = "failed driver config validation: running as uid 1 is disallowed by the agent's denied_host_uids of driver \"raw_exec\"";
        assert_eq!(deny("1-5,9", "", Some("daemon")), Err(text.into()));
        assert!(deny("", "1", Some("daemon")).unwrap_err().contains("gid 1"));
        assert!(deny("0-4294967295", "", None).is_err());
        let text = "failed driver config validation: failed to identify user \"no-such-user\": user: unknown user no-such-user";
        assert_eq!(deny("", "", Some("no-such-user")), Err(text.into()));
    }

    #[test]
    fn ranges_of_ids_are_checked_when_the_agent_starts() {
        for bad in ["x", "5-1", "-3", "1-2-3"] {
            let config = RawExecConfig { denied_host_uids: bad.into(), ..RawExecConfig::default() };
            assert!(RawExec::new(&config).is_err(), "{bad}");
        }
    }
}
