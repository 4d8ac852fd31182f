//! Successful task starts, and the error message for each kind of failed start. The executor in those messages is the
//! process that starts and monitors the task.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use nomadd_supervisor::{Rlimit, Supervisor};

use crate::support::{
    TestSupervisor, is_alive, parse_numbers, wait_for_exit, wait_until, with_timeout, write_executable,
};

#[tokio::test]
async fn task_gets_exactly_its_arguments_environment_and_working_directory() {
    let host = TestSupervisor::new();
    let mut spec = host.spec("web", "echo \"$0 $1 $A\"; pwd; umask; ls /proc/self/fd | wc -l; env | sort; ulimit -n");
    spec.argv.extend(["zero".into(), "one\ntwo".into()]);
    spec.env.insert("A".into(), "b c".into());
    spec.umask = 0o027;
    spec.rlimits = vec![Rlimit { resource: 7, soft: 100, hard: 200 }];
    let status = wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await;
    assert!(status.is_success(), "{status:?}");
    let temp_dir = host.temp_dir.display();
    let expected = format!("zero one\ntwo b c\n{temp_dir}\n0027\n4\nA=b c\nPATH=/usr/bin:/bin\nPWD={temp_dir}\n100\n");
    assert_eq!(host.stdout("web"), expected);
}

#[tokio::test]
async fn exit_codes_and_signals_are_reported_as_in_nomad() {
    let host = TestSupervisor::new();
    for (script, code, signal) in
        [("exit 0", 0, 0), ("exit 7", 7, 0), ("kill -TERM $$", 143, 15), ("kill -9 $$", 137, 9)]
    {
        let handle = host.start("web", script).await;
        let status = wait_for_exit(&handle).await;
        assert_eq!((status.exit_code, status.signal, status.oom_killed), (code, signal, false), "{script}");
        assert!(status.finished_at >= handle.started_at() && status.error.is_none());
        assert_eq!(wait_for_exit(&handle).await, status, "every waiter gets the same status");
        assert!(host.cgroups("web").is_empty());
    }
}

#[tokio::test]
async fn each_failing_step_of_a_start_has_its_own_message() {
    let host = TestSupervisor::new();
    let script = host.temp_dir.join("script");
    write_executable(&script, b"#!/no/such/interpreter\n");
    let non_executable = host.temp_dir.join("plain");
    fs::write(&non_executable, "text").unwrap();
    let garbage = host.temp_dir.join("garbage");
    write_executable(&garbage, &[0x7f, b'E', b'L', b'F', 0, 0]);

    let spec_with = |configure: &dyn Fn(&mut nomadd_supervisor::ProcessSpec)| {
        let mut spec = host.spec("web", "true");
        configure(&mut spec);
        spec
    };
    let assert_start_error = async |spec, expected: String| {
        let error = host.start_error(spec).await;
        assert_eq!(error.error_chain(), expected);
        assert!(!error.is_recoverable());
    };
    assert_start_error(spec_with(&|spec| spec.program = "/no/such".into()), "command /no/such not found".into()).await;
    let message = format!("{} cannot be executed: the interpreter or loader it names does not exist", script.display());
    assert_start_error(spec_with(&|spec| spec.program = script.clone()), message).await;
    let message = format!("{} is not executable by the task's user", non_executable.display());
    assert_start_error(spec_with(&|spec| spec.program = non_executable.clone()), message).await;
    let message = format!("{} is not an executable for this platform", garbage.display());
    assert_start_error(spec_with(&|spec| spec.program = garbage.clone()), message).await;
    let message = "cannot run as the task's user: user \"nobody-at-all\" does not exist on this host";
    assert_start_error(spec_with(&|spec| spec.user = Some("nobody-at-all".into())), message.into()).await;
    let message = "cannot enter the working directory /no/such: No such file or directory";
    assert_start_error(spec_with(&|spec| spec.working_directory = "/no/such".into()), message.into()).await;
    let message = "the executor rejected the task: the command or its environment contains a NUL byte";
    assert_start_error(spec_with(&|spec| spec.argv.push("a\0b".into())), message.into()).await;
    assert_start_error(
        spec_with(&|spec| spec.limits.cores = Some("x".into())),
        "cannot apply the task's resource limits: \"x\" is not a list of cores like 0-2,7".into(),
    )
    .await;
}

