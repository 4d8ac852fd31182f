//! The isolation that the `exec` and `java` drivers share: the root file system with its read-only host binds,
//! namespaces, user and capabilities.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use nomadd_supervisor::container::{
    Access, ContainerSpec, ContainerUser, DEFAULT_CAPABILITIES, Mount, MountFlags, NamespaceMode, Network,
    NewPrivileges, RootSwitch, Seccomp,
};
use nomadd_supervisor::{ProcessSpec, users};
use nomadd_taskconfig::capability;
use nomadd_taskconfig::isolation::{
    IsolationMode, check, is_normal_absolute, read_capabilities, read_namespace_mode, read_work_dir,
};
use nomadd_taskconfig::resources::ResourceOptions;
use nomadd_text::error_chain;

use crate::denied_ids::DeniedIds;
use crate::host_user;
use crate::registry::PrepareError;
use crate::resources;
use crate::schema::{ConfigError, ConfigReader};
use crate::task::{TaskContext, TaskVolume};

/// The host directories in a task's root if `chroot_env` is not set.
const DEFAULT_CHROOT_DIRS: [&str; 9] =
    ["/bin", "/etc", "/lib", "/lib32", "/lib64", "/run/resolvconf", "/run/systemd/resolve", "/sbin", "/usr"];

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The user of a task that sets no `user`.
const DEFAULT_USER: &str = "nobody";

/// Capabilities that let a non-root user read root's files or kill its processes. The host's `/etc` is in every task's
/// root, and `pid_mode = "host"` exposes the whole host through `/proc`. Non-root users get these only if `allow_caps`
/// lists them.
const ROOT_EQUIVALENT_CAPS: &[&str] = &[
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETUID",
];

/// The agent's `plugin "exec"` or `plugin "java"` configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IsolationConfig {
    /// Whether to use chroot instead of pivot_root, for hosts that run from an initial ramdisk.
    pub no_pivot_root: bool,
    /// `private` or `host`; "" is private.
    pub default_pid_mode: String,
    /// `private` or `host`; "" is private.
    pub default_ipc_mode: String,
    /// The capabilities that tasks may have; `None` is Nomad's list.
    pub allow_caps: Option<Vec<String>>,
    /// User ids that no task may run as: `0,10-20`.
    pub denied_host_uids: String,
    /// Group ids that no task may run as: `0,10-20`.
    pub denied_host_gids: String,
    /// Maps host paths to paths in the task's root; empty means the default set.
    pub chroot_env: BTreeMap<String, String>,
}

/// A driver's validated isolation settings.
#[derive(Debug)]
pub(crate) struct Isolation {
    driver: &'static str,
    root_switch: RootSwitch,
    pid: IsolationMode,
    ipc: IsolationMode,
    allowed_caps: BTreeSet<&'static str>,
    /// The capabilities of `allowed_caps` that only root may have.
    root_only_caps: &'static [&'static str],
    denied_ids: DeniedIds,
    chroot_dirs: Vec<(PathBuf, PathBuf)>,
}

/// The program of an isolated task and its arguments.
pub(crate) struct Program {
    /// A path inside the root, or a name.
    pub(crate) file: PathBuf,
    /// The arguments after the program's name.
    pub(crate) arguments: Vec<String>,
}

