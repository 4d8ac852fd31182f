//! Job settings with the real binaries: a changed `logs` block reaches the task.

use nomadd_tests::Agent;

use super::jobs;

async fn run(agent: &Agent, job: &str) {
    let file = agent.write_file("job.nomad.hcl", job);
    agent.ctl(&["job", "run", "-detach", file.to_str().unwrap()]).await.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn changing_the_log_limits_replaces_the_allocation() {
    let agent = Agent::dev().await;
    agent.wait_until_node_ready().await;
    let job = jobs::service_hcl("web", 1, "", "exec sleep 600");
    run(&agent, &job).await;
    let first = agent
        .wait_for_allocations("web", "the task runs", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "running")
        })
        .await;
    run(&agent, &job.replace("max_files = 2", "max_files = 1")).await;
    let allocations = agent
        .wait_for_allocations("web", "the new version runs", |allocations| {
            allocations
                .iter()
                .any(|allocation| allocation["JobVersion"] == 1 && allocation["ClientStatus"] == "running")
        })
        .await;
    let new = allocations.iter().find(|allocation| allocation["JobVersion"] == 1).unwrap();
    assert_ne!(new["ID"], first[0]["ID"]);
    agent.ctl(&["job", "stop", "-detach", "web"]).await.expect_ok();
}
