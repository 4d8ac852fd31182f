//! The host pool (the gossip pool of all agents) with real agents: joining through any member, tracking server changes,
//! the host list, and witnesses (clients that probe a node for the servers).
//!
//! A `Lab` is a set of test hosts in Linux namespaces on a private bridge. A client's "credentials" are its proof of
//! identity in the pool.

use std::time::Duration;

use nomadd_api::Request;
use nomadd_tests::cluster::{Cluster, try_get};
use nomadd_tests::lab::{CLIENT_CONFIG, Host, Lab, server_config, with_lab};
use nomadd_tests::wait_until;
use serde_json::Value;

const GOSSIP_KEY: &str = "cg8StVXbQJ0gPvMd9o7yrg==";
const NEXT_GOSSIP_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";
/// With these settings only witnesses can get a node marked down within the time of a test.
const LONG_HEARTBEAT_GRACE: &str = "  heartbeat_grace = \"1h\"\n";

fn start_agent(host: &Host, configuration: &str) {
    host.write_file("agent.hcl", &format!("log_level = \"DEBUG\"\n{configuration}"));
    host.start_agent("agent", "-config=/tmp/agent.hcl");
}

fn start_server(host: &Host, bootstrap_expect: usize, join: &[Host], extra: &str) {
    let addresses: Vec<String> = join.iter().map(Host::address).collect();
    let extra = format!("{extra}  server_join {{\n    retry_join = {addresses:?}\n    retry_interval = \"1s\"\n  }}\n");
    let autopilot = "autopilot {\n  server_stabilization_time = \"500ms\"\n}\n";
    start_agent(host, &server_config(host.name(), bootstrap_expect, &extra, autopilot));
}

fn start_client(host: &Host, seed: &Host) {
    let (name, address) = (host.name(), seed.address());
    start_agent(
        host,
        &format!("name = \"{name}\"\n{CLIENT_CONFIG}client {{\n  enabled = true\n  servers = [\"{address}\"]\n}}\n"),
    );
}

/// One line for each element of a list, made of these fields.
fn format_list_items(list: &Value, fields: &[&str]) -> Vec<String> {
    let line =
        |row: &Value| fields.iter().map(|field| row[field].as_str().unwrap_or("?")).collect::<Vec<_>>().join(" ");
    let mut lines: Vec<String> = list.as_array().into_iter().flatten().map(line).collect();
    lines.sort();
    lines
}

