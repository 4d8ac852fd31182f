//! Dispatched and periodic jobs: throughput, launch delay, and memory use after the children are garbage collected.
//!
//! The server is durable: it writes its state to disk. Simulated nodes speak the client's RPC protocol but run no
//! processes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nomadd_tests::load::http::{Connection, encode_request};
use nomadd_tests::load::simulated::SimulatedNodes;
use nomadd_tests::{Agent, Cluster};
use serde_json::{Value, json};

use super::footprint::rss_megabytes;
use super::report::{GoalDirection, print_result};

const CONNECTIONS: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Throughput of durable dispatches while the scheduler places the children.
pub async fn dispatch_throughput() {
    const COUNT: usize = 10_000;
    let (cluster, _nodes) = start_cluster().await;
    let server = &cluster.servers[0];
    send_all(server, vec![parent_job_request("work", "ParameterizedJob", json!({}))]).await;
    let mut samples = Vec::new();
    for _ in 0..3 {
        let (requests, started) = (vec![dispatch_request(); COUNT], Instant::now());
        send_all(server, requests).await;
        samples.push(COUNT as f64 / started.elapsed().as_secs_f64());
    }
    let workload = "16 keep-alive connections, one durable server that places the children on 100 simulated nodes";
    print_result("durable dispatches over HTTP", "dispatches/s", GoalDirection::Higher, &samples, 5_000.0, workload);
}

/// The time from the scheduled launch until an API client sees the last of 1,000 children.
pub async fn periodic_launch_delay() {
    const JOBS: usize = 1_000;
    const PERIOD: u64 = 4;
    let (cluster, _nodes) = start_cluster().await;
    let server = &cluster.servers[0];
    let periodic_job_request = |number| {
        parent_job_request(
            &format!("cron-{number:04}"),
            "Periodic",
            json!({"Specs": [format!("*/{PERIOD} * * * * * *")]}),
        )
    };
    send_all(server, (0..JOBS).map(periodic_job_request).collect()).await;
    let mut connection = Connection::open_at(&server.host, server.port).await.expect("a connection");
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970");
    let mut samples = Vec::new();
    for _ in 0..3 {
        let launch_second = (now().as_secs() / PERIOD + 1) * PERIOD;
        let launch_time = Duration::from_secs(launch_second);
        tokio::time::sleep(launch_time.saturating_sub(now())).await;
        // Jobs that are due together are launched in the order of their IDs.
        let path = |number: usize| format!("/v1/job/cron-{number:04}/periodic-{launch_second}");
        while connection.get(&path(JOBS - 1)).await.status != 200 {
            assert!(now().saturating_sub(launch_time) < TIMEOUT, "the last job is not launched");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        samples.push(now().saturating_sub(launch_time).as_secs_f64() * 1e3);
        for number in 0..JOBS {
            assert_eq!(connection.get(&path(number)).await.status, 200);
        }
    }
    let workload = "one durable server, 100 simulated nodes";
    print_result(
        "1,000 periodic jobs due in the same second: lateness of the last launch",
        "ms",
        GoalDirection::Lower,
        &samples,
        300.0,
        workload,
    );
}

/// Simulated nodes run an allocation until it is stopped, so each wave of children is stopped before it is collected.
pub async fn memory_after_gc() {
    const WAVE: u64 = 5_000;
    let (cluster, nodes) = start_cluster().await;
    let server = &cluster.servers[0];
    send_all(server, vec![parent_job_request("work", "ParameterizedJob", json!({}))]).await;
    for wave in 1..=10 {
        let children = send_all(server, vec![dispatch_request(); WAVE as usize]).await;
        assert!(nodes.wait_for_count("running", wave * WAVE, TIMEOUT).await, "{}", nodes.counts());
        let stop_request = |child: &Vec<u8>| {
            let child: Value = serde_json::from_slice(child).expect("JSON");
            encode_request("DELETE", &format!("/v1/job/{}", child["DispatchedJobID"].as_str().expect("an ID")), b"")
        };
        send_all(server, children.iter().map(stop_request).collect()).await;
        assert!(nodes.wait_for_count("stopped", wave * WAVE, TIMEOUT).await, "{}", nodes.counts());
        send_all(server, vec![encode_request("PUT", "/v1/system/gc", b"")]).await;
    }
    nomadd_tests::wait_until("only the parent job remains", || async {
        send_all(server, vec![encode_request("PUT", "/v1/system/gc", b"")]).await;
        let remaining = server.get("/v1/jobs").await.as_array().map(Vec::len);
        if remaining == Some(1) { Ok(()) } else { Err(remaining) }
    })
    .await;
    // The allocator returns freed pages over some seconds.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let workload =
        "resident memory of a durable server, 100 simulated nodes, waves of 5,000, 10 s after the last collection";
    print_result(
        "an agent after 50,000 children have run and been collected",
        "MB",
        GoalDirection::Lower,
        &[rss_megabytes(server.pid())],
        60.0,
        workload,
    );
}

async fn start_cluster() -> (Cluster, SimulatedNodes) {
    const NODES: usize = 100;
    let cluster = Cluster::form(1, 0).await;
    let nodes = SimulatedNodes::start(NODES, &[cluster.servers[0].rpc_address()]);
    assert!(nodes.wait_for_count("subscribed", NODES as u64, TIMEOUT).await, "{}", nodes.counts());
    (cluster, nodes)
}

fn parent_job_request(id: &str, block_name: &str, config: Value) -> Vec<u8> {
    let task = json!({
        "Name": "t", "Driver": "raw_exec", "Config": {"command": "/bin/true"},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1}, "Resources": {"CPU": 1, "MemoryMB": 10},
    });
    let group = json!({"Name": "g", "EphemeralDisk": {"SizeMB": 10}, "Tasks": [task]});
    let job = json!({"Job": {"ID": id, "Type": "batch", block_name: config, "TaskGroups": [group]}});
    encode_request("PUT", "/v1/jobs", job.to_string().as_bytes())
}

fn dispatch_request() -> Vec<u8> {
    encode_request("POST", "/v1/job/work/dispatch", br#"{"Payload": "aGVsbG8="}"#)
}

/// Sends each request once, spread over all connections, and returns the response bodies.
async fn send_all(server: &Agent, requests: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let (next, requests) = (Arc::new(AtomicUsize::new(0)), Arc::new(requests));
    let mut senders = tokio::task::JoinSet::new();
    for _ in 0..CONNECTIONS.min(requests.len()) {
        let (next, requests) = (Arc::clone(&next), Arc::clone(&requests));
        let mut connection = Connection::open_at(&server.host, server.port).await.expect("a connection");
        senders.spawn(async move {
            let mut bodies = Vec::new();
            while let Some(request) = requests.get(next.fetch_add(1, Ordering::Relaxed)) {
                let reply = connection.send(request).await.expect("a response");
                assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
                bodies.push(reply.body);
            }
            bodies
        });
    }
    senders.join_all().await.concat()
}
