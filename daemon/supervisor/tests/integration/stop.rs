//! Signals, stops and kills. They reach a task through its executor, the process that monitors it.

use std::io::Write;
use std::time::Duration;

use nomadd_supervisor::{SignalError, Supervisor};

use crate::support::{TestSupervisor, is_alive, wait_for_exit, wait_until, with_timeout};

#[tokio::test]
async fn delivers_known_signals_and_rejects_unknown_ones() {
    let host = TestSupervisor::new();
    let handle = host.start("web", "trap 'echo got; exit 5' USR1; echo ready; while :; do sleep 0.01; done").await;
    wait_until("the trap is set", || host.stdout("web") == "ready\n").await;
    assert_eq!(handle.signal(99).await, Err(SignalError::UnknownSignal(99)));
    assert!(handle.signal_by_name("SIGNOPE").await.is_err());
    handle.signal_by_name("SIGUSR1").await.unwrap();
    assert_eq!(wait_for_exit(&handle).await.exit_code, 5);
    assert_eq!(host.stdout("web"), "ready\ngot\n");
    assert_eq!(handle.signal(1).await, Err(SignalError::TaskExited));
}

#[tokio::test]
async fn graceful_stop_reports_the_tasks_exit_code() {
    let host = TestSupervisor::new();
    let handle = host.start("web", "trap 'exit 4' INT; echo ready; while :; do sleep 0.01; done").await;
    wait_until("the trap is set", || host.stdout("web") == "ready\n").await;
    handle.stop(2, Duration::from_secs(1000)).await.unwrap();
    let status = wait_for_exit(&handle).await;
    assert_eq!((status.exit_code, status.signal), (4, 0));
}

#[tokio::test]
async fn stop_timeout_kills_the_task_and_its_children() {
    let host = TestSupervisor::new();
    let script = "trap '' TERM; sh -c 'trap \"\" TERM; echo $$; while :; do sleep 0.01; done' & wait; wait";
    let handle = host.start("web", script).await;
    wait_until("the child prints its PID", || host.stdout("web").ends_with('\n')).await;
    let child = crate::support::parse_numbers(&host.stdout("web"))[0];
    handle.stop(15, Duration::from_millis(200)).await.unwrap();
    let status = wait_for_exit(&handle).await;
    assert_eq!((status.exit_code, status.signal, status.oom_killed), (137, 9, false));
    wait_until("the child has exited", || !is_alive(child)).await;
}

/// A frozen cgroup, whose processes survive SIGKILL until this is dropped.
struct Freezer(std::path::PathBuf);

