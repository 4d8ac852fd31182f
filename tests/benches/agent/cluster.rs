//! Benchmarks of three servers: write downtime after the leader is killed or stopped, write throughput through a
//! follower, and the cost of one client among 5,000 simulated ones.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nomadd_model::{Node, NodeEvent, NodeId};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Connection, Method, Network, NetworkConfig, NodeEventsRequest, NodeRegisterRequest,
    NodeRegisterResponse, NodeSecret, TlsFiles, TlsPolicy, TrafficClass,
};
use nomadd_runtime::Runtime;
use nomadd_tests::cluster::ExtraConfig;
use nomadd_tests::load::http::{self, encode_request};
use nomadd_tests::load::simulated::SimulatedNodes;
use nomadd_tests::{Agent, Cluster, wait_until};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::footprint::{cpu_nanoseconds, rss_megabytes};
use super::report::{GoalDirection, percentile, print_result};

const ROUNDS: usize = 20;
/// The timeout of each benchmark step.
const TIMEOUT: Duration = Duration::from_secs(60);
const NODES: usize = 5000;

fn register_job_request(number: usize, padding_bytes: usize) -> Vec<u8> {
    let name = format!("written-{number}");
    let job = json!({"Job": {"ID": name, "Name": name, "Type": "service", "Datacenters": ["*"],
        "Meta": {"filling": "x".repeat(padding_bytes)}, "TaskGroups": [{"Name": "g", "Count": 0, "Tasks": [{
            "Name": "t", "Driver": "raw_exec", "Config": {"command": "/bin/sleep", "args": ["1000"]},
            "Resources": {"CPU": 10, "MemoryMB": 16}}]}]}});
    encode_request("PUT", "/v1/jobs", job.to_string().as_bytes())
}

