//! Job settings with the real binaries: a changed `logs` block reaches the task.

use nomadd_tests::Agent;

use super::jobs;

async fn run(agent: &Agent, job: &str) {
    let file = agent.file("job.nomad.hcl", job);
    agent.ctl(&["job", "run", "-detach", file.to_str().unwrap()]).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn changing_the_log_limits_replaces_the_allocation() {
    let agent = Agent::dev().await;
    agent.node_ready().await;
    let job = jobs::service("web", 1, "", "exec sleep 600");
    run(&agent, &job).await;
    let first =
        agent.allocations_until("web", "the task runs", |all| all.iter().any(|one| one["ClientStatus"] == "running")).await;
    run(&agent, &job.replace("max_files = 2", "max_files = 1")).await;
    let all = agent
        .allocations_until("web", "the new version runs", |all| {
            all.iter().any(|one| one["JobVersion"] == 1 && one["ClientStatus"] == "running")
        })
        .await;
    let new = all.iter().find(|one| one["JobVersion"] == 1).unwrap();
    assert_ne!(new["ID"], first[0]["ID"]);
    agent.ctl(&["job", "stop", "-detach", "web"]).await.ok();
}
