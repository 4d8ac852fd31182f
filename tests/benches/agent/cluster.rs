//! Benchmarks of three servers: write downtime after the leader is killed or stopped, write throughput through a
//! follower, and the cost of one client among 5,000 simulated ones.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nomadd_model::{Node, NodeEvent, NodeId};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Class, Connection, Method, Network, NetworkConfig, NodeEventsRequest, NodeRegisterRequest,
    NodeRegisterResponse, NodeSecret, TlsFiles, TlsRules,
};
use nomadd_runtime::Runtime;
use nomadd_tests::cluster::ExtraConfig;
use nomadd_tests::load::http::{self, request};
use nomadd_tests::load::simulated::Simulated;
use nomadd_tests::{Agent, Cluster, until};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::rows::{Better, percentile, row};
use super::size::{cpu_nanoseconds, resident};

const ROUNDS: usize = 20;
/// The timeout of each benchmark step.
const LIMIT: Duration = Duration::from_secs(60);
const NODES: usize = 5000;

fn write(number: usize, size: usize) -> Vec<u8> {
    let name = format!("written-{number}");
    let job = json!({"Job": {"ID": name, "Name": name, "Type": "service", "Datacenters": ["*"],
        "Meta": {"filling": "x".repeat(size)}, "TaskGroups": [{"Name": "g", "Count": 0, "Tasks": [{
            "Name": "t", "Driver": "raw_exec", "Config": {"command": "/bin/sleep", "args": ["1000"]},
            "Resources": {"CPU": 10, "MemoryMB": 16}}]}]}});
    request("PUT", "/v1/jobs", job.to_string().as_bytes())
}

/// Writes through a server until one succeeds.
async fn write_until_accepted(server: &Agent, number: usize) {
    let (started_at, bytes) = (Instant::now(), write(number, 0));
    while started_at.elapsed() < LIMIT {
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
    panic!("no write through a follower within {LIMIT:?}");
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
            assert!(Command::new("kill").args([signal, &pid]).status().is_ok_and(|ended| ended.success()));
            // A write that the old leader still accepts does not show that failover is complete.
            let gone = started_at.elapsed();
            let mut last = gone;
            let mut longest = Duration::ZERO;
            while started_at.elapsed() < Duration::from_secs(2) || longest.is_zero() {
                number += 1;
                write_until_accepted(&cluster.servers[follower], number).await;
                longest = longest.max(started_at.elapsed() - last);
                last = started_at.elapsed();
            }
            samples.push(longest.as_secs_f64() * 1000.0);
            cluster.servers[leader].kill();
            cluster.servers[leader].restart().await;
        }
        let load = "3 servers on this host; the longest gap between two writes of a client that writes continuously";
        row(&format!("{name}, p50"), "ms", Better::Lower, &samples, median_goal, load);
        row(&format!("{name}, max"), "ms", Better::Lower, &[percentile(&samples, 1.0)], max_goal, load);
    }
}

const IN_FLIGHT: usize = 1024;
/// How long writes are counted.
const SAMPLE_WINDOW: Duration = Duration::from_secs(15);

/// Writes of 1 KiB through a follower, 1,024 in flight: node events over RPC, and jobs over HTTP.
pub async fn followed() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for command in [
        ["tls", "ca", "create"].as_slice(),
        &["tls", "cert", "create", "-server"],
        &["tls", "cert", "create", "-client"],
    ] {
        let output = nomadd_tests::ctl::ctl("http://127.0.0.1:1", command, directory.path()).await;
        assert_eq!(output.code, 0, "{}", output.err);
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
        rules: TlsRules::default(),
    };
    events(&follower.rpc_address(), files).await;
    jobs(follower).await;
}

/// Each of 1,024 nodes sends events of 1 KiB, one at a time.
async fn events(follower: &str, files: TlsFiles) {
    let network = Network::new(NetworkConfig::with_tls("global", files), Runtime::real(2)).expect("certificates");
    let connection = network.to(follower, Class::Calls);
    let mut nodes = Vec::new();
    for number in 1..=IN_FLIGHT {
        let id = NodeId::from_random(std::array::from_fn(|at| (number >> (at % 2 * 8)) as u8));
        let node = Node { id, name: format!("n{number}").into(), datacenter: "dc1".into(), ..Node::default() };
        let request = NodeRegisterRequest { node, secret: NodeSecret([1; 16]) };
        let _: NodeRegisterResponse = call_with_retry(&*connection, Method::NodeRegister, &request).await;
        nodes.push(id);
    }
    let started_at = Instant::now();
    let mut all = Vec::new();
    for node_id in nodes {
        let connection = Arc::clone(&connection);
        let event = NodeEvent { message: "x".repeat(1000), subsystem: "Bench".into(), ..NodeEvent::default() };
        let request = NodeEventsRequest { node_id, secret: NodeSecret([1; 16]), events: vec![event] };
        all.push(tokio::spawn(async move {
            let mut done = 0_usize;
            while started_at.elapsed() < SAMPLE_WINDOW {
                let _: Acknowledged = call_with_retry(&*connection, Method::NodeEvents, &request).await;
                done += 1;
            }
            done
        }));
    }
    let mut done = 0;
    for one in all {
        done += one.await.expect("no panic");
    }
    let rate = done as f64 / started_at.elapsed().as_secs_f64();
    let load =
        "events of 1 KiB of 1,024 nodes over RPC, mutual TLS everywhere, 3 servers on one disk, all on this host";
    row("1 KiB durable writes through a follower", "writes/s", Better::Higher, &[rate], 40_000.0, load);
}

