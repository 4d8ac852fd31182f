//! Clusters of several servers and client-only agents: formation, placement, forwarding and failures.

use nomadd_api::Request;
use nomadd_tests::agent::free_port;
use nomadd_tests::cluster::{ExtraConfig, prepare_client, prepare_server, tls_config, try_get};
use nomadd_tests::ctl::{ctl, parse_table};
use nomadd_tests::{Agent, Cluster, wait_until};
use serde_json::Value;

const SPREAD_JOB: &str = r#"job "spread" {
  group "g" {
    count = 4
    spread {
      attribute = "${node.unique.name}"
    }
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args    = ["-c", "echo hello from $NOMAD_ALLOC_NAME; exec sleep 1000"]
      }
      resources {
        cpu    = 20
        memory = 16
      }
    }
  }
}
"#;

/// The running allocations of a job: id and node, sorted.
async fn running_allocations(agent: &Agent, job: &str) -> Result<Vec<(String, String)>, String> {
    let stubs = try_get(agent, &format!("/v1/job/{job}/allocations")).await?;
    let running = stubs.as_array().into_iter().flatten().filter(|stub| stub["ClientStatus"] == "running");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut found: Vec<_> = running.map(|stub| (text(&stub["ID"]), text(&stub["NodeName"]))).collect();
    found.sort();
    Ok(found)
}

/// Waits until `count` allocations of a job run, and returns their IDs and nodes, sorted.
pub async fn until_running(agent: &Agent, job: &str, count: usize) -> Vec<(String, String)> {
    wait_until("the allocations run", || async {
        let found = running_allocations(agent, job).await?;
        if found.len() == count { Ok(found) } else { Err(format!("{found:?}")) }
    })
    .await
}

