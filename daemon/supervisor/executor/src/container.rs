//! The specification of a container: root, mounts, namespaces, user and privileges. It is plain data with all names
//! resolved; a task driver builds it, and the launcher (the helper program that creates containers) applies it.
//!
//! All paths are absolute. Sources are host paths. Targets, the program and the working directory are resolved inside
//! the root, and symlinks cannot escape it.

mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A container for one process and its descendants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerSpec {
    /// The host's directory that becomes `/`.
    pub root: PathBuf,
    /// Whether `/` is writable. Mounts below it have their own setting.
    pub root_access: Access,
    /// The mounts, in order. Missing mount points are created.
    pub mounts: Vec<Mount>,
    /// The namespaces, private or shared.
    pub namespaces: Namespaces,
    /// The hostname, which requires a private UTS namespace.
    pub hostname: Option<String>,
    /// The user that runs the process.
    pub user: ContainerUser,
    /// The capability bounding set, by names such as `CAP_CHOWN`. Root starts with all of them.
    pub capabilities: BTreeSet<String>,
    /// The capabilities that a non-root user starts with.
    pub ambient_capabilities: BTreeSet<String>,
    /// Whether set-user-ID programs can gain privileges.
    pub new_privileges: NewPrivileges,
    /// The seccomp filter.
    pub seccomp: Seccomp,
    /// Paths to hide; missing ones are skipped. Below `/sys`, `NAME*/` matches each numbered directory.
    pub masked_paths: Vec<PathBuf>,
    /// Paths to make read-only; missing ones are skipped.
    pub readonly_paths: Vec<PathBuf>,
    /// Namespaced sysctls such as `net.core.somaxconn`, with their values.
    pub sysctl: BTreeMap<String, String>,
    /// How `/dev` is populated.
    pub dev: DevSetup,
    /// Host devices to add to the standard ones.
    pub devices: Vec<Device>,
    /// The size of `/dev/shm` in bytes, unless the IPC namespace is the host's.
    pub shm_size: u64,
    /// Whether access to the host's devices is unrestricted.
    pub privileged: PrivilegeMode,
    /// Which process is PID 1.
    pub init: Init,
    /// The setup of the standard streams.
    pub streams: StdioMode,
    /// Directories searched for the program before `PATH`, even if its name contains slashes.
    pub search_dirs: Vec<PathBuf>,
    /// How the container switches to its root.
    pub root_switch: RootSwitch,
    /// The AppArmor profile of its processes, which must be loaded; `None` leaves them unconfined.
    pub apparmor: Option<String>,
}

/// Write access to a mount.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Access {
    /// Writable.
    #[default]
    ReadWrite,
    /// Read-only.
    ReadOnly,
}

/// One mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The mount point inside the root.
    pub target: PathBuf,
    /// The source of the mount.
    pub source: ContainerMountSource,
    /// Write access. Read-only applies to submounts too.
    pub access: Access,
    /// The propagation of later mounts to and from the host.
    pub propagation: Propagation,
    /// The `nosuid` and `noexec` flags.
    pub flags: MountFlags,
}

/// The source of a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerMountSource {
    /// A host directory or file. Symlinks are followed, so the path must come from the operator.
    Bind {
        /// The host's path.
        path: PathBuf,
        /// Whether submounts are included.
        recursion: Recursion,
    },
    /// A path below a host directory that a job can write to. Symlinks in it are rejected.
    BindBeneath {
        /// The host's directory.
        directory: PathBuf,
        /// The path relative to that directory.
        path: PathBuf,
    },
    /// An empty tmpfs.
    Tmpfs {
        /// The size limit in bytes.
        size: Option<u64>,
        /// The mode of its root.
        mode: u32,
        /// The owner of its root.
        uid: u32,
        /// The group of its root.
        gid: u32,
    },
    /// The procfs of the container's PID namespace.
    Proc,
    /// The sysfs of the container's network namespace.
    Sysfs,
    /// The container's cgroups: one tree for v2, or a directory per hierarchy for v1.
    Cgroup,
}

/// Whether a bind mount includes submounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recursion {
    /// Without submounts.
    NonRecursive,
    /// With submounts.
    Recursive,
}

/// The propagation of later mounts between a mount and its source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Propagation {
    /// No propagation.
    #[default]
    Private,
    /// The host's mounts appear in the task.
    HostToTask,
    /// Mounts propagate in both directions.
    Bidirectional,
}

impl Propagation {
    /// Parses Nomad's `propagation_mode`. An empty string selects the default.
    pub fn from_mode(mode: &str) -> Option<Self> {
        match mode {
            "" | "private" => Some(Self::Private),
            "host-to-task" => Some(Self::HostToTask),
            "bidirectional" => Some(Self::Bidirectional),
            _ => None,
        }
    }
}

