//! Follows the procedures of docs/operations.md and docs/security.md on a running cluster: recovery from lost quorum,
//! enabling TLS, and rotating the CA.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use nomadd_tests::cluster::{ExtraConfig, prepare_client, prepare_server, tls_config, try_get};
use nomadd_tests::ctl::{ctl, parse_table};
use nomadd_tests::{Agent, Cluster, wait_until};

use super::cluster::{join_with_retry, until_running, until_voters};
use super::jobs;

/// The name of the CA certificate in a certificate directory.
const CA_FILE: &str = "nomad-agent-ca.pem";

/// Writes a namespace through an agent.
async fn create_namespace(agent: &Agent, name: &str) {
    wait_until("the write is accepted", || async {
        let written = agent.ctl(&["namespace", "apply", name]).await;
        if written.code == 0 { Ok(()) } else { Err(written) }
    })
    .await;
}

/// Waits until an agent shows `count` namespaces in addition to the default one.
async fn until_namespace_count(agent: &Agent, count: usize) {
    wait_until("all acknowledged writes are visible", || async {
        let listed = try_get(agent, "/v1/namespaces").await?;
        if listed.as_array().map(Vec::len) == Some(count + 1) { Ok(()) } else { Err(listed.to_string()) }
    })
    .await;
}

async fn wait_until_healthy(agent: &Agent) {
    wait_until("the servers are healthy", || async {
        let health = agent.ctl(&["operator", "autopilot", "health"]).await;
        if health.stdout.starts_with("Healthy: true") { Ok(()) } else { Err(health) }
    })
    .await;
}

/// Creates a CA and server and client certificates in a directory.
async fn create_certificates(directory: &Path) {
    let no_agent = "http://127.0.0.1:1";
    ctl(no_agent, &["tls", "ca", "create"], directory).await.expect_ok();
    for role in ["-server", "-client"] {
        ctl(no_agent, &["tls", "cert", "create", role], directory).await.expect_ok();
    }
}