/// Waits until an agent reports this many voters.
pub async fn until_voters(agent: &Agent, voters: usize) {
    wait_until("the expected number of servers are voters", || async {
        let found = try_get(agent, "/v1/operator/raft/configuration").await?;
        let count = found["Servers"].as_array().into_iter().flatten().filter(|server| server["Voter"] == true).count();
        if count == voters { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

/// Waits until an agent shows `count` live servers with one leader. Each server learns of the others independently.
pub async fn until_members(agent: &Agent, count: usize) {
    wait_until("all servers are shown", || async {
        let output = agent.ctl(&["server", "members"]).await;
        let members = output.rows("Name");
        let alive = members.iter().filter(|row| row["Status"] == "alive").count();
        let leaders = members.iter().filter(|row| row["Leader"] == "true").count();
        if (members.len(), alive, leaders) == (count, count, 1) { Ok(()) } else { Err(output) }
    })
    .await;
}

/// Runs `server join`, retrying on timeouts, and returns its output.
pub async fn join_with_retry(server: &Agent, target: &Agent) -> String {
    wait_until("the server joins", || async {
        let output = server.ctl(&["server", "join", &target.serf_address()]).await;
        if output.code == 0 { Ok(output.stdout) } else { Err(output) }
    })
    .await
}

/// Waits until a join between two servers fails with this message.
async fn wait_until_join_fails(server: &Agent, target: &Agent, message: &str) {
    wait_until("the join is rejected", || async {
        let output = server.ctl(&["server", "join", &target.serf_address()]).await;
        if output.code == 1 && output.stderr.contains(message) { Ok(()) } else { Err(output) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_forms_places_on_all_clients_and_outlives_its_leader() {
    let mut cluster = Cluster::form(3, 2).await;
    let leader = cluster.leader().await;

    // Every agent shows the same servers, with one leader.
    for agent in cluster.servers.iter().chain(&cluster.clients) {
        until_members(agent, 3).await;
    }

    // The job is submitted through a client's API; its allocations run on both clients.
    let second_client = &cluster.clients[1];
    second_client.write_file("spread.nomad.hcl", SPREAD_JOB);
    second_client.ctl_with_retry(&["job", "run", "-detach", "spread.nomad.hcl"]).await;
    let before = until_running(second_client, "spread", 4).await;
    for name in ["c1", "c2"] {
        assert_eq!(before.iter().filter(|(_, node)| node == name).count(), 2, "{before:?}");
    }

    // Logs, files and commands of an allocation on the first client, through every agent.
    let (id, _) = before.iter().find(|(_, node)| node == "c1").unwrap();
    for agent in cluster.servers.iter().chain(&cluster.clients) {
        // A client reports a running task shortly before it opens the connection over which servers forward requests to
        // it.
        wait_until("the log is read", || async {
            let logs = agent.ctl(&["alloc", "logs", id, "t"]).await;
            if logs.stdout.contains("hello from spread.g[") { Ok(()) } else { Err(logs) }
        })
        .await;
        let files = agent.ctl_with_retry(&["alloc", "fs", id, "alloc/logs"]).await;
        assert!(files.contains("t.stdout.0"), "{files}");
        let output = agent
            .ctl_with_retry(&["alloc", "exec", "-i=false", "-t=false", "-task", "t", id, "/bin/echo", "over there"])
            .await;
        assert_eq!(output.trim(), "over there");
    }
    let status = cluster.servers[0].ctl(&["alloc", "status", "-stats", id]).await.expect_ok();
    assert!(status.contains("Memory Stats") || status.contains("Memory"), "{status}");

    // Every server has the root key by now, so the next leader does not need to create one.
    let keys = try_get(second_client, "/.well-known/jwks.json").await.unwrap();
    wait_until("the root key is replicated to the other servers", || async {
        let logs: Vec<String> = cluster.servers.iter().map(Agent::log).collect();
        let replicated = logs.iter().filter(|log| log.contains("replicated root keys from another server")).count();
        if replicated >= 2 { Ok(()) } else { Err(logs) }
    })
    .await;

    // The leader dies; a write through a follower succeeds, and running tasks are unaffected.
    cluster.servers[leader].kill();
    let follower = &cluster.servers[(leader + 1) % 3];
    let second_job = SPREAD_JOB.replace("\"spread\"", "\"after\"").replace("count = 4", "count = 2");
    follower.write_file("after.nomad.hcl", &second_job);
    wait_until("a follower accepts a write", || async {
        let submitted = follower.ctl(&["job", "run", "-detach", "after.nomad.hcl"]).await;
        if submitted.code == 0 { Ok(()) } else { Err(submitted.stderr) }
    })
    .await;
    until_running(follower, "after", 2).await;
    assert_eq!(until_running(follower, "spread", 4).await, before);
    let new_leader = cluster.leader().await;
    assert_ne!(new_leader, leader);
    assert_eq!(try_get(second_client, "/.well-known/jwks.json").await.unwrap(), keys);
    let follower = (0..3).find(|index| *index != new_leader && *index != leader).unwrap();
    wait_until("the dead server shows as failed", || async {
        let members = parse_table(&cluster.servers[follower].ctl(&["server", "members"]).await.expect_ok(), "Name");
        let name = format!("s{}.global", leader + 1);
        let row = members.iter().find(|row| row["Name"] == name);
        if row.is_some_and(|row| row["Status"] == "failed") { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;

    // An operator can remove it before it is reaped.
    let dead = format!("s{}.global", leader + 1);
    let unknown = cluster.servers[follower].ctl(&["server", "force-leave", "s9"]).await.expect_code(0);
    assert!(unknown.stderr.contains("No server is named \"s9\""), "{unknown:?}");
    assert_eq!(cluster.servers[follower].ctl(&["server", "force-leave", &dead]).await.expect_code(0).stderr, "");
    until_voters(&cluster.servers[follower], 2).await;
    let members = parse_table(&cluster.servers[follower].ctl(&["server", "members"]).await.expect_ok(), "Name");
    assert!(members.iter().any(|row| row["Name"] == dead && row["Status"] == "left"), "{members:?}");

    // The old leader restarts and becomes a voter again.
    cluster.servers[leader].restart().await;
    cluster.leader().await;
    until_voters(&cluster.servers[leader], 3).await;

    // All servers crash at once and restart: the jobs persist, and the tasks never stop.
    for server in &mut cluster.servers {
        server.kill();
    }
    for server in &mut cluster.servers {
        server.spawn();
    }
    cluster.leader().await;
    let client = &cluster.clients[0];
    cluster.wait_for_ready_nodes(client, 2).await;
    assert_eq!(until_running(client, "spread", 4).await, before);
    until_running(client, "after", 2).await;
    client.ctl_with_retry(&["job", "stop", "-detach", "spread"]).await;
    until_running(client, "spread", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_recovers_after_all_servers_change_address() {
    let mut cluster = Cluster::form(3, 0).await;
    for server in &mut cluster.servers {
        server.kill();
    }
    for server in &mut cluster.servers {
        let text = std::fs::read_to_string(server.path().join("agent.hcl")).unwrap();
        let before = std::mem::replace(&mut server.rpc_port, free_port());
        server
            .write_file("agent.hcl", &text.replace(&format!("rpc = {before}"), &format!("rpc = {}", server.rpc_port)));
        server.spawn();
    }
    cluster.leader().await;
    let mut new_addresses: Vec<String> = cluster.servers.iter().map(Agent::rpc_address).collect();
    new_addresses.sort();
    wait_until("the peer list has the new addresses", || async {
        let peers = try_get(&cluster.servers[0], "/v1/status/peers").await?;
        let mut peers: Vec<_> = peers.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        peers.sort_unstable();
        if peers == new_addresses { Ok(()) } else { Err(format!("{peers:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_on_a_server_that_lost_its_log_uses_the_other_servers() {
    let client = "client {\n  enabled = true\n  network_interface = \"lo\"\n}\n\
        plugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\n";
    let mut cluster =
        Cluster::form_with(3, 0, &ExtraConfig { server_preamble: client.to_owned(), ..ExtraConfig::default() }).await;
    let leader = cluster.leader().await;
    cluster.wait_for_ready_nodes(&cluster.servers[leader], 3).await;
    cluster.servers[leader].write_file("spread.nomad.hcl", &SPREAD_JOB.replace("count = 4", "count = 3"));
    cluster.servers[leader].ctl_with_retry(&["job", "run", "-detach", "spread.nomad.hcl"]).await;
    let before = until_running(&cluster.servers[leader], "spread", 3).await;
    let lost = (leader + 1) % 3;
    assert!(before.iter().any(|(_, node)| *node == format!("s{}", lost + 1)), "{before:?}");

    let server = &mut cluster.servers[lost];
    server.kill();
    std::fs::remove_dir_all(server.path().join("data/server/raft/log")).unwrap();
    server.restart().await;
    wait_until("the server logs that its disk was lost", || async {
        if server.log().contains("its disk was lost") { Ok(()) } else { Err(server.log()) }
    })
    .await;
    let leader = &cluster.servers[leader];
    leader.ctl_with_retry(&["job", "stop", "-detach", "spread"]).await;
    let all_complete = |found: &[Value]| found.iter().all(|allocation| allocation["ClientStatus"] == "complete");
    leader.wait_for_allocations("spread", "all allocations are complete", all_complete).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_join_by_command_and_one_that_leaves_is_removed() {
    let mut cluster = Cluster {
        servers: (1..=3).map(|number| prepare_server(&format!("s{number}"), 3, "")).collect(),
        clients: Vec::new(),
    };
    for server in &mut cluster.servers {
        let file = server.path().join("agent.hcl");
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, format!("leave_on_interrupt = true\n{text}")).unwrap();
        server.restart().await;
    }
    let failed_join = cluster.servers[1].ctl(&["server", "join", "127.0.0.1:1"]).await.expect_code(1);
    assert!(failed_join.stderr.contains("Error joining"), "{}", failed_join.stderr);
    for server in &cluster.servers[1..] {
        assert_eq!(join_with_retry(server, &cluster.servers[0]).await.trim(), "Joined 1 servers successfully");
    }
    cluster.leader().await;
    until_voters(&cluster.servers[2], 3).await;

    // Leadership is transferred on request; an election may intervene.
    let next = (cluster.leader().await + 1) % 3;
    let address = cluster.servers[next].rpc_address();
    wait_until("the leadership is transferred", || async {
        let leader = &cluster.servers[cluster.leader().await];
        let transfer = leader.ctl(&["operator", "raft", "transfer-leadership", "-peer-address", &address]).await;
        let is_transferred = transfer.stdout.contains("Transferred leadership") && cluster.leader().await == next;
        if is_transferred { Ok(()) } else { Err(transfer) }
    })
    .await;

    // A server with a duplicate name is rejected with a message.
    let mut duplicate = prepare_server("s1", 3, "");
    duplicate.restart().await;
    wait_until_join_fails(&duplicate, &cluster.servers[1], "the name s1.global is taken").await;

    // A server that leaves gracefully is removed from the voters, and shows as left.
    let code = cluster.servers[next].interrupt();
    assert_eq!(code, Some(0));
    let remaining = (0..3).find(|index| *index != next).unwrap();
    cluster.leader().await;
    until_voters(&cluster.servers[remaining], 2).await;
    let left_name = format!("s{}.global", next + 1);
    wait_until("the server shows as left", || async {
        let members = parse_table(&cluster.servers[remaining].ctl(&["server", "members"]).await.expect_ok(), "Name");
        let is_left = members.iter().any(|row| row["Name"] == left_name && row["Status"] == "left");
        if is_left { Ok(()) } else { Err(members) }
    })
    .await;
    cluster.servers[remaining].ctl(&["server", "force-leave", "-prune", &left_name]).await.expect_ok();
    let members = parse_table(&cluster.servers[remaining].ctl(&["server", "members"]).await.expect_ok(), "Name");
    assert_eq!(members.len(), 2, "{members:?}");
    // It is removed from Raft only, so autopilot adds it again. Retry, since an election may make it the leader, which
    // cannot be removed.
    let (leader, follower) = wait_until("a peer is removed", || async {
        let leader = cluster.leader().await;
        let follower = (0..3).find(|index| *index != next && *index != leader).unwrap();
        let address = cluster.servers[follower].rpc_address();
        let removed =
            cluster.servers[leader].ctl(&["operator", "raft", "remove-peer", "-peer-address", &address]).await;
        if removed.stdout.contains("Removed peer with address") { Ok((leader, follower)) } else { Err(removed) }
    })
    .await;
    until_voters(&cluster.servers[leader], 2).await;
    let config =
        cluster.servers[remaining].ctl_with_retry(&["operator", "autopilot", "set-config", "-min-quorum", "3"]).await;
    assert!(config.contains("Configuration updated!"), "{config}");
    let config = cluster.servers[remaining].ctl(&["operator", "autopilot", "get-config"]).await.expect_ok();
    assert!(config.contains("MinQuorum = 3"), "{config}");
    let put =
        Request::put("/v1/operator/autopilot/configuration").json(&serde_json::json!({ "MinQuorum": 0 })).unwrap();
    let api = cluster.servers[remaining].api();
    assert!(wait_until("MinQuorum is reset", || api.call::<bool>(put.clone())).await.value);
    // Shrinking from two voters to one needs both, so the server exits only after that change.
    assert_eq!(cluster.servers[follower].interrupt(), Some(0));
    until_voters(&cluster.servers[leader], 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_drains_before_a_graceful_stop() {
    let mut cluster = Cluster::form(1, 2).await;
    let server = cluster.servers[0].address();
    for client in &mut cluster.clients {
        let file = client.path().join("agent.hcl");
        let text = std::fs::read_to_string(&file).unwrap();
        let drain_config = "client {\n  drain_on_shutdown {\n    deadline = \"1m\"\n  }\n";
        let text = format!("leave_on_interrupt = true\n{}", text.replace("client {\n", drain_config));
        std::fs::write(&file, text).unwrap();
        client.kill();
        client.restart().await;
    }
    cluster.wait_for_ready_nodes(&cluster.servers[0], 2).await;
    let migrate = "    migrate {\n      max_parallel     = 4\n      min_healthy_time = \"0s\"\n    }\n    task";
    let file = cluster.servers[0].write_file("spread.nomad.hcl", &SPREAD_JOB.replace("    task", migrate));
    cluster.servers[0].ctl(&["job", "run", "-detach", file.to_str().unwrap()]).await.expect_ok();
    until_running(&cluster.servers[0], "spread", 4).await;

    let code = tokio::task::block_in_place(|| cluster.clients[0].interrupt());
    assert_eq!(code, Some(0), "{}", cluster.clients[0].log());
    let running = until_running(&cluster.servers[0], "spread", 4).await;
    assert!(running.iter().all(|(_, node)| node == "c2"), "{running:?}");
    let nodes = ctl(&server, &["node", "status", "-json"], cluster.servers[0].path()).await.expect_ok();
    let nodes: Value = serde_json::from_str(&nodes).unwrap();
    let drained = nodes.as_array().unwrap().iter().find(|node| node["Name"] == "c1").unwrap();
    assert_eq!((&drained["LastDrain"]["Status"], &drained["Drain"]), (&"complete".into(), &false.into()), "{drained}");
    assert_eq!(drained["SchedulingEligibility"], "ineligible");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_a_gossip_key_keep_untrusted_peers_out() {
    let directory = tempfile::tempdir().unwrap();
    let offline_ctl = |arguments: &'static [&'static str]| ctl("http://127.0.0.1:1", arguments, directory.path());
    offline_ctl(&["tls", "ca", "create"]).await.expect_ok();
    offline_ctl(&["tls", "cert", "create", "-server"]).await.expect_ok();
    offline_ctl(&["tls", "cert", "create", "-client"]).await.expect_ok();
    let key = offline_ctl(&["operator", "gossip", "keyring", "generate"]).await.expect_ok();
    let extra = ExtraConfig {
        server_block: format!("  encrypt = \"{}\"\n", key.trim()),
        server_preamble: tls_config(directory.path(), "server"),
        client_preamble: tls_config(directory.path(), "client"),
    };
    let cluster = Cluster::form_with(3, 1, &extra).await;
    let first = &cluster.servers[0];

    // A client without a certificate logs the missing setting, and its node is not registered.
    let mut outsider = prepare_client("stranger", &cluster.servers);
    outsider.restart().await;
    wait_until("the client logs the missing TLS setting", || async {
        let log = outsider.log();
        if log.contains("it accepts only TLS connections: set tls { rpc = true }") { Ok(()) } else { Err(log) }
    })
    .await;
    cluster.wait_for_ready_nodes(first, 1).await;
    assert_eq!(try_get(first, "/v1/nodes").await.unwrap().as_array().map(Vec::len), Some(1));

    // A server without the gossip key is rejected too.
    let mut keyless = prepare_server("s9", 3, "");
    keyless.restart().await;
    wait_until_join_fails(&keyless, first, "requires encrypted gossip and this agent has no key: set `encrypt`").await;

    // The key is rotated while all servers run.
    for server in &cluster.servers {
        until_members(server, 3).await;
    }
    let new_key = offline_ctl(&["operator", "gossip", "keyring", "generate"]).await.expect_ok();
    for (operation, key) in [("install", &new_key), ("use", &new_key), ("remove", &key)] {
        // A slow server fails the operation, which can be retried.
        wait_until(operation, || async {
            let output = first.ctl(&["operator", "gossip", "keyring", operation, key.trim()]).await;
            if output.code == 0 { Ok(()) } else { Err(output) }
        })
        .await;
    }
    wait_until("all servers have only the new key", || async {
        let keys = cluster.servers[2].ctl(&["operator", "gossip", "keyring", "list"]).await;
        let is_changed = keys.stdout.contains(new_key.trim()) && !keys.stdout.contains(key.trim());
        if is_changed { Ok(()) } else { Err(keys) }
    })
    .await;
    until_members(first, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_report_last_contact() {
    let mut cluster = Cluster::form(3, 1).await;
    let leader = cluster.leader().await;
    let query_meta =
        async |agent: &Agent, path: &str| agent.api().bytes(Request::get(path)).await.map(|response| response.meta);
    for (index, server) in cluster.servers.iter().enumerate() {
        wait_until("the query metadata shows a known leader", || async {
            let is_leader = cluster.leader().await == index;
            let fresh = query_meta(server, "/v1/jobs").await.map_err(|error| error.to_string())?;
            let stale = query_meta(server, "/v1/jobs?stale").await.map_err(|error| error.to_string())?;
            let consistent_ok = fresh.known_leader && fresh.last_contact == 0;
            let stale_ok = stale.known_leader && (!is_leader || stale.last_contact == 0);
            if consistent_ok && stale_ok { Ok(()) } else { Err(format!("{fresh:?} {stale:?}")) }
        })
        .await;
    }
    // With two of three servers down, the last one and a client that forwards to it report how long there has been no
    // leader.
    let survivor = (leader + 1) % 3;
    for index in [leader, (leader + 2) % 3] {
        cluster.servers[index].kill();
    }
    for agent in [&cluster.servers[survivor], &cluster.clients[0]] {
        wait_until("the query metadata shows a stale response", || async {
            let stale = query_meta(agent, "/v1/jobs?stale").await.map_err(|error| error.to_string())?;
            if !stale.known_leader && stale.last_contact >= 3000 { Ok(()) } else { Err(format!("{stale:?}")) }
        })
        .await;
    }
    assert!(
        query_meta(&cluster.servers[survivor], "/v1/jobs").await.is_err(),
        "a consistent read fails without a leader"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_could_bootstrap_joins_the_configured_cluster() {
    let mut first = prepare_server("first", 1, "");
    first.restart().await;
    until_voters(&first, 1).await;
    let join = format!("  server_join {{\n    retry_join = [\"{}\"]\n  }}\n", first.serf_address());
    let mut second = prepare_server("second", 1, &join);
    second.restart().await;
    until_voters(&second, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn incompatible_servers_log_why_they_cannot_form_a_cluster() {
    let start = async |name: &str, expect: usize| {
        let mut agent = prepare_server(name, expect, "");
        agent.restart().await;
        agent
    };
    let until_logged = async |agents: [&Agent; 2], message: &str| {
        wait_until(message, || async {
            let logs = agents.map(Agent::log);
            if logs.iter().any(|log| log.contains(message)) { Ok(()) } else { Err(logs) }
        })
        .await;
    };
    let (two, three) = (start("two", 2).await, start("three", 3).await);
    join_with_retry(&two, &three).await;
    until_logged([&two, &three], "the cluster cannot bootstrap until both match").await;

    let (one, other) = (start("one", 1).await, start("other", 1).await);
    for agent in [&one, &other] {
        until_voters(agent, 1).await;
    }
    join_with_retry(&one, &other).await;
    until_logged([&one, &other], "belongs to another cluster and is not added").await;
    for agent in [&one, &other] {
        until_voters(agent, 1).await;
    }

    // As with machines cloned from one on which an agent has run.
    let (mut first, mut copy) = (start("first", 1).await, prepare_server("copy", 1, ""));
    until_voters(&first, 1).await;
    first.kill();
    let [from, to] = [&first, &copy].map(|agent| agent.path().join("data"));
    assert!(std::process::Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
    for agent in [&mut first, &mut copy] {
        agent.restart().await;
        until_voters(agent, 1).await;
    }
    join_with_retry(&first, &copy).await;
    until_logged([&first, &copy], "has the same ID as this server").await;
}
