//! Checks that this build reads the state files and socket records of every earlier release's executor, so that tasks
//! are adopted across upgrades.

#![expect(clippy::unwrap_used, reason = "an unreadable fixture fails the test")]

use std::fmt;

use nomadd_executor::container::{ContainerSpec, Device, Instruction, Seccomp, Streams};
use nomadd_executor::logs::Loss;
use nomadd_executor::record::{Record, RecordError};
use nomadd_executor::report::{Exited, Failed, Stage, Started, loss_of, loss_record};
use nomadd_executor::spec::{
    Cgroup, CgroupCreator, Command, Credentials, ExecSpec, LogFiles, Need, Owner, TaskSpec, Terminal,
};
use nomadd_kept::Kept;

/// A wrapper for values that hold a task's environment and must not be printed.
#[derive(PartialEq)]
struct Quiet<T>(T);

impl<T> fmt::Debug for Quiet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record")
    }
}

fn sample<T: PartialEq>(
    kept: &mut Kept,
    name: &str,
    value: T,
    to: impl Fn(&T) -> Record,
    from: impl Fn(&Record) -> Result<T, RecordError>,
) {
    let read = |bytes: &[u8]| Quiet(from(&Record::decode(bytes).unwrap()).unwrap());
    kept.check(name, &[Quiet(value)], |Quiet(value)| to(value).encode(), read);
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
        network: None,
        nice: 0,
    }
}

#[test]
fn what_executors_of_every_release_wrote_is_read_as_it_was_meant() {
    let mut kept = Kept::of(env!("CARGO_MANIFEST_DIR"), env!("CARGO_PKG_VERSION"));
    let cgroup = |owner, settings| Cgroup { directory: "/sys/fs/cgroup/x y".into(), owner, settings };
    let task = TaskSpec {
        state_directory: "/var/lib/x".into(),
        command: command(),
        container: None,
        mounts: Vec::new(),
        cgroups: vec![
            cgroup(Owner::Others, vec![]),
            cgroup(Owner::Task, vec![("cpu.max".into(), "max 100000".into(), Need::Required)]),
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
    // The sample has the default masks of release 0.1, to which later ones are appended.
    container.masked_paths.truncate(11);
    container.devices.push(Device { host: "/dev/fuse".into(), target: "/dev/f".into() });
    container.seccomp = Seccomp::Program(vec![Instruction { code: 6, yes: 0, no: 0, value: 0x7fff_0000 }]);
    container.streams = Streams::Terminal;
    let contained = TaskSpec { container: Some(Box::new(container)), ..task.clone() };
    sample(&mut kept, "task", task, TaskSpec::to_record, TaskSpec::from_record);
    sample(&mut kept, "contained", contained, TaskSpec::to_record, TaskSpec::from_record);
    let cgroups = vec!["/a".into(), "/b".into()];
    let exec = ExecSpec { command: command(), inside: None, cgroups, terminal: Terminal::Pty };
    sample(&mut kept, "exec", exec, ExecSpec::to_record, ExecSpec::from_record);
    let started = Started {
        pid: 3,
        start_ticks: 4,
        started_at: 5,
        executor_pid: 6,
        executor_ticks: 7,
        boot_id: "boot".into(),
        cgroups: vec![cgroup(Owner::Others, vec![])],
    };
    sample(&mut kept, "started", started, Started::to_record, Started::from_record);
    let failed = Failed { stage: Stage::Exec, errno: 2, what: "/x\ny".into() };
    sample(&mut kept, "failed", failed, Failed::to_record, Failed::from_record);
    let exited = Exited {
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
    sample(&mut kept, "exited", exited, Exited::to_record, Exited::from_record);
    let lost = Loss { lines: 3, bytes: 50 };
    sample(&mut kept, "lost", lost, |lost| loss_record(*lost), loss_of);
    kept.finish();
}