impl Freezer {
    fn freeze(pid: i32) -> Option<Self> {
        let directory = std::path::PathBuf::from(format!("/sys/fs/cgroup/freezer/nomadd-test-ice-{pid}"));
        std::fs::create_dir(&directory).ok()?;
        let freezer = Self(directory);
        let write = |file: &str, value: &str| std::fs::write(freezer.0.join(file), value);
        if write("cgroup.procs", &pid.to_string()).is_ok() && write("freezer.state", "FROZEN").is_ok() {
            return Some(freezer);
        }
        // The cgroup can only be removed once it is empty.
        nomadd_executor::process::kill(pid, libc::SIGKILL).unwrap();
        None
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        drop(std::fs::write(self.0.join("freezer.state"), "THAWED"));
        // Its processes must exit first.
        while std::fs::remove_dir(&self.0).is_err_and(|error| error.kind() == std::io::ErrorKind::ResourceBusy) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

#[tokio::test]
async fn exit_is_reported_only_after_all_processes_have_exited() {
    let host = TestSupervisor::new();
    let handle = host.start("web", "sleep 1000 & echo $!; until [ -e go ]; do sleep 0.01; done; exit 3").await;
    wait_until("the child prints its PID", || host.stdout("web").ends_with('\n')).await;
    let child = crate::support::parse_numbers(&host.stdout("web"))[0];
    let Some(freezer) = Freezer::freeze(child) else {
        eprintln!("SKIPPED: this host has no cgroup v1 freezer");
        return;
    };
    std::fs::write(host.temp_dir.join("go"), "").unwrap();
    let mut warnings = handle.warnings();
    with_timeout(warnings.wait_for(|warnings| warnings.has_stuck_processes)).await.unwrap();
    assert!(is_alive(child) && handle.exit_status().is_none());
    drop(freezer);
    let status = wait_for_exit(&handle).await;
    assert_eq!((status.exit_code, status.error, is_alive(child)), (3, None, false));
}

#[tokio::test]
async fn a_second_stop_shortens_the_timeout_and_kill_is_immediate() {
    let host = TestSupervisor::new();
    let ignore_sigint_script = "trap '' INT; echo ready; while :; do sleep 0.01; done";
    let handle = host.start("web", ignore_sigint_script).await;
    wait_until("the trap is set", || host.stdout("web") == "ready\n").await;
    handle.stop(2, Duration::from_secs(1000)).await.unwrap();
    handle.stop(2, Duration::from_millis(1)).await.unwrap();
    assert_eq!(wait_for_exit(&handle).await.signal, 9);
    let handle = host.start("other", ignore_sigint_script).await;
    handle.kill().await.unwrap();
    assert_eq!(wait_for_exit(&handle).await.signal, 9);
}

#[tokio::test]
async fn a_task_that_is_being_stopped_gets_the_signal_once() {
    let host = TestSupervisor::new();
    let script = "trap 'echo saving' INT; trap 'exit 5' USR1; echo ready; while :; do sleep 0.01; done";
    let handle = host.start("web", script).await;
    wait_until("the traps are set", || host.stdout("web") == "ready\n").await;
    handle.stop(2, Duration::from_secs(1000)).await.unwrap();
    wait_until("the task has received the signal", || host.stdout("web") == "ready\nsaving\n").await;
    // A restarted agent would send this second stop.
    handle.stop(2, Duration::from_secs(1000)).await.unwrap();
    handle.signal(libc::SIGUSR1).await.unwrap();
    assert_eq!(wait_for_exit(&handle).await.exit_code, 5);
    assert_eq!(host.stdout("web"), "ready\nsaving\n");
}

#[tokio::test]
async fn stop_signal_is_delivered_once_when_the_executor_hangs() {
    let host = TestSupervisor::new();
    let trap_file = host.temp_dir.join("said");
    let traps = format!("trap 'echo saving >> {}' INT; trap 'exit 5' USR1", trap_file.display());
    let handle = host.start("web", &format!("{traps}; echo ready; while :; do sleep 0.01; done")).await;
    wait_until("the traps are set", || host.stdout("web") == "ready\n").await;
    let executor = executor_pid(&host, "web");
    // Simulate an executor blocked on the log disk.
    nomadd_executor::process::kill(executor, libc::SIGSTOP).unwrap();
    assert_eq!(handle.stop(2, Duration::from_secs(1000)).await, Err(SignalError::NoResponse));
    wait_until("the task has received the signal", || {
        std::fs::read_to_string(&trap_file).is_ok_and(|content| content == "saving\n")
    })
    .await;
    nomadd_executor::process::kill(executor, libc::SIGCONT).unwrap();
    handle.signal(libc::SIGUSR1).await.unwrap();
    assert_eq!(wait_for_exit(&handle).await.exit_code, 5);
    assert_eq!(std::fs::read_to_string(&trap_file).unwrap(), "saving\n");
}

#[tokio::test]
async fn a_task_exits_even_if_another_process_keeps_writing_to_its_pipe() {
    let host = TestSupervisor::new();
    let mut spec = host.spec("web", "sleep 1000");
    (spec.log.max_files, spec.log.max_file_size_bytes) = (1, 1 << 20);
    let handle = host.supervisor.start(spec).await.unwrap();
    let stdout_path = format!("/proc/{}/fd/1", handle.pid().unwrap());
    let mut output = std::fs::File::options().write(true).open(stdout_path).unwrap();
    let writer = std::thread::spawn(move || {
        let text = vec![b'x'; 1 << 16];
        while output.write_all(&text).is_ok() {}
    });
    handle.kill().await.unwrap();
    assert_eq!(wait_for_exit(&handle).await.signal, 9);
    writer.join().unwrap();
}

#[tokio::test]
async fn sigterm_to_an_executor_stops_its_task_gracefully() {
    let host = TestSupervisor::new();
    let handle = host.start("web", "trap 'exit 6' INT; echo ready; while :; do sleep 0.01; done").await;
    wait_until("the trap is set", || host.stdout("web") == "ready\n").await;
    nomadd_executor::process::kill(executor_pid(&host, "web"), libc::SIGTERM).unwrap();
    assert_eq!(wait_for_exit(&handle).await.exit_code, 6);
}

#[tokio::test]
async fn a_task_interrupted_by_the_host_fails_even_with_exit_code_0() {
    let host = TestSupervisor::new();
    let script = "trap 'exit 0' INT; echo ready; while :; do sleep 0.01; done";
    for (task, by_host, expected) in [("host", true, (143, 15)), ("agent", false, (0, 0))] {
        let handle = host.start(task, script).await;
        wait_until("the trap is set", || host.stdout(task) == "ready\n").await;
        if by_host {
            nomadd_executor::process::kill(executor_pid(&host, task), libc::SIGTERM).unwrap();
        } else {
            handle.stop(2, Duration::from_secs(1000)).await.unwrap();
        }
        let status = wait_for_exit(&handle).await;
        assert_eq!((status.exit_code, status.signal), expected, "{task}");
    }
}

#[tokio::test]
async fn the_socket_is_removed_before_the_exit_is_reported() {
    let host = TestSupervisor::new();
    // The executor must finish its cleanup before it reports the exit, or it could remove the next run's cgroups, which
    // have the same paths.
    for _ in 0..50 {
        let handle = host.start("web", "exit 0").await;
        wait_for_exit(&handle).await;
        assert!(!host.state_directory("web").join(nomadd_executor::SOCKET_FILE).exists());
    }
}

/// Returns the executor's process ID from its state file.
pub fn executor_pid(host: &TestSupervisor, task: &str) -> i32 {
    let bytes = std::fs::read(host.state_directory(task).join(nomadd_executor::STATE_FILE)).unwrap();
    let record = nomadd_executor::record::KeyValueRecord::decode(&bytes).unwrap();
    record.require("executor_pid").unwrap()
}
