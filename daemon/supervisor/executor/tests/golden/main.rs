//! Checks that this build reads the state files and socket records (lists of `key value` lines) of every earlier
//! release's executor, the per-task monitor process, so that an upgraded agent can reattach to running tasks.

#![expect(clippy::unwrap_used, reason = "an unreadable fixture fails the test")]

use std::fmt;

use nomadd_executor::container::{BpfInstruction, ContainerSpec, Device, Seccomp, StdioMode};
use nomadd_executor::logs::LogLoss;
use nomadd_executor::record::{KeyValueRecord, RecordError};
use nomadd_executor::report::{
    ExitReport, StartFailure, StartReport, StartStage, log_loss_from_record, log_loss_to_record,
};
use nomadd_executor::spec::{
    Cgroup, CgroupCreator, CgroupOwner, Command, Credentials, ExecSpec, LogFiles, SettingRequirement, TaskSpec,
    Terminal,
};
use nomadd_testkit::GoldenFiles;

/// A wrapper for values that hold a task's environment and must not be printed.
#[derive(PartialEq)]
struct Redacted<T>(T);

impl<T> fmt::Debug for Redacted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record")
    }
}

fn check_record<T: PartialEq>(
    fixtures: &mut GoldenFiles,
    name: &str,
    value: T,
    encode: impl Fn(&T) -> KeyValueRecord,
    decode: impl Fn(&KeyValueRecord) -> Result<T, RecordError>,
) {
    let read = |bytes: &[u8]| Redacted(decode(&KeyValueRecord::decode(bytes).unwrap()).unwrap());
    fixtures.check(name, &[Redacted(value)], |Redacted(value)| encode(value).encode(), read);
}

fn command() -> Command {
    Command {
        program: "/bin/sh".into(),
        argv: vec!["sh".into(), "-c".into(), "echo\n".into()],
        env: vec!["A=b".into()],
        working_directory: "/tmp".into(),
        user: Some(Credentials { uid: 1, gid: 2, groups: vec![3, 4] }),
        oom_score_adj: -5,
        umask: 0o027,
        rlimits: vec![(7, 1024, u64::MAX)],
        network_namespace: None,
        nice: 0,
    }
}

#[test]
fn records_of_every_release_decode_to_the_expected_values() {
    let mut fixtures = GoldenFiles::new(env!("CARGO_MANIFEST_DIR"), env!("CARGO_PKG_VERSION"));
    let cgroup = |owner, settings| Cgroup { directory: "/sys/fs/cgroup/x y".into(), owner, settings };
    let task = TaskSpec {
        state_directory: "/var/lib/x".into(),
        command: command(),
        container: None,
        mounts: Vec::new(),
        cgroups: vec![
            cgroup(CgroupOwner::Shared, vec![]),
            cgroup(CgroupOwner::Task, vec![("cpu.max".into(), "max 100000".into(), SettingRequirement::Required)]),
        ],
        cgroup_creator: CgroupCreator::Executor,
        unit: None,
        journal: None,
        logs: Some(LogFiles { directory: "/l".into(), task: "web".into(), max_files: 2, max_file_size: 9 }),
        kill_signal: 2,
        kill_timeout_ms: 5000,
        boot_id: "b".into(),
    };
    let mut container = ContainerSpec::new("/r");
    // The sample has the default masked paths of release 0.1, to which later ones are appended.
    container.masked_paths.truncate(11);
    container.devices.push(Device { host_path: "/dev/fuse".into(), target: "/dev/f".into() });
    container.seccomp =
        Seccomp::Program(vec![BpfInstruction { code: 6, jump_true: 0, jump_false: 0, value: 0x7fff_0000 }]);
    container.streams = StdioMode::Terminal;
    let container_task = TaskSpec { container: Some(Box::new(container)), ..task.clone() };
    check_record(&mut fixtures, "task", task, TaskSpec::to_record, TaskSpec::from_record);
    check_record(&mut fixtures, "contained", container_task, TaskSpec::to_record, TaskSpec::from_record);
    let cgroups = vec!["/a".into(), "/b".into()];
    let exec = ExecSpec { command: command(), target: None, cgroups, terminal: Terminal::Pty };
    check_record(&mut fixtures, "exec", exec, ExecSpec::to_record, ExecSpec::from_record);
    let started = StartReport {
        pid: 3,
        start_ticks: 4,
        started_at: 5,
        executor_pid: 6,
        executor_start_ticks: 7,
        boot_id: "boot".into(),
        cgroups: vec![cgroup(CgroupOwner::Shared, vec![])],
    };
    check_record(&mut fixtures, "started", started, StartReport::to_record, StartReport::from_record);
    let failure = StartFailure { stage: StartStage::Exec, errno: 2, context: "/x\ny".into() };
    check_record(&mut fixtures, "failed", failure, StartFailure::to_record, StartFailure::from_record);
    let exited = ExitReport {
        exit_code: 1,
        signal: 9,
        oom_kills: 2,
        finished_at: 3,
        memory_peak: 4,
        cpu_ns: 5,
        log_bytes_lost: 6,
        log_lines_lost: 0,
        timed_out: false,
        error: Some("e".into()),
    };
    check_record(&mut fixtures, "exited", exited, ExitReport::to_record, ExitReport::from_record);
    let lost = LogLoss { lines: 3, bytes: 50 };
    check_record(&mut fixtures, "lost", lost, |lost| log_loss_to_record(*lost), log_loss_from_record);
    fixtures.finish();
}
