//! Throughput of reads over 64 connections and of durable job registrations over 16. A small load generator shares the
//! agent's two cores.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nomadd_tests::Agent;
use nomadd_tests::agent::PERSISTENT_STATE_CONFIG;
use serde_json::json;

use super::report::{GoalDirection, print_result};
use nomadd_tests::load::http::{Connection, encode_request_with_token};

const ROUNDS: usize = 3;
const CONNECTIONS: usize = 64;
const ROUND_DURATION: Duration = Duration::from_secs(3);

/// GET /v1/jobs with 100 jobs, GET /v1/job/x.
pub async fn read_throughput() {
    let agent = Agent::start(&["-dev", "-log-level=info"], "").await;
    register_jobs(agent.port, 8, 100, "read").await;
    // Reused between rounds, because an agent allows one address only 100 connections.
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(Connection::open(agent.port).await.expect("a connection"));
    }
    for (name, path, goal) in
        [("GET /v1/jobs with 100 jobs", "/v1/jobs", 12_000.0), ("GET /v1/job/x", "/v1/job/read-7", 60_000.0)]
    {
        let mut samples = Vec::new();
        for _ in 0..ROUNDS {
            let (rate, reusable) = measure_reads(connections, path, "").await;
            connections = reusable;
            samples.push(rate);
        }
        let workload = "64 keep-alive connections, generator on the same cores";
        print_result(&format!("{name}, 64 connections"), "requests/s", GoalDirection::Higher, &samples, goal, workload);
    }
}

/// Reads for one round. Returns the requests per second, and the connections for reuse.
pub async fn measure_reads(connections: Vec<Connection>, path: &str, token: &str) -> (f64, Vec<Connection>) {
    let request: Arc<[u8]> = encode_request_with_token(token, "GET", path, b"").into();
    let started = Instant::now();
    let mut workers = Vec::new();
    for mut connection in connections {
        let request = request.clone();
        workers.push(tokio::spawn(async move {
            let mut completed = 0_usize;
            while started.elapsed() < ROUND_DURATION {
                let reply = connection.send(&request).await.expect("a response");
                assert_eq!(reply.status, 200);
                completed += 1;
            }
            (completed, connection)
        }));
    }
    let (mut completed, mut reusable) = (0, Vec::new());
    for worker in workers {
        let (count, connection) = worker.await.expect("no panic");
        completed += count;
        reusable.push(connection);
    }
    (completed as f64 / started.elapsed().as_secs_f64(), reusable)
}

/// Distinct jobs registered durably over 16 connections.
pub async fn registration_throughput() {
    let agent = Agent::start(&[], PERSISTENT_STATE_CONFIG).await;
    agent.wait_until_node_ready().await;
    let mut samples = Vec::new();
    for round in 0..ROUNDS {
        // Built before timing starts, because the generator shares its cores with the agent.
        let requests = registration_requests(10_000, &format!("durable{round}"), "");
        let started = Instant::now();
        send_all(agent.port, 16, requests).await;
        samples.push(10_000.0 / started.elapsed().as_secs_f64());
    }
    print_result(
        "distinct jobs registered durably over HTTP",
        "jobs/s",
        GoalDirection::Higher,
        &samples,
        10_000.0,
        "16 keep-alive connections, count 0 each",
    );
}

/// Registers `count` jobs `PREFIX-N` of count 0 over `connections` connections.
pub async fn register_jobs(port: u16, connections: usize, count: usize, prefix: &str) {
    send_all(port, connections, registration_requests(count, prefix, "")).await;
}

/// Requests that register `count` jobs `PREFIX-N` of count 0.
pub fn registration_requests(count: usize, prefix: &str, token: &str) -> Vec<Vec<u8>> {
    let build_request = |number| {
        let name = format!("{prefix}-{number}");
        let job = json!({"Job": {"ID": name, "Name": name, "Type": "service", "Datacenters": ["*"], "TaskGroups": [{
            "Name": "g", "Count": 0, "Tasks": [{"Name": "t", "Driver": "raw_exec",
                "Config": {"command": "/bin/sleep", "args": ["1000"]}, "Resources": {"CPU": 10, "MemoryMB": 16}}]}]}});
        encode_request_with_token(token, "PUT", "/v1/jobs", job.to_string().as_bytes())
    };
    (0..count).map(build_request).collect()
}

/// Sends each request once, spread over `connections` connections.
pub async fn send_all(port: u16, connections: usize, requests: Vec<Vec<u8>>) {
    let (next, requests) = (Arc::new(AtomicUsize::new(0)), Arc::new(requests));
    let mut workers = Vec::new();
    for _ in 0..connections {
        let (next, requests) = (next.clone(), requests.clone());
        let mut connection = Connection::open(port).await.expect("a connection");
        workers.push(tokio::spawn(async move {
            while let Some(request) = requests.get(next.fetch_add(1, Ordering::Relaxed)) {
                let reply = connection.send(request).await.expect("a response");
                assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
            }
        }));
    }
    for worker in workers {
        worker.await.expect("no panic");
    }
}
