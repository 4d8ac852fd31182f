//! The web UI in Chromium: first load, time to the job list, time from a change to the screen, and following a
//! high-volume log.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nomadd_tests::Agent;
use nomadd_tests::load::http::{Connection, encode_request};
use nomadd_tests::load::simulated::SimulatedNodes;
use serde_json::json;
use tokio::process::Command;

use super::report::{GoalDirection, percentile, print_result};

const NODES: usize = 5000;
const SMALL_JOB_COUNT: usize = 10;
const JOBS: usize = 10_000;
const CONNECTIONS: usize = 16;
const SETUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs one measurement of `daemon/ui/e2e/bench.mjs` and returns its samples by name.
async fn measure(agent: &Agent, name: &str) -> BTreeMap<String, Vec<f64>> {
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../daemon/ui/run"));
    command.args(["bench", name]).env("NOMAD_ADDR", agent.address()).stdout(Stdio::piped());
    let output = command.spawn().expect("the script starts").wait_with_output().await.expect("the script exits");
    assert!(output.status.success(), "the measurement {name} failed");
    serde_json::from_slice(&output.stdout).expect("the script prints its samples")
}

/// Registers jobs of one allocation each.
async fn register_jobs(port: u16, numbers: impl Iterator<Item = usize>) {
    let mut connection = Connection::open(port).await.expect("a connection");
    for number in numbers {
        let task = json!({
            "Name": "main", "Driver": "raw_exec", "Config": { "command": "/bin/sleep", "args": ["1000"] },
            "Resources": { "CPU": 20, "MemoryMB": 32 },
        });
        let group = json!({ "Name": "main", "Count": 1, "Tasks": [task] });
        let body = json!({ "Job": { "ID": format!("job-{number:05}"), "TaskGroups": [group] } }).to_string();
        let reply = connection.send(&encode_request("PUT", "/v1/jobs", body.as_bytes())).await.expect("a response");
        assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
    }
}

/// The job list of a small cluster, then of a large one.
pub async fn job_list() {
    // A development agent logs every request.
    let agent = Agent::start(&["-dev", "-log-level=warn"], "").await;
    agent.wait_until_node_ready().await;
    register_jobs(agent.port, 0..SMALL_JOB_COUNT).await;
    let small = measure(&agent, "load").await;
    print_result("UI: first load, compressed", "KB", GoalDirection::Lower, &small["kilobytes"], 150.0, "the job list");
    print_result(
        "UI: cold load to job list, 10 jobs",
        "s",
        GoalDirection::Lower,
        &small["seconds"],
        0.5,
        "Chromium, empty cache",
    );

    // The remaining jobs run on simulated nodes only, so that no processes compete with the browser.
    agent.ctl_with_retry(&["node", "eligibility", "-disable", "-self"]).await;
    let nodes = SimulatedNodes::start(NODES, &[agent.rpc_address()]);
    assert!(nodes.wait_for_count("subscribed", NODES as u64, SETUP_TIMEOUT).await, "{}", nodes.counts());
    let writers = (0..CONNECTIONS)
        .map(|offset| tokio::spawn(register_jobs(agent.port, (SMALL_JOB_COUNT + offset..JOBS).step_by(CONNECTIONS))));
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("the jobs are registered");
    }
    assert!(
        nodes.wait_for_count("running", (JOBS - SMALL_JOB_COUNT) as u64, SETUP_TIMEOUT).await,
        "{}",
        nodes.counts()
    );
    let workload = "10,000 jobs, 5,000 simulated nodes";
    let large = measure(&agent, "load").await;
    print_result("UI: cold load to job list, 10,000 jobs", "s", GoalDirection::Lower, &large["seconds"], 1.5, workload);
    let change = measure(&agent, "change").await;
    print_result(
        "UI: PUT job to its row on screen",
        "ms",
        GoalDirection::Lower,
        &change["milliseconds"],
        250.0,
        workload,
    );
}

/// A log of 10,000 lines a second, followed for a minute.
pub async fn fast_log() {
    let samples = measure(&Agent::dev().await, "log").await;
    let workload = "10,000 lines/s for 60 s";
    let peak = percentile(&samples["megabytes"], 1.0);
    print_result(
        "UI: following a log, peak private memory of the tab",
        "MB",
        GoalDirection::Lower,
        &[peak],
        200.0,
        workload,
    );
    print_result(
        "UI: following a log, longest frame time in each second",
        "ms",
        GoalDirection::Lower,
        &samples["pauses"],
        100.0,
        workload,
    );
}
