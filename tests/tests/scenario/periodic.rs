//! Periodic jobs with the real binaries: `examples/cron`, and launches across the loss of the leader.

use nomadd_tests::cluster::try_get;
use nomadd_tests::{Agent, Cluster, wait_until};

use super::jobs;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/cron/disk-report.nomad.hcl");

/// The IDs of a job's launches, once there are at least `count`.
async fn until_children(agent: &Agent, parent: &str, count: usize) -> Vec<String> {
    wait_until("the job has launched", || async {
        let launches = try_get(agent, &format!("/v1/jobs?prefix={parent}/periodic-")).await?;
        let ids: Vec<String> =
            launches.as_array().unwrap().iter().map(|job| job["ID"].as_str().unwrap().to_owned()).collect();
        if ids.len() >= count { Ok(ids) } else { Err(launches.to_string()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cron_example_is_forced_once_and_its_child_is_garbage_collected() {
    let agent = Agent::dev().await;
    let output = agent.ctl(&["job", "run", EXAMPLE]).await.expect_ok();
    assert!(output.contains("next launch time"), "{output}");
    assert_eq!(agent.get("/v1/job/disk-report/evaluations").await, serde_json::json!([]));
    agent.ctl(&["job", "periodic", "force", "disk-report"]).await.expect_ok();
    let child = until_children(&agent, "disk-report", 1).await.remove(0);
    let completed = agent
        .wait_for_allocations(&child, "the child completes", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "complete")
        })
        .await;
    let logs = agent.ctl(&["alloc", "logs", completed[0]["ID"].as_str().unwrap()]).await.expect_ok();
    assert!(logs.starts_with(&format!("report of {child}\n")), "{logs}");
    let status = agent.ctl(&["job", "status", "disk-report"]).await.expect_ok();
    assert!(status.contains("Next Periodic Launch") && status.contains(&child), "{status}");
    agent.ctl(&["system", "gc"]).await.expect_ok();
    assert!(try_get(&agent, &format!("/v1/job/{child}")).await.is_err());
    assert_eq!(agent.get("/v1/job/disk-report").await["Status"], "running");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_launch_is_missed_when_the_leader_dies() {
    let mut cluster = Cluster::form(3, 0).await;
    let leader = cluster.leader().await;
    let survivor = (leader + 1) % 3;
    let text = jobs::batch_hcl("tick", 1, "true").replacen(
        "group ",
        "periodic {\n crons = [\"* * * * * * *\"]\n }\n group ",
        1,
    );
    cluster.servers[survivor].write_file("tick.nomad.hcl", &text);
    cluster.servers[survivor].ctl_with_retry(&["job", "run", "tick.nomad.hcl"]).await;
    until_children(&cluster.servers[survivor], "tick", 1).await;
    cluster.servers[leader].kill();
    cluster.leader().await;
    let survivor = &cluster.servers[survivor];
    let count = until_children(survivor, "tick", 1).await.len();
    let ids = until_children(survivor, "tick", count + 2).await;
    let seconds: Vec<u64> = ids.iter().map(|id| id.rsplit('-').next().unwrap().parse().unwrap()).collect();
    assert!(seconds.windows(2).all(|pair| pair[1] == pair[0] + 1), "{seconds:?}");
    for id in &ids {
        let evaluations = survivor.get(&format!("/v1/job/{id}/evaluations")).await;
        let launches =
            evaluations.as_array().unwrap().iter().filter(|evaluation| evaluation["TriggeredBy"] == "periodic-job");
        assert_eq!(launches.count(), 1, "{evaluations}");
    }
}
