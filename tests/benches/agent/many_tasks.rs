//! 200 tasks on one host: the start rate, and the time that a restarted agent needs to adopt (reattach to) them all.

use std::time::Instant;

use nomadd_tests::agent::PERSISTENT_STATE_CONFIG;
use nomadd_tests::load::http::{Connection, encode_request};
use nomadd_tests::{Agent, process};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::report::{GoalDirection, print_result};
use super::tasks::shell_job;

const TASKS: usize = 200;
const ROUNDS: usize = 5;

/// Measures from PUT to the last running process, then from a restart after kill -9 until every task reports
/// statistics.
pub async fn start_rate_and_adoption_time() {
    let mut agent = Agent::start(&[], PERSISTENT_STATE_CONFIG).await;
    agent.wait_until_node_ready().await;
    let (path, directory) = (agent.path().join("started"), agent.path().display().to_string());
    let mkfifo = std::process::Command::new("mkfifo").arg("-m666").arg(&path).status();
    assert!(mkfifo.is_ok_and(|status| status.success()), "mkfifo failed");
    let mut start_pipe = pipe::OpenOptions::new().read_write(true).open_receiver(&path).expect("the pipe opens");
    let (mut start_rates, mut adoption_times) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let name = format!("many-{round}");
        let script = format!("echo >{}; exec sleep 100000", path.display());
        let body = shell_job(&name, "service", TASKS, &script).to_string();
        let mut connection = Connection::open(agent.port).await.expect("a connection");
        let started_at = Instant::now();
        let reply = connection.send(&encode_request("PUT", "/v1/jobs", body.as_bytes())).await.expect("a response");
        assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
        for _ in 0..TASKS {
            start_pipe.read_u8().await.expect("each task writes a byte");
        }
        start_rates.push(TASKS as f64 / started_at.elapsed().as_secs_f64());
        let running = |items: &[serde_json::Value]| {
            items.iter().filter(|allocation| allocation["ClientStatus"] == "running").count() == TASKS
        };
        let allocations = agent.wait_for_allocations(&name, "all allocations are running", running).await;
        let ids: Vec<&str> = allocations.iter().filter_map(|allocation| allocation["ID"].as_str()).collect();

        let task_pids = || process::pids_with_environment(&directory);
        let pids_before = task_pids();
        agent.kill();
        let started_at = Instant::now();
        agent.spawn();
        let mut connection = loop {
            if let Ok(connection) = Connection::open(agent.port).await {
                break connection;
            }
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        };
        for id in &ids {
            // Only an adopted task has statistics.
            let stats_request = encode_request("GET", &format!("/v1/client/allocation/{id}/stats"), b"");
            while !connection.send(&stats_request).await.is_ok_and(|reply| {
                reply.status == 200 && reply.json()["Tasks"].as_object().is_some_and(|tasks| tasks.len() == 1)
            }) {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
                connection = Connection::open(agent.port).await.expect("a connection");
            }
        }
        adoption_times.push(started_at.elapsed().as_secs_f64() * 1000.0);
        assert!(task_pids() == pids_before, "a task was restarted or killed");
        agent.wait_until_node_ready().await;
        agent.ctl(&["job", "stop", "-purge", "-detach", &name]).await.expect_ok();
        nomadd_tests::wait_until("all task processes have exited", || async {
            let remaining = process::pids_with_environment(&directory).len();
            if remaining == 0 { Ok(()) } else { Err(remaining) }
        })
        .await;
    }
    let workload = format!("one job of {TASKS} shells in raw_exec, median of {ROUNDS}");
    print_result(
        "200 tasks started by the agent itself, PUT to the last process",
        "1/s",
        GoalDirection::Higher,
        &start_rates,
        300.0,
        &workload,
    );
    let workload = format!("{TASKS} tasks, each queried for its statistics, median of {ROUNDS}");
    print_result(
        "kill -9 with 200 running tasks, restart to all adopted",
        "ms",
        GoalDirection::Lower,
        &adoption_times,
        1000.0,
        &workload,
    );
}
