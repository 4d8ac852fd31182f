//! What the `exec` and `java` drivers have in common: a root made of read-only binds of the host around the task's
//! directory, namespaces, capabilities, and the keys of jobs and of the agent that say so.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use nomadd_supervisor::container::{
    Access, ContainerSpec, ContainerUser, DEFAULT_CAPABILITIES, Mount, MountFlags, Network, NewPrivileges, Pivot,
    Seccomp, Share,
};
use nomadd_supervisor::{ProcessSpec, users};
use nomadd_taskconfig::capability;
use nomadd_taskconfig::isolation::{Mode, check, is_normal_absolute, mode, named_capabilities, work_dir};
use nomadd_taskconfig::resources::ResourceOptions;
use nomadd_text::error_chain;

use crate::denied::Denied;
use crate::identity;
use crate::registry::PrepareError;
use crate::resources;
use crate::schema::{ConfigError, Reader};
use crate::task::{TaskContext, TaskVolume};

/// What of the host is in a task's root where the agent's `chroot_env` says nothing.
const DEFAULT_ROOT: [&str; 9] =
    ["/bin", "/etc", "/lib", "/lib32", "/lib64", "/run/resolvconf", "/run/systemd/resolve", "/sbin", "/usr"];

/// Where programs find who resolves names.
const RESOLVER: &str = "/etc/resolv.conf";

/// Who runs a task that names nobody.
const DEFAULT_USER: &str = "nobody";

/// By these another user reads or ends what only root may: the host's `/etc` is in every task's root, and with `pid_mode = "host"` all
/// of the host is below `/proc`. Who is not root gets them only where the agent's `allow_caps` names them.
const ROOT_EQUIVALENT: &[&str] = &[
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

/// `plugin "exec" { config { … } }` of the agent, and `plugin "java"`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IsolationConfig {
    /// Whether the host's root stays hidden below the task's, for hosts that run from an initial ramdisk.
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
    /// What of the host is in a task's root, with where it is there; empty is the usual.
    pub chroot_env: BTreeMap<String, String>,
}

/// The isolation of a driver with its configuration checked.
#[derive(Debug)]
pub(crate) struct Isolation {
    driver: &'static str,
    pivot: Pivot,
    pid: Mode,
    ipc: Mode,
    allowed: BTreeSet<&'static str>,
    /// What of that is root's alone.
    root_only: &'static [&'static str],
    denied: Denied,
    root: Vec<(PathBuf, PathBuf)>,
}

/// The program of an isolated task and its arguments.
pub(crate) struct Program {
    /// A path inside the root, or a name.
    pub(crate) file: PathBuf,
    /// The arguments after the program's name.
    pub(crate) arguments: Vec<String>,
}

