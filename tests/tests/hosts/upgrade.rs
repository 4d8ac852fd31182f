//! A rolling upgrade while jobs run under a write workload. The same binary simulates the next release: an environment
//! variable gives it one more command set (a numbered group of Raft commands, applied only once all servers support
//! it).

use nomadd_api::Request;
use nomadd_tests::lab::{Host, Lab, LabCluster, Writer, on_hosts, server_text};
use nomadd_tests::until;
use serde_json::{Value, json};

use super::deaths::assert_undisturbed;

const REHEARSAL: &str = "/v1/operator/rehearsal";
/// Makes an agent act as the next release.
const NEXT: &str = "NOMADD_REHEARSE_NEXT_RELEASE";

#[test]
fn a_cluster_is_upgraded_one_by_one_and_uses_what_is_new_once_all_can() {
    on_hosts(upgrade);
}

async fn upgrade(lab: Lab) {
    let fleet = LabCluster::form(lab, 3, 3, |_| ()).await;
    fleet.service("web", 10).await;
    let writer = Writer::start(&fleet);
    assert_undisturbed(&fleet, &writer, "the beginning").await;
    until("the current release returns 404 for the path", || async {
        match fleet.servers[0].get(REHEARSAL).await {
            Err(unknown) if unknown.contains("404") => Ok(()),
            other => Err(other),
        }
    })
    .await;

    for (index, server) in fleet.servers.iter().enumerate() {
        restart_as_next_release(server).await;
        fleet.voters(3).await;
        let old: Vec<String> = fleet.servers[index + 1..].iter().map(|old| format!("{}.global", old.name())).collect();
        if !old.is_empty() {
            let refused = until("the new command is rejected, naming the servers to upgrade", || async {
                // This must hold after each leader change, also to a server of the old release.
                make_leader(&fleet, &fleet.servers[0]).await;
                match submit_note(&fleet.servers[0], "too early").await {
                    Err(refused)
                        if old.iter().all(|old| refused.contains(&format!("{old} supports command sets up to 2"))) =>
                    {
                        Ok(refused)
                    }
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
            assert!(refused.contains("needs command set 3"), "{refused}");
            assert!(!refused.contains("s1.global") || index > 0, "{refused}");
        }
        assert_undisturbed(&fleet, &writer, &format!("the upgrade of {}", server.name())).await;
    }
    until("the new command is accepted", || submit_note(&fleet.servers[0], "upgraded")).await;
    for server in &fleet.servers {
        until("every server has applied it", || async {
            let stored = server.get(REHEARSAL).await?;
            if stored == json!({ "Note": "upgraded", "CommandSet": 3 }) { Ok(()) } else { Err(stored.to_string()) }
        })
        .await;
    }
    for client in &fleet.clients {
        restart_as_next_release(client).await;
        assert_undisturbed(&fleet, &writer, &format!("the upgrade of {}", client.name())).await;
    }

    // Downgrades are refused: a server of the previous release exits with the reason and leaves its data unchanged.
    let down = &fleet.servers[2];
    LabCluster::stop(down).await;
    let refused = down.run(&["env", "-C", "/tmp", "nomadd", "agent", "-config=/tmp/agent.hcl"]).await;
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.err.contains("needs command set 3 of a newer release"), "{refused:?}");
    LabCluster::start(down);
    assert_undisturbed(&fleet, &writer, "a downgrade attempt").await;

    // A new server of the previous release is not admitted either.
    let old_server = fleet.lab.host("late");
    let join = format!("  server_join {{\n    retry_join = [\"{}\"]\n  }}\n", fleet.servers[0].address());
    old_server.file("agent.hcl", &server_text("late", 3, &join, ""));
    LabCluster::start(&old_server);
    until("the leader logs why the old server is not admitted", || async {
        let logs: Vec<String> = fleet.servers.iter().map(|server| server.log("agent")).collect();
        let reported = logs.iter().any(|log| log.contains("late.global runs an older release"));
        if reported { Ok(()) } else { Err(logs) }
    })
    .await;
    drop(old_server);
    fleet.voters(3).await;
    let (count, failures) = writer.finish(&fleet).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

/// Stops an agent, and starts it as the next release.
async fn restart_as_next_release(host: &Host) {
    LabCluster::stop(host).await;
    host.sh(&format!("export {NEXT}=1"));
    LabCluster::start(host);
    until("the restarted agent responds", || host.get("/v1/agent/self")).await;
}

/// Makes a server the leader.
async fn make_leader(fleet: &LabCluster, server: &Host) {
    let index = fleet.servers.iter().position(|other| other.name() == server.name());
    until("the upgraded server is the leader", || async {
        if Some(fleet.leader().await) == index {
            return Ok(());
        }
        let path = format!("/v1/operator/raft/transfer-leadership?address={}:4647", server.address());
        // The response is empty, not JSON, so check the resulting leader instead.
        let response = server.ask::<Value>(Request::put(&path)).await;
        Err(format!("{response:?}"))
    })
    .await;
}

/// Submits the command that only the next release knows.
async fn submit_note(server: &Host, text: &str) -> Result<Value, String> {
    server.ask(Request::put(REHEARSAL).json(&text).unwrap()).await
}
