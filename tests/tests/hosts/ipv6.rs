//! A cluster whose hosts reach each other only over IPv6: gossip, Raft, nodes, allocation logs and job ports.

use nomadd_tests::lab::{CLIENT, Host, Lab, LabCluster, on_hosts, server_text};
use nomadd_tests::until;
use serde_json::{Value, json};

/// The host's IPv6 address.
fn address(host: &Host) -> String {
    host.address().replace("10.77.0.", "fd77::")
}

/// Adds a host that accepts IPv4 only from the test, and returns it with its agent's `advertise` block.
fn host(lab: &Lab, name: &str) -> (Host, String) {
    let host = lab.host(name);
    let ipv6 = address(&host);
    host.sh(&format!("ip addr add {ipv6}/64 dev eth0 nodad"));
    host.drop_in("ip saddr != 10.77.0.254");
    let text = format!("advertise {{\n  http = \"{ipv6}\"\n  rpc = \"{ipv6}\"\n  serf = \"[{ipv6}]:4648\"\n}}\n");
    (host, text)
}

/// Waits until all running servers agree on a leader, and returns its index.
async fn leader(fleet: &LabCluster) -> usize {
    until("the servers agree on a leader", || async {
        let mut leaders = Vec::new();
        for server in fleet.up() {
            leaders.push(server.get("/v1/status/leader").await?);
        }
        let leads = |server: &Host| leaders.iter().all(|one| *one == format!("[{}]:4647", address(server)));
        let index = fleet.servers.iter().position(|server| server.is_up("agent") && leads(server));
        index.ok_or_else(|| format!("{leaders:?}"))
    })
    .await
}

#[test]
fn a_cluster_on_ipv6_alone_loses_its_leader_and_a_node_and_goes_on() {
    on_hosts(cluster);
}

async fn cluster(lab: Lab) {
    let servers = ["s1", "s2", "s3"].map(|name| host(&lab, name));
    let clients = ["c1", "c2"].map(|name| host(&lab, name));
    let [first, second, third] = [0, 1, 2].map(|index| address(&servers[index].0));
    for (server, top) in &servers {
        // Covers each address notation.
        let join = format!(
            "  server_join {{\n    retry_join = [\"{first}\", \"[{second}]\", \"[{third}]:4648\"]\n    retry_interval = \"1s\"\n  }}\n"
        );
        server.file("agent.hcl", &server_text(server.name(), 3, &join, top));
    }
    for (client, top) in &clients {
        let block = format!("  servers = [\"[{first}]:4647\", \"{second}\"]\n  preferred_address_family = \"ipv6\"\n");
        client.file(
            "agent.hcl",
            &format!("name = \"{}\"\n{top}{CLIENT}client {{\n  enabled = true\n{block}}}\n", client.name()),
        );
    }
    let fleet = LabCluster {
        servers: servers.map(|(host, _)| host).into(),
        clients: clients.map(|(host, _)| host).into(),
        lab,
    };
    fleet.all().for_each(LabCluster::start);
    leader(&fleet).await;
    fleet.voters(3).await;
    fleet.members().await;
    fleet.ready().await;

    let mut job = fleet.job("web", "service", 2, "echo $NOMAD_ADDR_http; exec sleep 100000");
    job["Job"]["TaskGroups"][0]["Networks"] = json!([{ "ReservedPorts": [{ "Label": "http", "Value": 8080 }] }]);
    fleet.register(&job).await;
    fleet.runs("web", 2).await;

    LabCluster::kill(&fleet.servers[leader(&fleet).await]);
    let server = &fleet.servers[leader(&fleet).await];
    let stubs = until("the new leader responds", || server.get("/v1/job/web/allocations")).await;
    for (client, other) in [(0, 1), (1, 0)].map(|(one, other)| (&fleet.clients[one], &fleet.clients[other])) {
        let stub = stubs.as_array().unwrap().iter().find(|stub| stub["NodeName"] == client.name()).unwrap();
        until("the log, read through the other client, shows the task's address", || async {
            let logs = other.ctl(&["alloc", "logs", stub["ID"].as_str().unwrap()]).await;
            if logs.out == format!("[{}]:8080\n", address(client)) { Ok(()) } else { Err(logs) }
        })
        .await;
    }

    fleet.lab.link(&fleet.clients[0], false);
    until("only the disconnected node is down", || async {
        let nodes = server.get("/v1/nodes").await?;
        let is = |name: &str, status: &str| {
            nodes.as_array().unwrap().iter().any(|node: &Value| node["Name"] == name && node["Status"] == status)
        };
        if is("c1", "down") && is("c2", "ready") { Ok(()) } else { Err(nodes.to_string()) }
    })
    .await;
    fleet.lab.link(&fleet.clients[0], true);
    fleet.ready().await;
    fleet.runs("web", 2).await;
}