impl Isolation {
    /// Checks the agent's words.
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
        let mode = |key, word: &str| match word {
            "" => Ok(Mode::Private),
            word => Mode::of(word).ok_or_else(|| error(key, format!("must be \"private\" or \"host\", not {word:?}"))),
        };
        let allowed = match allow_caps {
            None => DEFAULT_CAPABILITIES.into(),
            Some(names) => capability::read(names).map_err(|reason| error("allow_caps", reason))?,
        };
        let entries: Vec<(PathBuf, PathBuf)> = if chroot_env.is_empty() {
            DEFAULT_ROOT.map(|path| (path.into(), path.into())).into()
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
            pivot: if *no_pivot_root { Pivot::Chroot } else { Pivot::Root },
            pid: mode("default_pid_mode", default_pid_mode)?,
            ipc: mode("default_ipc_mode", default_ipc_mode)?,
            allowed,
            root_only: if allow_caps.is_none() { ROOT_EQUIVALENT } else { &[] },
            denied: Denied::new(driver, denied_host_uids, denied_host_gids)?,
            root: entries,
        })
    }

    /// The container of a task that runs this program, with the keys that its configuration has for it.
    pub(crate) fn prepare(
        &self,
        task: TaskContext,
        config: &Reader<'_>,
        program: Program,
    ) -> Result<ProcessSpec, PrepareError> {
        let TaskContext {
            id,
            labels,
            config: _,
            mut env,
            user,
            task_directory,
            alloc_directory,
            volumes,
            image: _,
            network,
            mut limits,
            log,
            state_directory,
            kill_signal,
            signal_of: _,
            kill_timeout,
        } = task;
        let rlimits = resources::apply(self.check(config)?, config, &mut limits)?;
        let user = match (user.filter(|user| !user.is_empty()), config.is_true("dynamic_user")) {
            (Some(user), true) => {
                let reason = format!("cannot be combined with the task's user = {user:?}");
                return Err(config.error("dynamic_user", &reason).into());
            }
            (None, true) => users::dynamic(&id)
                .map_err(|error| PrepareError::User { user: "(dynamic_user)".into(), reason: error_chain(&error) })?,
            // By another group, such as `shadow`, any user would read files of the host that are not for him.
            (Some(user), false) if user.contains(':') => {
                let reason =
                    "USER:GROUP is not supported, because the task always gets the user's own groups".to_owned();
                return Err(PrepareError::User { user, reason });
            }
            (user, false) => self.denied.look_up(user.as_deref().unwrap_or(DEFAULT_USER))?,
        };
        let login = identity::fill(&mut env, &user);
        let working_directory = work_dir(config)?;
        let mut container = ContainerSpec::new(&task_directory);
        container.namespaces.pid = share(mode(config, "pid_mode")?.unwrap_or(self.pid));
        container.namespaces.ipc = share(mode(config, "ipc_mode")?.unwrap_or(self.ipc));
        container.namespaces.uts = Share::Host;
        if let Some(name) = network.hostname {
            container.namespaces.uts = Share::Own;
            container.hostname = Some(name);
        }
        if let Some(namespace) = network.namespace {
            container.namespaces.network = Network::Path(namespace);
        }
        // Links of the host count: where /bin is one, what it means is there. Its set-user-id programs raise no rights: they trust
        // what else is in the root, such as a bus below /run, and here the task makes that.
        let host = self.root.iter().filter(|(from, _)| from.exists());
        let flags = MountFlags { nosuid: true, noexec: false };
        container.mounts.extend(host.map(|(from, to)| Mount { flags, ..Mount::bind(from, to, Access::ReadOnly) }));
        let allocation = alloc_directory.parent().unwrap_or(&alloc_directory);
        container.mounts.push(Mount::beneath(allocation, &alloc_directory, "/alloc"));
        if !network.files.iter().any(|(_, to)| to == Path::new(RESOLVER)) {
            container.mounts.extend(fs::canonicalize(RESOLVER).ok().and_then(|real| resolver(real, &self.root)));
        }
        for (from, to) in network.files {
            container.mounts.push(Mount::bind(from, to, Access::ReadOnly));
        }

        container.mounts.extend(volume_mounts(volumes)?);
        // What the agent keeps beside the task is not the task's.
        container.masked_paths.push("/private".into());
        let (all, ambient) = self.capabilities(config, user.uid)?;
        container.capabilities = all;
        container.ambient = ambient;
        let is_own = config.is_true("dynamic_user");
        container.user = ContainerUser { uid: user.uid, gid: user.gid, groups: user.groups, is_own };
        container.search = vec!["/local".into(), "/".into()];
        container.pivot = self.pivot;
        // Root in a container of the same job may have left a set-user-id program in a volume or in a sticky `/local`.
        if user.uid != 0 || config.is_true("no_new_privileges") {
            container.new_privileges = NewPrivileges::Deny;
        }
        if config.text("seccomp") == "default" {
            container.seccomp = Seccomp::Default;
        }
        let Program { file, arguments } = program;
        let file = PathBuf::from(login.interpolate(&file.to_string_lossy()));
        nomadd_supervisor::program::make_executable(&file, &task_directory);
        let arguments = arguments.iter().map(|argument| OsString::from(login.interpolate(argument)));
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
            network: None,
            state_directory,
            kill_signal,
            kill_timeout,
        })
    }

    /// Checks what nothing of the host is needed for, but what the agent allows.
    fn check(&self, config: &Reader<'_>) -> Result<ResourceOptions, ConfigError> {
        let wanted = check(config)?;
        if let Some((key, what)) = wanted.cpu_priority_key()
            && !self.allowed.contains("CAP_SYS_NICE")
        {
            let driver = self.driver;
            let reason =
                format!("{what}, but the agent's allow_caps of driver {driver:?} does not include CAP_SYS_NICE");
            return Err(config.error(key, &reason));
        }
        Ok(wanted)
    }

    /// What a task can ever do, and what one that is not root has from the start: low ports, and what it asks for by name.
    fn capabilities(
        &self,
        config: &Reader<'_>,
        uid: u32,
    ) -> Result<(BTreeSet<String>, BTreeSet<String>), PrepareError> {
        let (mut added, dropped) = (named_capabilities(config, "cap_add")?, named_capabilities(config, "cap_drop")?);
        let mut allowed = self.allowed.clone();
        allowed.retain(|name| uid == 0 || !self.root_only.contains(name));
        if config.texts("cap_add").iter().any(|name| is_all(name)) {
            added = allowed.clone();
        }
        let missing: Vec<_> = added.difference(&allowed).copied().collect();
        if !missing.is_empty() {
            let (names, driver) = (missing.join(", "), self.driver);
            let reason =
                format!("requests {names}, which the agent's allow_caps of driver {driver:?} does not include");
            return Err(config.error("cap_add", &reason).into());
        }
        let default_value = DEFAULT_CAPABILITIES.into_iter().filter(|name| self.allowed.contains(name));
        let mut all: BTreeSet<&str> = default_value.filter(|name| !dropped.contains(name)).collect();
        all.extend(&added);
        let from_start = |name: &&str| *name == "CAP_NET_BIND_SERVICE" || added.contains(name);
        let ambient = all.iter().copied().filter(from_start).map(str::to_owned).collect();
        Ok((all.into_iter().map(str::to_owned).collect(), ambient))
    }
}

