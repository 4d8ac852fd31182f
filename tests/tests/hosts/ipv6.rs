//! A cluster whose hosts reach each other only over IPv6: gossip, Raft, nodes, allocation logs and job ports.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_tests::lab::{CLIENT_CONFIG, Host, Lab, LabCluster, server_config, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

/// The host's IPv6 address.
fn ipv6_address(host: &Host) -> String {
    host.address().replace("10.77.0.", "fd77::")
}

/// Adds a host that accepts IPv4 only from the test, and returns it with its agent's `advertise` block.
fn add_ipv6_host(lab: &Lab, name: &str) -> (Host, String) {
    let host = lab.add_host(name);
    let ipv6 = ipv6_address(&host);
    host.sh(&format!("ip addr add {ipv6}/64 dev eth0 nodad"));
    host.drop_incoming("ip saddr != 10.77.0.254");
    let advertise = format!("advertise {{\n  http = \"{ipv6}\"\n  rpc = \"{ipv6}\"\n  serf = \"[{ipv6}]:4648\"\n}}\n");
    (host, advertise)
}

/// Waits until all running servers agree on a leader, and returns its index.
async fn leader(cluster: &LabCluster) -> usize {
    wait_until("the servers agree on a leader", || async {
        let mut leaders = Vec::new();
        for server in cluster.running_servers() {
            leaders.push(server.get("/v1/status/leader").await?);
        }
        let is_leader =
            |server: &Host| leaders.iter().all(|reported| *reported == format!("[{}]:4647", ipv6_address(server)));
        let index = cluster.servers.iter().position(|server| server.is_agent_running("agent") && is_leader(server));
        index.ok_or_else(|| format!("{leaders:?}"))
    })
    .await
}

#[test]
fn ipv6_only_cluster_survives_losing_its_leader_and_a_node() {
    with_lab(ipv6_failover);
}

async fn ipv6_failover(lab: Lab) {
    let servers = ["s1", "s2", "s3"].map(|name| add_ipv6_host(&lab, name));
    let clients = ["c1", "c2"].map(|name| add_ipv6_host(&lab, name));
    let [first, second, third] = [0, 1, 2].map(|index| ipv6_address(&servers[index].0));
    for (server, advertise) in &servers {
        // Covers each address notation.
        let join = format!(
            "  server_join {{\n    retry_join = [\"{first}\", \"[{second}]\", \"[{third}]:4648\"]\n    retry_interval = \"1s\"\n  }}\n"
        );
        server.write_file("agent.hcl", &server_config(server.name(), 3, &join, advertise));
    }
    for (client, advertise) in &clients {
        let block = format!("  servers = [\"[{first}]:4647\", \"{second}\"]\n  preferred_address_family = \"ipv6\"\n");
        client.write_file(
            "agent.hcl",
            &format!(
                "name = \"{}\"\n{advertise}{CLIENT_CONFIG}client {{\n  enabled = true\n{block}}}\n",
                client.name()
            ),
        );
    }
    let cluster = LabCluster {
        servers: servers.map(|(host, _)| host).into(),
        clients: clients.map(|(host, _)| host).into(),
        lab,
    };
    cluster.hosts().for_each(LabCluster::start_agent);
    leader(&cluster).await;
    cluster.wait_for_voters(3).await;
    cluster.wait_for_members().await;
    cluster.wait_for_ready_nodes().await;

    let mut job = cluster.job("web", "service", 2, "echo $NOMAD_ADDR_http; exec sleep 100000");
    job["Job"]["TaskGroups"][0]["Networks"] = json!([{ "ReservedPorts": [{ "Label": "http", "Value": 8080 }] }]);
    cluster.register(&job).await;
    cluster.wait_for_running("web", 2).await;

    LabCluster::kill_agent(&cluster.servers[leader(&cluster).await]);
    let server = &cluster.servers[leader(&cluster).await];
    let stubs = wait_until("the new leader responds", || server.get("/v1/job/web/allocations")).await;
    for (client, other) in
        [(0, 1), (1, 0)].map(|(client_index, other)| (&cluster.clients[client_index], &cluster.clients[other]))
    {
        let stub = stubs.as_array().unwrap().iter().find(|stub| stub["NodeName"] == client.name()).unwrap();
        wait_until("the log, read through the other client, shows the task's address", || async {
            let logs = other.ctl(&["alloc", "logs", stub["ID"].as_str().unwrap()]).await;
            if logs.stdout == format!("[{}]:8080\n", ipv6_address(client)) { Ok(()) } else { Err(logs) }
        })
        .await;
    }

    cluster.lab.set_link_up(&cluster.clients[0], false);
    wait_until("only the disconnected node is down", || async {
        let nodes = server.get("/v1/nodes").await?;
        let has_status = |name: &str, status: &str| {
            nodes.as_array().unwrap().iter().any(|node: &Value| node["Name"] == name && node["Status"] == status)
        };
        if has_status("c1", "down") && has_status("c2", "ready") { Ok(()) } else { Err(nodes.to_string()) }
    })
    .await;
    cluster.lab.set_link_up(&cluster.clients[0], true);
    cluster.wait_for_ready_nodes().await;
    cluster.wait_for_running("web", 2).await;
}
