//! The reports of the executor (the per-task monitor process) on its task: started, failed to start, and exited. Each
//! is a `KeyValueRecord`, a list of `key value` lines. The same records go to the agent's socket and to files in the
//! executor's state directory, so a restarted agent can read those it missed.

use std::path::PathBuf;

use crate::logs::LogLoss;
use crate::record::{KeyValueRecord, RecordError};
use crate::spec::Cgroup;

/// The `started` record, which is also the content of the state file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartReport {
    /// The task's process id.
    pub pid: i32,
    /// The process's start time in clock ticks since boot, which detects PID reuse.
    pub start_ticks: u64,
    /// When it started, in nanoseconds since 1970.
    pub started_at: i64,
    /// The executor's process id.
    pub executor_pid: i32,
    /// When the executor started, in clock ticks since boot.
    pub executor_start_ticks: u64,
    /// The boot ID for which these process IDs are valid.
    pub boot_id: String,
    /// The task's cgroups, without settings.
    pub cgroups: Vec<Cgroup>,
}

/// Which step of a start failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartStage {
    /// The specification could not be read.
    Spec,
    /// The state directory could not be used.
    State,
    /// A cgroup could not be created, configured or joined.
    Cgroup,
    /// A log file could not be opened.
    Log,
    /// The user or groups could not be set.
    User,
    /// A resource limit could not be set.
    Rlimit,
    /// The working directory could not be entered.
    WorkingDirectory,
    /// The controlling terminal could not be set.
    Terminal,
    /// The program could not be executed.
    Exec,
    /// The process could not be created, for lack of processes or memory.
    Fork,
    /// The container or the process's mounts could not be set up.
    Container,
    /// The container has no such program.
    ProgramLookup,
    /// The network namespace could not be joined.
    Network,
    /// The launcher (the helper program that creates a container) could not be started, or died.
    Launcher,
    /// libcontainer rejected the container or failed to create it.
    ContainerRuntime,
}

const STAGES: [(StartStage, &str); 15] = [
    (StartStage::Spec, "spec"),
    (StartStage::State, "state"),
    (StartStage::Cgroup, "cgroup"),
    (StartStage::Log, "log"),
    (StartStage::User, "user"),
    (StartStage::Rlimit, "rlimit"),
    (StartStage::WorkingDirectory, "working_directory"),
    (StartStage::Terminal, "terminal"),
    (StartStage::Exec, "exec"),
    (StartStage::Fork, "fork"),
    (StartStage::Container, "container"),
    (StartStage::ProgramLookup, "program"),
    (StartStage::Network, "network"),
    (StartStage::Launcher, "launcher"),
    (StartStage::ContainerRuntime, "runtime"),
];

/// The `failed` record: a task or exec session did not start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartFailure {
    /// The step that failed.
    pub stage: StartStage,
    /// The errno, or 0 if there is none.
    pub errno: i32,
    /// The affected path, or a description.
    pub context: String,
}

/// The `exited` record, which is also the content of the exit file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExitReport {
    /// The exit code; 0 if a signal terminated it.
    pub exit_code: i32,
    /// The signal that terminated it, or 0.
    pub signal: i32,
    /// The number of its processes killed by the OOM killer.
    pub oom_kills: u64,
    /// When it exited, in nanoseconds since 1970.
    pub finished_at: i64,
    /// The peak memory use in bytes, or 0 if unknown.
    pub memory_peak: u64,
    /// The CPU time of all its processes, in nanoseconds.
    pub cpu_ns: u64,
    /// Bytes of output that could not be written to the log files.
    pub log_bytes_lost: u64,
    /// Lines of output that could not be written to the log files.
    pub log_lines_lost: u64,
    /// Whether it was killed because a stop timed out.
    pub timed_out: bool,
    /// An error during cleanup, such as processes that the executor may not kill.
    pub error: Option<String>,
}

impl StartReport {
    /// The record of kind `started`.
    pub fn to_record(&self) -> KeyValueRecord {
        let Self { pid, start_ticks, started_at, executor_pid, executor_start_ticks, boot_id, cgroups } = self;
        let mut record = KeyValueRecord::new("started");
        record.push("pid", pid);
        record.push("start_ticks", start_ticks);
        record.push("started_at", started_at);
        record.push("executor_pid", executor_pid);
        record.push("executor_ticks", executor_start_ticks);
        record.push("boot_id", boot_id);
        for Cgroup { directory, owner, settings: _ } in cgroups {
            Cgroup { directory: directory.clone(), owner: *owner, settings: Vec::new() }.push_to(&mut record);
        }
        record
    }

    /// Reads a record of kind `started`.
    pub fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        record.check_version()?;
        Ok(Self {
            pid: record.require("pid")?,
            start_ticks: record.require("start_ticks")?,
            started_at: record.require("started_at")?,
            executor_pid: record.require("executor_pid")?,
            executor_start_ticks: record.require("executor_ticks")?,
            boot_id: record.require("boot_id")?,
            cgroups: Cgroup::list_from_record(record)?,
        })
    }
}

impl StartFailure {
    /// Creates a failure from an I/O error.
    pub fn from_io(stage: StartStage, error: &std::io::Error, context: impl ToString) -> Self {
        Self { stage, errno: error.raw_os_error().unwrap_or(0), context: context.to_string() }
    }