/// Retries a call until it is accepted, since leadership may move on a busy host.
async fn call_with_retry<Q: Serialize + Sync, A: DeserializeOwned>(
    to: &dyn Connection,
    method: Method,
    request: &Q,
) -> A {
    loop {
        match call(to, method, request).await {
            Ok(response) => return response,
            Err(error) => assert!(error.is_transient(), "{method}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn jobs(follower: &Agent) {
    const TOTAL: usize = 40_000;
    let requests: Arc<Vec<Vec<u8>>> = Arc::new((0..TOTAL).map(|number| write(number, 600)).collect());
    let next = Arc::new(AtomicUsize::new(0));
    let started_at = Instant::now();
    let mut all = Vec::new();
    for _ in 0..IN_FLIGHT {
        let mut connection = http::Connection::open_at(&follower.host, follower.port).await.expect("a connection");
        let (requests, next) = (Arc::clone(&requests), Arc::clone(&next));
        all.push(tokio::spawn(async move {
            let mut done = 0_usize;
            while started_at.elapsed() < SAMPLE_WINDOW {
                let Some(bytes) = requests.get(next.fetch_add(1, Ordering::Relaxed)) else { break };
                let reply = connection.send(bytes).await.expect("a response");
                assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
                done += 1;
            }
            done
        }));
    }
    let mut done = 0;
    for one in all {
        done += one.await.expect("no panic");
    }
    let rate = done as f64 / started_at.elapsed().as_secs_f64();
    let load = "jobs of 1 KiB over HTTP, 1,024 in flight, mutual TLS between the 3 servers, all on this host";
    row("jobs of 1 KiB through a follower", "jobs/s", Better::Higher, &[rate], 5_000.0, load);
}

/// Join time and idle cost of a client in a cluster of 5,000 nodes.
pub async fn client() {
    let mut cluster = Cluster::form(3, 0).await;
    let rpc: Vec<String> = cluster.servers.iter().map(Agent::rpc_address).collect();
    let nodes = Simulated::start(NODES, &rpc);
    assert!(nodes.until_count("subscribed", NODES as u64, Duration::from_secs(180)).await, "{}", nodes.counts());
    let mut client = nomadd_tests::cluster::client("c1", &cluster.servers);
    let started_at = Instant::now();
    client.spawn();
    until("the client is ready", || async {
        let agent_self = nomadd_tests::cluster::try_get(&client, "/v1/agent/self").await?;
        let id = agent_self["stats"]["client"]["node_id"].as_str().unwrap_or_default().to_owned();
        let node = nomadd_tests::cluster::try_get(&cluster.servers[0], &format!("/v1/node/{id}?stale=true")).await?;
        if node["Status"] == "ready" { Ok(()) } else { Err(node["Status"].to_string()) }
    })
    .await;
    let load = format!("3 servers, {NODES} simulated nodes without gossip, all on this host");
    let took = started_at.elapsed().as_secs_f64() * 1000.0;
    row("a new client joins a cluster of 5,000 nodes → ready", "ms", Better::Lower, &[took], 1000.0, &load);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let (before, started) = (cpu_nanoseconds(client.pid()), Instant::now());
    tokio::time::sleep(Duration::from_secs(20)).await;
    let used = (cpu_nanoseconds(client.pid()) - before) as f64 / started.elapsed().as_nanos() as f64;
    let load = format!("{load}; over 20 s");
    row("idle client among 5,000 nodes: CPU", "% of a core", Better::Lower, &[used * 100.0], 1.0, &load);
    let memory = resident(client.pid());
    row("idle client among 5,000 nodes: resident memory", "MB", Better::Lower, &[memory], 30.0, &load);
    cluster.clients.push(client);
}