#[tokio::test]
async fn a_missing_log_directory_is_recoverable() {
    let host = TestSupervisor::new();
    let mut spec = host.spec("web", "true");
    spec.log.directory = "/no/such".into();
    let error = host.start_error(spec).await;
    assert_eq!(error.error_chain(), "cannot open the log files in /no/such: No such file or directory");
    assert!(error.is_recoverable());
}

#[tokio::test]
async fn a_task_runs_as_its_user_with_that_users_groups() {
    let host = TestSupervisor::new();
    fs::set_permissions(&host.temp_dir, fs::Permissions::from_mode(0o755)).unwrap();
    let mut spec = host.spec("web", "id -u; id -g; id -G; cat /proc/self/oom_score_adj");
    spec.user = Some("daemon".into());
    spec.oom_score_adj = 300;
    assert!(wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await.is_success());
    assert_eq!(host.stdout("web"), "1\n1\n1\n300\n");
}

#[tokio::test]
async fn a_large_environment_is_passed_intact_and_an_oversized_one_is_rejected() {
    let host = TestSupervisor::new();
    let mut spec = host.spec("web", "echo ${#BIG0} ${#BIG7}");
    for number in 0..8 {
        spec.env.insert(format!("BIG{number}"), "x".repeat(100_000));
    }
    assert!(wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await.is_success());
    assert_eq!(host.stdout("web"), "100000 100000\n");
    let mut spec = host.spec("web", "true");
    spec.env.insert("BIG".into(), "x".repeat(200_000));
    let error = host.start_error(spec).await;
    assert_eq!(error.to_string(), "the arguments and environment of /bin/sh exceed the kernel's limit");
    let mut spec = host.spec("web", "true");
    for number in 0..50 {
        spec.env.insert(format!("BIG{number}"), "x".repeat(100_000));
    }
    host.start_error(spec).await;
}

#[tokio::test]
async fn leftover_processes_are_killed_when_the_task_exits() {
    let host = TestSupervisor::new();
    let script = "setsid sh -c 'sleep 1000 & echo $!; touch said; sleep 1000' & (sleep 1000 & echo $!); \
        until [ -e said ]; do sleep 0.01; done";
    let handle = host.start("web", script).await;
    let status = wait_for_exit(&handle).await;
    assert!(status.is_success(), "{status:?}");
    let leftovers = parse_numbers(&host.stdout("web"));
    assert_eq!(leftovers.len(), 2);
    // The kernel may need a moment to kill the leftover processes, and the exit report does not wait forever.
    wait_until("all of the task's processes have exited", || !leftovers.iter().any(|pid| is_alive(*pid))).await;
    with_timeout(handle.destroy()).await;
    assert!(host.cgroups("web").is_empty());
}

#[tokio::test]
async fn destroy_removes_every_trace_of_a_running_task() {
    let host = TestSupervisor::new();
    if host.skip_without_cgroups() {
        return;
    }
    let handle = host.start("web", "sleep 1000").await;
    assert!(!host.cgroups("web").is_empty() && host.state_directory("web").exists());
    with_timeout(handle.destroy()).await;
    assert!(host.cgroups("web").is_empty() && !host.state_directory("web").exists());
    assert!(!is_alive(handle.pid().unwrap()));
    assert!(handle.stats().await.is_err());
}

#[tokio::test]
async fn two_hundred_concurrent_tasks_report_their_own_exit_codes() {
    let host = TestSupervisor::new();
    let starts = (0..200).map(|number| {
        let task = format!("t{number}");
        let spec = host.spec(&task, &format!("exit {}", number % 100));
        async {
            let handle = host.supervisor.start(spec).await.unwrap();
            wait_for_exit(&handle).await.exit_code
        }
    });
    let codes = with_timeout(join_all(starts)).await;
    assert_eq!(codes, (0..200).map(|number| number % 100).collect::<Vec<_>>());
}

/// Awaits all futures concurrently, without an extra dependency.
pub async fn join_all<T>(futures: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let mut pending: Vec<_> = futures.map(|future| (Box::pin(future), None)).collect();
    std::future::poll_fn(|context| {
        let mut is_pending = false;
        for (future, output) in &mut pending {
            if output.is_none() {
                match future.as_mut().poll(context) {
                    std::task::Poll::Ready(value) => *output = Some(value),
                    std::task::Poll::Pending => is_pending = true,
                }
            }
        }
        if is_pending { std::task::Poll::Pending } else { std::task::Poll::Ready(()) }
    })
    .await;
    pending.into_iter().filter_map(|(_, output)| output).collect()
}