    /// Converts the error of a step in setting up a container; the argument completes the message "cannot …".
    pub fn in_container_step(action: impl ToString) -> impl FnOnce(std::io::Error) -> Self {
        let action = action.to_string();
        move |error| Self::from_io(StartStage::Container, &error, action)
    }

    /// Creates a failure without an errno.
    pub fn from_message(stage: StartStage, text: impl ToString) -> Self {
        Self { stage, errno: 0, context: text.to_string() }
    }

    /// Creates a failure from an I/O error on a path.
    pub fn from_io_at_path(stage: StartStage, error: &std::io::Error, path: impl Into<PathBuf>) -> Self {
        Self::from_io(stage, error, path.into().display())
    }

    /// The record of kind `failed`.
    pub fn to_record(&self) -> KeyValueRecord {
        let Self { stage, errno, context } = self;
        let mut record = KeyValueRecord::new("failed");
        let stage = STAGES.iter().find(|(candidate, _)| candidate == stage).map_or("spec", |(_, name)| name);
        record.push("stage", stage);
        record.push("errno", errno);
        record.push("what", context);
        record
    }

    /// Reads a record of kind `failed`.
    pub fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        let name: String = record.require("stage")?;
        let stage = STAGES.iter().find(|(_, candidate)| *candidate == name).map(|(stage, _)| *stage);
        Ok(Self {
            stage: stage.ok_or(RecordError::Invalid("stage", name))?,
            errno: record.get("errno")?.unwrap_or(0),
            context: record.get_text("what").unwrap_or_default(),
        })
    }
}

impl ExitReport {
    /// The record of kind `exited`.
    pub fn to_record(&self) -> KeyValueRecord {
        let Self {
            exit_code,
            signal,
            oom_kills,
            finished_at,
            memory_peak,
            cpu_ns,
            log_bytes_lost,
            log_lines_lost,
            timed_out,
            error,
        } = self;
        let mut record = KeyValueRecord::new("exited");
        record.push("exit_code", exit_code);
        record.push("signal", signal);
        record.push("oom_kills", oom_kills);
        record.push("finished_at", finished_at);
        record.push("memory_peak", memory_peak);
        record.push("cpu_ns", cpu_ns);
        record.push("log_bytes_lost", log_bytes_lost);
        record.push_if_some("log_lines_lost", (*log_lines_lost > 0).then_some(log_lines_lost));
        record.push_if_some("timed_out", timed_out.then_some(true));
        record.push_if_some("error", error.as_ref());
        record
    }

    /// Reads a record of kind `exited`.
    pub fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        record.check_version()?;
        Ok(Self {
            exit_code: record.require("exit_code")?,
            signal: record.require("signal")?,
            oom_kills: record.get("oom_kills")?.unwrap_or(0),
            finished_at: record.require("finished_at")?,
            memory_peak: record.get("memory_peak")?.unwrap_or(0),
            cpu_ns: record.get("cpu_ns")?.unwrap_or(0),
            log_bytes_lost: record.get("log_bytes_lost")?.unwrap_or(0),
            log_lines_lost: record.get("log_lines_lost")?.unwrap_or(0),
            timed_out: record.get("timed_out")?.unwrap_or(false),
            error: record.get_text("error"),
        })
    }
}

/// The kind of the empty notification that the main process has exited but other processes survive SIGKILL.
pub const STUCK_PROCESSES: &str = "remains";

/// The kind of the empty notification, sent once, that the task has hit its process limit.
pub const PIDS_EXHAUSTED: &str = "crowded";

/// Builds the `lost` notification with the total output lost since the task started.
pub fn log_loss_to_record(loss: LogLoss) -> KeyValueRecord {
    let LogLoss { lines, bytes } = loss;
    let mut record = KeyValueRecord::new("lost");
    record.push("lines", lines);
    record.push("bytes", bytes);
    record
}

/// Reads a record of kind `lost`.
pub fn log_loss_from_record(record: &KeyValueRecord) -> Result<LogLoss, RecordError> {
    Ok(LogLoss { lines: record.require("lines")?, bytes: record.require("bytes")? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::CgroupOwner;

    #[test]
    fn reports_round_trip() {
        let cgroup = Cgroup { directory: "/c".into(), owner: CgroupOwner::Shared, settings: vec![] };
        let started = StartReport {
            pid: 3,
            start_ticks: 4,
            started_at: 5,
            executor_pid: 6,
            executor_start_ticks: 7,
            boot_id: "boot".into(),
            cgroups: vec![cgroup],
        };
        assert_eq!(StartReport::from_record(&started.to_record()), Ok(started));
        for (stage, _) in STAGES {
            let failure = StartFailure { stage, errno: 2, context: "/x\ny".into() };
            assert_eq!(StartFailure::from_record(&failure.to_record()), Ok(failure));
        }
        let loss = LogLoss { lines: 3, bytes: 50 };
        assert_eq!(log_loss_from_record(&log_loss_to_record(loss)), Ok(loss));
        let exited = ExitReport {
            exit_code: 1,
            signal: 9,
            log_lines_lost: 3,
            timed_out: true,
            error: Some("e".into()),
            ..ExitReport::default()
        };
        assert_eq!(ExitReport::from_record(&exited.to_record()), Ok(exited));
    }

    #[test]
    fn ignores_unknown_keys_from_a_later_release() {
        let mut record = ExitReport { exit_code: 7, ..ExitReport::default() }.to_record();
        record.push("invented_later", "x");
        assert_eq!(ExitReport::from_record(&record).map(|exited| exited.exit_code), Ok(7));
    }
}
