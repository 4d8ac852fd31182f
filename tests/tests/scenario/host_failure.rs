//! Hosts that drop off the network are marked down quickly; restarting agents are not. Each host is a network
//! namespace.

use std::time::{Duration, Instant};

use nomadd_tests::cluster::try_get;
use nomadd_tests::hosts::{Host, Network};
use nomadd_tests::{Agent, Cluster, wait_until};
use serde_json::Value;

use super::cluster::until_voters;

const SINGLE_TASK_JOB: &str = r#"job "one" {
  group "g" {
    restart {
      attempts = 0
    }
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["1000"]
      }
      resources {
        cpu    = 20
        memory = 16
      }
    }
  }
}
"#;

struct HostCluster {
    network: Network,
    server: Agent,
    clients: Vec<(Host, Agent)>,
}

/// Starts one server with `server_settings` in its `server` block, and clients, each on its own host.
async fn start_cluster(clients: usize, server_settings: &str) -> HostCluster {
    let mut network = Network::new();
    let host = network.add_host();
    let text = format!(
        "name = \"s1\"\nbind_addr = \"{}\"\nserver {{\n  enabled = true\n  bootstrap_expect = 1\n  {server_settings}\n}}\n",
        host.address
    );
    let mut server = Agent::prepare_at(&host.address, &[], &text);
    server.network_namespace = Some(host.namespace);
    server.restart().await;
    let mut agents = Vec::new();
    for number in 1..=clients {
        let host = network.add_host();
        let text = format!(
            "name = \"c{number}\"\nbind_addr = \"{}\"\nclient {{\n  enabled = true\n  network_interface = \"eth0\"\n  servers = [\"{}\"]\n}}\nplugin \"raw_exec\" {{\n  config {{\n    enabled = true\n  }}\n}}\n",
            host.address,
            server.rpc_address()
        );
        let mut client = Agent::prepare_at(&host.address, &[], &text);
        client.network_namespace = Some(host.namespace.clone());
        client.spawn();
        agents.push((host, client));
    }
    for (_, client) in &agents {
        wait_until("the client's API responds", || async { try_get(client, "/v1/agent/self").await }).await;
    }
    let cluster = HostCluster { network, server, clients: agents };
    wait_until("all nodes are ready", || async {
        let nodes = try_get(&cluster.server, "/v1/nodes").await?;
        let ready = nodes.as_array().into_iter().flatten().filter(|node| node["Status"] == "ready").count();
        if ready == clients { Ok(()) } else { Err(nodes.to_string()) }
    })
    .await;
    cluster
}

async fn node_by_name(server: &Agent, name: &str) -> Result<Value, String> {
    let nodes = try_get(server, "/v1/nodes").await?;
    let found = nodes.as_array().into_iter().flatten().find(|node| node["Name"] == name).cloned();
    found.ok_or_else(|| nodes.to_string())
}

/// The name of the node that runs the job's allocation.
async fn allocation_node(server: &Agent) -> Result<String, String> {
    let listed = try_get(server, "/v1/job/one/allocations").await?;
    let is_running = |stub: &&Value| stub["ClientStatus"] == "running" && stub["DesiredStatus"] == "run";
    let running = listed.as_array().into_iter().flatten().find(is_running);
    running.and_then(|stub| stub["NodeName"].as_str()).map(str::to_owned).ok_or_else(|| listed.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_host_is_down_within_seconds_and_its_allocations_are_replaced() {
    // For more samples: `HOST_FAILURES=20 cargo test …`.
    let failures: usize = std::env::var("HOST_FAILURES").ok().and_then(|text| text.parse().ok()).unwrap_or(2);
    // Heartbeats alone would take longer than the test's timeout.
    let cluster = start_cluster(failures + 1, "min_heartbeat_ttl = \"10m\"").await;
    let server = &cluster.server;
    server.write_file("one.nomad.hcl", SINGLE_TASK_JOB);
    server.ctl(&["job", "run", "-detach", "one.nomad.hcl"]).await.expect_ok();
    let mut durations = Vec::new();
    for _ in 0..failures {
        let name = wait_until("the job runs", || allocation_node(server)).await;
        cluster.network.disconnect(&cluster.clients[client_index(&name)].0);
        let started_at = Instant::now();
        wait_until("the node is down", || async {
            let found = node_by_name(server, &name).await?;
            if found["Status"] == "down" { Ok(()) } else { Err(found["Status"].to_string()) }
        })
        .await;
        let time_to_down = started_at.elapsed();
        wait_until("the replacement runs", || async {
            let current_node = allocation_node(server).await?;
            if current_node == name { Err(current_node) } else { Ok(()) }
        })
        .await;
        durations.push((time_to_down, started_at.elapsed() - time_to_down));
    }
    let mut down_times: Vec<Duration> = durations.iter().map(|(time_to_down, _)| *time_to_down).collect();
    down_times.sort();
    println!(
        "down: p50 {:?}, max {:?}; replacement after that: {durations:?}",
        down_times[down_times.len() / 2],
        down_times.last()
    );
}

/// The index of the client with this name.
fn client_index(name: &str) -> usize {
    name[1..].parse::<usize>().unwrap() - 1
}

#[tokio::test(flavor = "multi_thread")]
async fn restarting_agent_is_not_marked_down_and_nothing_is_replaced() {
    let mut cluster = start_cluster(2, "heartbeat_grace = \"10m\"").await;
    cluster.server.write_file("one.nomad.hcl", SINGLE_TASK_JOB);
    cluster.server.ctl(&["job", "run", "-detach", "one.nomad.hcl"]).await.expect_ok();
    let name = wait_until("the job runs", || allocation_node(&cluster.server)).await;
    let index = client_index(&name);
    // Kill the agent, and restart it only after an unreachable node would have been marked down.
    cluster.clients[index].1.kill();
    let killed_at = Instant::now();
    wait_until("an unreachable node would be down", || async {
        let found = node_by_name(&cluster.server, &name).await?;
        assert_eq!(found["Status"], "ready", "its host is alive");
        let elapsed = killed_at.elapsed();
        if elapsed > Duration::from_secs(5) { Ok(()) } else { Err(format!("{elapsed:?}")) }
    })
    .await;
    cluster.clients[index].1.restart().await;
    // The same with a graceful stop. The agent waits only briefly to announce it to a busy server, so retry.
    let id = node_by_name(&cluster.server, &name).await.unwrap()["ID"].as_str().unwrap().to_owned();
    let mut events = String::new();
    while !events.contains("Agent stops") {
        assert!(killed_at.elapsed() < Duration::from_secs(300), "{events}");
        cluster.clients[index].1.interrupt();
        cluster.clients[index].1.restart().await;
        events = try_get(&cluster.server, &format!("/v1/node/{id}")).await.unwrap()["Events"].to_string();
        assert!(!events.contains("Node heartbeat missed"), "{events}");
    }
    assert_eq!(allocation_node(&cluster.server).await.unwrap(), name);
    let allocations = try_get(&cluster.server, "/v1/job/one/allocations").await.unwrap();
    assert_eq!(allocations.as_array().unwrap().len(), 1, "{allocations}");
}

#[tokio::test(flavor = "multi_thread")]
async fn autopilot_removes_a_dead_server() {
    let mut cluster = Cluster::form(3, 0).await;
    let leader = cluster.leader().await;
    let set_config = ["operator", "autopilot", "set-config", "-server-stabilization-time", "1s"];
    cluster.servers[leader].ctl_with_retry(&set_config).await;
    cluster.servers[(leader + 1) % 3].kill();
    until_voters(&cluster.servers[leader], 2).await;
}