impl Isolation {
    /// Validates the plugin configuration.
    pub(crate) fn new(driver: &'static str, config: &IsolationConfig) -> Result<Self, ConfigError> {
        let IsolationConfig {
            no_pivot_root,
            default_pid_mode,
            default_ipc_mode,
            allow_caps,
            denied_host_uids,
            denied_host_gids,
            chroot_env,
        } = config;
        let error = |key: &str, reason: String| ConfigError {
            driver: driver.to_owned(),
            key: key.to_owned(),
            reason,
            suggestion: None,
        };
        let mode = |key, value: &str| match value {
            "" => Ok(IsolationMode::Private),
            value => IsolationMode::parse(value)
                .ok_or_else(|| error(key, format!("must be \"private\" or \"host\", not {value:?}"))),
        };
        let allowed_caps = match allow_caps {
            None => DEFAULT_CAPABILITIES.into(),
            Some(names) => capability::parse(names).map_err(|reason| error("allow_caps", reason))?,
        };
        let entries: Vec<(PathBuf, PathBuf)> = if chroot_env.is_empty() {
            DEFAULT_CHROOT_DIRS.map(|path| (path.into(), path.into())).into()
        } else {
            chroot_env.iter().map(|(from, to)| (from.into(), to.into())).collect()
        };
        for (from, to) in &entries {
            if let Some(path) = [from, to].into_iter().find(|path| !is_normal_absolute(path)) {
                return Err(error("chroot_env", format!("contains {path:?}, which is not an absolute path below /")));
            }
        }
        Ok(Self {
            driver,
            root_switch: if *no_pivot_root { RootSwitch::Chroot } else { RootSwitch::PivotRoot },
            pid: mode("default_pid_mode", default_pid_mode)?,
            ipc: mode("default_ipc_mode", default_ipc_mode)?,
            allowed_caps,
            root_only_caps: if allow_caps.is_none() { ROOT_EQUIVALENT_CAPS } else { &[] },
            denied_ids: DeniedIds::new(driver, denied_host_uids, denied_host_gids)?,
            chroot_dirs: entries,
        })
    }

