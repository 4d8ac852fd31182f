//! Memory and idle CPU of the agent, and the memory of each task's helper processes (those that the agent starts to
//! monitor it).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nomadd_tests::{Agent, process, wait_until};
use serde_json::json;

use super::report::{GoalDirection, print_result};
use super::throughput::register_jobs;
use nomadd_tests::load::http::{Connection, encode_request};

const PURGED_JOBS: usize = 10_000;
const TASKS: usize = 50;

/// Resident memory and CPU of an idle agent, and its memory after many jobs were registered and purged.
pub async fn idle_agent() {
    let agent = Agent::start(&["-dev", "-log-level=info"], "").await;
    agent.wait_until_node_ready().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let (cpu_before, started) = (cpu_nanoseconds(agent.pid()), Instant::now());
    tokio::time::sleep(Duration::from_secs(15)).await;
    let cpu_fraction = (cpu_nanoseconds(agent.pid()) - cpu_before) as f64 / started.elapsed().as_nanos() as f64;
    print_result(
        "idle agent: resident memory",
        "MB",
        GoalDirection::Lower,
        &[rss_megabytes(agent.pid())],
        30.0,
        "agent -dev, 20 s after its start",
    );
    print_result("idle agent: CPU", "% of a core", GoalDirection::Lower, &[cpu_fraction * 100.0], 0.2, "over 15 s");

    register_jobs(agent.port, 16, PURGED_JOBS, "gone").await;
    let mut connection = Connection::open(agent.port).await.expect("a connection");
    for number in 0..PURGED_JOBS {
        let reply = connection.send(&encode_request("DELETE", &format!("/v1/job/gone-{number}?purge=true"), b"")).await;
        assert!(reply.is_ok_and(|reply| reply.status == 200), "the purge request failed");
    }
    connection.send(&encode_request("PUT", "/v1/system/gc", b"")).await.expect("a response");
    wait_until("all evaluations are garbage collected", || async {
        let mut connection = Connection::open(agent.port).await.map_err(|error| error.to_string())?;
        let evaluations = connection.get("/v1/evaluations").await.json();
        match evaluations.as_array() {
            Some(list) if list.is_empty() => Ok(()),
            other => {
                connection
                    .send(&encode_request("PUT", "/v1/system/gc", b""))
                    .await
                    .map_err(|error| error.to_string())?;
                Err(format!("{:?} evaluations", other.map(Vec::len)))
            }
        }
    })
    .await;
    // The agent checks every five seconds whether the allocator retains much more than is in use.
    tokio::time::sleep(Duration::from_secs(12)).await;
    let workload = "count 0 each, then PUT /v1/system/gc; 12 s later";
    print_result(
        "agent after 10,000 jobs registered and purged: resident memory",
        "MB",
        GoalDirection::Lower,
        &[rss_megabytes(agent.pid())],
        40.0,
        workload,
    );
}

/// Memory of the helper processes of each running task.
pub async fn helper_memory() {
    measure_driver("raw_exec", 1.0).await;
    measure_driver("exec", 2.0).await;
}

async fn measure_driver(driver: &str, goal: f64) {
    let agent = Agent::dev().await;
    let job = json!({"Job": {"ID": "many", "Name": "many", "Type": "service", "Datacenters": ["*"], "TaskGroups": [{
        "Name": "g", "Count": TASKS, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [{
            "Name": "t", "Driver": driver, "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 5}, "Config": {"command": "/bin/sleep", "args": ["1000"]},
            "Resources": {"CPU": 10, "MemoryMB": 16}}]}]}});
    let mut connection = Connection::open(agent.port).await.expect("a connection");
    let reply =
        connection.send(&encode_request("PUT", "/v1/jobs", job.to_string().as_bytes())).await.expect("a response");
    assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
    // A development agent's data directory is temporary, so tasks are identified by the job in their environment and by
    // their parents.
    let helpers = wait_until("all tasks run", || async {
        let tasks: Vec<u32> = process::pids_with_environment("NOMAD_JOB_ID=many\0")
            .into_iter()
            .filter(|pid| process_name(*pid) == "sleep")
            .collect();
        let helpers: BTreeSet<u32> =
            tasks.iter().filter_map(|pid| parent_pid(*pid)).filter(|pid| *pid != agent.pid() && *pid > 1).collect();
        if tasks.len() == TASKS { Ok(helpers) } else { Err(tasks.len()) }
    })
    .await;
    let sizes: Vec<f64> = helpers.iter().map(|pid| pss_megabytes(*pid)).collect();
    let mean = sizes.iter().sum::<f64>() / TASKS as f64;
    let workload = format!("{TASKS} tasks, {} helper processes, mean PSS per task", helpers.len());
    let result_name = format!("each running {driver} task: memory of all helper processes");
    print_result(&result_name, "MB", GoalDirection::Lower, &[mean], goal, &workload);
}

fn proc_field(pid: u32, file: &str, key: &str) -> Option<f64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok())
}
/// Resident memory in MB.
pub fn rss_megabytes(pid: u32) -> f64 {
    proc_field(pid, "status", "VmRSS:").unwrap_or(f64::NAN) * 1024.0 / 1e6
}
/// The proportional set size in MB.
pub fn pss_megabytes(pid: u32) -> f64 {
    proc_field(pid, "smaps_rollup", "Pss:").unwrap_or(f64::NAN) * 1024.0 / 1e6
}
fn parent_pid(pid: u32) -> Option<u32> {
    proc_field(pid, "status", "PPid:").map(|pid| pid as u32)
}
fn process_name(pid: u32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim().to_owned()
}
/// CPU time of all live threads, in nanoseconds.
pub fn cpu_nanoseconds(pid: u32) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the agent runs").flatten();
    let cpu_time = |path: std::path::PathBuf| {
        std::fs::read_to_string(path.join("schedstat")).ok()?.split(' ').next()?.parse::<u64>().ok()
    };
    threads.filter_map(|thread| cpu_time(thread.path())).sum()
}
