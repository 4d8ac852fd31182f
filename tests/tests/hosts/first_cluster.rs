//! A tutorial for a first cluster (`../shared/scenarios/first-cluster`) without its UI steps: three servers, `server
//! join`, two clients, a job of three allocations. Then a client dies, one is drained, the leader dies, and a server
//! leaves and rejoins.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_tests::ctl::{parse_table, value_for_key};
use nomadd_tests::lab::{Host, Lab, running_allocations, with_lab};
use nomadd_tests::wait_until;

/// The tutorial's server.hcl; only the name differs between the hosts.
const SERVER_CONFIG: &str = r#"data_dir = "/tmp/server"

name = "server1"

server {
  enabled = true

  # Self-elect, should be 3 or 5 for production
  bootstrap_expect = 3
}
"#;

/// The tutorial's client1.hcl with the address of the first server; raw_exec is enabled in place of docker.
const CLIENT_CONFIG: &str = r#"log_level = "DEBUG"

data_dir = "/tmp/client1"

name = "client1"

client {
  enabled = true
  servers = ["10.77.0.1:4647"]
}

# Modify our port to avoid a collision with server1 and client1
ports {
  http = 5656
}
plugin "raw_exec" {
  config {
    enabled = true
  }
}
"#;

fn example_job(lab_id: &str) -> String {
    format!(
        r#"job "example" {{
  datacenters = ["dc1"]
  group "cache" {{
    count = 3
    task "redis" {{
      driver = "raw_exec"
      config {{
        command = "/bin/sleep"
        args    = ["100000"]
      }}
      env {{
        LAB = "{lab_id}"
      }}
      resources {{
        cpu    = 500
        memory = 256
      }}
    }}
  }}
}}
"#
    )
}

#[test]
fn first_cluster_tutorial_works_as_written() {
    with_lab(first_cluster);
}

