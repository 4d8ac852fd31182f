//! Tasks keep running when the agent is killed, and the next agent adopts (reattaches to) them.

use nomadd_tests::{Agent, process, wait_until};
use serde_json::Value;

use super::jobs;

/// Counts at a steady rate, prints when it is signalled, and writes its PID to a file.
const COUNTER_SCRIPT: &str = r#"echo $$ > "$NOMAD_TASK_DIR/pid"
trap 'echo signalled' USR1
n=0
while :; do echo "line $n"; n=$((n+1)); sleep 0.02; done"#;
/// Exits with code 7 as soon as the file `go` exists.
const EXIT_ON_FILE_SCRIPT: &str = r#"echo $$ > "$NOMAD_TASK_DIR/pid"
while [ ! -e "$NOMAD_TASK_DIR/go" ]; do sleep 0.02; done
echo last words
exit 7"#;

#[tokio::test(flavor = "multi_thread")]
async fn tasks_outlive_a_killed_agent_and_are_adopted() {
    let mut agent = Agent::with_persistent_state().await;
    agent.write_file("counts.nomad.hcl", &jobs::service_hcl("counts", 1, "", COUNTER_SCRIPT));
    agent.write_file("ends.nomad.hcl", &jobs::batch_hcl("ends", 1, EXIT_ON_FILE_SCRIPT));
    agent.ctl(&["job", "run", "counts.nomad.hcl"]).await.expect_ok();
    agent.ctl(&["job", "run", "-detach", "ends.nomad.hcl"]).await.expect_ok();
    let is_running =
        |allocations: &[Value]| allocations.iter().any(|allocation| allocation["ClientStatus"] == "running");
    let counter_id = first_id(&agent.wait_for_allocations("counts", "the task runs", is_running).await);
    let exiting_id = first_id(&agent.wait_for_allocations("ends", "the task runs", is_running).await);
    let alloc_root = agent.path().join("data/alloc");
    let directory = |id: &str| alloc_root.join(id).join("t/local");
    let (counter_pid, exiting_pid) =
        (until_pid(&directory(&counter_id)).await, until_pid(&directory(&exiting_id)).await);
    let exit_trigger = directory(&exiting_id).join("go");

    agent.kill();
    assert!(
        process::is_running(counter_pid) && process::is_running(exiting_pid),
        "both tasks keep running without nomadd"
    );
    std::fs::write(exit_trigger, "").unwrap();
    wait_until("one task has exited while nomadd is down", || async {
        if process::is_running(exiting_pid) { Err("runs") } else { Ok(()) }
    })
    .await;

    agent.restart().await;
    agent.wait_until_node_ready().await;
    let failed = agent
        .wait_for_allocations("ends", "its exit is reported", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "failed")
        })
        .await;
    let events = failed[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
    assert!(events.iter().any(|event| event["Type"] == "Terminated" && event["ExitCode"] == 7), "{events:?}");
    let last_output = agent.ctl(&["alloc", "logs", &exiting_id]).await.expect_ok();
    assert_eq!(last_output.trim(), "last words");

    // The surviving task is the same process, and exec, signals and logs work on it.
    assert_eq!(until_pid(&directory(&counter_id)).await, counter_pid);
    assert!(process::is_running(counter_pid));
    let exec_output = agent
        .ctl(&["alloc", "exec", "-i=false", "-t=false", &counter_id, "/bin/sh", "-c", "cat $NOMAD_TASK_DIR/pid"])
        .await
        .expect_ok();
    assert_eq!(exec_output.trim(), counter_pid.to_string());
    agent.ctl(&["alloc", "signal", "-s", "SIGUSR1", &counter_id]).await.expect_ok();
    let text = wait_until("the signal has arrived", || async {
        let text = agent.ctl(&["alloc", "logs", &counter_id]).await.stdout;
        if text.contains("signalled") { Ok(text) } else { Err(text.len()) }
    })
    .await;
    let numbers: Vec<u64> = text.lines().filter_map(|line| line.strip_prefix("line ")?.parse().ok()).collect();
    let expected: Vec<u64> = (0..numbers.len() as u64).collect();
    assert_eq!(numbers, expected, "no line is lost or duplicated");

    let current = agent.allocations("counts").await;
    assert_eq!(current.len(), 1, "no replacement was placed");
    assert_eq!(
        (&current[0]["ClientStatus"], &current[0]["TaskStates"]["t"]["Restarts"]),
        (&"running".into(), &0.into())
    );
    agent.ctl(&["job", "stop", "counts"]).await.expect_ok();
    wait_until("the task is stopped", || async { if process::is_running(counter_pid) { Err("runs") } else { Ok(()) } })
        .await;
}

fn first_id(allocations: &[Value]) -> String {
    allocations[0]["ID"].as_str().unwrap().to_owned()
}

/// The PID that a task has written into its directory.
async fn until_pid(directory: &std::path::Path) -> u32 {
    let file = directory.join("pid");
    wait_until("the task has written its PID", || async {
        std::fs::read_to_string(&file)
            .map_err(|error| error.to_string())?
            .trim()
            .parse::<u32>()
            .map_err(|error| error.to_string())
    })
    .await
}
