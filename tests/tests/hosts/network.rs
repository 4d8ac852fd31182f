//! Cut links, one-way and two-way packet loss and paused processes, while jobs run under a write workload.

use std::time::{Duration, Instant};

use nomadd_tests::lab::{Host, Lab, LabCluster, Writer, on_hosts, running};
use nomadd_tests::until;
use serde_json::{Value, json};

use super::deaths::{assert_settled, assert_undisturbed};

/// How long the cluster must stay stable on a bad network; longer than it takes to mark a node down.
const STABLE_PERIOD: Duration = Duration::from_secs(15);

fn others(fleet: &LabCluster, index: usize) -> Vec<&Host> {
    (0..fleet.servers.len()).filter(|other| *other != index).map(|other| &fleet.servers[other]).collect()
}

/// Asserts that the remaining servers elect a new leader and accept writes.
async fn until_new_leader(fleet: &LabCluster, writer: &Writer, leader: usize) {
    let rest = others(fleet, leader);
    until("a new leader is elected", || async {
        let new = fleet.leader_of(&rest).await;
        if new == leader { Err(new) } else { Ok(()) }
    })
    .await;
    writer.until_acknowledged().await;
}

/// Asserts that all servers keep reporting a leader and all nodes as ready.
async fn assert_stable(fleet: &LabCluster) {
    assert_stable_for(fleet, STABLE_PERIOD).await;
}

