//! Tasks keep running when the agent is killed, and the next agent adopts them.

use nomadd_tests::{Agent, process, until};
use serde_json::Value;

use super::jobs;

/// Counts at a steady rate, prints when it is signalled, and writes its PID to a file.
const COUNTS: &str = r#"echo $$ > "$NOMAD_TASK_DIR/pid"
trap 'echo signalled' USR1
n=0
while :; do echo "line $n"; n=$((n+1)); sleep 0.02; done"#;
/// Exits with code 7 as soon as the file `go` exists.
const ENDS: &str = r#"echo $$ > "$NOMAD_TASK_DIR/pid"
while [ ! -e "$NOMAD_TASK_DIR/go" ]; do sleep 0.02; done
echo last words
exit 7"#;

#[tokio::test(flavor = "multi_thread")]
async fn tasks_outlive_a_killed_agent_and_are_adopted() {
    let mut agent = Agent::durable().await;
    agent.file("counts.nomad.hcl", &jobs::service("counts", 1, "", COUNTS));
    agent.file("ends.nomad.hcl", &jobs::batch("ends", 1, ENDS));
    agent.ctl(&["job", "run", "counts.nomad.hcl"]).await.ok();
    agent.ctl(&["job", "run", "-detach", "ends.nomad.hcl"]).await.ok();
    let running = |all: &[Value]| all.iter().any(|one| one["ClientStatus"] == "running");
    let counts = id(&agent.allocations_until("counts", "the task runs", running).await);
    let ends = id(&agent.allocations_until("ends", "the task runs", running).await);
    let all = agent.path().join("data/alloc");
    let directory = |id: &str| all.join(id).join("t/local");
    let (counting, ending) = (pid(&directory(&counts)).await, pid(&directory(&ends)).await);
    let go = directory(&ends).join("go");

    agent.kill();
    assert!(process::runs(counting) && process::runs(ending), "both tasks keep running without nomadd");
    std::fs::write(go, "").unwrap();
    until("one task has exited while nomadd is down", || async {
        if process::runs(ending) { Err("runs") } else { Ok(()) }
    })
    .await;

    agent.restart().await;
    agent.node_ready().await;
    let ended = agent
        .allocations_until("ends", "its exit is reported", |all| all.iter().any(|one| one["ClientStatus"] == "failed"))
        .await;
    let events = ended[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
    assert!(events.iter().any(|event| event["Type"] == "Terminated" && event["ExitCode"] == 7), "{events:?}");
    let last_output = agent.ctl(&["alloc", "logs", &ends]).await.ok();
    assert_eq!(last_output.trim(), "last words");

    // The surviving task is the same process, and exec, signals and logs work on it.
    assert_eq!(pid(&directory(&counts)).await, counting);
    assert!(process::runs(counting));
    let exec_output = agent
        .ctl(&["alloc", "exec", "-i=false", "-t=false", &counts, "/bin/sh", "-c", "cat $NOMAD_TASK_DIR/pid"])
        .await
        .ok();
    assert_eq!(exec_output.trim(), counting.to_string());
    agent.ctl(&["alloc", "signal", "-s", "SIGUSR1", &counts]).await.ok();
    let text = until("the signal has arrived", || async {
        let text = agent.ctl(&["alloc", "logs", &counts]).await.out;
        if text.contains("signalled") { Ok(text) } else { Err(text.len()) }
    })
    .await;
    let numbers: Vec<u64> = text.lines().filter_map(|line| line.strip_prefix("line ")?.parse().ok()).collect();
    let expected: Vec<u64> = (0..numbers.len() as u64).collect();
    assert_eq!(numbers, expected, "no line is lost or duplicated");

    let now = agent.allocations("counts").await;
    assert_eq!(now.len(), 1, "no replacement was placed");
    assert_eq!((&now[0]["ClientStatus"], &now[0]["TaskStates"]["t"]["Restarts"]), (&"running".into(), &0.into()));
    agent.ctl(&["job", "stop", "counts"]).await.ok();
    until("the task is stopped", || async { if process::runs(counting) { Err("runs") } else { Ok(()) } }).await;
}

fn id(all: &[Value]) -> String {
    all[0]["ID"].as_str().unwrap().to_owned()
}

/// The PID that a task has written into its directory.
async fn pid(directory: &std::path::Path) -> u32 {
    let file = directory.join("pid");
    until("the task has written its PID", || async {
        std::fs::read_to_string(&file)
            .map_err(|error| error.to_string())?
            .trim()
            .parse::<u32>()
            .map_err(|error| error.to_string())
    })
    .await
}
