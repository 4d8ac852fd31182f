//! Latency from job submission to a running process, and the duration of a batch of short tasks.

use std::time::Instant;

use nomadd_tests::Agent;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::report::{GoalDirection, print_latency_results, print_result};
use nomadd_tests::load::http::{Connection, encode_request};

const JOBS: usize = 120;
/// The first jobs warm caches up and are not counted.
const WARMUP_JOBS: usize = 20;

/// Latency from PUT /v1/jobs to the running process, and to `running` in the API.
pub async fn raw_exec_latency() {
    let workload = format!("{} jobs one after the other, each a shell in raw_exec; blocking query", JOBS - WARMUP_JOBS);
    let (process_latencies, api_latencies) = measure_driver("raw_exec").await;
    print_latency_results("PUT /v1/jobs to the task's process running", &process_latencies, 15.0, &workload);
    print_latency_results("PUT /v1/jobs to the API reporting running", &api_latencies, 40.0, &workload);
}

/// The same for the exec driver.
pub async fn exec_latency() {
    let workload =
        format!("{} jobs one after the other, each a shell in exec with a volume of the host", JOBS - WARMUP_JOBS);
    let (process_latencies, _) = measure_driver("exec").await;
    print_latency_results("PUT /v1/jobs to the process of an exec task running", &process_latencies, 60.0, &workload);
}

/// Each job's milliseconds until its process ran, and until the API reported it.
async fn measure_driver(driver: &str) -> (Vec<f64>, Vec<f64>) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let volume =
        format!("client {{\n  host_volume \"pipes\" {{\n    path = \"{}\"\n  }}\n}}\n", directory.path().display());
    let agent = Agent::start(&["-dev"], &volume).await;
    agent.wait_until_node_ready().await;
    let pipe_path = directory.path().join("started");
    let mkfifo = std::process::Command::new("mkfifo").arg("-m666").arg(&pipe_path).status();
    assert!(mkfifo.is_ok_and(|status| status.success()), "mkfifo failed");
    let mut start_pipe = pipe::OpenOptions::new().read_write(true).open_receiver(&pipe_path).expect("the pipe opens");
    let mut connection = Connection::open(agent.port).await.expect("a connection");
    let (mut process_latencies, mut api_latencies) = (Vec::new(), Vec::new());
    for number in 0..JOBS {
        let name = format!("quick-{number}");
        let path_in_task = if driver == "exec" { "/pipes/started".into() } else { pipe_path.display().to_string() };
        let mut job = shell_job(&name, "service", 1, &format!("echo > {path_in_task}; exec sleep 1000"));
        let group = &mut job["Job"]["TaskGroups"][0];
        group["Tasks"][0]["Driver"] = driver.into();
        if driver == "exec" {
            group["Volumes"] = json!({"p": {"Name": "p", "Type": "host", "Source": "pipes"}});
            group["Tasks"][0]["VolumeMounts"] = json!([{"Volume": "p", "Destination": "/pipes"}]);
        }
        let request = encode_request("PUT", "/v1/jobs", job.to_string().as_bytes());
        let start = Instant::now();
        let reply = connection.send(&request).await.expect("a response");
        assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
        let mut watch_connection = Connection::open(agent.port).await.expect("a connection");
        let process_latency = async {
            let _byte = start_pipe.read_u8().await.expect("the task writes");
            start.elapsed().as_secs_f64() * 1000.0
        };
        let api_latency = async {
            let path = format!("/v1/job/{name}/allocations");
            watch_until(&mut watch_connection, &path, |value| value[0]["ClientStatus"] == "running").await;
            start.elapsed().as_secs_f64() * 1000.0
        };
        let (process_latency, api_latency) = tokio::join!(process_latency, api_latency);
        if number >= WARMUP_JOBS {
            process_latencies.push(process_latency);
            api_latencies.push(api_latency);
        }
        let purge = encode_request("DELETE", &format!("/v1/job/{name}?purge=true"), b"");
        connection.send(&purge).await.expect("a response");
    }
    (process_latencies, api_latencies)
}

/// One batch job of 200 short tasks.
pub async fn batch_duration() {
    let agent = Agent::dev().await;
    let mut samples = Vec::new();
    for number in 0..5 {
        let name = format!("many-{number}");
        let mut job = shell_job(&name, "batch", 200, "");
        job["Job"]["TaskGroups"][0]["Tasks"][0]["Config"] = json!({"command": "/bin/true"});
        let mut connection = Connection::open(agent.port).await.expect("a connection");
        let start = Instant::now();
        let reply =
            connection.send(&encode_request("PUT", "/v1/jobs", job.to_string().as_bytes())).await.expect("a response");
        assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
        let path = format!("/v1/job/{name}/summary");
        watch_until(&mut connection, &path, |value| value["Summary"]["g"]["Complete"] == 200).await;
        samples.push(start.elapsed().as_secs_f64());
    }
    print_result(
        "one batch job, count 200, /bin/true: all complete",
        "s",
        GoalDirection::Lower,
        &samples,
        1.0,
        "median of 5 jobs",
    );
}

/// Repeats a blocking query until `accepts` returns true for the response.
async fn watch_until(connection: &mut Connection, path: &str, accepts: impl Fn(&Value) -> bool) {
    let mut index = 0;
    for _ in 0..10_000 {
        let reply = connection.get(&format!("{path}?index={index}&wait=10s")).await;
        if accepts(&reply.json()) {
            return;
        }
        index = reply.index;
    }
    panic!("{path}: the expected state was not reached");
}

pub fn shell_job(name: &str, job_type: &str, count: usize, script: &str) -> Value {
    json!({"Job": {"ID": name, "Name": name, "Type": job_type, "Datacenters": ["*"], "TaskGroups": [{
        "Name": "g", "Count": count, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [{
            "Name": "t", "Driver": "raw_exec", "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 5}, "Config": {"command": "/bin/sh", "args": ["-c", script]},
            "Resources": {"CPU": 10, "MemoryMB": 16}}]}]}})
}