async fn wait_until_listed(host: &Host, path: &str, fields: &[&str], expected: &[&str]) {
    wait_until(&format!("{path} of {} has {expected:?}", host.name()), || async {
        let found = format_list_items(&host.get(path).await?, fields);
        if expected.iter().all(|line| found.iter().any(|row| row == line)) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

async fn until_hosts(host: &Host, expected: &[&str]) {
    wait_until_listed(host, "/v1/agent/hosts", &["Name", "Role", "Status"], expected).await;
}

async fn until_nodes(server: &Host, expected: &[&str]) {
    wait_until_listed(server, "/v1/nodes", &["Name", "Status"], expected).await;
}

async fn until_voters(server: &Host, count: usize) {
    wait_until(&format!("there are {count} servers, all voters"), || async {
        let found = server.get("/v1/operator/raft/configuration").await?;
        let servers = found["Servers"].as_array().cloned().unwrap_or_default();
        if servers.len() == count && servers.iter().all(|entry| entry["Voter"] == true) {
            Ok(())
        } else {
            Err(found.to_string())
        }
    })
    .await;
}

/// Waits until the server logs who can probe the node (its "observers"): `ThisServer`, or `Nodes` for witnesses.
async fn until_observed(server: &Host, name: &str, observer_kind: &str) {
    wait_until(&format!("{name} is observed"), || async {
        let nodes = server.get("/v1/nodes").await?;
        let node = nodes.as_array().into_iter().flatten().find(|node| node["Name"] == name).ok_or("not registered")?;
        let id = node["ID"].as_str().unwrap_or("?");
        let is_match = |line: &str| {
            line.contains("found observers")
                && line.contains(observer_kind)
                && line.split(observer_kind).next().is_some_and(|head| head.contains(id))
        };
        if server.log("agent").lines().any(is_match) { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
}

#[test]
fn client_joins_through_another_client_and_survives_replacing_all_servers() {
    with_lab(replace_all_servers);
}

async fn replace_all_servers(lab: Lab) {
    let old = ["s1", "s2", "s3"].map(|name| lab.add_host(name));
    let new = ["s4", "s5", "s6"].map(|name| lab.add_host(name));
    let (first, second) = (lab.add_host("c1"), lab.add_host("c2"));
    let settings = format!("  encrypt = \"{GOSSIP_KEY}\"\n");
    old.iter().for_each(|server| start_server(server, 3, &old, &settings));
    start_client(&first, &old[0]);
    start_client(&second, &first);
    until_nodes(&old[0], &["c1 ready", "c2 ready"]).await;
    let all_hosts = ["c1 client alive", "c2 client alive", "s1 server alive", "s2 server alive", "s3 server alive"];
    until_hosts(&second, &all_hosts).await;
    wait_until("both clients have their credentials", || async {
        let saved = |client: &Host| std::fs::read_to_string(client.path("data/client/hosts.json")).unwrap_or_default();
        let is_complete = |text: String| text.contains("signature") && !text.contains(GOSSIP_KEY);
        if is_complete(saved(&first)) && is_complete(saved(&second)) { Ok(()) } else { Err("not yet") }
    })
    .await;

    // From here on, the clients cannot learn of the new servers over RPC.
    for client in [&first, &second] {
        old.iter().for_each(|server| client.drop_outgoing(&format!("ip daddr {} tcp dport 4647", server.address())));
    }
    new.iter().for_each(|server| start_server(server, 0, &old, &settings));
    until_voters(&old[0], 6).await;
    for server in &old {
        let id = server.get("/v1/agent/self").await.unwrap()["member"]["Tags"]["id"].as_str().unwrap().to_owned();
        server.kill_agent("agent");
        wait_until("the old server is removed", || async {
            let found = new[0].get("/v1/operator/raft/configuration").await?;
            if !found.to_string().contains(&id) {
                return Ok(());
            }
            let removed = new[0].ctl(&["operator", "raft", "remove-peer", "-peer-id", &id]).await;
            Err(format!("{removed:?}"))
        })
        .await;
    }
    until_voters(&new[0], 3).await;
    until_nodes(&second, &["c1 ready", "c2 ready"]).await;
    until_hosts(&first, &["s1 server failed", "s4 server alive", "s5 server alive", "s6 server alive"]).await;

    // The server in its configuration no longer exists, but the client still reconnects after a restart.
    first.kill_agent("agent");
    first.start_agent("agent", "-config=/tmp/agent.hcl");
    until_nodes(&first, &["c1 ready", "c2 ready"]).await;

    // Listing the hosts needs no server.
    new.iter().for_each(|server| server.kill_agent("agent"));
    until_hosts(&second, &["c1 client alive", "c2 client alive"]).await;
    let members = second.ctl(&["members"]).await;
    assert!(members.code == 0 && members.stdout.contains(&format!("{}:4649", first.address())), "{members:?}");
}

#[test]
fn witnesses_detect_a_dead_host_that_the_servers_cannot_probe() {
    with_lab(detect_dead_hosts_through_witnesses);
}

async fn detect_dead_hosts_through_witnesses(lab: Lab) {
    let [server, witness, no_http, firewalled, behind_nat] =
        ["s1", "witness", "no-http", "walled", "nat"].map(|name| lab.add_host(name));
    let from_server = format!("ip saddr {}", server.address());
    no_http.drop_incoming("tcp dport 4646");
    no_http.drop_incoming("meta l4proto udp");
    firewalled.drop_incoming(&format!("{from_server} tcp dport {{ 4646, 4649 }}"));
    firewalled.drop_incoming(&format!("{from_server} meta l4proto udp"));
    behind_nat.drop_incoming("tcp dport { 4646, 4649 }");
    behind_nat.drop_incoming("meta l4proto udp");
    start_agent(&server, &server_config("s1", 1, LONG_HEARTBEAT_GRACE, ""));
    start_client(&witness, &server);
    until_nodes(&server, &["witness ready"]).await;
    [&no_http, &firewalled, &behind_nat].into_iter().for_each(|client| start_client(client, &server));
    until_observed(&server, "no-http", "ThisServer").await;
    until_observed(&server, "walled", "Nodes").await;
    until_hosts(&witness, &["nat client alive", "no-http client alive", "walled client alive"]).await;

    // A paused agent's host still responds to its witnesses, and no witness can reach the host behind NAT.
    firewalled.signal_agent("agent", "STOP");
    lab.set_link_up(&behind_nat, false);
    tokio::time::sleep(Duration::from_secs(1)).await;
    lab.set_link_up(&no_http, false);
    until_nodes(&server, &["no-http down", "nat ready", "walled ready", "witness ready"]).await;
    lab.set_link_up(&firewalled, false);
    until_nodes(&server, &["walled down", "nat ready", "witness ready"]).await;
}

#[test]
#[ignore = "slow: watches a lossy network for half a minute"]
fn no_node_goes_down_when_packets_are_lost_or_udp_is_dropped() {
    with_lab(lossy_network);
}

async fn lossy_network(lab: Lab) {
    let server = lab.add_host("s1");
    let clients = ["c1", "c2", "c3", "c4"].map(|name| lab.add_host(name));
    start_agent(&server, &server_config("s1", 1, "", ""));
    for client in &clients {
        client.drop_incoming("tcp dport 4646");
        start_client(client, &server);
    }
    for client in &clients {
        until_observed(&server, client.name(), "ThisServer").await;
    }
    for dropped in ["numgen random mod 10 0", "meta l4proto udp"] {
        clients.iter().for_each(|client| {
            [Host::drop_incoming, Host::drop_outgoing].iter().for_each(|drop| drop(client, dropped))
        });
        tokio::time::sleep(Duration::from_secs(15)).await;
        until_nodes(&server, &["c1 ready", "c2 ready", "c3 ready", "c4 ready"]).await;
        assert!(!server.log("agent").contains("node missed its heartbeats"), "with {dropped}: {}", server.log("agent"));
    }
}

#[test]
fn host_pool_follows_gossip_key_rotation() {
    with_lab(key_rotation);
}

async fn key_rotation(lab: Lab) {
    let [server, first, second] = ["s1", "c1", "c2"].map(|name| lab.add_host(name));
    start_agent(&server, &server_config("s1", 1, &format!("  encrypt = \"{GOSSIP_KEY}\"\n"), ""));
    start_client(&first, &server);
    until_nodes(&server, &["c1 ready"]).await;
    for (change, key) in [("install", NEXT_GOSSIP_KEY), ("use", NEXT_GOSSIP_KEY), ("remove", GOSSIP_KEY)] {
        let changed = server.ctl(&["operator", "gossip", "keyring", change, key]).await;
        assert_eq!(changed.code, 0, "{changed:?}");
    }
    // The second client cannot gossip with the server, so it can join the pool only through the first.
    second.drop_incoming(&format!("ip saddr {} meta l4proto udp", server.address()));
    start_client(&second, &server);
    until_nodes(&server, &["c2 ready"]).await;
    first.drop_outgoing("tcp dport 4647");
    until_hosts(&first, &["c2 client alive"]).await;
}

#[tokio::test]
async fn agents_on_one_host_gossip_by_default_and_members_lists_only_servers() {
    let mut cluster = Cluster::form(1, 2).await;
    let members: Value = cluster.servers[0].api().call(Request::get("/v1/agent/members")).await.unwrap().value;
    assert_eq!(format_list_items(&members["Members"], &["Name"]), ["s1.global"]);
    assert!(members["Members"][0]["Tags"].get("hosts_addr").is_none());
    let client = &cluster.clients[0];
    wait_until("the client lists all hosts and has saved its credentials", || async {
        let saved = std::fs::read(client.path().join("data/client/hosts.json")).map_err(|error| error.to_string())?;
        let saved: Value = serde_json::from_slice(&saved).unwrap();
        let hosts = format_list_items(&try_get(client, "/v1/agent/hosts").await?, &["Name", "Role"]);
        if saved["credentials"].is_object() && hosts == ["c1 client", "c2 client", "s1 server"] {
            Ok(())
        } else {
            Err(format!("{hosts:?}"))
        }
    })
    .await;
    let address = try_get(client, "/v1/agent/hosts").await.unwrap()[0]["Address"].clone();
    cluster.clients[0].kill();
    cluster.clients[0].restart().await;
    assert_eq!(
        try_get(&cluster.clients[0], "/v1/agent/hosts").await.unwrap()[0]["Address"],
        address,
        "the client keeps its gossip port"
    );
}
