//! A rolling upgrade while jobs run under a write workload. The same binary simulates the next release: an environment
//! variable gives it one more command set (a numbered group of Raft commands, applied only once all servers support
//! it).
//!
//! This test mode is called a rehearsal; its one new command stores a text note. Runs in a lab: test hosts in Linux
//! namespaces on a private bridge.

use nomadd_api::Request;
use nomadd_tests::lab::{BackgroundWriter, Host, Lab, LabCluster, server_config, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

use super::crashes::assert_no_restarts_or_lost_writes;

const REHEARSAL_PATH: &str = "/v1/operator/rehearsal";
/// Makes an agent act as the next release.
const NEXT_RELEASE_VAR: &str = "NOMADD_REHEARSE_NEXT_RELEASE";

#[test]
fn rolling_upgrade_enables_new_commands_once_all_servers_support_them() {
    with_lab(upgrade);
}

async fn upgrade(lab: Lab) {
    let cluster = LabCluster::form(lab, 3, 3, |_| ()).await;
    cluster.run_service("web", 10).await;
    let writer = BackgroundWriter::start(&cluster);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "start-up").await;
    wait_until("the current release returns 404 for the path", || async {
        match cluster.servers[0].get(REHEARSAL_PATH).await {
            Err(error) if error.contains("404") => Ok(()),
            other => Err(other),
        }
    })
    .await;

    for (index, server) in cluster.servers.iter().enumerate() {
        restart_as_next_release(server).await;
        cluster.wait_for_voters(3).await;
        let outdated_names: Vec<String> =
            cluster.servers[index + 1..].iter().map(|host| format!("{}.global", host.name())).collect();
        if !outdated_names.is_empty() {
            let rejection = wait_until("the new command is rejected, naming the servers to upgrade", || async {
                // Repeated on each attempt, since leadership may have moved, even to a server of the old release.
                make_leader(&cluster, &cluster.servers[0]).await;
                match submit_note(&cluster.servers[0], "too early").await {
                    Err(rejection)
                        if outdated_names
                            .iter()
                            .all(|name| rejection.contains(&format!("{name} supports command sets up to 2"))) =>
                    {
                        Ok(rejection)
                    }
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
            assert!(rejection.contains("needs command set 3"), "{rejection}");
            assert!(!rejection.contains("s1.global") || index > 0, "{rejection}");
        }
        assert_no_restarts_or_lost_writes(&cluster, &writer, &format!("the upgrade of {}", server.name())).await;
    }
    wait_until("the new command is accepted", || submit_note(&cluster.servers[0], "upgraded")).await;
    for server in &cluster.servers {
        wait_until("every server has applied it", || async {
            let stored = server.get(REHEARSAL_PATH).await?;
            if stored == json!({ "Note": "upgraded", "CommandSet": 3 }) { Ok(()) } else { Err(stored.to_string()) }
        })
        .await;
    }
    for client in &cluster.clients {
        restart_as_next_release(client).await;
        assert_no_restarts_or_lost_writes(&cluster, &writer, &format!("the upgrade of {}", client.name())).await;
    }

    // Downgrades are refused: a server of the previous release exits with the reason and leaves its data unchanged.
    let downgraded = &cluster.servers[2];
    LabCluster::stop_agent(downgraded).await;
    let rejection = downgraded.run(&["env", "-C", "/tmp", "nomadd", "agent", "-config=/tmp/agent.hcl"]).await;
    assert_eq!(rejection.code, 1, "{rejection:?}");
    assert!(rejection.stderr.contains("needs command set 3 of a newer release"), "{rejection:?}");
    LabCluster::start_agent(downgraded);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a downgrade attempt").await;

    // A new server of the previous release is not admitted either.
    let old_server = cluster.lab.add_host("late");
    let join = format!("  server_join {{\n    retry_join = [\"{}\"]\n  }}\n", cluster.servers[0].address());
    old_server.write_file("agent.hcl", &server_config("late", 3, &join, ""));
    LabCluster::start_agent(&old_server);
    wait_until("the leader logs why the old server is not admitted", || async {
        let logs: Vec<String> = cluster.servers.iter().map(|server| server.log("agent")).collect();
        let reported = logs.iter().any(|log| log.contains("late.global runs an older release"));
        if reported { Ok(()) } else { Err(logs) }
    })
    .await;
    drop(old_server);
    cluster.wait_for_voters(3).await;
    let (count, failures) = writer.finish(&cluster).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

/// Stops an agent, and starts it as the next release.
async fn restart_as_next_release(host: &Host) {
    LabCluster::stop_agent(host).await;
    host.sh(&format!("export {NEXT_RELEASE_VAR}=1"));
    LabCluster::start_agent(host);
    wait_until("the restarted agent responds", || host.get("/v1/agent/self")).await;
}

/// Makes a server the leader.
async fn make_leader(cluster: &LabCluster, server: &Host) {
    let index = cluster.servers.iter().position(|other| other.name() == server.name());
    wait_until("the upgraded server is the leader", || async {
        if Some(cluster.leader().await) == index {
            return Ok(());
        }
        let path = format!("/v1/operator/raft/transfer-leadership?address={}:4647", server.address());
        // The response is empty, not JSON, so check the resulting leader instead.
        let response = server.call::<Value>(Request::put(&path)).await;
        Err(format!("{response:?}"))
    })
    .await;
}

/// Submits the command that only the next release knows.
async fn submit_note(server: &Host, text: &str) -> Result<Value, String> {
    server.call(Request::put(REHEARSAL_PATH).json(&text).unwrap()).await
}
