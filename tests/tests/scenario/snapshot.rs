//! Snapshots: saved, restored, and refused when they are broken.

use std::time::Duration;

use nomadd_api::Request;
use nomadd_tests::{Agent, wait_until};

use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn restore_reverts_the_state_and_rejects_a_corrupt_snapshot() {
    let agent = Agent::with_persistent_state().await;
    agent.write_file("kept.nomad.hcl", &jobs::service_hcl("kept", 1, "", "exec sleep 1000"));
    agent.ctl(&["job", "run", "kept.nomad.hcl"]).await.expect_ok();
    let saved = agent.ctl(&["operator", "snapshot", "save", "state.snap"]).await.expect_ok();
    assert!(saved.contains("state.snap"), "{saved}");
    agent.ctl(&["job", "stop", "-purge", "kept"]).await.expect_ok();
    agent.write_file("new.nomad.hcl", &jobs::batch_hcl("new", 1, "exit 0"));
    agent.ctl(&["job", "run", "-detach", "new.nomad.hcl"]).await.expect_ok();

    let api = agent.api();
    let mut blocking_queries = Vec::new();
    for path in ["/v1/namespaces", "/v1/namespace/default"] {
        let index = api.bytes(Request::get(path)).await.unwrap().meta.index;
        let (api, blocking_query) = (api.clone(), Request::get(path).query("index", index).query("wait", "5m"));
        blocking_queries.push(tokio::spawn(async move { api.bytes(blocking_query).await.unwrap().meta.index > index }));
    }
    agent.ctl(&["operator", "snapshot", "restore", "state.snap"]).await.expect_ok();
    for query in blocking_queries {
        let result = tokio::time::timeout(Duration::from_secs(60), query).await;
        assert!(result.unwrap().unwrap(), "a restore wakes blocking queries, even on objects that it did not change");
    }
    wait_until("the old state is restored", || async {
        let listed = agent.ctl(&["job", "status"]).await.expect_ok();
        if listed.contains("kept") && !listed.contains("new") { Ok(()) } else { Err(listed) }
    })
    .await;
    // The restored state is live, and the node is still part of it.
    agent.wait_until_node_ready().await;
    wait_until("the allocation that stopped after the snapshot is replaced", || async {
        let allocations = agent.allocations("kept").await;
        let mut running = allocations.iter().filter(|allocation| allocation["ClientStatus"] == "running");
        if running.any(|allocation| allocation["PreviousAllocation"].is_string()) { Ok(()) } else { Err(allocations) }
    })
    .await;
    agent.write_file("after.nomad.hcl", &jobs::batch_hcl("after", 1, "exit 0"));
    agent.ctl(&["job", "run", "--wait", "after.nomad.hcl"]).await.expect_ok();

    let mut bytes = std::fs::read(agent.path().join("state.snap")).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    std::fs::write(agent.path().join("broken.snap"), bytes).unwrap();
    let refused = agent.ctl(&["operator", "snapshot", "restore", "broken.snap"]).await.expect_code(1);
    assert!(!refused.stderr.is_empty(), "{refused:?}");
    let listed = agent.ctl(&["job", "status"]).await.expect_ok();
    assert!(listed.contains("kept") && listed.contains("after"), "nothing has changed: {listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_a_kill() {
    let mut agent = Agent::with_persistent_state().await;
    for number in 0..20 {
        let name = format!("job-{number}");
        agent.write_file("job.nomad.hcl", &jobs::batch_hcl(&name, 0, "exit 0"));
        agent.ctl(&["job", "run", "-detach", "job.nomad.hcl"]).await.expect_ok();
    }
    agent.kill();
    agent.restart().await;
    let jobs = agent.get("/v1/jobs").await;
    assert_eq!(jobs.as_array().unwrap().len(), 20);
}
