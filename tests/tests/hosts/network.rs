//! Cut links, one-way and two-way packet loss and paused processes, while jobs run under a write workload.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use std::time::{Duration, Instant};

use nomadd_tests::lab::{BackgroundWriter, Host, Lab, LabCluster, running_allocations, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

use super::crashes::{assert_no_restarts_or_lost_writes, assert_recovered};

/// How long the cluster must stay stable on a bad network; longer than it takes to mark a node down.
const STABLE_PERIOD: Duration = Duration::from_secs(15);

fn other_servers(cluster: &LabCluster, index: usize) -> Vec<&Host> {
    (0..cluster.servers.len()).filter(|other| *other != index).map(|other| &cluster.servers[other]).collect()
}

/// Waits until the remaining servers have elected a new leader and accept writes.
async fn wait_for_new_leader(cluster: &LabCluster, writer: &BackgroundWriter, old_leader: usize) {
    let remaining_servers = other_servers(cluster, old_leader);
    wait_until("a new leader is elected", || async {
        let new_leader = cluster.leader_among(&remaining_servers).await;
        if new_leader == old_leader { Err(new_leader) } else { Ok(()) }
    })
    .await;
    writer.wait_for_acknowledged_writes().await;
}

/// Asserts that all servers keep reporting all nodes as ready.
async fn assert_nodes_stay_ready(cluster: &LabCluster) {
    assert_nodes_stay_ready_for(cluster, STABLE_PERIOD).await;
}

/// Like [`assert_nodes_stay_ready`], for a given duration.
pub async fn assert_nodes_stay_ready_for(cluster: &LabCluster, duration: Duration) {
    let started_at = Instant::now();
    let mut samples = 0;
    // A busy machine needs longer to take enough samples.
    while started_at.elapsed() < duration || samples <= 10 {
        assert!(started_at.elapsed() < 4 * duration, "too few responses from the servers");
        for server in &cluster.servers {
            let Ok(nodes) = server.get("/v1/nodes?stale").await else { continue };
            let not_ready: Vec<_> = nodes.as_array().unwrap().iter().filter(|node| node["Status"] != "ready").collect();
            assert!(not_ready.is_empty(), "{} lost nodes: {not_ready:?}", server.name());
            samples += 1;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The number of leader loops (async tasks that do the leader's work) on each server, in ascending order. A few exist
/// on every server, where they stay idle unless it is the leader.
async fn leader_loop_counts(cluster: &LabCluster) -> Result<Vec<u64>, String> {
    let mut counts = Vec::new();
    for server in &cluster.servers {
        let reported = server.get("/v1/agent/tasks").await?;
        let entry = reported["Tasks"].as_array().into_iter().flatten().find(|entry| entry["Kind"] == "LeaderDuty");
        counts.push(entry.and_then(|entry| entry["Count"].as_u64()).ok_or_else(|| reported.to_string())?);
    }
    counts.sort_unstable();
    Ok(counts)
}

#[test]
fn server_partitions_lose_no_writes() {
    with_lab(partitions);
}

async fn partitions(lab: Lab) {
    let cluster = LabCluster::form(lab, 3, 5, |_| ()).await;
    cluster.run_service("web", 10).await;
    let writer = BackgroundWriter::start(&cluster);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "start-up").await;

    println!("== the leader is cut off");
    let idle_loops = leader_loop_counts(&cluster).await.unwrap()[0];
    let leader = cluster.leader().await;
    cluster.lab.set_link_up(&cluster.servers[leader], false);
    wait_for_new_leader(&cluster, &writer, leader).await;
    cluster.lab.set_link_up(&cluster.servers[leader], true);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a full partition of the leader").await;

    println!("== the leader receives no packets from other servers");
    let leader = cluster.leader().await;
    for other in other_servers(&cluster, leader) {
        cluster.servers[leader].drop_incoming(&format!("ip saddr {}", other.address()));
    }
    wait_for_new_leader(&cluster, &writer, leader).await;
    cluster.servers[leader].clear_drop_rules();
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a leader that receives no packets").await;

    println!("== the leader's packets to other servers are dropped");
    let leader = cluster.leader().await;
    for other in other_servers(&cluster, leader) {
        cluster.servers[leader].drop_outgoing(&format!("ip daddr {}", other.address()));
    }
    wait_for_new_leader(&cluster, &writer, leader).await;
    cluster.servers[leader].clear_drop_rules();
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a leader whose packets are dropped").await;

    println!("== the leader is paused");
    let leader = cluster.leader().await;
    LabCluster::signal_agent(&cluster.servers[leader], "STOP");
    wait_for_new_leader(&cluster, &writer, leader).await;
    LabCluster::signal_agent(&cluster.servers[leader], "CONT");
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a paused leader").await;

    println!("== two followers cannot reach each other, but both reach the leader");
    // Retry if the leader was starved for half a second, since an election is then correct.
    wait_until("the leader keeps its leadership, since it reaches all servers", || async {
        let index = cluster.leader().await;
        let leader = &cluster.servers[index];
        let [first, second] = other_servers(&cluster, index).try_into().ok().unwrap();
        first.drop_incoming(&format!("ip saddr {}", second.address()));
        first.drop_outgoing(&format!("ip daddr {}", second.address()));
        assert_nodes_stay_ready(&cluster).await;
        let reported_leader = leader.get("/v1/status/leader").await;
        first.clear_drop_rules();
        if reported_leader == Ok(format!("{}:4647", leader.address()).into()) { Ok(()) } else { Err(reported_leader) }
    })
    .await;
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a broken link between followers").await;
    cluster.wait_for_voters(3).await;
    wait_until("former leaders run no leader loops", || async {
        let found = leader_loop_counts(&cluster).await?;
        if found[..2] == [idle_loops; 2] { Ok(()) } else { Err(format!("{found:?}, not {idle_loops} on two of them")) }
    })
    .await;
    let (count, failures) = writer.finish(&cluster).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

#[test]
fn packet_loss_marks_no_node_down_and_tasks_of_a_partitioned_node_are_replaced_once() {
    with_lab(client_partitions_and_loss);
}

/// Runs a service of one task that is constrained to this client.
async fn run_on_client(cluster: &LabCluster, name: &str, client: &str, disconnect: &Value) {
    let mut job = cluster.job(name, "service", 1, "exec sleep 100000");
    let group = &mut job["Job"]["TaskGroups"][0];
    group["Disconnect"] = disconnect.clone();
    group["Constraints"] = json!([{ "LTarget": "${node.unique.name}", "RTarget": client, "Operand": "=" }]);
    cluster.register(&job).await;
    cluster.wait_for_running(name, 1).await;
}

async fn client_partitions_and_loss(lab: Lab) {
    let cluster = LabCluster::form(lab, 3, 5, |_| ()).await;
    cluster.run_service("web", 10).await;
    let writer = BackgroundWriter::start(&cluster);

    println!("== a client is cut off");
    let lab_id = cluster.lab.id();
    let disconnected = &cluster.clients[0];
    run_on_client(&cluster, "stops", "c1", &json!({ "StopOnClientAfter": 5_000_000_000_u64 })).await;
    cluster.lab.set_link_up(disconnected, false);
    wait_until("the disconnected node is down", || async {
        let nodes = cluster.servers[0].get("/v1/nodes").await?;
        let down = nodes.as_array().unwrap().iter().any(|node| node["Name"] == "c1" && node["Status"] == "down");
        if down { Ok(()) } else { Err(nodes.to_string()) }
    })
    .await;
    wait_until("its tasks are replaced", || async {
        let processes = running_allocations(&lab_id, "web");
        if processes.len() == 12 { Ok(()) } else { Err(processes) }
    })
    .await;
    wait_until("the task with stop_on_client_after has exited", || async {
        let processes = running_allocations(&lab_id, "stops");
        if processes.is_empty() { Ok(()) } else { Err(processes) }
    })
    .await;
    cluster.lab.set_link_up(disconnected, true);
    // Two were replaced, once each.
    assert_recovered(&cluster, &writer, "a client partition", 12).await;
    cluster.wait_for_running("stops", 1).await;

    println!("== a client is cut off whose task survives a disconnect");
    let disconnect = json!({ "LostAfter": 600_000_000_000_u64, "Replace": false, "Reconcile": "keep_original" });
    run_on_client(&cluster, "lasts", "c2", &disconnect).await;
    let before = running_allocations(&lab_id, "lasts");
    let web_allocations = cluster.servers[0].get("/v1/job/web/allocations").await.unwrap();
    let runs_on_c2 = |allocation: &&Value| allocation["NodeName"] == "c2" && allocation["ClientStatus"] == "running";
    let replaced = web_allocations.as_array().unwrap().iter().filter(runs_on_c2).count();
    let expected_starts = 12 + replaced;
    cluster.lab.set_link_up(&cluster.clients[1], false);
    wait_until("the node is disconnected and its allocation is unknown", || async {
        let nodes = cluster.servers[0].get("/v1/nodes").await?;
        let allocations = cluster.servers[0].get("/v1/job/lasts/allocations").await?;
        let is_disconnected = |node: &Value| node["Name"] == "c2" && node["Status"] == "disconnected";
        let is_expected =
            nodes.as_array().unwrap().iter().any(is_disconnected) && allocations[0]["ClientStatus"] == "unknown";
        if is_expected { Ok(()) } else { Err(format!("{nodes} {allocations}")) }
    })
    .await;
    // If the node reconnected before its job was evaluated, the tasks would stay.
    wait_until("the tasks of the other job are replaced", || async {
        let processes = running_allocations(&lab_id, "web");
        if processes.len() == 10 + replaced { Ok(()) } else { Err(processes) }
    })
    .await;
    cluster.lab.set_link_up(&cluster.clients[1], true);
    assert_recovered(&cluster, &writer, "a second client partition", expected_starts).await;
    cluster.wait_for_running("lasts", 1).await;
    assert_eq!(running_allocations(&lab_id, "lasts"), before, "the original allocation still runs");

    println!("== no UDP");
    for host in cluster.hosts() {
        host.drop_incoming("meta l4proto udp");
    }
    assert_nodes_stay_ready(&cluster).await;
    cluster.wait_for_members().await;
    cluster.wait_for_voters(3).await;
    assert_recovered(&cluster, &writer, "UDP dropped altogether", expected_starts).await;
    cluster.hosts().for_each(Host::clear_drop_rules);

    println!("== a tenth of all packets is lost");
    for host in cluster.hosts() {
        host.drop_incoming("numgen random mod 10 0");
    }
    assert_nodes_stay_ready(&cluster).await;
    cluster.hosts().for_each(Host::clear_drop_rules);
    assert_recovered(&cluster, &writer, "10 % loss", expected_starts).await;
    let (count, failures) = writer.finish(&cluster).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

#[test]
fn tasks_of_a_paused_client_are_replaced_once_and_stopped_when_it_resumes() {
    with_lab(paused_client);
}

async fn paused_client(lab: Lab) {
    let cluster = LabCluster::form(lab, 1, 2, |_| ()).await;
    cluster.run_service("web", 2).await;
    let lab_id = cluster.lab.id();
    let before = running_allocations(&lab_id, "web");
    LabCluster::signal_agent(&cluster.clients[0], "STOP");
    wait_until("its still-running task has a replacement", || async {
        let processes = running_allocations(&lab_id, "web");
        if processes.len() == 3 { Ok(()) } else { Err(processes) }
    })
    .await;
    LabCluster::signal_agent(&cluster.clients[0], "CONT");
    cluster.wait_for_ready_nodes().await;
    cluster.wait_for_running("web", 2).await;
    let survivors =
        running_allocations(&lab_id, "web").into_iter().filter(|allocation| before.contains(allocation)).count();
    assert_eq!((survivors, cluster.task_start_log().count_for("web")), (1, 3), "{:?}", cluster.task_start_log());
    cluster.task_start_log().assert_no_duplicates();
}

#[test]
fn client_works_without_inbound_connections() {
    with_lab(no_inbound_connections);
}

async fn no_inbound_connections(lab: Lab) {
    let cluster = LabCluster::form(lab, 1, 1, |_| ()).await;
    let (server, client) = (&cluster.servers[0], &cluster.clients[0]);
    client.drop_incoming("tcp flags & (syn | ack) == syn");
    LabCluster::stop_agent(client).await;
    LabCluster::start_agent(client);
    let job = cluster.job("told", "service", 1, "echo hello; exec sleep 100000");
    cluster.register(&job).await;
    cluster.wait_for_running("told", 1).await;
    let stubs = server.get("/v1/job/told/allocations").await.unwrap();
    let id = stubs[0]["ID"].as_str().unwrap();
    wait_until("its log is read through the server", || async {
        let logs = server.ctl(&["alloc", "logs", id]).await;
        if logs.stdout == "hello\n" { Ok(()) } else { Err(logs) }
    })
    .await;
    let output = server.ctl(&["alloc", "exec", "-i=false", "-t=false", id, "/bin/echo", "over there"]).await;
    assert_eq!(output.expect_ok().trim(), "over there");
}

#[test]
fn node_picks_up_an_address_assigned_after_agent_start() {
    with_lab(late_address);
}

async fn late_address(lab: Lab) {
    let host = lab.add_host("late");
    let address = host.address();
    // A bridge such as Docker's has its address before the DHCP lease arrives.
    host.sh("ip addr flush dev eth0 && ip link add docker0 type bridge && ip link set docker0 up");
    host.sh("ip addr add 172.17.0.1/16 dev docker0");
    let advertised = ["http", "rpc", "serf"].map(|key| format!("  {key} = \"{address}\"\n")).concat();
    let roles = "server {\n  enabled = true\n}\nclient {\n  enabled = true\n}\n";
    host.write_file("agent.hcl", &format!("data_dir = \"/tmp/data\"\nadvertise {{\n{advertised}}}\n{roles}"));
    host.start_agent("agent", "-config=/tmp/agent.hcl");
    wait_until("the node is registered", || async {
        let output = host.ctl(&["node", "status", "-self"]).await;
        if output.code == 0 { Ok(()) } else { Err(output) }
    })
    .await;
    host.sh(&format!("ip addr add {address}/24 dev eth0 && ip route add default via 10.77.0.254"));
    wait_until("the node has the host's address", || async {
        let nodes = host.get("/v1/nodes").await?;
        let node = host.get(&format!("/v1/node/{}", nodes[0]["ID"].as_str().ok_or("no node")?)).await?;
        let found = &node["Attributes"]["unique.network.ip-address"];
        if *found == *address { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
    assert!(!host.log("agent").contains("the servers reject this node"), "the node is not mistaken for a duplicate");
}