/// Mount flags. `nodev` always applies, except in a privileged container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MountFlags {
    /// Set-user-ID bits are ignored.
    pub nosuid: bool,
    /// Files cannot be executed.
    pub noexec: bool,
}

/// A container's namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespaces {
    /// The PID namespace.
    pub pid: NamespaceMode,
    /// The IPC namespace.
    pub ipc: NamespaceMode,
    /// The UTS namespace.
    pub uts: NamespaceMode,
    /// The cgroup namespace.
    pub cgroup: NamespaceMode,
    /// The network namespace.
    pub network: Network,
}

/// The source of one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamespaceMode {
    /// A new namespace.
    Private,
    /// The host's namespace.
    Host,
    /// An existing namespace, given by a path such as `/proc/12/ns/ipc`.
    Path(PathBuf),
}

/// The network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Network {
    /// The host's namespace.
    Host,
    /// A new namespace with only `lo`.
    None,
    /// An existing namespace, given by a path such as `/run/netns/x`.
    Path(PathBuf),
}

/// A numeric user, resolved from the container's own user database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerUser {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Supplementary group ids.
    pub groups: Vec<u32>,
    /// Whether this is a dynamic user: an ID reserved for the task while it runs (see `dynamic_user`).
    pub is_dynamic: bool,
}

/// Whether programs can gain privileges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewPrivileges {
    /// Set-user-ID programs can.
    Allow,
    /// No program can (`no_new_privs`).
    Deny,
}

/// A container's seccomp filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seccomp {
    /// No filter.
    Off,
    /// Allows the system calls of ordinary programs and those that the container's capabilities are for.
    Default,
    /// A custom BPF program.
    Program(Vec<BpfInstruction>),
}

/// One BPF instruction, laid out like the kernel's `struct sock_filter`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BpfInstruction {
    /// The opcode.
    pub code: u16,
    /// The jump offset if the condition is true.
    pub jump_true: u8,
    /// The jump offset if the condition is false.
    pub jump_false: u8,
    /// The operand.
    pub value: u32,
}

/// The setup of a program's standard streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StdioMode {
    /// Standard input is empty, and output goes to the log files.
    #[default]
    Logged,
    /// Like `Logged`, but standard input stays open, so reads block.
    StdinOpen,
    /// A terminal, which is also `/dev/console`. Its output goes to the stdout log.
    Terminal,
}

/// How `/dev` is populated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DevSetup {
    /// `null`, `zero`, `full`, `random`, `urandom`, `tty`, terminals, `shm`, `mqueue` and the configured devices.
    Standard,
    /// `/dev` is left as the root and the mounts provide it.
    Unmanaged,
}

/// A host device. Access to it includes reading, writing and `mknod`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// The host's path.
    pub host_path: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
}

/// Whether a container is privileged, which lets device nodes work on its mounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrivilegeMode {
    /// Only the configured devices work.
    Unprivileged,
    /// All devices work. Capabilities, masked paths and seccomp are set by their own fields.
    Privileged,
}

/// Which process is PID 1 of the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Init {
    /// The task.
    Task,
    /// A minimal init that reaps children and forwards signals.
    Minimal,
}

/// How a container switches to its root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RootSwitch {
    /// `pivot_root`, which detaches the host's root.
    PivotRoot,
    /// `chroot`, which only hides the host's root. For hosts that run from an initial ramdisk.
    Chroot,
}

/// The default capabilities of a container.
pub const DEFAULT_CAPABILITIES: [&str; 13] = [
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];

/// All capabilities by their kernel numbers.
pub const CAPABILITIES: [&str; 41] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
];

/// The kernel paths that are hidden from containers.
pub const MASKED_PATHS: [&str; 13] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/firmware",
    // Power and temperature readings are side channels (GHSA-jq35-85cj-fj4p, GHSA-6fw5-f8r9-fgfm).
    "/sys/devices/virtual/powercap",
    "/sys/devices/system/cpu/cpu*/thermal_throttle",
];

/// The path of a container's terminal.
pub const CONSOLE: &str = "/dev/console";

/// The kernel paths that are read-only in containers.
pub const READONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The default size of `/dev/shm`, in bytes.
pub const DEFAULT_SHM_SIZE: u64 = 64 << 20;

impl Namespaces {
    /// Private namespaces, except for the host's network.
    pub fn private() -> Self {
        Self {
            pid: NamespaceMode::Private,
            ipc: NamespaceMode::Private,
            uts: NamespaceMode::Private,
            cgroup: NamespaceMode::Private,
            network: Network::Host,
        }
    }
}

