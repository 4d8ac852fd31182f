//! Adoption of running tasks after an agent restart, and the death of a task's executor (its monitor process).

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nomadd_executor::process::kill;
use nomadd_supervisor::{AdoptOutcome, LossReason, Supervisor};

use crate::start::join_all;
use crate::stop::executor_pid;
use crate::support::{TestSupervisor, is_alive, wait_for_exit, wait_until, with_timeout};

/// Not a test: the agent process that the tests below start and kill.
#[test]
fn helper_daemon() {
    let Some(temp_dir) = std::env::var_os("NOMADD_TEST_FOLDER") else { return };
    let (parent, script) = (std::env::var("NOMADD_TEST_PARENT").unwrap(), std::env::var("NOMADD_TEST_SCRIPT").unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let host = TestSupervisor::open(PathBuf::from(temp_dir), &parent);
        let handle = host.start("web", &script).await;
        println!("\nstarted {}", handle.pid().unwrap());
        std::future::pending::<()>().await;
    });
}

/// Not a test: an agent process that starts twenty tasks at once.
#[test]
fn helper_busy_daemon() {
    let Some(temp_dir) = std::env::var_os("NOMADD_TEST_FOLDER") else { return };
    let parent = std::env::var("NOMADD_TEST_PARENT").unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let host = TestSupervisor::open(PathBuf::from(temp_dir), &parent);
        let names: Vec<_> = (0..20).map(|number| format!("t{number}")).collect();
        join_all(names.iter().map(|name| host.start(name, "sleep 1000"))).await;
        std::future::pending::<()>().await;
    });
}

#[tokio::test]
async fn killing_the_agent_during_starts_leaks_no_task() {
    let host = TestSupervisor::new();
    for round in 0..20 {
        let mut child =
            agent_process_command("adopt::helper_busy_daemon", &host, "").stdout(Stdio::null()).spawn().unwrap();
        let state_directory_count = || std::fs::read_dir(host.temp_dir.join("state")).map_or(0, Iterator::count);
        wait_until("some tasks are starting", || state_directory_count() > round).await;
        child.kill().unwrap();
        child.wait().unwrap();
        let mut running = 0;
        for number in 0..20 {
            let task = format!("t{number}");
            match with_timeout(host.supervisor.adopt(&TestSupervisor::task_id(&task), &host.state_directory(&task)))
                .await
                .unwrap()
            {
                AdoptOutcome::Running(handle) => {
                    running += 1;
                    with_timeout(handle.destroy()).await;
                }
                AdoptOutcome::Lost(reason) => assert_eq!(reason, LossReason::NeverStarted),
                AdoptOutcome::Exited(status) => panic!("the task should not have exited: {status:?}"),
            }
        }
        eprintln!("round {round}: {running} were running");
        wait_until("no state is left", || state_directory_count() == 0).await;
        for number in 0..20 {
            let task = format!("t{number}");
            wait_until("no cgroup is left", || host.cgroups(&task).is_empty()).await;
        }
    }
}

fn agent_process_command(test: &str, host: &TestSupervisor, script: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", test, "--nocapture"])
        .env("NOMADD_EXECUTOR", crate::support::executor_path())
        .env("NOMADD_TEST_FOLDER", &host.temp_dir)
        .env("NOMADD_TEST_PARENT", &host.cgroup_parent)
        .env("NOMADD_TEST_SCRIPT", script);
    command
}

fn spawn_agent(host: &TestSupervisor, script: &str) -> (Child, i32) {
    let mut child = agent_process_command("adopt::helper_daemon", host, script).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let pid = lines.map_while(Result::ok).find_map(|line| line.strip_prefix("started ")?.parse().ok());
    (child, pid.unwrap())
}

async fn adopt(host: &TestSupervisor) -> AdoptOutcome {
    with_timeout(host.supervisor.adopt(&TestSupervisor::task_id("web"), &host.state_directory("web"))).await.unwrap()
}

#[tokio::test]
async fn task_survives_agent_sigkill_without_losing_output() {
    let host = TestSupervisor::new();
    let (mut child, pid) = spawn_agent(&host, "trap 'exit 9' USR1; i=0; while :; do i=$((i+1)); echo $i; done");
    child.kill().unwrap();
    child.wait().unwrap();
    wait_until("the task writes output without an agent", || host.stdout("web").len() > 10_000).await;
    let AdoptOutcome::Running(handle) = adopt(&host).await else { panic!("the task should be running") };
    assert_eq!(handle.pid(), Some(pid));
    assert!(handle.stats().await.unwrap().pids.contains(&pid));
    handle.signal(libc::SIGUSR1).await.unwrap();
    assert_eq!(wait_for_exit(&handle).await.exit_code, 9);
    let log = host.stdout("web");
    let expected: String = (1..=log.lines().count()).map(|number| format!("{number}\n")).collect();
    assert!(log == expected);
    with_timeout(handle.destroy()).await;
    assert!(!host.state_directory("web").exists());
}