/// Retries a write through a server until it succeeds.
async fn write_until_accepted(server: &Agent, number: usize) {
    let (started_at, bytes) = (Instant::now(), register_job_request(number, 0));
    while started_at.elapsed() < TIMEOUT {
        if let Ok(mut connection) = http::Connection::open_at(&server.host, server.port).await {
            while let Ok(reply) = connection.send(&bytes).await {
                if reply.status == 200 {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("no write through a follower within {TIMEOUT:?}");
}

/// Time from killing or gracefully stopping the leader to the next successful write through a follower.
pub async fn failover() {
    let mut cluster = Cluster::form(3, 0).await;
    let mut number = 0;
    for (signal, name, median_goal, max_goal) in [
        ("-KILL", "leader killed with -9 → a write through a follower", 700.0, 1500.0),
        ("-INT", "leader stopped gracefully → a write through a follower", 200.0, 200.0),
    ] {
        let mut samples = Vec::new();
        for _ in 0..ROUNDS {
            let leader = cluster.leader().await;
            let follower = (leader + 1) % 3;
            number += 1;
            write_until_accepted(&cluster.servers[follower], number).await;
            let pid = cluster.servers[leader].pid().to_string();
            let started_at = Instant::now();
            assert!(Command::new("kill").args([signal, &pid]).status().is_ok_and(|status| status.success()));
            // A write that the old leader still accepts does not show that failover is complete.
            let signalled_at = started_at.elapsed();
            let mut last_write = signalled_at;
            let mut longest_gap = Duration::ZERO;
            while started_at.elapsed() < Duration::from_secs(2) || longest_gap.is_zero() {
                number += 1;
                write_until_accepted(&cluster.servers[follower], number).await;
                longest_gap = longest_gap.max(started_at.elapsed() - last_write);
                last_write = started_at.elapsed();
            }
            samples.push(longest_gap.as_secs_f64() * 1000.0);
            cluster.servers[leader].kill();
            cluster.servers[leader].restart().await;
        }
        let workload =
            "3 servers on this host; the longest gap between two writes of a client that writes continuously";
        print_result(&format!("{name}, p50"), "ms", GoalDirection::Lower, &samples, median_goal, workload);
        print_result(
            &format!("{name}, max"),
            "ms",
            GoalDirection::Lower,
            &[percentile(&samples, 1.0)],
            max_goal,
            workload,
        );
    }
}

const IN_FLIGHT: usize = 1024;
/// How long writes are counted.
const SAMPLE_WINDOW: Duration = Duration::from_secs(15);

/// Writes of 1 KiB through a follower, 1,024 in flight: node events over RPC, and jobs over HTTP.
pub async fn follower_write_throughput() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for command in [
        ["tls", "ca", "create"].as_slice(),
        &["tls", "cert", "create", "-server"],
        &["tls", "cert", "create", "-client"],
    ] {
        let output = nomadd_tests::ctl::ctl("http://127.0.0.1:1", command, directory.path()).await;
        assert_eq!(output.code, 0, "{}", output.stderr);
    }
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (ca, certificate, key) = ("nomad-agent-ca.pem", "global-server-nomad.pem", "global-server-nomad-key.pem");
    let server_preamble = format!(
        "limits {{\n  http_max_conns_per_client = 0\n}}\ntls {{\n  rpc = true\n  verify_server_hostname = true\n  \
         ca_file = \"{}\"\n  cert_file = \"{}\"\n  key_file = \"{}\"\n}}\n",
        path(ca),
        path(certificate),
        path(key),
    );
    let cluster = Cluster::form_with(3, 0, &ExtraConfig { server_preamble, ..ExtraConfig::default() }).await;
    let leader = cluster.leader().await;
    let follower = &cluster.servers[(leader + 1) % 3];
    let files = TlsFiles {
        ca: directory.path().join(ca),
        cert: directory.path().join("global-client-nomad.pem"),
        key: directory.path().join("global-client-nomad-key.pem"),
        policy: TlsPolicy::default(),
    };
    node_event_throughput(&follower.rpc_address(), files).await;
    job_throughput(follower).await;
}

/// Each of 1,024 nodes sends events of 1 KiB, one at a time.
async fn node_event_throughput(follower: &str, files: TlsFiles) {
    let network = Network::new(NetworkConfig::with_tls("global", files), Runtime::with_blocking_threads(2))
        .expect("certificates");
    let connection = network.connection(follower, TrafficClass::SmallRpcs);
    let mut nodes = Vec::new();
    for number in 1..=IN_FLIGHT {
        let id = NodeId::from_random(std::array::from_fn(|index| (number >> (index % 2 * 8)) as u8));
        let node = Node { id, name: format!("n{number}").into(), datacenter: "dc1".into(), ..Node::default() };
        let request = NodeRegisterRequest { node, secret: NodeSecret([1; 16]) };
        let _: NodeRegisterResponse = call_with_retry(&*connection, Method::NodeRegister, &request).await;
        nodes.push(id);
    }
    let started_at = Instant::now();
    let mut writers = Vec::new();
    for node_id in nodes {
        let connection = Arc::clone(&connection);
        let event = NodeEvent { message: "x".repeat(1000), subsystem: "Bench".into(), ..NodeEvent::default() };
        let request = NodeEventsRequest { node_id, secret: NodeSecret([1; 16]), events: vec![event] };
        writers.push(tokio::spawn(async move {
            let mut completed = 0_usize;
            while started_at.elapsed() < SAMPLE_WINDOW {
                let _: Acknowledged = call_with_retry(&*connection, Method::NodeEvents, &request).await;
                completed += 1;
            }
            completed
        }));
    }
    let mut completed = 0;
    for writer in writers {
        completed += writer.await.expect("no panic");
    }
    let rate = completed as f64 / started_at.elapsed().as_secs_f64();
    let workload =
        "events of 1 KiB of 1,024 nodes over RPC, mutual TLS everywhere, 3 servers on one disk, all on this host";
    print_result(
        "1 KiB durable writes through a follower",
        "writes/s",
        GoalDirection::Higher,
        &[rate],
        40_000.0,
        workload,
    );
}

/// Retries a call until it is accepted, since leadership may move on a busy host.
async fn call_with_retry<Req: Serialize + Sync, Resp: DeserializeOwned>(
    connection: &dyn Connection,
    method: Method,
    request: &Req,
) -> Resp {
    loop {
        match call(connection, method, request).await {
            Ok(response) => return response,
            Err(error) => assert!(error.is_transient(), "{method}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn job_throughput(follower: &Agent) {
    const TOTAL: usize = 40_000;
    let requests: Arc<Vec<Vec<u8>>> = Arc::new((0..TOTAL).map(|number| register_job_request(number, 600)).collect());
    let next = Arc::new(AtomicUsize::new(0));
    let started_at = Instant::now();
    let mut writers = Vec::new();
    for _ in 0..IN_FLIGHT {
        let mut connection = http::Connection::open_at(&follower.host, follower.port).await.expect("a connection");
        let (requests, next) = (Arc::clone(&requests), Arc::clone(&next));
        writers.push(tokio::spawn(async move {
            let mut completed = 0_usize;
            while started_at.elapsed() < SAMPLE_WINDOW {
                let Some(bytes) = requests.get(next.fetch_add(1, Ordering::Relaxed)) else { break };
                let reply = connection.send(bytes).await.expect("a response");
                assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
                completed += 1;
            }
            completed
        }));
    }
    let mut completed = 0;
    for writer in writers {
        completed += writer.await.expect("no panic");
    }
    let rate = completed as f64 / started_at.elapsed().as_secs_f64();
    let workload = "jobs of 1 KiB over HTTP, 1,024 in flight, mutual TLS between the 3 servers, all on this host";
    print_result("jobs of 1 KiB through a follower", "jobs/s", GoalDirection::Higher, &[rate], 5_000.0, workload);
}

/// Join time and idle CPU and memory use of a client in a cluster of 5,000 nodes.
pub async fn client_join_and_idle_cost() {
    let mut cluster = Cluster::form(3, 0).await;
    let rpc_addresses: Vec<String> = cluster.servers.iter().map(Agent::rpc_address).collect();
    let nodes = SimulatedNodes::start(NODES, &rpc_addresses);
    assert!(nodes.wait_for_count("subscribed", NODES as u64, Duration::from_secs(180)).await, "{}", nodes.counts());
    let mut client = nomadd_tests::cluster::prepare_client("c1", &cluster.servers);
    let started_at = Instant::now();
    client.spawn();
    wait_until("the client is ready", || async {
        let agent_self = nomadd_tests::cluster::try_get(&client, "/v1/agent/self").await?;
        let id = agent_self["stats"]["client"]["node_id"].as_str().unwrap_or_default().to_owned();
        let node = nomadd_tests::cluster::try_get(&cluster.servers[0], &format!("/v1/node/{id}?stale=true")).await?;
        if node["Status"] == "ready" { Ok(()) } else { Err(node["Status"].to_string()) }
    })
    .await;
    let workload = format!("3 servers, {NODES} simulated nodes without gossip, all on this host");
    let join_ms = started_at.elapsed().as_secs_f64() * 1000.0;
    print_result(
        "a new client joins a cluster of 5,000 nodes → ready",
        "ms",
        GoalDirection::Lower,
        &[join_ms],
        1000.0,
        &workload,
    );
    tokio::time::sleep(Duration::from_secs(10)).await;
    let (cpu_before, started) = (cpu_nanoseconds(client.pid()), Instant::now());
    tokio::time::sleep(Duration::from_secs(20)).await;
    let cpu_fraction = (cpu_nanoseconds(client.pid()) - cpu_before) as f64 / started.elapsed().as_nanos() as f64;
    let workload = format!("{workload}; over 20 s");
    print_result(
        "idle client among 5,000 nodes: CPU",
        "% of a core",
        GoalDirection::Lower,
        &[cpu_fraction * 100.0],
        1.0,
        &workload,
    );
    let memory = rss_megabytes(client.pid());
    print_result(
        "idle client among 5,000 nodes: resident memory",
        "MB",
        GoalDirection::Lower,
        &[memory],
        30.0,
        &workload,
    );
    cluster.clients.push(client);
}
