//! The specifications that the agent sends to an executor (the per-task monitor process) or an exec helper (the process
//! that starts an `alloc exec` command), and their encoding as a `KeyValueRecord`, a list of `key value` lines.
//!
//! All names are already resolved: the program is an absolute path, the user is numeric, and each cgroup is a directory
//! with values to write. The executor makes no decisions about the host.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use crate::container::{ContainerSpec, Mount};
use crate::record::{KeyValueRecord, RecordError};

/// The process of a task or of an `alloc exec` session.
#[derive(Clone, PartialEq, Eq)]
pub struct Command {
    /// The file to execute. In a container it may be a name to look up.
    pub program: PathBuf,
    /// The argument list, the program's name first.
    pub argv: Vec<OsString>,
    /// The whole environment as `NAME=value`; nothing is inherited.
    pub env: Vec<OsString>,
    /// The working directory.
    pub working_directory: PathBuf,
    /// The user, or `None` for the agent's own.
    pub user: Option<Credentials>,
    /// `oom_score_adj` of the process, -1000 … 1000.
    pub oom_score_adj: i32,
    /// The file creation mask.
    pub umask: u32,
    /// Resource limits by kernel number (`RLIMIT_*`): (number, soft, hard).
    pub rlimits: Vec<(u32, u64, u64)>,
    /// The network namespace to join, or `None` for the agent's.
    pub network_namespace: Option<PathBuf>,
    /// The niceness, -20 … 19.
    pub nice: i32,
}

/// A numeric user and its groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Supplementary group ids.
    pub groups: Vec<u32>,
}

/// One cgroup directory of the task, in one hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cgroup {
    /// The directory.
    pub directory: PathBuf,
    /// The cgroup's owner.
    pub owner: CgroupOwner,
    /// The settings to write before the task joins.
    pub settings: Vec<Setting>,
}

/// A cgroup file, its value, and whether the write must succeed.
pub type Setting = (String, String, SettingRequirement);

/// The party that creates and removes a cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupOwner {
    /// The cgroup belongs to the task. The executor kills its processes and removes it.
    Task,
    /// The cgroup is shared. The task only joins it.
    Shared,
    /// systemd manages the cgroup for this task and its executor. The executor writes settings and reads counters.
    Unit,
}

impl CgroupOwner {
    /// The record prefix of each variant.
    const PREFIXES: [(Self, &str); 3] = [(Self::Task, "task "), (Self::Shared, "others "), (Self::Unit, "unit ")];
}

/// The systemd unit whose main process is the executor. Only the executor can find its cgroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitSpec {
    /// The unit's name, the last part of its cgroups' paths.
    pub name: String,
    /// The host's hierarchies. The first is used to find and kill processes.
    pub hierarchies: Vec<UnitHierarchy>,
}

/// One hierarchy that a unit may have a cgroup in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitHierarchy {
    /// Its name in `/proc/self/cgroup`: a controller, `name=systemd`, or empty for cgroup v2.
    pub controller: String,
    /// Where it is mounted.
    pub root: PathBuf,
    /// Files to write in the unit's cgroup, beyond what systemd writes.
    pub settings: Vec<Setting>,
}

/// Whether a setting may fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingRequirement {
    /// The task fails to start if the write fails.
    Required,
    /// A failure is ignored, since the kernel may lack the file.
    Optional,
}

/// The settings of the task's log files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFiles {
    /// The directory of the files.
    pub directory: PathBuf,
    /// The task name, which prefixes the file names.
    pub task: String,
    /// How many files of a stream are kept.
    pub max_files: u64,
    /// The length of a full file in bytes.
    pub max_file_size: u64,
}

/// The settings for copying output to the systemd journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalSpec {
    /// The journal's socket.
    pub socket: PathBuf,
    /// The task's `SYSLOG_IDENTIFIER`.
    pub identifier: String,
    /// Additional `NAME=value` fields without newlines. The journal adds the unit's fields itself.
    pub fields: Vec<Vec<u8>>,
}

impl JournalSpec {
    fn push_to(&self, record: &mut KeyValueRecord) {
        let Self { socket, identifier, fields } = self;
        record.push_bytes("journal", socket.as_os_str().as_bytes());
        record.push("journal_identifier", identifier);
        for field in fields {
            record.push_bytes("journal_field", field);
        }
    }