async fn first_cluster(lab: Lab) {
    let servers = ["server1", "server2", "server3"].map(|name| lab.add_host(name));
    for server in &servers {
        server.write_file(
            "server.hcl",
            &SERVER_CONFIG.replace("server1", server.name()).replace("/tmp/server2", "/tmp/server"),
        );
        server.start_agent("agent", "-config=server.hcl");
    }
    for server in &servers {
        wait_for_api(server, &[]).await;
    }
    // There is no leader before the servers have joined, and the error says so.
    let leaderless = servers[0].ctl(&["job", "status"]).await.expect_code(1);
    assert!(leaderless.stderr.contains("No cluster leader"), "{}", leaderless.stderr);
    for server in &servers[1..] {
        assert_eq!(server.join_with_retry("10.77.0.1").await.trim(), "Joined 1 servers successfully");
    }
    for server in &servers {
        wait_until("one of three servers is leader", || async {
            let output = server.ctl(&["server", "members"]).await;
            let members = output.rows("Name");
            let leaders = members.iter().filter(|row| row["Leader"] == "true").count();
            let alive = members.iter().filter(|row| row["Status"] == "alive").count();
            if (leaders, alive) == (1, 3) { Ok(()) } else { Err(format!("{output:?}")) }
        })
        .await;
    }

    // A server with a duplicate name cannot join.
    let duplicate = lab.add_host("twin");
    duplicate.write_file("server.hcl", SERVER_CONFIG);
    duplicate.start_agent("agent", "-config=server.hcl");
    wait_for_api(&duplicate, &[]).await;
    duplicate.wait_until_join_fails("10.77.0.2", "the name server1.global is taken").await;
    drop(duplicate);

    // Two clients, and the example with a count of three.
    let clients = ["client1", "client2"].map(|name| lab.add_host(name));
    for client in &clients {
        client.write_file("client1.hcl", &CLIENT_CONFIG.replace("client1", client.name()));
        client.start_agent("agent", "-config=client1.hcl");
    }
    let client_address = ["-address=http://127.0.0.1:5656"];
    let wait_for_ready_nodes = |count: usize| {
        let server = &servers[1];
        async move {
            wait_until("the nodes are ready", || async {
                let output = server.ctl(&["node", "status"]).await;
                let nodes = output.rows("ID");
                let ready_count = nodes.iter().filter(|row| row["Status"] == "ready").count();
                if ready_count == count { Ok(nodes) } else { Err(output) }
            })
            .await
        }
    };
    let nodes = wait_for_ready_nodes(2).await;
    let node_id = |name: &str| nodes.iter().find(|row| row["Name"] == name).unwrap()["ID"].clone();
    let lab_id = lab.id();
    clients[1].write_file("example.nomad.hcl", &example_job(&lab_id));
    let run_output = clients[1].ctl(&["job", "run", client_address[0], "example.nomad.hcl"]).await.expect_ok();
    assert!(run_output.contains("finished with status \"complete\""), "{run_output}");
    let wait_until_placed = |count: usize, hosts: usize| {
        let (server, lab_id) = (&servers[2], lab_id.clone());
        async move {
            wait_until("the example runs", || async {
                let output = server.ctl(&["job", "status", "-verbose", "example"]).await;
                if output.code != 0 {
                    return Err(format!("{output:?}"));
                }
                let rows = parse_table(output.stdout.split("Allocations\n").last().unwrap(), "ID");
                let rows: Vec<_> =
                    rows.into_iter().filter(|row| row["Status"] == "running" && row["Desired"] == "run").collect();
                let mut names: Vec<_> = rows.iter().map(|row| row["Node Name"].clone()).collect();
                names.sort();
                names.dedup();
                let processes = running_allocations(&lab_id, "example");
                if rows.len() == count && names.len() == hosts && processes.len() == count {
                    Ok(rows)
                } else {
                    Err(format!("{}\nrunning: {processes:?}", output.stdout))
                }
            })
            .await
        }
    };
    wait_until_placed(3, 2).await;

    // A client is killed with everything on it, as if by a power cut: its tasks are placed on the other.
    let [first, _second] = clients;
    drop(first);
    wait_until("the lost client is down", || async {
        let output = servers[0].ctl(&["node", "status"]).await;
        let nodes = output.rows("ID");
        let is_down = nodes.iter().any(|row| row["Name"] == "client1" && row["Status"] == "down");
        if is_down { Ok(()) } else { Err(output) }
    })
    .await;
    wait_until_placed(3, 1).await;

    // A third client joins; the second is drained, and its tasks move to the third.
    let third = lab.add_host("client3");
    third.write_file("client1.hcl", &CLIENT_CONFIG.replace("client1", "client3"));
    third.start_agent("agent", "-config=client1.hcl");
    wait_for_ready_nodes(2).await;
    let drain_output =
        servers[0].ctl(&["node", "drain", "-enable", "-yes", "-deadline", "1m", &node_id("client2")]).await.expect_ok();
    assert!(drain_output.contains("Drain complete"), "{drain_output}");
    let moved = wait_until_placed(3, 1).await;
    let before_failover = moved.clone();
    assert!(moved.iter().all(|row| row["Node Name"] == "client3"), "{moved:?}");
    let id = &moved[0]["ID"];
    let status = third.ctl(&["alloc", "status", client_address[0], id]).await.expect_ok();
    assert_eq!(value_for_key(&status, "Client Status"), "running");

    // The leader is killed; running tasks are unaffected.
    let leader_name = wait_until("a leader is elected", || async {
        let output = servers[0].ctl(&["server", "members"]).await;
        let members = output.rows("Name");
        members.iter().find(|row| row["Leader"] == "true").map(|row| row["Name"].clone()).ok_or(output)
    })
    .await;
    let leader = servers.iter().find(|server| leader_name.starts_with(server.name())).unwrap();
    leader.kill_agent("agent");
    let survivor = servers.iter().find(|server| server.name() != leader.name()).unwrap();
    wait_until("a new leader is elected", || async {
        let found = survivor.get("/v1/status/leader").await?;
        if found.as_str().is_some_and(|found| !found.is_empty() && !found.starts_with(&leader.address())) {
            Ok(())
        } else {
            Err(found.to_string())
        }
    })
    .await;
    leader.start_agent("agent", "-config=server.hcl");
    wait_for_api(leader, &[]).await;
    wait_for_ready_nodes(2).await;
    let ids = |rows: &[std::collections::BTreeMap<String, String>]| {
        let mut ids: Vec<String> = rows.iter().map(|row| row["ID"].clone()).collect();
        ids.sort();
        ids
    };
    assert_eq!(ids(&wait_until_placed(3, 1).await), ids(&before_failover));

    // A server leaves gracefully and rejoins.
    let leaving = servers.iter().find(|server| server.name() != leader.name()).unwrap();
    leaving.write_file(
        "server.hcl",
        &format!("leave_on_interrupt = true\n{}", SERVER_CONFIG.replace("server1", leaving.name())),
    );
    leaving.stop_agent("agent", "INT").await;
    leaving.start_agent("agent", "-config=server.hcl");
    wait_for_api(leaving, &[]).await;
    // A server can announce its leave only after it has rejoined the others.
    wait_until("the server sees the others as alive again", || async {
        let output = leaving.ctl(&["server", "members"]).await;
        if output.stdout.matches(" alive ").count() == 3 { Ok(()) } else { Err(output) }
    })
    .await;
    assert_eq!(leaving.stop_agent("agent", "INT").await, 0);
    wait_until("the server is listed as having left", || async {
        let output = leader.ctl(&["server", "members"]).await;
        let members = output.rows("Name");
        let has_left = members.iter().any(|row| row["Name"].starts_with(leaving.name()) && row["Status"] == "left");
        if has_left { Ok(()) } else { Err(output) }
    })
    .await;
    leaving.start_agent("agent", "-config=server.hcl");
    wait_for_api(leaving, &[]).await;
    leaving.join_with_retry(&leader.address()).await;
    wait_until("there are three voters again", || async {
        let output = leaving.ctl(&["operator", "raft", "list-peers"]).await;
        let peers = output.rows("Node");
        let voters = peers.iter().filter(|row| row["Voter"] == "true").count();
        if voters == 3 { Ok(()) } else { Err(output) }
    })
    .await;
    servers[1].ctl(&["job", "stop", "example"]).await.expect_ok();
    wait_until("the job's processes have exited", || async {
        let processes = running_allocations(&lab_id, "example");
        if processes.is_empty() { Ok(()) } else { Err(processes) }
    })
    .await;
}

/// Waits until an agent's API responds on its host.
async fn wait_for_api(host: &Host, flags: &[&str]) {
    wait_until("the API responds", || async {
        let mut command = vec!["agent-info"];
        command.extend(flags);
        let output = host.ctl(&command).await;
        if output.code == 0 { Ok(()) } else { Err(format!("{output:?} {}", host.log("agent"))) }
    })
    .await;
}
