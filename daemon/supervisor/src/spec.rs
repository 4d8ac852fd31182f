//! The specification of a task's process, limits and logs, as a driver builds it. It uses Nomad's units, and user and
//! program names are not yet resolved.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::container::{ContainerSpec, Mount};

/// Identifies a task within an allocation, and names its cgroup.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskHandleId {
    /// The allocation's id, as its text.
    pub allocation: String,
    /// The task's name.
    pub task: String,
}

impl TaskHandleId {
    /// Creates the ID from an allocation ID and a task name.
    pub fn new(allocation: impl Into<String>, task: impl Into<String>) -> Self {
        Self { allocation: allocation.into(), task: task.into() }
    }

    /// Returns the cgroup name `<allocation>.<task>`, escaped and shortened to a valid directory name. Different IDs
    /// get different names.
    pub fn cgroup_name(&self) -> String {
        const MAX_BYTES: usize = 200;
        let mut name = String::with_capacity(self.allocation.len() + self.task.len() + 1);
        for (part, separator) in [(&self.allocation, "."), (&self.task, "")] {
            for byte in part.bytes() {
                match byte {
                    b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => name.push(char::from(byte)),
                    byte => name.push_str(&format!("%{byte:02x}")),
                }
            }
            name.push_str(separator);
        }
        if name.len() <= MAX_BYTES {
            return name;
        }
        // FNV-1a is stable across releases, unlike the standard library's hasher.
        let hash = name
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
        format!("{}%{hash:016x}", &name[..MAX_BYTES - 17])
    }
}

impl fmt::Display for TaskHandleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.allocation, self.task)
    }
}

/// A task's names in the cluster, used in unit names and journal fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskLabels {
    /// The job's namespace.
    pub namespace: String,
    /// The job's id.
    pub job: String,
    /// The task group.
    pub group: String,
    /// The node's id.
    pub node_id: String,
    /// The task's restart count.
    pub restart_count: u64,
}

impl TaskLabels {
    /// The fields that the journal stores with every line of the task.
    pub fn journal_fields(&self, id: &TaskHandleId) -> Vec<Vec<u8>> {
        let Self { namespace, job, group, node_id, restart_count: _ } = self;
        let fields = [
            ("NOMAD_NAMESPACE", namespace),
            ("NOMAD_JOB_ID", job),
            ("NOMAD_GROUP", group),
            ("NOMAD_TASK", &id.task),
            ("NOMAD_ALLOC_ID", &id.allocation),
            ("NOMAD_NODE_ID", node_id),
        ];
        fields.iter().map(|(name, value)| format!("{name}={}", to_single_line(value)).into_bytes()).collect()
    }
}

/// Removes characters that would end a line in a unit file or the journal protocol.
pub(crate) fn to_single_line(text: &str) -> String {
    text.chars().map(|character| if character.is_control() { ' ' } else { character }).collect()
}

/// A process to run.
#[derive(Clone, PartialEq, Eq)]
pub struct ProcessSpec {
    /// The task that owns the process.
    pub id: TaskHandleId,
    /// The task's names in the cluster.
    pub labels: TaskLabels,
    /// The file to execute: an absolute path or, in a container, a name that is looked up inside it.
    pub program: PathBuf,
    /// The argument list, the program's name first.
    pub argv: Vec<OsString>,
    /// The whole environment; nothing is inherited from the agent.
    pub env: BTreeMap<String, String>,
    /// A user name or ID with an optional `:group`, or `None` for the agent's user. A container specifies its own user.
    pub user: Option<String>,
    /// The working directory.
    pub working_directory: PathBuf,
    /// The container, if any. The program and working directory are then paths inside it.
    pub container: Option<Box<ContainerSpec>>,
    /// Private mounts at host paths, for a task without a container.
    pub mounts: Vec<Mount>,
    /// Its log files.
    pub log: LogSpec,
    /// The resource limits.
    pub limits: Limits,
    /// Cgroups that the job names itself instead of the task's own.
    pub cgroup_override: Option<CgroupOverride>,
    /// The `oom_score_adj`, -1000 … 1000.
    pub oom_score_adj: i32,
    /// Kernel resource limits.
    pub rlimits: Vec<Rlimit>,
    /// The file creation mask.
    pub umask: u32,
    /// The network namespace for a task without a container, or `None` for the host's.
    pub network_namespace: Option<PathBuf>,
    /// The directory of the task's executor (its monitor process), created with mode 0700; no two running tasks share
    /// one.
    pub state_directory: PathBuf,
    /// The signal number for a stop without the agent, as at host shutdown.
    pub kill_signal: i32,
    /// The kill timeout of a stop without the agent.
    pub kill_timeout: Duration,
}

/// Omits the environment and arguments, which may hold secrets.
impl fmt::Debug for ProcessSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProcessSpec")
            .field("id", &self.id)
            .field("program", &self.program)
            .field("user", &self.user)
            .field("working_directory", &self.working_directory)
            .field("container", &self.container)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

