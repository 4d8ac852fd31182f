//! Cluster benchmarks for `make bench`, in a lab (test hosts in Linux namespaces on a private bridge): time until a
//! disconnected host is `down` and its task replaced, false positives, write downtime after the leader is disconnected,
//! and an idle client's traffic. Each takes minutes, so they are ignored by default and selected by their prefix:
//! `cargo test --release -p nomadd-tests --test hosts -- --ignored --nocapture measured_`.

use std::time::{Duration, Instant};

use nomadd_api::Request;
use nomadd_tests::lab::{Host, Lab, LabCluster, with_lab};
use nomadd_tests::load::simulated::SimulatedNodes;
use nomadd_tests::wait::wait_until_with_timeout;
use serde_json::{Value, json};

use super::network::assert_nodes_stay_ready_for;
use super::task_benchmarks::print_result;

const ROUNDS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "a measurement of two minutes"]
fn measured_failure_detection_with_20_nodes() {
    with_lab(|lab| failure_detection(lab, 0));
}

#[test]
#[ignore = "a measurement of three minutes"]
fn measured_failure_detection_with_5000_nodes() {
    with_lab(|lab| failure_detection(lab, 5000));
}

async fn failure_detection(lab: Lab, simulated_nodes: usize) {
    // Each node is disconnected only once, since the servers keep a flapping node down for longer.
    let cluster = LabCluster::form(lab, 3, ROUNDS, |_| ()).await;
    let _nodes = match simulated_nodes {
        0 => None,
        count => Some(start_simulated_nodes(&cluster, count).await),
    };
    let server = &cluster.servers[0];
    let node_list = server.get("/v1/nodes?stale").await.unwrap();
    let (mut durations, mut replacement_durations) = (Vec::new(), Vec::new());
    for (number, client) in cluster.clients.iter().enumerate() {
        let name = format!("of-{}", client.name());
        run_service_with_affinity(&cluster, &name, client, &cluster.clients[(number + 1) % ROUNDS]).await;
        let node = node_list.as_array().unwrap().iter().find(|node| node["Name"] == client.name()).unwrap();
        let path = format!("/v1/node/{}?stale", node["ID"].as_str().unwrap());
        cluster.lab.set_link_up(client, false);
        let started_at = Instant::now();
        wait_for_node_status(server, &path, "down").await;
        durations.push(started_at.elapsed().as_secs_f64());
        let started_at = Instant::now();
        wait_until_with_timeout(TIMEOUT, "the replacement runs", || async {
            let starts = cluster.task_start_log().count_for(&name);
            if starts == 2 { Ok(()) } else { Err(starts) }
        })
        .await;
        replacement_durations.push(started_at.elapsed().as_secs_f64());
        let _: Value = server.call(Request::delete(format!("/v1/job/{name}"))).await.unwrap();
        cluster.lab.set_link_up(client, true);
        wait_for_node_status(server, &path, "ready").await;
    }
    let result_name = format!("one of {} nodes vanishes → down", simulated_nodes + ROUNDS);
    print_p50_and_max(&result_name, durations, [3.0, 5.0]);
    print_p50_and_max(&format!("{result_name} → its task's replacement runs"), replacement_durations, [1.0, 1.0]);
}

/// Runs a service of one task that prefers one host and may also run on another. The constraint checks every node's
/// name.
async fn run_service_with_affinity(cluster: &LabCluster, name: &str, preferred: &Host, fallback: &Host) {
    let name_constraint =
        |operand, text: &str| json!({ "LTarget": "${node.unique.name}", "Operand": operand, "RTarget": text });
    let mut job = cluster.job(name, "service", 1, "exec sleep 100000");
    let group = &mut job["Job"]["TaskGroups"][0];
    group["Constraints"] = json!([name_constraint("regexp", &format!("^({}|{})$", preferred.name(), fallback.name()))]);
    group["Affinities"] = json!([name_constraint("=", preferred.name())]);
    group["Affinities"][0]["Weight"] = 100.into();
    group["Spreads"] = Value::Null;
    cluster.register(&job).await;
    cluster.wait_for_running(name, 1).await;
}