/// The host's resolver file, where a root does not show it: it may be a link to a folder that is not in there.
fn resolver(real: PathBuf, root: &[(PathBuf, PathBuf)]) -> Option<Mount> {
    let is_shown = root.iter().any(|(from, to)| from == to && real.starts_with(from));
    (!is_shown).then(|| Mount::bind(real, RESOLVER, Access::ReadOnly))
}

/// The mounts of a task's volumes in a container.
pub(crate) fn volume_mounts(volumes: Vec<TaskVolume>) -> Result<Vec<Mount>, PrepareError> {
    let mount = |volume: TaskVolume| {
        let TaskVolume { name, source, destination, access, propagation } = volume;
        // As Nomad: a relative one is below the root.
        let target = Path::new("/").join(&destination);
        if !is_normal_absolute(&target) {
            let reason = "is not a path below the task's root".to_owned();
            return Err(PrepareError::Volume { name, destination, reason });
        }
        Ok(Mount { propagation, ..Mount::bind(source, target, access) })
    };
    let mut mounts = volumes.into_iter().map(mount).collect::<Result<Vec<_>, _>>()?;
    outermost_first(&mut mounts);
    Ok(mounts)
}

/// Puts each mount before those below it, which it would hide.
pub(crate) fn outermost_first(mounts: &mut [Mount]) {
    mounts.sort_by_key(|mount| mount.target.components().count());
}

/// A namespace mode in the supervisor's form.
pub(crate) fn share(mode: Mode) -> Share {
    match mode {
        Mode::Private => Share::Own,
        Mode::Host => Share::Host,
    }
}

fn is_all(name: &str) -> bool {
    name.eq_ignore_ascii_case("all")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_path_is_a_place_below_the_root_and_nothing_else() {
        let injected = "/x\0rw\0private\0\0bind\0/etc\0below";
        for (path, expected) in [("/a/b", true), ("/", false), ("a", false), ("/a/../b", false), (injected, false)] {
            assert_eq!(is_normal_absolute(Path::new(path)), expected, "{path:?}");
        }
    }

    #[test]
    fn a_resolver_file_that_the_root_does_not_show_is_bound() {
        let root = DEFAULT_ROOT.map(|path| (PathBuf::from(path), PathBuf::from(path)));
        for shown in ["/etc/resolv.conf", "/run/systemd/resolve/stub-resolv.conf"] {
            assert_eq!(resolver(shown.into(), &root), None);
        }
        let mount = resolver("/run/netconfig/resolv.conf".into(), &root).unwrap();
        assert_eq!(mount, Mount::bind("/run/netconfig/resolv.conf", "/etc/resolv.conf", Access::ReadOnly));
    }
}