    /// Builds the specification of a container that runs `program`.
    pub(crate) fn prepare(
        &self,
        task: TaskContext,
        config: &ConfigReader<'_>,
        program: Program,
    ) -> Result<ProcessSpec, PrepareError> {
        let TaskContext {
            id,
            labels,
            config: _,
            mut env,
            user,
            task_directory,
            shared_directory,
            volumes,
            image: _,
            network,
            mut limits,
            log,
            state_directory,
            kill_signal,
            kill_signal_origin: _,
            kill_timeout,
        } = task;
        let rlimits = resources::apply_limits(self.check(config)?, config, &mut limits)?;
        let user = match (user.filter(|user| !user.is_empty()), config.is_true("dynamic_user")) {
            (Some(user), true) => {
                let reason = format!("cannot be combined with the task's user = {user:?}");
                return Err(config.error("dynamic_user", &reason).into());
            }
            (None, true) => users::pick_dynamic_user(&id)
                .map_err(|error| PrepareError::User { user: "(dynamic_user)".into(), reason: error_chain(&error) })?,
            // With a group such as `shadow`, any user could read protected files of the host.
            (Some(user), false) if user.contains(':') => {
                let reason =
                    "USER:GROUP is not supported, because the task always gets the user's own groups".to_owned();
                return Err(PrepareError::User { user, reason });
            }
            (user, false) => self.denied_ids.lookup_user(user.as_deref().unwrap_or(DEFAULT_USER))?,
        };
        let login_variables = host_user::set_login_variables(&mut env, &user);
        let working_directory = read_work_dir(config)?;
        let mut container = ContainerSpec::new(&task_directory);
        container.namespaces.pid = to_supervisor_mode(read_namespace_mode(config, "pid_mode")?.unwrap_or(self.pid));
        container.namespaces.ipc = to_supervisor_mode(read_namespace_mode(config, "ipc_mode")?.unwrap_or(self.ipc));
        container.namespaces.uts = NamespaceMode::Host;
        if let Some(name) = network.hostname {
            container.namespaces.uts = NamespaceMode::Private;
            container.hostname = Some(name);
        }
        if let Some(namespace) = network.namespace {
            container.namespaces.network = Network::Path(namespace);
        }
        // Host links are followed, so a /bin that links to /usr/bin works. The binds are nosuid because setuid programs
        // trust the rest of the root, such as a bus socket in /run, which the task controls.
        let host_dirs = self.chroot_dirs.iter().filter(|(from, _)| from.exists());
        let flags = MountFlags { nosuid: true, noexec: false };
        container.mounts.extend(host_dirs.map(|(from, to)| Mount { flags, ..Mount::bind(from, to, Access::ReadOnly) }));
        let allocation_root = shared_directory.parent().unwrap_or(&shared_directory);
        container.mounts.push(Mount::bind_beneath(allocation_root, &shared_directory, "/alloc"));
        if !network.files.iter().any(|(_, to)| to == Path::new(RESOLV_CONF)) {
            container.mounts.extend(
                fs::canonicalize(RESOLV_CONF)
                    .ok()
                    .and_then(|canonical| resolv_conf_mount(canonical, &self.chroot_dirs)),
            );
        }
        for (from, to) in network.files {
            container.mounts.push(Mount::bind(from, to, Access::ReadOnly));
        }

        container.mounts.extend(volume_mounts(volumes)?);
        // `private` holds the agent's files for the task, which the task must not see.
        container.masked_paths.push("/private".into());
        let (bounding, ambient) = self.capabilities(config, user.uid)?;
        container.capabilities = bounding;
        container.ambient_capabilities = ambient;
        let is_dynamic = config.is_true("dynamic_user");
        container.user = ContainerUser { uid: user.uid, gid: user.gid, groups: user.groups, is_dynamic };
        container.search_dirs = vec!["/local".into(), "/".into()];
        container.root_switch = self.root_switch;
        // A root task of the same job may have left a setuid binary in a volume or in a sticky `/local`.
        if user.uid != 0 || config.is_true("no_new_privileges") {
            container.new_privileges = NewPrivileges::Deny;
        }
        if config.string("seccomp") == "default" {
            container.seccomp = Seccomp::Default;
        }
        let Program { file, arguments } = program;
        let file = PathBuf::from(login_variables.interpolate(&file.to_string_lossy()));
        nomadd_supervisor::program::make_executable(&file, &task_directory);
        let arguments = arguments.iter().map(|argument| OsString::from(login_variables.interpolate(argument)));
        Ok(ProcessSpec {
            id,
            labels,
            argv: std::iter::once(file.clone().into_os_string()).chain(arguments).collect(),
            program: file,
            env,
            user: None,
            working_directory,
            container: Some(Box::new(container)),
            mounts: Vec::new(),
            log,
            limits,
            cgroup_override: None,
            oom_score_adj: 0,
            rlimits,
            umask: 0o022,
            network_namespace: None,
            state_directory,
            kill_signal,
            kill_timeout,
        })
    }

    /// Validates the configuration, including the keys that depend on `allow_caps`.
    fn check(&self, config: &ConfigReader<'_>) -> Result<ResourceOptions, ConfigError> {
        let options = check(config)?;
        if let Some((key, effect)) = options.cpu_priority_key()
            && !self.allowed_caps.contains("CAP_SYS_NICE")
        {
            let driver = self.driver;
            let reason =
                format!("{effect}, but the agent's allow_caps of driver {driver:?} does not include CAP_SYS_NICE");
            return Err(config.error(key, &reason));
        }
        Ok(options)
    }