    fn from_record(record: &KeyValueRecord) -> Result<Option<Self>, RecordError> {
        let Some(socket) = record.get_bytes("journal") else { return Ok(None) };
        Ok(Some(Self {
            socket: PathBuf::from(os_string(socket)),
            identifier: record.require("journal_identifier")?,
            fields: record.get_all("journal_field").map(<[u8]>::to_vec).collect(),
        }))
    }
}

/// The party that creates a task's own cgroups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupCreator {
    /// The agent has created them and written their limits.
    Agent,
    /// The executor creates and configures them. An agent of release 0.1 requests this while its package is being
    /// upgraded.
    Executor,
}

/// Everything an executor needs.
#[derive(Clone, PartialEq, Eq)]
pub struct TaskSpec {
    /// Where the executor keeps its socket and files.
    pub state_directory: PathBuf,
    /// The process.
    pub command: Command,
    /// The container that it runs in.
    pub container: Option<Box<ContainerSpec>>,
    /// Private mounts of a task without a container.
    pub mounts: Vec<Mount>,
    /// The cgroups it joins.
    pub cgroups: Vec<Cgroup>,
    /// The creator of the task's own cgroups.
    pub cgroup_creator: CgroupCreator,
    /// The unit that holds it, if systemd started the executor.
    pub unit: Option<UnitSpec>,
    /// Its log files; `None` discards its output.
    pub logs: Option<LogFiles>,
    /// The journal that gets a copy of what goes to the log files.
    pub journal: Option<JournalSpec>,
    /// The stop signal to use when the executor itself receives SIGTERM.
    pub kill_signal: i32,
    /// The kill timeout of such a stop, in milliseconds.
    pub kill_timeout_ms: u64,
    /// The host's boot ID. Process IDs from another boot are invalid.
    pub boot_id: String,
}

/// Everything an exec helper needs; its standard streams are given as descriptors.
#[derive(Clone, PartialEq, Eq)]
pub struct ExecSpec {
    /// The process.
    pub command: Command,
    /// The task whose namespaces to join, or `None` if the task uses the host's.
    pub target: Option<ExecTarget>,
    /// The cgroup directories of the task to join.
    pub cgroups: Vec<PathBuf>,
    /// Whether standard input is a terminal that becomes the controlling one.
    pub terminal: Terminal,
}

/// A task that has namespaces of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecTarget {
    /// Its main process.
    pub pid: i32,
    /// The process's start time, in clock ticks since boot.
    pub start_ticks: u64,
    /// The task's container, or `None` if it only has private mounts.
    pub container: Option<Box<ContainerSpec>>,
}

/// Whether an exec session has a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Terminal {
    /// Three pipes.
    None,
    /// One pseudo-terminal.
    Pty,
}

impl Command {
    fn push_to(&self, record: &mut KeyValueRecord) {
        let Self {
            program,
            argv,
            env,
            working_directory,
            user,
            oom_score_adj,
            umask,
            rlimits,
            network_namespace,
            nice,
        } = self;
        record.push_bytes("program", program.as_os_str().as_bytes());
        for argument in argv {
            record.push_bytes("arg", argument.as_bytes());
        }
        for variable in env {
            record.push_bytes("env", variable.as_bytes());
        }
        record.push_bytes("cwd", working_directory.as_os_str().as_bytes());
        if let Some(Credentials { uid, gid, groups }) = user {
            record.push("uid", uid);
            record.push("gid", gid);
            for group in groups {
                record.push("group", group);
            }
        }
        record.push("oom_score_adj", oom_score_adj);
        record.push("umask", umask);
        for (number, soft, hard) in rlimits {
            record.push("rlimit", format_args!("{number} {soft} {hard}"));
        }
        if let Some(network_namespace) = network_namespace {
            record.push_bytes("network", network_namespace.as_os_str().as_bytes());
        }
        record.push_if_some("nice", (*nice != 0).then_some(nice));
    }

    fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        let user = match record.get("uid")? {
            None => None,
            Some(uid) => {
                Some(Credentials { uid, gid: record.require("gid")?, groups: parse_numbers(record, "group")? })
            }
        };
        let mut rlimits = Vec::new();
        for value in record.get_all("rlimit") {
            let text = String::from_utf8_lossy(value);
            let parts: Vec<u64> = text.split(' ').filter_map(|part| part.parse().ok()).collect();
            let [number, soft, hard] = parts[..] else {
                return Err(RecordError::Invalid("rlimit", text.into_owned()));
            };
            rlimits.push((number as u32, soft, hard));
        }
        // A container's program is looked up later, inside its root.
        let program = match record.get_bytes("program") {
            Some(name) if record.get_bytes("container").is_some() => PathBuf::from(os_string(name)),
            _ => require_absolute_path(record, "program")?,
        };
        Ok(Self {
            program,
            argv: record.get_all("arg").map(os_string).collect(),
            env: record.get_all("env").map(os_string).collect(),
            working_directory: require_absolute_path(record, "cwd")?,
            user,
            oom_score_adj: record.get("oom_score_adj")?.unwrap_or(0),
            umask: record.get("umask")?.unwrap_or(0o022),
            rlimits,
            network_namespace: record
                .get_bytes("network")
                .is_some()
                .then(|| require_absolute_path(record, "network"))
                .transpose()?,
            nice: record.get("nice")?.unwrap_or(0),
        })
    }
}

impl Cgroup {
    /// Adds the cgroup to a record: a `cgroup` line, then its `set` lines.
    pub fn push_to(&self, record: &mut KeyValueRecord) {
        let Self { directory, owner, settings } = self;
        let index = record.get_all("cgroup").count();
        let owner = CgroupOwner::PREFIXES
            .iter()
            .find(|(candidate, _)| candidate == owner)
            .map_or("others ", |(_, prefix)| prefix);
        record.push_bytes("cgroup", &[owner.as_bytes(), directory.as_os_str().as_bytes()].concat());
        push_settings(record, "set", index, settings);
    }

    /// Reads every cgroup of a record.
    pub fn list_from_record(record: &KeyValueRecord) -> Result<Vec<Self>, RecordError> {
        let mut cgroups = Vec::new();
        for value in record.get_all("cgroup") {
            let invalid = || RecordError::Invalid("cgroup", String::from_utf8_lossy(value).into_owned());
            let strip_owner =
                |(owner, prefix): &(CgroupOwner, &str)| Some((*owner, value.strip_prefix(prefix.as_bytes())?));
            let (owner, directory) = CgroupOwner::PREFIXES.iter().find_map(strip_owner).ok_or_else(invalid)?;
            cgroups.push(Self { directory: PathBuf::from(os_string(directory)), owner, settings: Vec::new() });
        }
        for (index, setting) in parse_settings(record, "set", cgroups.len())? {
            cgroups[index].settings.push(setting);
        }
        Ok(cgroups)
    }
}

fn push_settings(record: &mut KeyValueRecord, key: &str, index: usize, settings: &[Setting]) {
    for (file, value, requirement) in settings {
        let requirement = match requirement {
            SettingRequirement::Required => "required",
            SettingRequirement::Optional => "optional",
        };
        record.push(key, format_args!("{index} {requirement} {file} {value}"));
    }
}

/// Reads a record's settings, each with the index of its cgroup or hierarchy, which must be less than `count`.
fn parse_settings(
    record: &KeyValueRecord,
    key: &'static str,
    count: usize,
) -> Result<Vec<(usize, Setting)>, RecordError> {
    record
        .get_all(key)
        .map(|value| {
            let text = String::from_utf8_lossy(value);
            let mut parts = text.splitn(4, ' ');
            let parsed = (|| {
                let index = parts.next()?.parse().ok().filter(|index| *index < count)?;
                let requirement = if parts.next()? == "required" {
                    SettingRequirement::Required
                } else {
                    SettingRequirement::Optional
                };
                Some((index, (parts.next()?.to_owned(), parts.next()?.to_owned(), requirement)))
            })();
            parsed.ok_or_else(|| RecordError::Invalid(key, text.into_owned()))
        })
        .collect()
}

impl UnitSpec {
    fn push_to(&self, record: &mut KeyValueRecord) {
        let Self { name, hierarchies } = self;
        record.push("unit", name);
        for (index, UnitHierarchy { controller, root, settings }) in hierarchies.iter().enumerate() {
            record.push_bytes("unit_in", &[controller.as_bytes(), b" ", root.as_os_str().as_bytes()].concat());
            push_settings(record, "unit_set", index, settings);
        }
    }

