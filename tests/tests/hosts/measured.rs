//! Cluster benchmarks for `make bench`: time until a disconnected host is `down` and its task replaced, false
//! positives, write downtime after the leader is disconnected, and an idle client's traffic. Each takes minutes, so
//! they are ignored by default and selected by their prefix: `cargo test --release -p nomadd-tests --test hosts --
//! --ignored --nocapture measured_`.

use std::time::{Duration, Instant};

use nomadd_api::Request;
use nomadd_tests::lab::{Host, Lab, LabCluster, on_hosts};
use nomadd_tests::load::simulated::Simulated;
use nomadd_tests::wait::until_within;
use serde_json::{Value, json};

use super::network::assert_stable_for;
use super::speed::row;

const ROUNDS: usize = 20;
const LIMIT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "a measurement of two minutes"]
fn measured_a_vanished_host_of_a_few() {
    on_hosts(|lab| vanished(lab, 0));
}

#[test]
#[ignore = "a measurement of three minutes"]
fn measured_a_vanished_host_of_5000() {
    on_hosts(|lab| vanished(lab, 5000));
}

async fn vanished(lab: Lab, simulated: usize) {
    // Each node is disconnected only once, since a flapping node is damped.
    let fleet = LabCluster::form(lab, 3, ROUNDS, |_| ()).await;
    let _nodes = match simulated {
        0 => None,
        count => Some(simulate(&fleet, count).await),
    };
    let server = &fleet.servers[0];
    let known = server.get("/v1/nodes?stale").await.unwrap();
    let (mut durations, mut replaced) = (Vec::new(), Vec::new());
    for (number, client) in fleet.clients.iter().enumerate() {
        let name = format!("of-{}", client.name());
        run_preferring(&fleet, &name, client, &fleet.clients[(number + 1) % ROUNDS]).await;
        let node = known.as_array().unwrap().iter().find(|node| node["Name"] == client.name()).unwrap();
        let path = format!("/v1/node/{}?stale", node["ID"].as_str().unwrap());
        fleet.lab.link(client, false);
        let started_at = Instant::now();
        until_node_status(server, &path, "down").await;
        durations.push(started_at.elapsed().as_secs_f64());
        let started_at = Instant::now();
        until_within(LIMIT, "the replacement runs", || async {
            let starts = fleet.starts().count_for(&name);
            if starts == 2 { Ok(()) } else { Err(starts) }
        })
        .await;
        replaced.push(started_at.elapsed().as_secs_f64());
        let _: Value = server.ask(Request::delete(format!("/v1/job/{name}"))).await.unwrap();
        fleet.lab.link(client, true);
        until_node_status(server, &path, "ready").await;
    }
    let what = format!("one of {} nodes vanishes → down", simulated + ROUNDS);
    rows(&what, durations, [3.0, 5.0]);
    rows(&format!("{what} → its task's replacement runs"), replaced, [1.0, 1.0]);
}

/// Runs a service of one task that prefers one host and may also run on another. The constraint checks every node's
/// name.
async fn run_preferring(fleet: &LabCluster, name: &str, first: &Host, second: &Host) {
    let named = |operand, text: &str| json!({ "LTarget": "${node.unique.name}", "Operand": operand, "RTarget": text });
    let mut job = fleet.job(name, "service", 1, "exec sleep 100000");
    let group = &mut job["Job"]["TaskGroups"][0];
    group["Constraints"] = json!([named("regexp", &format!("^({}|{})$", first.name(), second.name()))]);
    group["Affinities"] = json!([named("=", first.name())]);
    group["Affinities"][0]["Weight"] = 100.into();
    group["Spreads"] = Value::Null;
    fleet.register(&job).await;
    fleet.runs(name, 1).await;
}

/// Prints two rows: the median and the maximum of durations in seconds.
fn rows(name: &str, durations: Vec<f64>, [median, max_goal]: [f64; 2]) {
    let longest = durations.iter().copied().fold(0.0, f64::max);
    row(&format!("{name}, p50"), "s", "lower", durations, median);
    row(&format!("{name}, max"), "s", "lower", vec![longest], max_goal);
}

/// Adds `count` simulated nodes.
async fn simulate(fleet: &LabCluster, count: usize) -> Simulated {
    let rpc: Vec<String> = fleet.servers.iter().map(|server| format!("{}:4647", server.address())).collect();
    let nodes = Simulated::start(count, &rpc);
    assert!(nodes.until_count("subscribed", count as u64, LIMIT).await, "{}", nodes.counts());
    nodes
}

async fn until_node_status(server: &Host, path: &str, wanted: &str) {
    until_within(LIMIT, "the node has the expected status", || async {
        let node = server.get(path).await?;
        if node["Status"] == wanted { Ok(()) } else { Err(format!("{} is not {wanted}", node["Status"])) }
    })
    .await;
}

#[test]
#[ignore = "a measurement of ten minutes"]
fn measured_no_node_of_50_is_lost_at_ten_percent_loss() {
    on_hosts(|lab| async {
        let fleet = LabCluster::form(lab, 3, 50, |_| ()).await;
        for host in fleet.all() {
            host.drop_in("numgen random mod 10 0");
        }
        assert_stable_for(&fleet, Duration::from_secs(600)).await;
        row("50 nodes, 10 % loss, 10 minutes: false `down`", "nodes", "lower", vec![0.0], 0.0);
    });
}

#[test]
#[ignore = "a measurement of two minutes"]
fn measured_a_leader_whose_packets_are_dropped() {
    on_hosts(dropped);
}

async fn dropped(lab: Lab) {
    let fleet = LabCluster::form(lab, 3, 0, |_| ()).await;
    let mut durations = Vec::new();
    for round in 0..ROUNDS {
        fleet.voters(3).await;
        let leader = fleet.leader().await;
        let follower = &fleet.servers[(leader + 1) % 3];
        let body = json!({ "Name": format!("round{round}") });
        fleet.servers[leader].drop_in("ip saddr 10.77.0.0/24");
        fleet.servers[leader].drop_out("ip daddr 10.77.0.0/24");
        let started_at = Instant::now();
        until_within(LIMIT, "a write is accepted", || async {
            follower.ask::<Option<Value>>(Request::put("/v1/namespace").json(&body).unwrap()).await
        })
        .await;
        durations.push(started_at.elapsed().as_secs_f64());
        fleet.servers[leader].heal();
    }
    rows("leader's packets dropped → a write through a follower", durations, [2.0, 2.0]);
}

#[test]
#[ignore = "a measurement of two minutes"]
fn measured_the_traffic_of_an_idle_client_of_5000() {
    on_hosts(traffic);
}

async fn traffic(lab: Lab) {
    const SAMPLE_WINDOW: Duration = Duration::from_secs(60);
    let fleet = LabCluster::form(lab, 3, 1, |_| ()).await;
    let _nodes = simulate(&fleet, 5000).await;
    let bytes = || -> u64 {
        let reported = fleet.clients[0].sh("cat /sys/class/net/eth0/statistics/?x_bytes");
        reported.lines().map(|line| line.parse::<u64>().unwrap()).sum()
    };
    // The load of 5,000 registrations has passed by then.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = bytes();
    tokio::time::sleep(SAMPLE_WINDOW).await;
    let rate = (bytes() - before) as f64 / 1000.0 / SAMPLE_WINDOW.as_secs_f64();
    row("idle client among 5,000 nodes: traffic", "KB/s", "lower", vec![rate], 5.0);
}
