//! Start-up times: from exec to a ready node, from kill -9 to serving, and of one CLI command.

use std::time::{Duration, Instant};

use nomadd_tests::Agent;
use nomadd_tests::agent::{PERSISTENT_STATE_CONFIG, binary_path};

use super::report::{GoalDirection, print_result};
use super::throughput::register_jobs;
use nomadd_tests::load::http::Connection;

/// The timeout of each benchmark step.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval during a start.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// `agent -dev` from exec to a ready node.
pub async fn time_to_ready() {
    let mut samples = Vec::new();
    for _ in 0..9 {
        let mut agent = Agent::prepare(&["-dev"], "");
        let started = Instant::now();
        agent.spawn();
        poll_until(agent.port, "/v1/nodes", |nodes| nodes[0]["Status"] == "ready").await;
        samples.push(started.elapsed().as_secs_f64() * 1000.0);
    }
    print_result(
        "agent -dev from exec to a ready node",
        "ms",
        GoalDirection::Lower,
        &samples,
        100.0,
        "idle host, median",
    );
}

/// Time from a restart after kill -9 until an agent with 1,000 jobs serves them.
pub async fn restart_after_kill() {
    let mut agent = Agent::start(&[], PERSISTENT_STATE_CONFIG).await;
    agent.wait_until_node_ready().await;
    register_jobs(agent.port, 16, 1000, "kept").await;
    let mut samples = Vec::new();
    for _ in 0..5 {
        agent.kill();
        let started = Instant::now();
        agent.spawn();
        poll_until(agent.port, "/v1/jobs", |jobs| jobs.as_array().is_some_and(|jobs| jobs.len() == 1000)).await;
        samples.push(started.elapsed().as_secs_f64() * 1000.0);
    }
    print_result(
        "kill -9 with 1,000 jobs, restart to serving",
        "ms",
        GoalDirection::Lower,
        &samples,
        150.0,
        "jobs of count 0; GET /v1/jobs lists all",
    );
}

/// The wall time of one `nomadctl job status` process.
pub async fn cli_latency() {
    let agent = Agent::dev().await;
    register_jobs(agent.port, 4, 10, "shown").await;
    let mut samples = Vec::new();
    for _ in 0..40 {
        let started = Instant::now();
        let output = std::process::Command::new(binary_path("nomadctl"))
            .args(["job", "status"])
            .env("NOMAD_ADDR", agent.address())
            .output();
        samples.push(started.elapsed().as_secs_f64() * 1000.0);
        assert!(output.is_ok_and(|output| output.status.success()), "nomadctl job status failed");
    }
    print_result(
        "nomadctl job status as a process",
        "ms",
        GoalDirection::Lower,
        &samples,
        8.0,
        "10 jobs, median of 40",
    );
}

/// Polls `path` until `accepts` returns true for the response.
async fn poll_until(port: u16, path: &str, accepts: impl Fn(&serde_json::Value) -> bool) {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        if let Ok(mut connection) = Connection::open(port).await {
            let request = nomadd_tests::load::http::encode_request("GET", path, b"");
            while let Ok(reply) = connection.send(&request).await {
                if reply.status == 200 && accepts(&reply.json()) {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    panic!("{path}: not served within {TIMEOUT:?}");
}