    fn from_record(record: &KeyValueRecord) -> Result<Option<Self>, RecordError> {
        let Some(name) = record.get_text("unit") else { return Ok(None) };
        let mut hierarchies: Vec<UnitHierarchy> = Vec::new();
        for value in record.get_all("unit_in") {
            let invalid = || RecordError::Invalid("unit_in", String::from_utf8_lossy(value).into_owned());
            let space = value.iter().position(|byte| *byte == b' ').ok_or_else(invalid)?;
            let controller = String::from_utf8_lossy(&value[..space]).into_owned();
            let root = PathBuf::from(os_string(&value[space + 1..]));
            hierarchies.push(UnitHierarchy { controller, root, settings: Vec::new() });
        }
        for (index, setting) in parse_settings(record, "unit_set", hierarchies.len())? {
            hierarchies[index].settings.push(setting);
        }
        Ok(Some(Self { name, hierarchies }))
    }
}

impl TaskSpec {
    /// The record of kind `task`.
    pub fn to_record(&self) -> KeyValueRecord {
        let Self {
            state_directory,
            command,
            container,
            mounts,
            cgroups,
            cgroup_creator,
            unit,
            logs,
            journal,
            kill_signal,
            kill_timeout_ms,
            boot_id,
        } = self;
        let mut record = KeyValueRecord::new("task");
        record.push_bytes("state_dir", state_directory.as_os_str().as_bytes());
        command.push_to(&mut record);
        if let Some(container) = container {
            container.push_to(&mut record);
        }
        for mount in mounts {
            mount.push_to(&mut record, "mount");
        }
        for cgroup in cgroups {
            cgroup.push_to(&mut record);
        }
        record.push_if_some("cgroups_exist", (*cgroup_creator == CgroupCreator::Agent).then_some(true));
        if let Some(unit) = unit {
            unit.push_to(&mut record);
        }
        if let Some(LogFiles { directory, task, max_files, max_file_size }) = logs {
            record.push_bytes("log_dir", directory.as_os_str().as_bytes());
            record.push("log_task", task);
            record.push("log_max_files", max_files);
            record.push("log_max_file_size", max_file_size);
        }
        if let Some(journal) = journal {
            journal.push_to(&mut record);
        }
        record.push("kill_signal", kill_signal);
        record.push("kill_timeout_ms", kill_timeout_ms);
        record.push("boot_id", boot_id);
        record
    }

    /// Reads a record of kind `task`.
    pub fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        record.check_version()?;
        let logs = match record.get_bytes("log_dir") {
            None => None,
            Some(directory) => Some(LogFiles {
                directory: PathBuf::from(os_string(directory)),
                task: record.require("log_task")?,
                max_files: record.require("log_max_files")?,
                max_file_size: record.require("log_max_file_size")?,
            }),
        };
        Ok(Self {
            state_directory: require_absolute_path(record, "state_dir")?,
            command: Command::from_record(record)?,
            container: ContainerSpec::from_record(record)?.map(Box::new),
            mounts: Mount::all_from_record(record, "mount")?,
            cgroups: Cgroup::list_from_record(record)?,
            cgroup_creator: if record.get_bytes("cgroups_exist").is_some() {
                CgroupCreator::Agent
            } else {
                CgroupCreator::Executor
            },
            unit: UnitSpec::from_record(record)?,
            logs,
            journal: JournalSpec::from_record(record)?,
            kill_signal: record.require("kill_signal")?,
            kill_timeout_ms: record.require("kill_timeout_ms")?,
            boot_id: record.require("boot_id")?,
        })
    }
}

impl ExecSpec {
    /// The record of kind `exec`.
    pub fn to_record(&self) -> KeyValueRecord {
        let Self { command, target, cgroups, terminal } = self;
        let mut record = KeyValueRecord::new("exec");
        command.push_to(&mut record);
        if let Some(ExecTarget { pid, start_ticks, container }) = target {
            record.push("inside_pid", pid);
            record.push("inside_ticks", start_ticks);
            if let Some(container) = container {
                container.push_to(&mut record);
            }
        }
        for directory in cgroups {
            record.push_bytes("join", directory.as_os_str().as_bytes());
        }
        record.push("terminal", *terminal == Terminal::Pty);
        record
    }

