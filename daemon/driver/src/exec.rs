//! The `exec` driver: runs a command in its own mount, PID and IPC namespaces, with the task directory as its root. The
//! host's system directories are bound read-only, where Nomad copies them.

use nomadd_supervisor::ProcessSpec;
pub use nomadd_taskconfig::isolation::EXEC_KEYS as KEYS;

use crate::isolation::{Isolation, IsolationConfig, Program};
use crate::registry::PrepareError;
use crate::schema::{ConfigError, ConfigReader};
use crate::task::TaskContext;

/// The driver's name.
pub const NAME: &str = "exec";

/// The exec driver, with its validated configuration.
#[derive(Debug)]
pub struct Exec(Isolation);

impl Exec {
    /// Validates the plugin configuration.
    pub fn new(config: &IsolationConfig) -> Result<Self, ConfigError> {
        Isolation::new(NAME, config).map(Self)
    }

    /// Builds a task's process specification.
    pub fn prepare(&self, task: TaskContext) -> Result<ProcessSpec, PrepareError> {
        let config = task.config.clone();
        let config = ConfigReader::from_interpolated(NAME, &KEYS, &config)?;
        let program = Program { file: config.string("command").into(), arguments: config.strings("args") };
        self.0.prepare(task, &config, program)
    }
}

#[cfg(test)]
mod tests {
    use nomadd_supervisor::container::{Access, NamespaceMode, Network, NewPrivileges, RootSwitch};
    use nomadd_taskconfig::isolation;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::test_task_context;

    fn prepare(plugin_config: &IsolationConfig, config: Value) -> Result<ProcessSpec, String> {
        let driver = Exec::new(plugin_config).map_err(|error| error.to_string())?;
        driver.prepare(test_task_context(config)).map_err(|error| error.to_string())
    }

    fn default_spec(config: Value) -> ProcessSpec {
        prepare(&IsolationConfig::default(), config).unwrap()
    }

    #[test]
    fn root_combines_host_binaries_with_the_task_directory() {
        let spec = default_spec(json!({"command": "sh", "args": ["-c", 1]}));
        assert_eq!(spec.argv, ["sh", "-c", "1"].map(std::ffi::OsString::from));
        let container = spec.container.unwrap();
        assert_eq!((container.root.to_str(), spec.working_directory.to_str()), (Some("/usr"), Some("/")));
        let usr = container.mounts.iter().find(|mount| mount.target.to_str() == Some("/usr")).unwrap();
        assert!(usr.access == Access::ReadOnly && usr.flags.nosuid);
        assert!(container.mounts.iter().any(|mount| mount.target.to_str() == Some("/alloc")));
        let namespaces = &container.namespaces;
        assert_eq!(
            (&namespaces.pid, &namespaces.ipc, &namespaces.network),
            (&NamespaceMode::Private, &NamespaceMode::Private, &Network::Host)
        );
        assert_eq!(container.user.uid, nomadd_supervisor::users::lookup("nobody").unwrap().uid);
        assert_eq!(container.root_switch, RootSwitch::PivotRoot);
        assert_eq!(
            default_spec(json!({"command": "sh", "work_dir": "/srv/x"})).working_directory.to_str(),
            Some("/srv/x")
        );
    }

    #[test]
    fn job_or_agent_can_select_host_namespaces() {
        let container =
            default_spec(json!({"command": "sh", "pid_mode": "host", "ipc_mode": "host"})).container.unwrap();
        assert_eq!((container.namespaces.pid, container.namespaces.ipc), (NamespaceMode::Host, NamespaceMode::Host));
        let plugin_config =
            IsolationConfig { default_pid_mode: "host".into(), no_pivot_root: true, ..Default::default() };
        let container = prepare(&plugin_config, json!({"command": "sh"})).unwrap().container.unwrap();
        assert_eq!((container.namespaces.pid, container.root_switch), (NamespaceMode::Host, RootSwitch::Chroot));
        let error = prepare(&plugin_config, json!({"command": "sh", "pid_mode": "own"})).unwrap_err();
        assert!(
            error.contains("\"pid_mode\" of driver \"exec\" must be \"private\" or \"host\", not \"own\""),
            "{error}"
        );
    }

    #[test]
    fn capabilities_follow_cap_add_cap_drop_and_allow_caps() {
        let container =
            default_spec(json!({"command": "sh", "cap_drop": ["all"], "cap_add": ["sys_chroot"]})).container.unwrap();
        assert_eq!(container.capabilities, ["CAP_SYS_CHROOT".to_owned()].into());
        assert_eq!(container.ambient_capabilities, ["CAP_SYS_CHROOT".to_owned()].into());
        let container = default_spec(json!({"command": "sh"})).container.unwrap();
        assert_eq!(container.capabilities.len(), 13);
        assert_eq!(container.ambient_capabilities, ["CAP_NET_BIND_SERVICE".to_owned()].into());
        let error =
            prepare(&IsolationConfig::default(), json!({"command": "sh", "cap_add": ["SYS_ADMIN"]})).unwrap_err();
        assert!(error.contains("requests CAP_SYS_ADMIN, which the agent's allow_caps of driver \"exec\""), "{error}");
        let plugin_config = IsolationConfig { allow_caps: Some(vec!["all".into()]), ..Default::default() };
        let config = json!({"command": "sh", "cap_add": ["sys_admin"]});
        assert!(prepare(&plugin_config, config).unwrap().container.unwrap().capabilities.contains("CAP_SYS_ADMIN"));
        let plugin_config =
            IsolationConfig { allow_caps: Some(vec!["kill".into(), "nope".into()]), ..Default::default() };
        let error = prepare(&plugin_config, json!({})).unwrap_err();
        assert!(
            error.contains("\"allow_caps\" of driver \"exec\" contains \"nope\", which is not a capability"),
            "{error}"
        );
    }