/// Copies the files of one directory over those of another.
fn copy_files(from: &Path, to: &Path) {
    for file in std::fs::read_dir(from).unwrap().flatten() {
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// A client with the certificates of a directory.
fn client_with_certs(name: &str, servers: &[Agent], directory: &Path) -> Agent {
    let agent = prepare_client(name, servers);
    let text = std::fs::read_to_string(agent.path().join("agent.hcl")).unwrap();
    agent.write_file("agent.hcl", &(tls_config(directory, "client") + &text));
    agent
}

/// Reloads each agent's certificates in turn; `reload_count` is the number of this reload.
async fn reload(cluster: &Cluster, reload_count: usize) {
    for agent in cluster.servers.iter().chain(&cluster.clients) {
        agent.reload();
        wait_until("the agent has reloaded its configuration", || async {
            let log = agent.log();
            assert!(!log.contains("cannot reload the certificates"), "{log}");
            if log.matches("configuration reloaded").count() == reload_count { Ok(()) } else { Err(log) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn last_server_recovers_with_peers_json_and_admits_a_new_server() {
    let mut cluster = Cluster::form(3, 0).await;
    let follower = (cluster.leader().await + 1) % 3;
    for number in 0..5 {
        create_namespace(&cluster.servers[number % 3], &format!("n{number}")).await;
    }
    // A read without `stale` shows that the agent has the data locally.
    let mut survivor = cluster.servers.swap_remove(follower);
    until_namespace_count(&survivor, 5).await;
    for lost in &mut cluster.servers {
        lost.kill();
    }
    drop(cluster);

    let peers = parse_table(&survivor.ctl(&["operator", "raft", "list-peers", "-stale"]).await.expect_ok(), "Node");
    assert_eq!(peers.len(), 3, "{peers:?}");
    let peer = peers.iter().find(|row| row["Address"] == survivor.rpc_address()).unwrap();
    let peers_json = format!(r#"[{{"id": "{}", "address": "{}", "non_voter": false}}]"#, peer["ID"], peer["Address"]);
    survivor.interrupt();
    std::fs::write(survivor.path().join("data/server/raft/peers.json"), peers_json).unwrap();
    survivor.restart().await;
    until_voters(&survivor, 1).await;
    until_namespace_count(&survivor, 5).await;

    // By default a new server becomes a voter only after 10 s.
    survivor.ctl(&["operator", "autopilot", "set-config", "-server-stabilization-time", "0s"]).await.expect_ok();
    let mut new_server = prepare_server("s4", 3, "");
    new_server.restart().await;
    join_with_retry(&new_server, &survivor).await;
    for agent in [&survivor, &new_server] {
        until_voters(agent, 2).await;
    }
    create_namespace(&new_server, "n5").await;
    until_namespace_count(&new_server, 6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_cluster_migrates_to_tls_one_agent_at_a_time() {
    // The client keeps its tasks however long it is disconnected.
    let extra = ExtraConfig { server_block: "  heartbeat_grace = \"10m\"\n".to_owned(), ..ExtraConfig::default() };
    let Cluster { servers, clients } = Cluster::form_with(3, 1, &extra).await;
    let mut agents: Vec<Agent> = servers.into_iter().chain(clients).collect();
    agents[3].write_file("held.nomad.hcl", &jobs::service_hcl("held", 1, "", "exec sleep 1000"));
    agents[3].ctl_with_retry(&["job", "run", "-detach", "held.nomad.hcl"]).await;
    let running_before = until_running(&agents[3], "held", 1).await;
    let directory = tempfile::tempdir().unwrap();
    create_certificates(directory.path()).await;

    let read = |agent: &Agent| std::fs::read_to_string(agent.path().join("agent.hcl")).unwrap();
    let original_configs: Vec<String> = agents.iter().map(read).collect();
    let mut written = 0;
    for tls_header in ["tls {\n  rpc_upgrade_mode = true\n", "tls {\n"] {
        for (index, text) in original_configs.iter().enumerate() {
            let block = tls_config(directory.path(), if index < 3 { "server" } else { "client" });
            agents[index].write_file("agent.hcl", &(block.replace("tls {\n", tls_header) + text));
            agents[index].interrupt();
            // Agents with and without TLS reach the leader, also when the leader was the one restarted.
            for other in (0..agents.len()).filter(|other| *other != index) {
                create_namespace(&agents[other], &format!("n{written}")).await;
                written += 1;
            }
            agents[index].restart().await;
            create_namespace(&agents[index], &format!("n{written}")).await;
            written += 1;
            wait_until_healthy(&agents[index]).await;
        }
    }
    until_namespace_count(&agents[0], written).await;

    assert_eq!(until_running(&agents[3], "held", 1).await, running_before);
    let allocations = agents[3].allocations("held").await;
    assert_eq!((allocations.len(), &allocations[0]["TaskStates"]["t"]["Restarts"]), (1, &0.into()), "{allocations:?}");
    for server in &agents[..3] {
        let mut outsider = TcpStream::connect(server.rpc_address()).unwrap();
        outsider.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        let mut response = Vec::new();
        outsider.read_to_end(&mut response).unwrap();
        let response = String::from_utf8_lossy(&response);
        assert!(response.contains("it accepts only TLS connections"), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_rotation_keeps_connections_open() {
    let [old, new, active] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    create_certificates(old.path()).await;
    create_certificates(new.path()).await;
    copy_files(old.path(), active.path());
    let extra = ExtraConfig {
        server_preamble: tls_config(active.path(), "server"),
        client_preamble: tls_config(active.path(), "client"),
        ..ExtraConfig::default()
    };
    let mut cluster = Cluster::form_with(3, 1, &extra).await;
    let first = &cluster.servers[0];
    first.write_file("held.nomad.hcl", &jobs::service_hcl("held", 1, "", "exec sleep 1000"));
    first.ctl_with_retry(&["job", "run", "-detach", "held.nomad.hcl"]).await;
    let running = until_running(first, "held", 1).await;
    let id = running[0].0.as_str();
    let exec_args = |script: &'static str| ["alloc", "exec", "-i=false", "-t=false", id, "/bin/sh", "-c", script];
    // A client reports a running task shortly before it opens the connection over which servers forward requests to it.
    wait_until("commands reach the task", || async {
        let output = first.ctl(&exec_args("exit 0")).await;
        if output.code == 0 { Ok(()) } else { Err(output) }
    })
    .await;
    let blocking_script = "echo open; until [ -e \"$NOMAD_TASK_DIR/end\" ]; do sleep 0.05; done; echo over";
    let session = first.spawn_ctl("session", &exec_args(blocking_script));
    session.wait_for_output("open").await;

    let ca = |directory: &Path| std::fs::read_to_string(directory.join(CA_FILE)).unwrap();
    let ca_bundle = ca(old.path()) + &ca(new.path());
    std::fs::write(active.path().join(CA_FILE), &ca_bundle).unwrap();
    reload(&cluster, 1).await;
    copy_files(new.path(), active.path());
    std::fs::write(active.path().join(CA_FILE), &ca_bundle).unwrap();
    reload(&cluster, 2).await;
    cluster.servers[1].ctl(&exec_args("touch \"$NOMAD_TASK_DIR/end\"")).await.expect_ok();
    session.wait_for_output("over").await;
    // Removing the old CA closes the connections that were authenticated with it.
    copy_files(new.path(), active.path());
    reload(&cluster, 3).await;

    let mut newcomer = client_with_certs("c2", &cluster.servers, new.path());
    newcomer.restart().await;
    cluster.wait_for_ready_nodes(&newcomer, 2).await;
    let mut stale_client = client_with_certs("c3", &cluster.servers, old.path());
    stale_client.restart().await;
    wait_until("a certificate of the old CA is refused", || async {
        let log = stale_client.log();
        if log.contains("certificate was issued by another CA") { Ok(()) } else { Err(log) }
    })
    .await;

    // Servers also authenticate each other with the new certificates.
    let leader = cluster.leader().await;
    cluster.servers[leader].interrupt();
    cluster.servers[leader].restart().await;
    wait_until_healthy(&cluster.servers[leader]).await;
}