    /// Reads a record of kind `exec`.
    pub fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        record.check_version()?;
        let target = match record.get("inside_pid")? {
            None => None,
            Some(pid) => Some(ExecTarget {
                pid,
                start_ticks: record.require("inside_ticks")?,
                container: ContainerSpec::from_record(record)?.map(Box::new),
            }),
        };
        Ok(Self {
            command: Command::from_record(record)?,
            target,
            cgroups: record.get_all("join").map(|value| PathBuf::from(os_string(value))).collect(),
            terminal: if record.get("terminal")?.unwrap_or(false) { Terminal::Pty } else { Terminal::None },
        })
    }
}

fn os_string(bytes: &[u8]) -> OsString {
    OsString::from_vec(bytes.to_vec())
}

fn require_absolute_path(record: &KeyValueRecord, key: &'static str) -> Result<PathBuf, RecordError> {
    let path = PathBuf::from(os_string(record.get_bytes(key).ok_or(RecordError::Missing(key))?));
    if Path::is_absolute(&path) { Ok(path) } else { Err(RecordError::Invalid(key, path.display().to_string())) }
}

fn parse_numbers(record: &KeyValueRecord, key: &'static str) -> Result<Vec<u32>, RecordError> {
    record
        .get_all(key)
        .map(|value| {
            let text = String::from_utf8_lossy(value);
            text.parse().map_err(|_| RecordError::Invalid(key, text.into_owned()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command() -> Command {
        Command {
            program: "/bin/sh".into(),
            argv: vec!["sh".into(), "-c".into(), "echo\n".into()],
            env: vec!["A=b".into(), OsString::from_vec(b"B=\xff\n".to_vec())],
            working_directory: "/tmp".into(),
            user: Some(Credentials { uid: 1, gid: 2, groups: vec![3, 4] }),
            oom_score_adj: -5,
            umask: 0o027,
            rlimits: vec![(7, 1024, u64::MAX)],
            network_namespace: Some("/run/netns/x y".into()),
            nice: -3,
        }
    }

    #[test]
    fn a_task_spec_round_trips() {
        let cgroup = |owner, settings| Cgroup { directory: "/sys/fs/cgroup/x y".into(), owner, settings };
        let spec = TaskSpec {
            state_directory: "/var/lib/x".into(),
            command: command(),
            container: Some(Box::new(ContainerSpec::new("/r"))),
            mounts: vec![Mount::bind("/a", "/b", crate::container::Access::ReadOnly)],
            cgroups: vec![
                cgroup(CgroupOwner::Shared, vec![]),
                cgroup(CgroupOwner::Task, vec![("cpu.max".into(), "max 100000".into(), SettingRequirement::Required)]),
            ],
            cgroup_creator: CgroupCreator::Agent,
            unit: Some(UnitSpec {
                name: "x.service".into(),
                hierarchies: ["", "name=systemd"]
                    .map(|controller| UnitHierarchy {
                        controller: controller.into(),
                        root: "/sys/fs/cgroup/a b".into(),
                        settings: vec![("cpu.max".into(), "max 100000".into(), SettingRequirement::Optional)],
                    })
                    .into(),
            }),
            logs: Some(LogFiles { directory: "/l".into(), task: "web".into(), max_files: 2, max_file_size: 9 }),
            journal: Some(JournalSpec {
                socket: "/run/j".into(),
                identifier: "t".into(),
                fields: vec![b"A=\xff".to_vec(), b"B=".to_vec()],
            }),
            kill_signal: 2,
            kill_timeout_ms: 5000,
            boot_id: "b".into(),
        };
        let decoded = TaskSpec::from_record(&KeyValueRecord::decode(&spec.to_record().encode()).unwrap()).unwrap();
        assert!(decoded == spec);
    }

    #[test]
    fn an_exec_spec_round_trips() {
        let container = Some(Box::new(ContainerSpec::new("/r")));
        let target = Some(ExecTarget { pid: 5, start_ticks: 6, container });
        let cgroups = vec!["/a".into(), "/b".into()];
        let spec = ExecSpec { command: command(), target, cgroups, terminal: Terminal::Pty };
        assert!(ExecSpec::from_record(&spec.to_record()).unwrap() == spec);
    }

    #[test]
    fn a_relative_program_is_rejected() {
        let mut spec = ExecSpec { command: command(), target: None, cgroups: vec![], terminal: Terminal::None };
        spec.command.program = "sh".into();
        let error = ExecSpec::from_record(&spec.to_record()).err();
        assert_eq!(error, Some(RecordError::Invalid("program", "sh".into())));
    }
}