/// Where output goes and how its files rotate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSpec {
    /// The directory, `<alloc dir>/alloc/logs`.
    pub directory: PathBuf,
    /// The task's name, the first part of the files' names.
    pub task: String,
    /// How many files are kept for each of stdout and stderr.
    pub max_files: u64,
    /// The length of a full file in bytes.
    pub max_file_size_bytes: u64,
    /// Whether output is discarded instead.
    pub disabled: bool,
}

/// The combined resource limits of a process and its descendants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limits {
    /// Memory in bytes; the hard limit unless `memory_max_bytes` is more.
    pub memory_bytes: Option<u64>,
    /// The hard limit in bytes with memory oversubscription. `Some(0)` means unlimited.
    pub memory_max_bytes: Option<u64>,
    /// The task's CPU share under contention, in MHz.
    pub cpu_shares: u64,
    /// The combined CPU share of all tasks in the allocation.
    pub allocation_cpu_shares: u64,
    /// The allowed CPUs as a list such as `0-2,7`, or `None` for all.
    pub cores: Option<String>,
    /// The maximum number of processes and threads.
    pub pids: Option<u64>,
    /// The MHz of one core on this host, or 0 if unknown. It converts a share into a quota.
    pub core_mhz: u64,
    /// The CPU quota in microseconds per second; 1,500,000 is one and a half cores.
    pub cpu_quota: Option<u64>,
    /// The quota period in microseconds, 1000 … 1,000,000. `None` is the kernel's default of 100 ms.
    pub cpu_period: Option<u64>,
    /// The niceness within the task's own share, -20 … 19.
    pub nice: i32,
    /// The I/O weight under contention, 1 … 10,000. The default is 100.
    pub io_weight: Option<u64>,
    /// Rate limits on individual disks.
    pub io: Vec<DiskLimit>,
}

/// A task's rate limit on one disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskLimit {
    /// The device, or a path on one of its file systems, as written in the job.
    pub path: PathBuf,
    /// The disk's number: major, minor.
    pub disk: (u32, u32),
    /// The limited quantity.
    pub kind: DiskLimitKind,
    /// Bytes or operations a second.
    pub max: u64,
}

/// The quantity that a disk limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskLimitKind {
    /// Bytes read.
    ReadBytes,
    /// Bytes written.
    WriteBytes,
    /// Read operations.
    ReadOps,
    /// Write operations.
    WriteOps,
}

impl Limits {
    /// Returns the CPU quota that corresponds to the task's share, in microseconds per second, if the core speed is
    /// known.
    pub fn quota_from_shares(&self) -> Option<u64> {
        let microseconds = self.cpu_shares.checked_mul(1_000_000)?.checked_div(self.core_mhz)?;
        (microseconds > 0).then_some(microseconds)
    }

    /// Returns the hard memory limit in bytes.
    pub fn hard_memory_limit(&self) -> Option<u64> {
        match self.memory_max_bytes {
            Some(0) => None,
            Some(max) => Some(max.max(self.memory_bytes.unwrap_or(0))),
            None => self.memory_bytes,
        }
    }
}

/// Cgroups managed by the operator. The task joins them, and they are neither configured nor removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CgroupOverride {
    /// A cgroup of the version 2 hierarchy, below its root.
    V2(String),
    /// Cgroups of version 1 hierarchies, by controller.
    V1(BTreeMap<String, String>),
}

/// One kernel resource limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rlimit {
    /// The kernel's number, `RLIMIT_*`.
    pub resource: u32,
    /// The soft limit.
    pub soft: u64,
    /// The hard limit.
    pub hard: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_names_are_safe_and_distinct() {
        let name = |task: &str| TaskHandleId::new("a-1", task).cgroup_name();
        assert_eq!(name("web"), "a-1.web");
        assert_eq!(name("../x y"), "a-1.%2e%2e%2fx%20y");
        assert_ne!(name("a.b"), TaskHandleId::new("a-1.a", "b").cgroup_name());
        let (long, longer) = (name(&"x".repeat(300)), name(&"x".repeat(301)));
        assert!(long.len() <= 200 && long != longer);
    }

    #[test]
    fn hard_memory_limit_is_the_larger_value_and_zero_means_unlimited() {
        let limits = |memory_bytes, memory_max_bytes| Limits { memory_bytes, memory_max_bytes, ..Limits::default() };
        assert_eq!(limits(Some(5), None).hard_memory_limit(), Some(5));
        assert_eq!(limits(Some(5), Some(9)).hard_memory_limit(), Some(9));
        assert_eq!(limits(Some(5), Some(3)).hard_memory_limit(), Some(5));
        assert_eq!(limits(Some(5), Some(0)).hard_memory_limit(), None);
    }

    #[test]
    fn shares_convert_to_a_quota_if_the_core_speed_is_known() {
        let quota = |cpu_shares, core_mhz| Limits { cpu_shares, core_mhz, ..Limits::default() }.quota_from_shares();
        assert_eq!([quota(500, 2000), quota(3000, 2000)], [Some(250_000), Some(1_500_000)]);
        assert_eq!([quota(500, 0), quota(0, 2000)], [None, None]);
    }
}
