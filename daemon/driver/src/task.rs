//! The input that the client gives a driver for one task. All values are interpolated, and all paths are host paths.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use nomadd_supervisor::container::{Access, Propagation};
use nomadd_supervisor::{Limits, LogSpec, TaskHandleId, TaskLabels};
use serde_json::Value;

/// A task to prepare.
#[derive(Debug, Clone)]
pub struct TaskContext {
    /// The allocation and task.
    pub id: TaskHandleId,
    /// The job, group and node that the task belongs to.
    pub labels: TaskLabels,
    /// The task's `config` block.
    pub config: Value,
    /// The whole environment.
    pub env: BTreeMap<String, String>,
    /// The task's `user`.
    pub user: Option<String>,
    /// The task's directory, `<alloc dir>/<task>`.
    pub task_directory: PathBuf,
    /// The directory that the allocation's tasks share, `<alloc dir>/alloc`.
    pub shared_directory: PathBuf,
    /// The volume mounts.
    pub volumes: Vec<TaskVolume>,
    /// The manifest digest of the pulled image.
    pub image: Option<nomadd_oci::Digest>,
    /// The allocation's network; the default value means host networking.
    pub network: TaskNetwork,
    /// The resource limits.
    pub limits: Limits,
    /// The log file settings.
    pub log: LogSpec,
    /// The directory in which the task's monitor process keeps its files for this run.
    pub state_directory: PathBuf,
    /// The task's `kill_signal`, by number.
    pub kill_signal: i32,
    /// Where `kill_signal` comes from.
    pub kill_signal_origin: KillSignalOrigin,
    /// The task's `kill_timeout`.
    pub kill_timeout: Duration,
}

/// The origin of a task's kill signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillSignalOrigin {
    /// The job sets it.
    Job,
    /// It is the driver's default, which an image's `STOPSIGNAL` overrides.
    Driver,
}

/// A host directory that is mounted into a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskVolume {
    /// The volume's name in the job.
    pub name: String,
    /// The host path, from the operator's configuration.
    pub source: PathBuf,
    /// The mount point, as the job wrote it.
    pub destination: PathBuf,
    /// Whether the task may write.
    pub access: Access,
    /// The mount propagation.
    pub propagation: Propagation,
}

/// The network of an allocation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskNetwork {
    /// The network namespace file, such as `/run/netns/x`; `None` means the host's.
    pub namespace: Option<PathBuf>,
    /// The allocation's address in that namespace, or an empty string.
    pub address: String,
    /// The hostname in that namespace.
    pub hostname: Option<String>,
    /// Files to bind into the task's root, such as `/etc/hosts`, as (host path, path in the task).
    pub files: Vec<(PathBuf, PathBuf)>,
}