#[tokio::test]
async fn exit_status_survives_an_agent_outage() {
    let host = TestSupervisor::new();
    let exit_trigger_file = host.temp_dir.join("gate");
    let (mut child, _) =
        spawn_agent(&host, &format!("while [ ! -e {} ]; do sleep 0.01; done; exit 42", exit_trigger_file.display()));
    child.kill().unwrap();
    child.wait().unwrap();
    let executor = executor_pid(&host, "web");
    std::fs::write(exit_trigger_file, "").unwrap();
    wait_until("the executor has exited", || !is_alive(executor)).await;
    let AdoptOutcome::Exited(status) = adopt(&host).await else { panic!("the task should have exited") };
    assert_eq!(status.exit_code, 42);
    assert!(status.finished_at.0 > 0);
    assert!(host.cgroups("web").is_empty());
}

#[tokio::test]
async fn stop_deadline_is_enforced_without_the_agent() {
    let host = TestSupervisor::new();
    let handle = host.start("web", "trap '' INT; echo ready; while :; do sleep 0.01; done").await;
    wait_until("the trap is set", || host.stdout("web") == "ready\n").await;
    handle.stop(2, Duration::from_millis(300)).await.unwrap();
    drop(handle);
    wait_until("the task is killed", || host.state_directory("web").join(nomadd_executor::EXIT_FILE).exists()).await;
    let AdoptOutcome::Exited(status) = adopt(&host).await else { panic!("the task should have exited") };
    assert_eq!(status.signal, 9);
}

#[tokio::test]
async fn dropping_a_handle_has_no_effect_and_two_agents_can_adopt_one_task() {
    let host = TestSupervisor::new();
    let first = host.start("web", "sleep 1000").await;
    let pid = first.pid();
    let restarted_host = host.restarted();
    let AdoptOutcome::Running(handle) = adopt(&restarted_host).await else { panic!("the task should be running") };
    drop(handle);
    let AdoptOutcome::Running(handle) = adopt(&restarted_host).await else { panic!("the task should be running") };
    assert_eq!(handle.pid(), pid);
    handle.kill().await.unwrap();
    assert_eq!(wait_for_exit(&handle).await, wait_for_exit(&first).await);
}

#[tokio::test]
async fn executor_death_kills_the_task_and_is_reported_in_the_exit_status() {
    let host = TestSupervisor::new();
    if host.skip_without_cgroups() {
        return;
    }
    let handle = host.start("web", "setsid sleep 1000 & sleep 1000").await;
    wait_until("both processes run", || host.cgroup_pids("web").len() == 3).await;
    let member_pids = host.cgroup_pids("web");
    kill(executor_pid(&host, "web"), libc::SIGKILL).unwrap();
    let status = wait_for_exit(&handle).await;
    assert_eq!(status.error.as_deref(), Some("the task's executor died, so the task was killed"));
    assert_eq!(status.signal, 9);
    wait_until("all of the task's processes have exited", || member_pids.iter().all(|pid| !is_alive(*pid))).await;
    with_timeout(handle.destroy()).await;
    assert!(host.cgroups("web").is_empty());
}

#[tokio::test]
async fn nested_cgroups_are_removed_with_the_task() {
    let host = TestSupervisor::new();
    if host.skip_without_cgroups() {
        return;
    }
    let handle = host.start("web", "setsid sleep 1000 & sleep 1000").await;
    wait_until("both processes run", || host.cgroup_pids("web").len() == 3).await;
    let member_pids = host.cgroup_pids("web");
    for cgroup in host.cgroups("web") {
        let nested = cgroup.join("below/deep");
        std::fs::create_dir_all(&nested).unwrap();
        for pid in &member_pids {
            std::fs::write(nested.join("cgroup.procs"), pid.to_string()).unwrap();
        }
    }
    // Without the executor as their ancestor, the processes can only be found through the nested cgroups.
    kill(executor_pid(&host, "web"), libc::SIGKILL).unwrap();
    assert_eq!(wait_for_exit(&handle).await.signal, 9);
    wait_until("all of the task's processes have exited", || member_pids.iter().all(|pid| !is_alive(*pid))).await;
    with_timeout(handle.destroy()).await;
    assert!(host.cgroups("web").is_empty());
}