/// Prints two results: the median and the maximum of durations in seconds.
fn print_p50_and_max(name: &str, durations: Vec<f64>, [median_goal, max_goal]: [f64; 2]) {
    let longest = durations.iter().copied().fold(0.0, f64::max);
    print_result(&format!("{name}, p50"), "s", "lower", durations, median_goal);
    print_result(&format!("{name}, max"), "s", "lower", vec![longest], max_goal);
}

/// Adds `count` simulated nodes.
async fn start_simulated_nodes(cluster: &LabCluster, count: usize) -> SimulatedNodes {
    let rpc_addresses: Vec<String> =
        cluster.servers.iter().map(|server| format!("{}:4647", server.address())).collect();
    let nodes = SimulatedNodes::start(count, &rpc_addresses);
    assert!(nodes.wait_for_count("subscribed", count as u64, TIMEOUT).await, "{}", nodes.counts());
    nodes
}

async fn wait_for_node_status(server: &Host, path: &str, expected: &str) {
    wait_until_with_timeout(TIMEOUT, "the node has the expected status", || async {
        let node = server.get(path).await?;
        if node["Status"] == expected { Ok(()) } else { Err(format!("{} is not {expected}", node["Status"])) }
    })
    .await;
}

#[test]
#[ignore = "a measurement of ten minutes"]
fn measured_false_positives_with_50_nodes_at_ten_percent_loss() {
    with_lab(|lab| async {
        let cluster = LabCluster::form(lab, 3, 50, |_| ()).await;
        for host in cluster.hosts() {
            host.drop_incoming("numgen random mod 10 0");
        }
        assert_nodes_stay_ready_for(&cluster, Duration::from_secs(600)).await;
        print_result("50 nodes, 10 % loss, 10 minutes: false `down`", "nodes", "lower", vec![0.0], 0.0);
    });
}

#[test]
#[ignore = "a measurement of two minutes"]
fn measured_write_downtime_after_leader_partition() {
    with_lab(leader_partition);
}

async fn leader_partition(lab: Lab) {
    let cluster = LabCluster::form(lab, 3, 0, |_| ()).await;
    let mut durations = Vec::new();
    for round in 0..ROUNDS {
        cluster.wait_for_voters(3).await;
        let leader = cluster.leader().await;
        let follower = &cluster.servers[(leader + 1) % 3];
        let body = json!({ "Name": format!("round{round}") });
        cluster.servers[leader].drop_incoming("ip saddr 10.77.0.0/24");
        cluster.servers[leader].drop_outgoing("ip daddr 10.77.0.0/24");
        let started_at = Instant::now();
        wait_until_with_timeout(TIMEOUT, "a write is accepted", || async {
            follower.call::<Option<Value>>(Request::put("/v1/namespace").json(&body).unwrap()).await
        })
        .await;
        durations.push(started_at.elapsed().as_secs_f64());
        cluster.servers[leader].clear_drop_rules();
    }
    print_p50_and_max("leader's packets dropped → a write through a follower", durations, [2.0, 2.0]);
}

#[test]
#[ignore = "a measurement of two minutes"]
fn measured_idle_client_traffic_with_5000_nodes() {
    with_lab(idle_traffic);
}

async fn idle_traffic(lab: Lab) {
    const SAMPLE_WINDOW: Duration = Duration::from_secs(60);
    let cluster = LabCluster::form(lab, 3, 1, |_| ()).await;
    let _nodes = start_simulated_nodes(&cluster, 5000).await;
    let total_bytes = || -> u64 {
        let reported = cluster.clients[0].sh("cat /sys/class/net/eth0/statistics/?x_bytes");
        reported.lines().map(|line| line.parse::<u64>().unwrap()).sum()
    };
    // The load of 5,000 registrations has passed by then.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = total_bytes();
    tokio::time::sleep(SAMPLE_WINDOW).await;
    let rate = (total_bytes() - before) as f64 / 1000.0 / SAMPLE_WINDOW.as_secs_f64();
    print_result("idle client among 5,000 nodes: traffic", "KB/s", "lower", vec![rate], 5.0);
}
