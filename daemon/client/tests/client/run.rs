//! Allocations with real processes: running, failing, restarting, stopping gracefully, and adoption by a restarted
//! agent.
//!
//! Each task runs under an executor, a monitor process that outlives the agent. An allocation's `progress` file holds
//! the persisted state of its tasks.

use std::fs;
use std::sync::Arc;

use crate::support::{
    FakeServer, TempDir, TestAgent, allocation, allocation_with, event_messages, script_task, wait_until,
};
use nomadd_client::directory::AllocationDirectory;
use nomadd_model::spec::{TaskLifecycle, VolumeRequest};
use nomadd_model::{
    AllocDeploymentStatus, ClientStatus, DesiredStatus, Duration, JobType, RestartPolicy, Task, TaskStatus,
};
use nomadd_rpc::{InProcessConnection, Service};

fn read_log(dir: &TempDir, id: nomadd_model::AllocationId, name: &str) -> String {
    let path = dir.path().join(format!("alloc/{id}/alloc/logs/{name}"));
    fs::read_to_string(path).unwrap_or_default()
}

/// A task that prints `ready`, and runs `on_signal` when it gets its kill signal.
fn slow_to_stop(name: &str, on_signal: &str) -> Task {
    let mut task =
        script_task(name, &format!("trap '{on_signal}; exit' INT; echo ready; while :; do sleep 0.01; done"));
    task.kill_timeout = Duration::from_secs(25);
    task
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_task_runs_and_completes() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let id =
        server.assign(allocation(JobType::Batch, vec![script_task("say", "echo $NOMAD_TASK_NAME $NOMAD_ALLOC_INDEX")]));
    let update = server.wait_for_status(id, ClientStatus::Complete).await;
    let expected = ["Task received by client", "Building Task Directory", "Task started by client", "Exit Code: 0"];
    let events: Vec<String> =
        event_messages(&update, "say").into_iter().filter(|message| !message.starts_with("not enforced")).collect();
    assert_eq!(events, expected);
    assert_eq!(update.client_description.as_str(), "All tasks have completed");
    assert_eq!(read_log(&dir, id, "say.stdout.0"), "say 0\n");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_runs_until_the_servers_stop_it() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let id = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    let update = server.wait_for_status(id, ClientStatus::Running).await;
    assert_eq!(update.task_states["web"].state, TaskStatus::Running);
    assert_eq!(agent.client.heartbeat_ttl(), Duration::from_secs(1), "the TTL from the server");
    server.stop(id);
    let update = server.wait_for_status(id, ClientStatus::Complete).await;
    let events = event_messages(&update, "web");
    assert!(
        events.ends_with(&[
            "Sent interrupt. Waiting 5s before force killing".to_owned(),
            "Exit Code: 130, Signal: 2".to_owned(),
            "Task successfully killed".to_owned(),
        ]),
        "{events:?}"
    );
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_ignores_its_signal_is_killed_after_its_timeout() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let task_with_trap = |name: &str, trap: &str, kill_timeout: Duration| {
        let mut task = script_task(name, &format!("trap '{trap}' TERM; echo ready; while :; do sleep 0.1; done"));
        task.kill_signal = "SIGTERM".to_owned();
        task.kill_timeout = kill_timeout;
        task
    };
    let ignoring = task_with_trap("stubborn", "", Duration::from_millis(300));
    let handling = task_with_trap("obedient", "echo got TERM; exit", Duration::from_secs(25));
    let id = server.assign(allocation(JobType::Service, vec![ignoring, handling]));
    for file in ["stubborn.stdout.0", "obedient.stdout.0"] {
        wait_until("the signal trap to be installed", || read_log(&dir, id, file) == "ready\n").await;
    }
    server.stop(id);
    let update = server.wait_for_status(id, ClientStatus::Complete).await;
    let timeout_event = "Exit Code: 137, Signal: 9, Exit Message: \"killed: it did not exit within its kill_timeout\"";
    assert!(event_messages(&update, "stubborn").contains(&timeout_event.to_owned()));
    assert_eq!(read_log(&dir, id, "obedient.stdout.0"), "ready\ngot TERM\n");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_task_is_restarted_according_to_its_policy() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let policy = RestartPolicy {
        attempts: 1,
        delay: Duration::from_millis(20),
        interval: Duration::from_secs(60),
        mode: "fail".to_owned(),
        render_templates: false,
    };
    let id =
        server.assign(allocation_with(JobType::Service, vec![script_task("boom", "echo x; exit 7")], |group, _| {
            group.restart_policy = policy;
        }));
    let update = server.wait_for_status(id, ClientStatus::Failed).await;
    let state = &update.task_states["boom"];
    assert_eq!((state.restarts, state.failed), (1, true));
    let events = event_messages(&update, "boom");
    assert_eq!(events.last().unwrap(), "Exceeded allowed attempts 1 in interval 1m0s and mode is \"fail\"");
    assert_eq!(read_log(&dir, id, "boom.stdout.0"), "x\nx\n");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_returns_when_the_old_process_has_exited() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let slow = slow_to_stop("t", "sleep 0.3; echo ended");
    let id = server.assign(allocation(JobType::Service, vec![slow]));
    // The task may print before the agent knows that it runs, and only running tasks are restarted.
    server.wait_for_status(id, ClientStatus::Running).await;
    wait_until("the signal trap to be installed", || read_log(&dir, id, "t.stdout.0") == "ready\n").await;
    agent.client.restart(id, None).await.unwrap();
    let output = read_log(&dir, id, "t.stdout.0");
    assert!(output.starts_with("ready\nended\n"), "{output}");
    server.stop(id);
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_binary_or_user_fails_the_task_and_is_named() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let mut missing = script_task("t", "");
    missing.config.insert("command".to_owned(), "/no/such/binary".into());
    let missing = server.assign(allocation(JobType::Batch, vec![missing]));
    let mut unknown_user = script_task("t", "true");
    unknown_user.user = "no-such-user".to_owned();
    let unknown_user = server.assign(allocation(JobType::Batch, vec![unknown_user]));
    let update = server.wait_for_status(missing, ClientStatus::Failed).await;
    assert!(event_messages(&update, "t").iter().any(|message| message.contains("/no/such/binary")), "{update:#?}");
    let update = server.wait_for_status(unknown_user, ClientStatus::Failed).await;
    let expected =
        "failed driver config validation: failed to identify user \"no-such-user\": user: unknown user no-such-user";
    assert!(event_messages(&update, "t").iter().any(|message| message == expected), "{update:#?}");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lifecycle_tasks_run_around_the_main_task() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let lifecycle_task = |name: &str, hook: &str, sidecar| {
        let wait = if sidecar { "; exec sleep 1000" } else { "" };
        let mut task = script_task(name, &format!("echo {name} >> $NOMAD_ALLOC_DIR/order{wait}"));
        task.lifecycle = Some(TaskLifecycle { hook: hook.to_owned(), sidecar });
        task
    };
    let tasks = vec![
        lifecycle_task("init", "prestart", false),
        lifecycle_task("side", "prestart", true),
        script_task(
            "main",
            "echo main >> $NOMAD_ALLOC_DIR/order; until grep -q after $NOMAD_ALLOC_DIR/order; do sleep 0.01; done",
        ),
        lifecycle_task("after", "poststart", false),
        lifecycle_task("cleanup", "poststop", false),
    ];
    let id = server.assign(allocation(JobType::Batch, tasks));
    let update = server.wait_for_status(id, ClientStatus::Complete).await;
    let order = fs::read_to_string(dir.path().join(format!("alloc/{id}/alloc/order"))).unwrap();
    let mut lines: Vec<&str> = order.lines().filter(|line| *line != "side").collect();
    // Both run concurrently, and either may print first.
    lines[1..3].sort_unstable();
    assert_eq!(lines, ["init", "after", "main", "cleanup"]);
    let start_time = |task: &str| update.task_states[task].started_at;
    assert!(start_time("main") <= start_time("after"));
    assert!(event_messages(&update, "side").contains(&"Main tasks in the group died".to_owned()));
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_survives_an_agent_crash_and_loses_no_output() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let counting_script = "i=0; while :; do echo $i; i=$((i+1)); sleep 0.01; done";
    let id = server.assign(allocation(JobType::Service, vec![script_task("count", counting_script)]));
    let before = server.wait_for_status(id, ClientStatus::Running).await;
    let node = agent.client.node_id();
    agent.crash().await;
    let lines = read_log(&dir, id, "count.stdout.0").lines().count();
    wait_until("more output while the agent is down", || {
        read_log(&dir, id, "count.stdout.0").lines().count() > lines + 3
    })
    .await;
    server.set_reachable(false);
    server.set_reachable(true);
    let agent = TestAgent::start(&server, &dir).await;
    assert_eq!(agent.client.node_id(), node);
    agent.client.signal(id, Some("count"), "SIGSTOP").await.unwrap();
    agent.client.signal(id, None, "SIGCONT").await.unwrap();
    server.stop(id);
    let update = server.wait_for_status(id, ClientStatus::Complete).await;
    let (earlier, later) = (&before.task_states["count"], &update.task_states["count"]);
    assert_eq!((earlier.started_at, later.restarts), (later.started_at, 0));
    let log = read_log(&dir, id, "count.stdout.0");
    assert!(log.lines().enumerate().all(|(number, line)| line == number.to_string()), "{log}");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_code_is_recovered_for_a_task_that_exited_while_the_agent_was_down() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let trigger = dir.path().join("go");
    let command = format!("until test -e {}; do sleep 0.01; done; exit 5", trigger.display());
    let id = server.assign(allocation(JobType::Batch, vec![script_task("t", &command)]));
    server.wait_for_status(id, ClientStatus::Running).await;
    let exit_file = dir.path().join(format!("client/allocations/{id}/tasks/t/executor.exit"));
    agent.crash().await;
    fs::write(&trigger, "").unwrap();
    wait_until("the exit to be recorded", || exit_file.exists()).await;
    let agent = TestAgent::start(&server, &dir).await;
    let update = server.wait_for_status(id, ClientStatus::Failed).await;
    assert!(event_messages(&update, "t").contains(&"Exit Code: 5".to_owned()));
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_whose_start_was_not_persisted_does_not_start_twice() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let (trigger, runs) = (dir.path().join("go"), dir.path().join("runs"));
    let mut init = script_task("init", &format!("until test -e {}; do sleep 0.01; done", trigger.display()));
    init.lifecycle = Some(TaskLifecycle { hook: "prestart".to_owned(), sidecar: false });
    let main = script_task("main", &format!("echo x >> {}; exec sleep 1000", runs.display()));
    let id = server.assign(allocation(JobType::Service, vec![init, main]));
    let running = |task: &'static str| {
        server.wait_for_update(id, task, move |update| update.task_states[task].state == TaskStatus::Running)
    };
    running("init").await;
    let state_file = dir.path().join(format!("client/allocations/{id}/progress"));
    let old_state = fs::read(&state_file).unwrap();
    fs::write(&trigger, "").unwrap();
    let earlier = running("main").await;
    wait_until("the main task to write its line", || fs::read(&runs).is_ok_and(|content| content == b"x\n")).await;
    agent.crash().await;
    fs::write(&state_file, old_state).unwrap();
    let agent = TestAgent::start(&server, &dir).await;
    server.stop(id);
    let later = server.wait_for_status(id, ClientStatus::Complete).await;
    assert_eq!(later.task_states["main"].started_at, earlier.task_states["main"].started_at);
    assert_eq!(fs::read_to_string(&runs).unwrap(), "x\n");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn port_bound_by_a_running_allocation_does_not_block_its_task_restart() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let tasks = ["db", "side"].map(|name| script_task(name, "exec sleep 1000"));
    let id = server.assign(allocation(JobType::Service, tasks.into()));
    let all_running = |update: &nomadd_rpc::AllocationUpdate| {
        update.task_states.values().all(|task| task.state == TaskStatus::Running)
    };
    server.wait_for_update(id, "both tasks to run", all_running).await;
    // Like a process that the first task started through `su`, this socket's owner cannot be traced to its allocation.
    let socket = std::net::TcpListener::bind("127.0.0.78:0").unwrap();
    let value = i64::from(socket.local_addr().unwrap().port());
    server.change(id, |allocation| {
        let port = nomadd_model::Port { label: "db".to_owned(), value, ..Default::default() };
        let (ip, reserved_ports) = ("127.0.0.78".to_owned(), vec![port]);
        let network = nomadd_model::NetworkResource { ip, reserved_ports, ..Default::default() };
        Arc::make_mut(&mut allocation.allocated_resources).shared.networks.push(network);
    });
    let networks = || agent.client.assignments()[0].allocation.allocated_resources.shared.networks.len();
    wait_until("the client to receive the port", || networks() == 1).await;
    agent.client.restart(id, Some("side")).await.unwrap();
    let restarted = |update: &nomadd_rpc::AllocationUpdate| {
        let side = &update.task_states["side"];
        side.restarts == 1 && side.state != TaskStatus::Pending
    };
    let update = server.wait_for_update(id, "the task to restart", restarted).await;
    assert!(all_running(&update), "{:?}", event_messages(&update, "side"));
    server.stop(id);
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_with_an_unresponsive_executor_is_stopped_gracefully() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let order = dir.path().join("order");
    let append_line = |text: &str| format!("echo {text} >> {}", order.display());
    let id = server.assign(allocation(JobType::Service, vec![slow_to_stop("web", &append_line("first"))]));
    server.wait_for_status(id, ClientStatus::Running).await;
    wait_until("the signal trap to be installed", || read_log(&dir, id, "web.stdout.0") == "ready\n").await;
    agent.crash().await;
    let state =
        fs::read_to_string(dir.path().join(format!("client/allocations/{id}/tasks/web/executor.state"))).unwrap();
    let executor = state.lines().find_map(|line| line.strip_prefix("executor_pid ")).unwrap();
    assert!(std::process::Command::new("kill").args(["-STOP", executor]).status().unwrap().success());
    let agent = TestAgent::start(&server, &dir).await;
    server.stop(id);
    let next = server.assign(allocation(JobType::Batch, vec![script_task("web", &append_line("second"))]));
    let expected_prefix = format!("Waiting for allocation {id} to stop");
    let is_reported = |update: &nomadd_rpc::AllocationUpdate| {
        event_messages(update, "web").iter().any(|message| message.starts_with(&expected_prefix))
    };
    server.wait_for_update(next, "the waiting event", is_reported).await;
    server.wait_for_status(id, ClientStatus::Complete).await;
    server.wait_for_status(next, ClientStatus::Complete).await;
    assert_eq!(fs::read_to_string(&order).unwrap(), "first\nsecond\n");
    agent.crash().await;
    // The stopped executor would otherwise never exit.
    drop(std::process::Command::new("kill").args(["-KILL", executor]).status());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_shutdown_does_not_wait_for_unkillable_processes() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let tasks = vec![script_task("web", "sleep 1000 & echo $!; exec sleep 1000")];
    let id = server.assign(allocation(JobType::Service, tasks));
    wait_until("the child to print its PID", || read_log(&dir, id, "web.stdout.0").ends_with('\n')).await;
    let child: i32 = read_log(&dir, id, "web.stdout.0").trim().parse().unwrap();
    // A traced process is not reaped, even after SIGKILL, until its tracer waits for it or exits.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (seize_result_tx, seize_result) = std::sync::mpsc::channel();
    let tracer = std::thread::spawn(move || {
        // SAFETY: PTRACE_SEIZE takes only integers and accesses no memory.
        seize_result_tx.send(unsafe { libc::ptrace(libc::PTRACE_SEIZE, child, 0, 0) }).unwrap();
        released.recv().unwrap_err();
    });
    assert_eq!(seize_result.recv().unwrap(), 0, "{}", std::io::Error::last_os_error());
    let connection = InProcessConnection::new(Arc::clone(&server) as Arc<dyn Service>);
    let stopped = agent.client.suspend_for_host_shutdown(&connection);
    tokio::time::timeout(std::time::Duration::from_secs(60), stopped).await.unwrap();
    let reports_stuck = |update: &nomadd_rpc::AllocationUpdate| {
        event_messages(update, "web").iter().any(|message| message.contains("blocked in the kernel"))
    };
    let update = server.wait_for_update(id, "the waiting event", reports_stuck).await;
    assert_eq!(update.client_status, ClientStatus::Running);
    drop(release);
    tracer.join().unwrap();
    server.wait_for_status(id, ClientStatus::Pending).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_directories_are_recreated_after_a_reboot() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let id = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    server.wait_for_status(id, ClientStatus::Running).await;
    let connection = InProcessConnection::new(Arc::clone(&server) as Arc<dyn Service>);
    agent.client.suspend_for_host_shutdown(&connection).await;
    server.wait_for_status(id, ClientStatus::Pending).await;
    agent.crash().await;
    AllocationDirectory::new(&dir.path().join("alloc"), id).destroy().unwrap();
    let agent = TestAgent::start(&server, &dir).await;
    server.wait_for_status(id, ClientStatus::Running).await;
    assert!(dir.path().join(format!("alloc/{id}/alloc/data")).is_dir());
    server.stop(id);
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_state_write_is_retried_without_a_further_change() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let id = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    server.wait_for_status(id, ClientStatus::Running).await;
    let state_file = dir.path().join(format!("client/allocations/{id}/progress"));
    // A directory in its place makes the write fail.
    wait_until("a directory to replace the state file", || {
        drop(fs::remove_file(&state_file));
        fs::create_dir(&state_file).is_ok()
    })
    .await;
    agent.client.signal(id, Some("web"), "SIGCONT").await.unwrap();
    // The runner tries to persist the first event before it takes the second request.
    agent.client.signal(id, Some("web"), "SIGCONT").await.unwrap();
    fs::remove_dir(&state_file).unwrap();
    wait_until("the state to be persisted", || state_file.is_file()).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deployment_health_is_reported() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let with_deployment = |script: Task, min_healthy_time: Duration| {
        allocation_with(JobType::Service, vec![script], |group, allocation| {
            group.update = Some(nomadd_model::UpdateStrategy {
                health_check: "task_states".to_owned(),
                min_healthy_time,
                healthy_deadline: Duration::from_secs(600),
                ..nomadd_model::UpdateStrategy::default()
            });
            allocation.deployment_id = nomadd_model::DeploymentId::from_random([9; 16]);
        })
    };
    let healthy_id = server.assign(with_deployment(script_task("web", "exec sleep 1000"), Duration::from_millis(50)));
    // On a slow machine even this task runs for a while, and must not count as healthy.
    let failing_id = server.assign(with_deployment(script_task("web", "exit 1"), Duration::from_secs(300)));
    let healthy =
        |update: &nomadd_rpc::AllocationUpdate| update.deployment_status.as_ref().and_then(|status| status.healthy);
    server.wait_for_update(healthy_id, "health", |update| healthy(update) == Some(true)).await;
    let update = server.wait_for_update(failing_id, "health", |update| healthy(update) == Some(false)).await;
    assert!(event_messages(&update, "web").contains(&"Unhealthy because of failed task".to_owned()));
    // An in-place update evaluates the health again.
    let update_count = server.updates(healthy_id).len();
    server.change(healthy_id, |allocation| allocation.deployment_id = nomadd_model::DeploymentId::from_random([8; 16]));
    wait_until("a new health report", || {
        server.updates(healthy_id)[update_count..].iter().any(|update| healthy(update) == Some(true))
    })
    .await;
    server.stop(healthy_id);
    server.wait_for_status(healthy_id, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_runs_as_its_user_in_its_directory() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let mut task = script_task("t", "id -un; echo x > $NOMAD_TASK_DIR/x && echo y > $NOMAD_SECRETS_DIR/y && pwd");
    task.user = "daemon".to_owned();
    let id = server.assign(allocation(JobType::Batch, vec![task]));
    server.wait_for_status(id, ClientStatus::Complete).await;
    let pwd = dir.path().join(format!("alloc/{id}/t"));
    assert_eq!(read_log(&dir, id, "t.stdout.0"), format!("daemon\n{}\n", pwd.display()));
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allocation_starts_when_its_predecessors_are_terminal() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let order = dir.path().join("order");
    let order = order.display();
    let wait_for_end_file = "until test -e $NOMAD_TASK_DIR/end; do sleep 0.01; done";
    let slow = slow_to_stop("t", &format!("{wait_for_end_file}; echo first >> {order}"));
    let first = server.assign(allocation(JobType::Service, vec![slow]));
    wait_until("the signal trap to be installed", || read_log(&dir, first, "t.stdout.0") == "ready\n").await;
    let append_line =
        |text: &str| allocation(JobType::Batch, vec![script_task("t", &format!("echo {text} >> {order}"))]);
    server.stop(first);
    let second = server.assign(append_line("second"));
    server.stop(second);
    // The node receives this allocation only after it was stopped.
    let mut already_stopped = append_line("late");
    already_stopped.allocation.desired_status = DesiredStatus::Stop;
    let already_stopped = server.assign(already_stopped);
    let third = server.assign(append_line("third"));
    wait_until("the node to receive all allocations", || agent.client.allocations().contains(&third)).await;
    fs::write(dir.path().join(format!("alloc/{first}/t/local/end")), "").unwrap();
    server.wait_for_status(third, ClientStatus::Complete).await;
    assert_eq!(fs::read_to_string(dir.path().join("order")).unwrap(), "first\nthird\n");
    // Once the two stopped successors are terminal, the servers reassign resources that the first allocation used until
    // its exit.
    let final_status = |id| server.updates(id).last().map(|update| (update.client_status, update.time)).unwrap();
    let [first, second, already_stopped] = [first, second, already_stopped].map(final_status);
    assert_eq!([first.0, second.0, already_stopped.0], [ClientStatus::Complete; 3]);
    assert!(first.1 <= second.1 && first.1 <= already_stopped.1);
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn allocation_that_cannot_start_is_reported_unhealthy() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    fs::create_dir_all(dir.path().join("alloc")).unwrap();
    // Health that the servers already have is kept.
    for (healthy, expected) in [(None, Some(false)), (Some(true), Some(true))] {
        let deployment_status = Some(AllocDeploymentStatus { healthy, ..AllocDeploymentStatus::default() });
        let web = vec![script_task("web", "true")];
        let web = allocation_with(JobType::Service, web, |_, alloc| alloc.deployment_status = deployment_status);
        // A file blocks its directory.
        fs::write(dir.path().join(format!("alloc/{}", web.allocation.id)), "").unwrap();
        let id = server.assign(web);
        let failed = server.wait_for_status(id, ClientStatus::Failed).await;
        assert_eq!(failed.deployment_status.unwrap().healthy, expected);
    }
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allocation_with_volumes_waits_for_its_predecessor_on_another_node() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    server.set_remote_predecessors_running(true);
    let id = server.assign(allocation_with(JobType::Batch, vec![script_task("t", "true")], |group, allocation| {
        group.volumes.insert("data".into(), VolumeRequest::default());
        allocation.previous_allocation = nomadd_model::AllocationId([7; 16]);
    }));
    wait_until("the allocation to wait", || server.is_awaiting_remote_predecessor()).await;
    assert!(server.updates(id).is_empty());
    server.set_remote_predecessors_running(false);
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allocation_with_volumes_waits_for_all_stopping_allocations_of_its_job() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    // The job was stopped and run again, and its allocation indexes are now on other nodes.
    let allocation_with_index = |number: u64, task| {
        allocation_with(JobType::Service, vec![task], |group, allocation| {
            group.volumes.insert("data".into(), VolumeRequest::default());
            (allocation.name, allocation.create_index) = (format!("job.g[{number}]").into(), number);
        })
    };
    let wait_for_end_file = "until test -e $NOMAD_TASK_DIR/end; do sleep 0.01; done";
    let first = server.assign(allocation_with_index(0, slow_to_stop("t", wait_for_end_file)));
    wait_until("the signal trap to be installed", || read_log(&dir, first, "t.stdout.0") == "ready\n").await;
    server.stop(first);
    // A stopped allocation gets a runner only while it waits for another.
    let mut second = allocation_with_index(1, script_task("t", "true"));
    second.allocation.desired_status = DesiredStatus::Stop;
    let second = server.assign(second);
    wait_until("the second allocation to wait", || agent.client.allocations().contains(&second)).await;
    fs::write(dir.path().join(format!("alloc/{first}/t/local/end")), "").unwrap();
    server.wait_for_status(second, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allocation_waits_for_a_deleted_one_with_the_same_name() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let order = dir.path().join("order");
    let slow = slow_to_stop("t", &format!("sleep 0.3; echo first >> {}", order.display()));
    let first = server.assign(allocation(JobType::Service, vec![slow]));
    wait_until("the signal trap to be installed", || read_log(&dir, first, "t.stdout.0") == "ready\n").await;
    server.remove(first);
    let second = script_task("t", &format!("echo second >> {}", order.display()));
    let second = server.assign(allocation(JobType::Batch, vec![second]));
    server.wait_for_status(second, ClientStatus::Complete).await;
    assert_eq!(fs::read_to_string(order).unwrap(), "first\nsecond\n");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allocation_waits_for_memory_used_by_an_unrelated_stopping_one() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    // Each allocation requests 64 MB.
    let agent = TestAgent::start_with(&server, &dir, |config| config.memory_total_mb = Some(100)).await;
    let order = dir.path().join("order");
    let slow = slow_to_stop("t", &format!("sleep 0.3; echo first >> {}", order.display()));
    let first = server.assign(allocation(JobType::Service, vec![slow]));
    wait_until("the signal trap to be installed", || read_log(&dir, first, "t.stdout.0") == "ready\n").await;
    server.stop(first);
    let second = script_task("t", &format!("echo second >> {}", order.display()));
    let second = server.assign(allocation_with(JobType::Batch, vec![second], |_, allocation| {
        (allocation.name, allocation.create_index) = ("job.g[1]".into(), 1);
    }));
    server.wait_for_status(second, ClientStatus::Complete).await;
    assert_eq!(fs::read_to_string(order).unwrap(), "first\nsecond\n");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_short_tasks_all_complete() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let start_time = std::time::Instant::now();
    let mut changes = server.changes();
    let mut task = script_task("t", "");
    task.config = serde_json::json!({"command": "/bin/true"}).as_object().unwrap().clone();
    server.assign_all((0..200).map(|_| allocation(JobType::Batch, vec![task.clone()])).collect());
    let complete = async {
        while server.count_with_status(ClientStatus::Complete) < 200 {
            changes.changed().await.unwrap();
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(300), complete).await.unwrap();
    println!("200 tasks in {:?}", start_time.elapsed());
    agent.crash().await;
}