impl Mount {
    /// Binds a host directory or file, including submounts.
    pub fn bind(path: impl Into<PathBuf>, target: impl Into<PathBuf>, access: Access) -> Self {
        let source = ContainerMountSource::Bind { path: path.into(), recursion: Recursion::Recursive };
        Self {
            target: target.into(),
            source,
            access,
            propagation: Propagation::default(),
            flags: MountFlags::default(),
        }
    }

    /// Binds a path below a host directory that a job can write to. The mount is `nosuid`, because another task that
    /// runs as root could have left set-user-ID programs there.
    pub fn bind_beneath(directory: &Path, path: &Path, target: impl Into<PathBuf>) -> Self {
        let path = path.strip_prefix(directory).unwrap_or(path).to_owned();
        let source = ContainerMountSource::BindBeneath { directory: directory.to_owned(), path };
        let flags = MountFlags { nosuid: true, noexec: false };
        Self { source, flags, ..Self::bind("", target, Access::ReadWrite) }
    }

    /// Mounts a kernel file system.
    pub fn kernel_fs(source: ContainerMountSource, target: impl Into<PathBuf>, access: Access) -> Self {
        let flags = MountFlags { nosuid: true, noexec: true };
        Self { target: target.into(), source, access, propagation: Propagation::default(), flags }
    }
}

impl ContainerSpec {
    /// Returns the default container for a root: private namespaces, the kernel file systems with the standard masks,
    /// default devices and capabilities, user root and no seccomp filter. Drivers adjust it from there.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        let paths = |paths: &[&str]| paths.iter().map(PathBuf::from).collect();
        Self {
            root: root.into(),
            root_access: Access::ReadWrite,
            mounts: vec![
                Mount::kernel_fs(ContainerMountSource::Proc, "/proc", Access::ReadWrite),
                Mount::kernel_fs(ContainerMountSource::Sysfs, "/sys", Access::ReadOnly),
                Mount::kernel_fs(ContainerMountSource::Cgroup, "/sys/fs/cgroup", Access::ReadOnly),
            ],
            namespaces: Namespaces::private(),
            hostname: None,
            user: ContainerUser::default(),
            capabilities: DEFAULT_CAPABILITIES.map(str::to_owned).into(),
            ambient_capabilities: BTreeSet::new(),
            new_privileges: NewPrivileges::Allow,
            seccomp: Seccomp::Off,
            masked_paths: paths(&MASKED_PATHS),
            readonly_paths: paths(&READONLY_PATHS),
            sysctl: BTreeMap::new(),
            dev: DevSetup::Standard,
            devices: Vec::new(),
            shm_size: DEFAULT_SHM_SIZE,
            privileged: PrivilegeMode::Unprivileged,
            init: Init::Task,
            streams: StdioMode::Logged,
            search_dirs: Vec::new(),
            root_switch: RootSwitch::PivotRoot,
            apparmor: None,
        }
    }
}

/// Returns the mounts of `/local`, `/secrets` and `/alloc`, whose sources are all below the allocation directory.
pub fn task_mounts(allocation_dir: &Path, task_dir: &Path, shared_dir: &Path) -> Vec<Mount> {
    vec![
        Mount::bind_beneath(allocation_dir, shared_dir, "/alloc"),
        Mount::bind_beneath(allocation_dir, &task_dir.join("local"), "/local"),
        Mount::bind_beneath(allocation_dir, &task_dir.join("secrets"), "/secrets"),
    ]
}

/// Returns a capability's number. The name is case-insensitive, and `CAP_` is optional.
pub fn capability_number(name: &str) -> Option<u32> {
    let name = capability_name(name)?;
    CAPABILITIES.iter().position(|known| *known == name).map(|index| index as u32)
}

/// Returns a capability's name as the kernel spells it, such as `CAP_CHOWN`. The input is case-insensitive, and `CAP_`
/// is optional.
pub fn capability_name(text: &str) -> Option<&'static str> {
    let upper = text.trim().to_ascii_uppercase();
    let bare = upper.strip_prefix("CAP_").unwrap_or(&upper);
    CAPABILITIES.into_iter().find(|known| known.strip_prefix("CAP_") == Some(bare))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_capability_names_in_any_case_with_optional_prefix() {
        for form in ["CAP_NET_ADMIN", "net_admin", "Net_Admin", "cap_net_admin"] {
            assert_eq!(capability_number(form), Some(12), "{form}");
        }
        assert_eq!(capability_name("all"), None);
        assert!(DEFAULT_CAPABILITIES.iter().all(|name| capability_name(name) == Some(name)));
    }
}
