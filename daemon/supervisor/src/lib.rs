//! Runs and monitors task processes: the executor (one monitor process per task), cgroups, signals, exit status,
//! resource usage, adoption after an agent restart, and exec sessions. Containers are created by a helper program, the
//! launcher.
//!
//! The crate knows nothing about jobs or drivers. It takes a `ProcessSpec`, built by `driver` and passed by `client`,
//! and returns a `Handle`. `direct` manages cgroups itself, and `systemd` runs tasks as units.

pub mod cgroup;
pub mod choose;
mod connection;
pub mod container;
pub mod direct;
mod disk;
pub mod exec;
mod executor_manager;
mod handle;
pub mod journal;
mod locate;
pub mod logs;
pub mod process;
pub mod program;
pub mod signals;
pub mod spec;
pub mod start;
mod sys;
pub mod systemd;
pub mod usage;
pub mod users;

pub use cgroup::{Controller, EnforcedLimits};
pub use choose::{ChooseError, SupervisorKind, choose};
pub use container::ContainerSpec;
pub use direct::{DirectSupervisor, JournalMode, SupervisorConfig};
pub use disk::disk_for_path;
pub use exec::{ExecError, ExecRequest, ExecSession, TerminalSize};
pub use locate::{find_executor as executor_program, find_launcher as launcher_program};
pub use process::{
    AdoptError, AdoptOutcome, ExitStatus, Handle, LossReason, Process, SignalError, Supervisor, TaskWarnings,
};
pub use spec::{
    CgroupOverride, DiskLimit, DiskLimitKind, Limits, LogSpec, ProcessSpec, Rlimit, TaskHandleId, TaskLabels,
};
pub use start::StartError;
pub use sys::{effective_uid, has_mount_api, landlock_version, raise_nofile_limit};
pub use systemd::{Systemd, SystemdError};
pub use usage::{StatsError, Usage};
