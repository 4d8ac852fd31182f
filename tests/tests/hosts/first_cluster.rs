//! The first-cluster scenario without its UI steps: three servers, `server join`, two clients, a job of three. Then a
//! client dies, one is drained, the leader dies, and a server leaves and rejoins.

use nomadd_tests::ctl::{table, value};
use nomadd_tests::lab::{Host, Lab, on_hosts, running};
use nomadd_tests::until;

/// server.hcl; only the name differs between the hosts.
const SERVER: &str = r#"data_dir = "/tmp/server"

name = "server1"

server {
  enabled = true

  # Self-elect, should be 3 or 5 for production
  bootstrap_expect = 3
}
"#;

/// client1.hcl with the address of the first server; raw_exec is enabled in place of docker.
const CLIENT: &str = r#"log_level = "DEBUG"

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

fn example(token: &str) -> String {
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
        LAB = "{token}"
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
fn the_first_cluster_forms_as_it_is_written_down() {
    on_hosts(first_cluster);
}

async fn first_cluster(lab: Lab) {
    let servers = ["server1", "server2", "server3"].map(|name| lab.host(name));
    for server in &servers {
        server.file("server.hcl", &SERVER.replace("server1", server.name()).replace("/tmp/server2", "/tmp/server"));
        server.start("agent", "-config=server.hcl");
    }
    for server in &servers {
        until_api_up(server, &[]).await;
    }
    // There is no leader before the servers have joined, and the error says so.
    let alone = servers[0].ctl(&["job", "status"]).await.code(1);
    assert!(alone.err.contains("No cluster leader"), "{}", alone.err);
    for server in &servers[1..] {
        assert_eq!(server.join_with_retry("10.77.0.1").await.trim(), "Joined 1 servers successfully");
    }
    for server in &servers {
        until("one of three servers is leader", || async {
            let output = server.ctl(&["server", "members"]).await;
            let members = output.rows("Name");
            let leaders = members.iter().filter(|row| row["Leader"] == "true").count();
            let alive = members.iter().filter(|row| row["Status"] == "alive").count();
            if (leaders, alive) == (1, 3) { Ok(()) } else { Err(format!("{output:?}")) }
        })
        .await;
    }

    // A duplicate name.
    let duplicate = lab.host("twin");
    duplicate.file("server.hcl", SERVER);
    duplicate.start("agent", "-config=server.hcl");
    until_api_up(&duplicate, &[]).await;
    duplicate.until_join_fails("10.77.0.2", "the name server1.global is taken").await;
    drop(duplicate);

    // Two clients, and the example with a count of three.
    let clients = ["client1", "client2"].map(|name| lab.host(name));
    for client in &clients {
        client.file("client1.hcl", &CLIENT.replace("client1", client.name()));
        client.start("agent", "-config=client1.hcl");
    }
    let on_client = ["-address=http://127.0.0.1:5656"];
    let ready = |count: usize| {
        let server = &servers[1];
        async move {
            until("the nodes are ready", || async {
                let output = server.ctl(&["node", "status"]).await;
                let nodes = output.rows("ID");
                let ready_count = nodes.iter().filter(|row| row["Status"] == "ready").count();
                if ready_count == count { Ok(nodes) } else { Err(output) }
            })
            .await
        }
    };
    let nodes = ready(2).await;
    let id_of = |name: &str| nodes.iter().find(|row| row["Name"] == name).unwrap()["ID"].clone();
    let token = lab.token();
    clients[1].file("example.nomad.hcl", &example(&token));
    let run_output = clients[1].ctl(&["job", "run", on_client[0], "example.nomad.hcl"]).await.ok();
    assert!(run_output.contains("finished with status \"complete\""), "{run_output}");
    let placed = |count: usize, hosts: usize| {
        let (server, token) = (&servers[2], token.clone());
        async move {
            until("the example runs", || async {
                let output = server.ctl(&["job", "status", "-verbose", "example"]).await;
                if output.code != 0 {
                    return Err(format!("{output:?}"));
                }
                let rows = table(output.out.split("Allocations\n").last().unwrap(), "ID");
                let rows: Vec<_> =
                    rows.into_iter().filter(|row| row["Status"] == "running" && row["Desired"] == "run").collect();
                let mut names: Vec<_> = rows.iter().map(|row| row["Node Name"].clone()).collect();
                names.sort();
                names.dedup();
                let processes = running(&token, "example");
                if rows.len() == count && names.len() == hosts && processes.len() == count {
                    Ok(rows)
                } else {
                    Err(format!("{}\nrunning: {processes:?}", output.out))
                }
            })
            .await
        }
    };
    placed(3, 2).await;

    // A client is killed with everything on it, as if by a power cut: its tasks are placed on the other.
    let [first, _second] = clients;
    drop(first);
    until("the lost client is down", || async {
        let output = servers[0].ctl(&["node", "status"]).await;
        let nodes = output.rows("ID");
        let down = nodes.iter().any(|row| row["Name"] == "client1" && row["Status"] == "down");
        if down { Ok(()) } else { Err(output) }
    })
    .await;
    placed(3, 1).await;

    // A third client joins; the second is drained, and its tasks move to the third.
    let third = lab.host("client3");
    third.file("client1.hcl", &CLIENT.replace("client1", "client3"));
    third.start("agent", "-config=client1.hcl");
    ready(2).await;
    let drained =
        servers[0].ctl(&["node", "drain", "-enable", "-yes", "-deadline", "1m", &id_of("client2")]).await.ok();
    assert!(drained.contains("Drain complete"), "{drained}");
    let moved = placed(3, 1).await;
    let before = moved.clone();
    assert!(moved.iter().all(|row| row["Node Name"] == "client3"), "{moved:?}");
    let id = &moved[0]["ID"];
    let status = third.ctl(&["alloc", "status", on_client[0], id]).await.ok();
    assert_eq!(value(&status, "Client Status"), "running");

    // The leader is killed; running tasks are unaffected.
    let leader = until("a leader is elected", || async {
        let output = servers[0].ctl(&["server", "members"]).await;
        let members = output.rows("Name");
        members.iter().find(|row| row["Leader"] == "true").map(|row| row["Name"].clone()).ok_or(output)
    })
    .await;
    let leader = servers.iter().find(|server| leader.starts_with(server.name())).unwrap();
    leader.kill("agent");
    let other = servers.iter().find(|server| server.name() != leader.name()).unwrap();
    until("a new leader is elected", || async {
        let found = other.get("/v1/status/leader").await?;
        if found.as_str().is_some_and(|found| !found.is_empty() && !found.starts_with(&leader.address())) {
            Ok(())
        } else {
            Err(found.to_string())
        }
    })
    .await;
    leader.start("agent", "-config=server.hcl");
    until_api_up(leader, &[]).await;
    ready(2).await;
    let ids = |rows: &[std::collections::BTreeMap<String, String>]| {
        let mut ids: Vec<String> = rows.iter().map(|row| row["ID"].clone()).collect();
        ids.sort();
        ids
    };
    assert_eq!(ids(&placed(3, 1).await), ids(&before));

    // A server leaves gracefully and rejoins.
    let leaving = servers.iter().find(|server| server.name() != leader.name()).unwrap();
    leaving.file("server.hcl", &format!("leave_on_interrupt = true\n{}", SERVER.replace("server1", leaving.name())));
    leaving.stop("agent", "INT").await;
    leaving.start("agent", "-config=server.hcl");
    until_api_up(leaving, &[]).await;
    // A server can announce its leave only after it has rejoined the others.
    until("the server sees the others as alive again", || async {
        let rows = leaving.ctl(&["server", "members"]).await;
        if rows.out.matches(" alive ").count() == 3 { Ok(()) } else { Err(rows) }
    })
    .await;
    assert_eq!(leaving.stop("agent", "INT").await, 0);
    until("the server's status is left", || async {
        let output = leader.ctl(&["server", "members"]).await;
        let members = output.rows("Name");
        let left = members.iter().any(|row| row["Name"].starts_with(leaving.name()) && row["Status"] == "left");
        if left { Ok(()) } else { Err(output) }
    })
    .await;
    leaving.start("agent", "-config=server.hcl");
    until_api_up(leaving, &[]).await;
    leaving.join_with_retry(&leader.address()).await;
    until("there are three voters again", || async {
        let output = leaving.ctl(&["operator", "raft", "list-peers"]).await;
        let peers = output.rows("Node");
        let voters = peers.iter().filter(|row| row["Voter"] == "true").count();
        if voters == 3 { Ok(()) } else { Err(output) }
    })
    .await;
    servers[1].ctl(&["job", "stop", "example"]).await.ok();
    until("the job's processes have exited", || async {
        let processes = running(&token, "example");
        if processes.is_empty() { Ok(()) } else { Err(processes) }
    })
    .await;
}

/// Waits until an agent's API responds on its host.
async fn until_api_up(host: &Host, flags: &[&str]) {
    until("the API responds", || async {
        let mut command = vec!["agent-info"];
        command.extend(flags);
        let output = host.ctl(&command).await;
        if output.code == 0 { Ok(()) } else { Err(format!("{output:?} {}", host.log("agent"))) }
    })
    .await;
}