/// Like [`assert_stable`], for a given duration.
pub async fn assert_stable_for(fleet: &LabCluster, duration: Duration) {
    let begin = Instant::now();
    let mut samples = 0;
    // A busy machine needs longer to take enough samples.
    while begin.elapsed() < duration || samples <= 10 {
        assert!(begin.elapsed() < 4 * duration, "too few responses from the servers");
        for server in &fleet.servers {
            let Ok(nodes) = server.get("/v1/nodes?stale").await else { continue };
            let bad: Vec<_> = nodes.as_array().unwrap().iter().filter(|node| node["Status"] != "ready").collect();
            assert!(bad.is_empty(), "{} lost nodes: {bad:?}", server.name());
            samples += 1;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The number of leader loops on each server, in ascending order. A few are idle on every server.
async fn leader_loops(fleet: &LabCluster) -> Result<Vec<u64>, String> {
    let mut counts = Vec::new();
    for server in &fleet.servers {
        let reported = server.get("/v1/agent/tasks").await?;
        let row = reported["Tasks"].as_array().into_iter().flatten().find(|row| row["Kind"] == "LeaderDuty");
        counts.push(row.and_then(|row| row["Count"].as_u64()).ok_or_else(|| reported.to_string())?);
    }
    counts.sort_unstable();
    Ok(counts)
}

#[test]
fn nothing_is_lost_while_the_network_between_servers_breaks() {
    on_hosts(partitions);
}

async fn partitions(lab: Lab) {
    let fleet = LabCluster::form(lab, 3, 5, |_| ()).await;
    fleet.service("web", 10).await;
    let writer = Writer::start(&fleet);
    assert_undisturbed(&fleet, &writer, "start-up").await;

    println!("== the leader is cut off");
    let idle_loops = leader_loops(&fleet).await.unwrap()[0];
    let leader = fleet.leader().await;
    fleet.lab.link(&fleet.servers[leader], false);
    until_new_leader(&fleet, &writer, leader).await;
    fleet.lab.link(&fleet.servers[leader], true);
    assert_undisturbed(&fleet, &writer, "a full partition of the leader").await;

    println!("== the leader receives no packets from other servers");
    let leader = fleet.leader().await;
    for other in others(&fleet, leader) {
        fleet.servers[leader].drop_in(&format!("ip saddr {}", other.address()));
    }
    until_new_leader(&fleet, &writer, leader).await;
    fleet.servers[leader].heal();
    assert_undisturbed(&fleet, &writer, "a leader that receives no packets").await;

    println!("== the leader's packets to other servers are dropped");
    let leader = fleet.leader().await;
    for other in others(&fleet, leader) {
        fleet.servers[leader].drop_out(&format!("ip daddr {}", other.address()));
    }
    until_new_leader(&fleet, &writer, leader).await;
    fleet.servers[leader].heal();
    assert_undisturbed(&fleet, &writer, "a leader whose packets are dropped").await;

    println!("== the leader is paused");
    let leader = fleet.leader().await;
    LabCluster::signal(&fleet.servers[leader], "STOP");
    until_new_leader(&fleet, &writer, leader).await;
    LabCluster::signal(&fleet.servers[leader], "CONT");
    assert_undisturbed(&fleet, &writer, "a paused leader").await;

    println!("== two followers cannot reach each other, but both reach the leader");
    // Retry if the leader was starved for half a second, since an election is then correct.
    until("the leader stays, since it reaches all servers", || async {
        let index = fleet.leader().await;
        let leader = &fleet.servers[index];
        let [first, second] = others(&fleet, index).try_into().ok().unwrap();
        first.drop_in(&format!("ip saddr {}", second.address()));
        first.drop_out(&format!("ip daddr {}", second.address()));
        assert_stable(&fleet).await;
        let leads = leader.get("/v1/status/leader").await;
        first.heal();
        if leads == Ok(format!("{}:4647", leader.address()).into()) { Ok(()) } else { Err(leads) }
    })
    .await;
    assert_undisturbed(&fleet, &writer, "a broken link between followers").await;
    fleet.voters(3).await;
    until("former leaders run no leader loops", || async {
        let found = leader_loops(&fleet).await?;
        if found[..2] == [idle_loops; 2] { Ok(()) } else { Err(format!("{found:?}, not {idle_loops} on two of them")) }
    })
    .await;
    let (count, failures) = writer.finish(&fleet).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

#[test]
fn no_node_is_lost_without_udp_or_with_lost_packets_and_a_cut_one_is_replaced_once() {
    on_hosts(lossy);
}

/// Runs a service of one task that is constrained to this client.
async fn pinned(fleet: &LabCluster, name: &str, client: &str, disconnect: &Value) {
    let mut job = fleet.job(name, "service", 1, "exec sleep 100000");
    let group = &mut job["Job"]["TaskGroups"][0];
    group["Disconnect"] = disconnect.clone();
    group["Constraints"] = json!([{ "LTarget": "${node.unique.name}", "RTarget": client, "Operand": "=" }]);
    fleet.register(&job).await;
    fleet.runs(name, 1).await;
}

async fn lossy(lab: Lab) {
    let fleet = LabCluster::form(lab, 3, 5, |_| ()).await;
    fleet.service("web", 10).await;
    let writer = Writer::start(&fleet);

    println!("== a client is cut off");
    let token = fleet.lab.token();
    let cut = &fleet.clients[0];
    pinned(&fleet, "stops", "c1", &json!({ "StopOnClientAfter": 5_000_000_000_u64 })).await;
    fleet.lab.link(cut, false);
    until("the disconnected node is down", || async {
        let nodes = fleet.servers[0].get("/v1/nodes").await?;
        let down = nodes.as_array().unwrap().iter().any(|node| node["Name"] == "c1" && node["Status"] == "down");
        if down { Ok(()) } else { Err(nodes.to_string()) }
    })
    .await;
    until("its tasks are replaced", || async {
        let processes = running(&token, "web");
        if processes.len() == 12 { Ok(()) } else { Err(processes) }
    })
    .await;
    until("the task with stop_on_client_after has exited", || async {
        let processes = running(&token, "stops");
        if processes.is_empty() { Ok(()) } else { Err(processes) }
    })
    .await;
    fleet.lab.link(cut, true);
    // Two were replaced, once each.
    assert_settled(&fleet, &writer, "a client partition", 12).await;
    fleet.runs("stops", 1).await;

    println!("== a client is cut off whose task survives a disconnect");
    let disconnect = json!({ "LostAfter": 600_000_000_000_u64, "Replace": false, "Reconcile": "keep_original" });
    pinned(&fleet, "lasts", "c2", &disconnect).await;
    let before = running(&token, "lasts");
    let web = fleet.servers[0].get("/v1/job/web/allocations").await.unwrap();
    let runs_on_c2 = |one: &&Value| one["NodeName"] == "c2" && one["ClientStatus"] == "running";
    let replaced = web.as_array().unwrap().iter().filter(runs_on_c2).count();
    let starts = 12 + replaced;
    fleet.lab.link(&fleet.clients[1], false);
    until("the node is disconnected and its allocation is unknown", || async {
        let nodes = fleet.servers[0].get("/v1/nodes").await?;
        let all = fleet.servers[0].get("/v1/job/lasts/allocations").await?;
        let is_disconnected = |node: &Value| node["Name"] == "c2" && node["Status"] == "disconnected";
        let found = nodes.as_array().unwrap().iter().any(is_disconnected) && all[0]["ClientStatus"] == "unknown";
        if found { Ok(()) } else { Err(format!("{nodes} {all}")) }
    })
    .await;
    // If the node reconnected before its job was evaluated, the tasks would stay.
    until("the tasks of the other job are replaced", || async {
        let processes = running(&token, "web");
        if processes.len() == 10 + replaced { Ok(()) } else { Err(processes) }
    })
    .await;
    fleet.lab.link(&fleet.clients[1], true);
    assert_settled(&fleet, &writer, "a second client partition", starts).await;
    fleet.runs("lasts", 1).await;
    assert_eq!(running(&token, "lasts"), before, "the original allocation still runs");

    println!("== no UDP");
    for host in fleet.all() {
        host.drop_in("meta l4proto udp");
    }
    assert_stable(&fleet).await;
    fleet.members().await;
    fleet.voters(3).await;
    assert_settled(&fleet, &writer, "UDP dropped altogether", starts).await;
    fleet.all().for_each(Host::heal);

    println!("== a tenth of all packets is lost");
    for host in fleet.all() {
        host.drop_in("numgen random mod 10 0");
    }
    assert_stable(&fleet).await;
    fleet.all().for_each(Host::heal);
    assert_settled(&fleet, &writer, "10 % loss", starts).await;
    let (count, failures) = writer.finish(&fleet).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

#[test]
fn the_tasks_of_a_paused_client_are_replaced_once_and_end_when_it_goes_on() {
    on_hosts(paused);
}

async fn paused(lab: Lab) {
    let fleet = LabCluster::form(lab, 1, 2, |_| ()).await;
    fleet.service("web", 2).await;
    let token = fleet.lab.token();
    let before = running(&token, "web");
    LabCluster::signal(&fleet.clients[0], "STOP");
    until("its still-running task has a replacement", || async {
        let processes = running(&token, "web");
        if processes.len() == 3 { Ok(()) } else { Err(processes) }
    })
    .await;
    LabCluster::signal(&fleet.clients[0], "CONT");
    fleet.ready().await;
    fleet.runs("web", 2).await;
    let stayed = running(&token, "web").into_iter().filter(|one| before.contains(one)).count();
    assert_eq!((stayed, fleet.starts().count_for("web")), (1, 3), "{:?}", fleet.starts());
    fleet.starts().assert_no_duplicates();
}

#[test]
fn a_client_that_takes_no_connection_is_as_good_as_any() {
    on_hosts(closed);
}

async fn closed(lab: Lab) {
    let fleet = LabCluster::form(lab, 1, 1, |_| ()).await;
    let (server, client) = (&fleet.servers[0], &fleet.clients[0]);
    client.drop_in("tcp flags & (syn | ack) == syn");
    LabCluster::stop(client).await;
    LabCluster::start(client);
    let job = fleet.job("told", "service", 1, "echo hello; exec sleep 100000");
    fleet.register(&job).await;
    fleet.runs("told", 1).await;
    let stubs = server.get("/v1/job/told/allocations").await.unwrap();
    let id = stubs[0]["ID"].as_str().unwrap();
    until("its log is read through the server", || async {
        let logs = server.ctl(&["alloc", "logs", id]).await;
        if logs.out == "hello\n" { Ok(()) } else { Err(logs) }
    })
    .await;
    let output = server.ctl(&["alloc", "exec", "-i=false", "-t=false", id, "/bin/echo", "over there"]).await;
    assert_eq!(output.ok().trim(), "over there");
}

#[test]
fn a_host_whose_address_comes_after_its_agent_gives_it_to_jobs() {
    on_hosts(late);
}

async fn late(lab: Lab) {
    let host = lab.host("late");
    let address = host.address();
    // A bridge such as Docker's has its address before the DHCP lease arrives.
    host.sh("ip addr flush dev eth0 && ip link add docker0 type bridge && ip link set docker0 up");
    host.sh("ip addr add 172.17.0.1/16 dev docker0");
    let advertised = ["http", "rpc", "serf"].map(|key| format!("  {key} = \"{address}\"\n")).concat();
    let roles = "server {\n  enabled = true\n}\nclient {\n  enabled = true\n}\n";
    host.file("agent.hcl", &format!("data_dir = \"/tmp/data\"\nadvertise {{\n{advertised}}}\n{roles}"));
    host.start("agent", "-config=/tmp/agent.hcl");
    until("the node is registered", || async {
        let output = host.ctl(&["node", "status", "-self"]).await;
        if output.code == 0 { Ok(()) } else { Err(output) }
    })
    .await;
    host.sh(&format!("ip addr add {address}/24 dev eth0 && ip route add default via 10.77.0.254"));
    until("the node has the host's address", || async {
        let nodes = host.get("/v1/nodes").await?;
        let node = host.get(&format!("/v1/node/{}", nodes[0]["ID"].as_str().ok_or("no node")?)).await?;
        let found = &node["Attributes"]["unique.network.ip-address"];
        if *found == *address { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
    assert!(!host.log("agent").contains("the servers reject this node"), "the node is not mistaken for a duplicate");
}