#[tokio::test]
async fn adoption_detects_an_executor_that_died_while_the_agent_was_down() {
    let host = TestSupervisor::new();
    if host.skip_without_cgroups() {
        return;
    }
    let (mut child, pid) = spawn_agent(&host, "setsid sleep 1000 & sleep 1000");
    wait_until("both processes run", || host.cgroup_pids("web").len() == 3).await;
    let member_pids = host.cgroup_pids("web");
    child.kill().unwrap();
    child.wait().unwrap();
    kill(executor_pid(&host, "web"), libc::SIGKILL).unwrap();
    // Without an agent, the main process dies with its executor. The next agent kills the rest.
    wait_until("the main process has exited", || !is_alive(pid)).await;
    match adopt(&host).await {
        AdoptOutcome::Lost(LossReason::ExecutorDied) => {}
        // A task whose processes are slow to exit is adopted as running.
        AdoptOutcome::Running(handle) => assert_eq!(wait_for_exit(&handle).await.signal, libc::SIGKILL),
        other => panic!("{other:?}"),
    }
    wait_until("all of the task's processes have exited", || member_pids.iter().all(|pid| !is_alive(*pid))).await;
    with_timeout(host.supervisor.remove_leftovers(&TestSupervisor::task_id("web"), &host.state_directory("web"))).await;
    assert!(host.cgroups("web").is_empty());
}

#[tokio::test]
async fn adoption_retries_until_the_state_files_are_readable() {
    let host = TestSupervisor::new();
    let task = host.start("web", "sleep 1000").await;
    let state_directory = host.state_directory("web");
    let (socket, exit_file) =
        (state_directory.join(nomadd_executor::SOCKET_FILE), state_directory.join(nomadd_executor::EXIT_FILE));
    let moved_socket = host.temp_dir.join("aside");
    std::fs::rename(&socket, &moved_socket).unwrap();
    // A directory in place of the file causes a read error.
    std::fs::create_dir(&exit_file).unwrap();
    let restarted_host = host.restarted();
    let mut adoption = std::pin::pin!(adopt(&restarted_host));
    let early_result = tokio::time::timeout(Duration::from_millis(100), &mut adoption).await;
    assert!(early_result.is_err(), "adoption should keep retrying: {early_result:?}");
    std::fs::remove_dir(&exit_file).unwrap();
    std::fs::rename(&moved_socket, &socket).unwrap();
    let AdoptOutcome::Running(handle) = adoption.await else { panic!("the task should be running") };
    assert_eq!(handle.pid(), task.pid());
    with_timeout(handle.destroy()).await;
}

#[tokio::test]
async fn adoption_reports_never_started_and_rebooted_tasks_as_lost() {
    let host = TestSupervisor::new();
    assert!(matches!(adopt(&host).await, AdoptOutcome::Lost(LossReason::NeverStarted)));
    let handle = host.start("web", "sleep 1000").await;
    let state = std::fs::read_to_string(host.state_directory("web").join(nomadd_executor::STATE_FILE)).unwrap();
    with_timeout(handle.destroy()).await;
    std::fs::create_dir_all(host.state_directory("web")).unwrap();
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let earlier_boot_state = state.replace(boot_id.trim(), "11111111-2222-3333-4444-555555555555");
    std::fs::write(host.state_directory("web").join(nomadd_executor::STATE_FILE), earlier_boot_state).unwrap();
    assert!(matches!(adopt(&host).await, AdoptOutcome::Lost(LossReason::Rebooted)));
    std::fs::write(host.state_directory("web").join(nomadd_executor::STATE_FILE), "garbage").unwrap();
    assert!(host.supervisor.adopt(&TestSupervisor::task_id("web"), &host.state_directory("web")).await.is_err());
}

#[tokio::test]
async fn remove_leftovers_affects_only_the_given_task() {
    let host = TestSupervisor::new();
    let (removed, unaffected) = (host.start("web", "sleep 1000").await, host.start("other", "sleep 1000").await);
    with_timeout(host.supervisor.remove_leftovers(&TestSupervisor::task_id("web"), &host.state_directory("web"))).await;
    assert_eq!(wait_for_exit(&removed).await.signal, 9);
    assert!(host.cgroups("web").is_empty() && !host.state_directory("web").exists());
    assert!(unaffected.exit_status().is_none() && is_alive(unaffected.pid().unwrap()));
    with_timeout(unaffected.destroy()).await;
}