    #[test]
    fn non_root_users_get_root_equivalent_capabilities_only_through_allow_caps() {
        let prepare_with = |plugin_config: &IsolationConfig, user: Option<&str>, capability: &str| {
            let mut task = test_task_context(json!({"command": "sh", "cap_add": [capability]}));
            task.user = user.map(str::to_owned);
            Exec::new(plugin_config).unwrap().prepare(task).map(drop).map_err(|error| error.to_string())
        };
        let defaults = IsolationConfig::default();
        for capability in ["dac_override", "setuid", "setgid", "setfcap", "chown", "kill", "mknod"] {
            let error = prepare_with(&defaults, None, capability).unwrap_err();
            assert!(error.contains("which the agent's allow_caps of driver \"exec\" does not include"), "{error}");
            let allowing = IsolationConfig { allow_caps: Some(vec![capability.into()]), ..Default::default() };
            assert_eq!(
                (prepare_with(&defaults, Some("root"), capability), prepare_with(&allowing, None, capability)),
                (Ok(()), Ok(()))
            );
        }
        for user in ["nobody:root", "4711:0"] {
            let error = prepare_with(&defaults, Some(user), "kill").unwrap_err();
            assert!(error.ends_with("the user's own groups"), "{error}");
        }
    }

    #[test]
    fn only_root_can_gain_privileges() {
        let new_privileges_for = |user: &str| {
            let mut task = test_task_context(json!({"command": "sh"}));
            task.user = Some(user.to_owned());
            let spec = Exec::new(&IsolationConfig::default()).unwrap().prepare(task).unwrap();
            spec.container.unwrap().new_privileges
        };
        assert_eq!(
            (new_privileges_for("nobody"), new_privileges_for("root")),
            (NewPrivileges::Deny, NewPrivileges::Allow)
        );
    }

    #[test]
    fn chroot_env_and_denied_host_uids_are_applied() {
        let chroot_env = [("/bin".to_owned(), "/usr/bin".to_owned())].into();
        let plugin_config = IsolationConfig { chroot_env, denied_host_uids: "1".into(), ..Default::default() };
        let container = prepare(&plugin_config, json!({"command": "sh"})).unwrap().container.unwrap();
        let targets: Vec<_> = container.mounts.iter().map(|mount| mount.target.to_str().unwrap()).collect();
        assert_eq!(targets, ["/proc", "/sys", "/sys/fs/cgroup", "/usr/bin", "/alloc", "/etc/resolv.conf"]);
        let mut task = test_task_context(json!({"command": "sh"}));
        task.user = Some("daemon".into());
        let error = Exec::new(&plugin_config).unwrap().prepare(task).unwrap_err().to_string();
        assert!(error.contains("uid 1 is disallowed"), "{error}");
        let chroot_env = [("/bin".to_owned(), "/../x".to_owned())].into();
        assert!(Exec::new(&IsolationConfig { chroot_env, ..Default::default() }).is_err());
    }

    #[test]
    fn a_volume_may_be_mounted_anywhere_below_the_root() {
        let mount_at = |destination: &str| {
            let mut task = test_task_context(json!({"command": "sh"}));
            task.volumes = vec![crate::task::TaskVolume {
                name: "site".into(),
                source: "/srv".into(),
                destination: destination.into(),
                access: Access::ReadWrite,
                propagation: Default::default(),
            }];
            Exec::new(&IsolationConfig::default()).unwrap().prepare(task).map(drop).map_err(|error| error.to_string())
        };
        for destination in ["/srv/site", "data", "/usr/share", "/usr/share/no-such-site"] {
            assert_eq!(mount_at(destination), Ok(()));
        }
        assert!(mount_at("/usr/../..").is_err());
    }

    #[test]
    fn invalid_configuration_is_rejected_at_registration() {
        for (config, reason) in [
            (json!({"pid_mode": "hots"}), "must be \"private\" or \"host\", not \"hots\""),
            (json!({"cap_add": ["nett"]}), "contains \"nett\", which is not a capability"),
            (json!({"work_dir": "srv"}), "must be an absolute path"),
        ] {
            let mut config = config;
            config["command"] = json!("sh");
            let error = isolation::check(&ConfigReader::before_interpolation(NAME, &KEYS, &config).unwrap())
                .unwrap_err()
                .to_string();
            assert!(error.contains(reason), "{error}");
        }
        let uninterpolated = json!({"command": "sh", "pid_mode": "${meta.mode}", "work_dir": "${NOMAD_TASK_DIR}"});
        assert!(isolation::check(&ConfigReader::before_interpolation(NAME, &KEYS, &uninterpolated).unwrap()).is_ok());
    }
}
