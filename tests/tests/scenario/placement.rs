//! The messages when a job cannot be placed, and which server schedules.

use nomadd_tests::{Agent, Cluster, wait_until};

use super::batch::UNSATISFIABLE_CONSTRAINT;
use super::cluster::until_running;
use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn a_placement_that_fails_is_explained() {
    let agent = Agent::dev().await;
    agent.write_file("never.nomad.hcl", &jobs::job_hcl("never", "batch", 1, UNSATISFIABLE_CONSTRAINT, "exit 0"));
    let run = agent.ctl(&["job", "run", "never.nomad.hcl"]).await.expect_code(2).stdout;
    for fragment in [
        "finished with status \"complete\" but failed to place all allocations:",
        "Task Group \"g\" (failed to place 1 allocation):",
        "* Constraint \"${attr.kernel.name} = windows\": 1 nodes excluded by filter",
        "waiting for additional capacity to place remainder",
    ] {
        assert!(run.contains(fragment), "{fragment:?} is missing:\n{run}");
    }
    let status = agent.ctl(&["job", "status", "never"]).await.expect_ok();
    assert!(status.contains("Placement Failure") && status.contains("1 nodes excluded by filter"), "{status}");

    let explanation = agent.ctl(&["job", "why", "never"]).await.expect_ok();
    assert!(
        explanation.contains("windows") && explanation.contains("linux"),
        "names the required and the actual value:\n{explanation}"
    );

    let big = jobs::job_hcl("big", "batch", 1, "", "exit 0").replace("memory = 16", "memory = 9000000");
    agent.write_file("big.nomad.hcl", &big);
    let run = agent.ctl(&["job", "run", "big.nomad.hcl"]).await.expect_code(2).stdout;
    assert!(run.contains("* Dimension \"memory\" exhausted on 1 nodes"), "{run}");
    let explanation = agent.ctl(&["job", "why", "big"]).await.expect_ok();
    assert!(explanation.contains("9000000"), "{explanation}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_job_is_placed_when_capacity_is_freed() {
    let agent = Agent::dev().await;
    let node = agent.get("/v1/nodes").await[0]["ID"].as_str().unwrap().to_owned();
    agent.ctl(&["node", "eligibility", "-disable", &node]).await.expect_ok();
    agent.write_file("later.nomad.hcl", &jobs::batch_hcl("later", 1, "exit 0"));
    agent.ctl(&["job", "run", "later.nomad.hcl"]).await.expect_code(2);
    agent.ctl(&["node", "eligibility", "-enable", &node]).await.expect_ok();
    agent
        .wait_for_allocations("later", "the job is placed and complete", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "complete")
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_places_for_a_leader_that_has_no_workers() {
    let mut cluster = Cluster::form(3, 1).await;
    for index in 0..2 {
        let server = &mut cluster.servers[index];
        let text = std::fs::read_to_string(server.path().join("agent.hcl")).unwrap();
        server.write_file("agent.hcl", &text.replace("num_schedulers = 1", "num_schedulers = 0"));
        server.kill();
        server.restart().await;
        cluster.leader().await;
    }
    let server_without_workers = &cluster.servers[0];
    wait_until("a server without workers is the leader", || async {
        if cluster.leader().await < 2 {
            return Ok(());
        }
        let address = server_without_workers.rpc_address();
        Err(server_without_workers.ctl(&["operator", "raft", "transfer-leadership", "-peer-address", &address]).await)
    })
    .await;
    let client = &cluster.clients[0];
    client.write_file("web.nomad.hcl", &jobs::service_hcl("web", 1, "", "exec sleep 1000"));
    client.ctl_with_retry(&["job", "run", "-detach", "web.nomad.hcl"]).await;
    until_running(client, "web", 1).await;
}