    /// Returns the bounding set and the ambient set. A non-root user starts with `CAP_NET_BIND_SERVICE` and what
    /// `cap_add` names.
    fn capabilities(
        &self,
        config: &ConfigReader<'_>,
        uid: u32,
    ) -> Result<(BTreeSet<String>, BTreeSet<String>), PrepareError> {
        let (mut added, dropped) = (read_capabilities(config, "cap_add")?, read_capabilities(config, "cap_drop")?);
        let mut allowed = self.allowed_caps.clone();
        allowed.retain(|name| uid == 0 || !self.root_only_caps.contains(name));
        if config.strings("cap_add").iter().any(|name| is_all(name)) {
            added = allowed.clone();
        }
        let missing: Vec<_> = added.difference(&allowed).copied().collect();
        if !missing.is_empty() {
            let (names, driver) = (missing.join(", "), self.driver);
            let reason =
                format!("requests {names}, which the agent's allow_caps of driver {driver:?} does not include");
            return Err(config.error("cap_add", &reason).into());
        }
        let defaults = DEFAULT_CAPABILITIES.into_iter().filter(|name| self.allowed_caps.contains(name));
        let mut bounding: BTreeSet<&str> = defaults.filter(|name| !dropped.contains(name)).collect();
        bounding.extend(&added);
        let is_ambient = |name: &&str| *name == "CAP_NET_BIND_SERVICE" || added.contains(name);
        let ambient = bounding.iter().copied().filter(is_ambient).map(str::to_owned).collect();
        Ok((bounding.into_iter().map(str::to_owned).collect(), ambient))
    }
}

/// Returns a bind for the host's `resolv.conf` if it links to a directory that is not in the task's root.
fn resolv_conf_mount(canonical: PathBuf, chroot_dirs: &[(PathBuf, PathBuf)]) -> Option<Mount> {
    let is_visible = chroot_dirs.iter().any(|(from, to)| from == to && canonical.starts_with(from));
    (!is_visible).then(|| Mount::bind(canonical, RESOLV_CONF, Access::ReadOnly))
}

/// The mounts of a task's volumes in a container.
pub(crate) fn volume_mounts(volumes: Vec<TaskVolume>) -> Result<Vec<Mount>, PrepareError> {
    let mount = |volume: TaskVolume| {
        let TaskVolume { name, source, destination, access, propagation } = volume;
        // As in Nomad, a relative destination is relative to the root.
        let target = Path::new("/").join(&destination);
        if !is_normal_absolute(&target) {
            let reason = "is not a path below the task's root".to_owned();
            return Err(PrepareError::Volume { name, destination, reason });
        }
        Ok(Mount { propagation, ..Mount::bind(source, target, access) })
    };
    let mut mounts = volumes.into_iter().map(mount).collect::<Result<Vec<_>, _>>()?;
    sort_outermost_first(&mut mounts);
    Ok(mounts)
}

/// Sorts parents before their children, which they would otherwise hide.
pub(crate) fn sort_outermost_first(mounts: &mut [Mount]) {
    mounts.sort_by_key(|mount| mount.target.components().count());
}

/// Converts a namespace mode to the type that `nomadd_supervisor` uses.
pub(crate) fn to_supervisor_mode(mode: IsolationMode) -> NamespaceMode {
    match mode {
        IsolationMode::Private => NamespaceMode::Private,
        IsolationMode::Host => NamespaceMode::Host,
    }
}

fn is_all(name: &str) -> bool {
    name.eq_ignore_ascii_case("all")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_normal_absolute_accepts_only_normalized_paths_below_root() {
        let injected = "/x\0rw\0private\0\0bind\0/etc\0below";
        for (path, expected) in [("/a/b", true), ("/", false), ("a", false), ("/a/../b", false), (injected, false)] {
            assert_eq!(is_normal_absolute(Path::new(path)), expected, "{path:?}");
        }
    }

    #[test]
    fn resolv_conf_outside_the_chroot_is_bind_mounted() {
        let root = DEFAULT_CHROOT_DIRS.map(|path| (PathBuf::from(path), PathBuf::from(path)));
        for visible in ["/etc/resolv.conf", "/run/systemd/resolve/stub-resolv.conf"] {
            assert_eq!(resolv_conf_mount(visible.into(), &root), None);
        }
        let mount = resolv_conf_mount("/run/netconfig/resolv.conf".into(), &root).unwrap();
        assert_eq!(mount, Mount::bind("/run/netconfig/resolv.conf", "/etc/resolv.conf", Access::ReadOnly));
    }
}
