//! A rolling update on simulated nodes, whose allocations are healthy immediately, so only the control loop is
//! measured. The server is durable: it writes its state to disk.

use std::time::{Duration, Instant};

use nomadd_tests::Cluster;
use nomadd_tests::load::http::{Connection, encode_request};
use nomadd_tests::load::simulated::SimulatedNodes;
use serde_json::json;

use super::report::{GoalDirection, print_result};

const NODES: usize = 100;
const ALLOCATIONS: u64 = 1_000;
const UPDATES: u64 = 5;
const TIMEOUT: Duration = Duration::from_secs(60);

/// From the registration of a new version until its deployment has succeeded.
pub async fn rolling_update() {
    let cluster = Cluster::form(1, 0).await;
    cluster.leader().await;
    let server = &cluster.servers[0];
    let nodes = SimulatedNodes::start(NODES, &[server.rpc_address()]);
    assert!(nodes.wait_for_count("subscribed", NODES as u64, TIMEOUT).await, "{}", nodes.counts());
    let mut connection = Connection::open_at(&server.host, server.port).await.expect("a connection");
    let mut samples = Vec::new();
    for version in 0..=UPDATES {
        let job = json!({ "Job": { "ID": "web", "TaskGroups": [{
            "Name": "g", "Count": ALLOCATIONS, "Update": { "MaxParallel": 50, "MinHealthyTime": 0 },
            "Tasks": [{
                "Name": "t", "Driver": "raw_exec", "Config": { "command": "/bin/true" },
                "Env": { "VERSION": version.to_string() }, "Resources": { "CPU": 20, "MemoryMB": 32 },
            }],
        }]}});
        let started_at = Instant::now();
        let reply =
            connection.send(&encode_request("PUT", "/v1/jobs", job.to_string().as_bytes())).await.expect("a response");
        assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
        let mut index = reply.index;
        loop {
            let reply = connection.get(&format!("/v1/job/web/deployment?index={index}&wait=1s")).await;
            let deployment = reply.json();
            if deployment["JobVersion"] == version && deployment["Status"] == "successful" {
                assert_eq!(deployment["TaskGroups"]["g"]["HealthyAllocs"], ALLOCATIONS);
                break;
            }
            assert!(started_at.elapsed() < TIMEOUT, "the deployment does not finish: {deployment}");
            index = reply.index;
        }
        // The first version replaces nothing.
        samples.extend((version > 0).then(|| started_at.elapsed().as_secs_f64()));
    }
    let workload = "one durable server, 100 simulated nodes, max_parallel 50, min_healthy_time 0";
    print_result("rolling update of 1,000 allocations", "s", GoalDirection::Lower, &samples, 3.0, workload);
}
