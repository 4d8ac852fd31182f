//! Rollouts with the real binaries: canaries, promotion, manual health, reverts, and deployments of system jobs.

use nomadd_tests::load::http::{Connection, Response, encode_request};
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};

use super::jobs;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/canary/canary.nomad.hcl");

/// Writes the job `web` with an `update` block, and registers it without waiting.
async fn submit(agent: &Agent, job_type: &str, update: &str, script: &str) {
    let no_retries =
        if job_type == "system" { "restart {\n  attempts = 0\n  mode = \"fail\"\n}\n" } else { jobs::NO_RETRIES };
    let group_blocks = format!("update {{\n  min_healthy_time = \"200ms\"\n{update}\n}}\n{no_retries}");
    agent.write_file(
        "web.nomad.hcl",
        &jobs::job_hcl("web", job_type, if job_type == "system" { 1 } else { 2 }, &group_blocks, script),
    );
    agent.ctl(&["job", "run", "-detach", "web.nomad.hcl"]).await.expect_ok();
}

/// Waits until the deployment of a version passes a check.
async fn until_deployment(agent: &Agent, job: &str, version: u64, check: impl Fn(&Value) -> bool) -> Value {
    wait_until("the deployment is as expected", || async {
        let deployments = agent.get(&format!("/v1/job/{job}/deployments")).await;
        let found =
            deployments.as_array().into_iter().flatten().find(|found| found["JobVersion"] == version && check(found));
        found.cloned().ok_or_else(|| deployments.to_string())
    })
    .await
}

async fn until_deployment_status(agent: &Agent, version: u64, status: &str) -> Value {
    until_deployment(agent, "web", version, |found| found["Status"] == status).await
}

/// Waits until exactly these job versions run, and returns the allocations.
async fn until_versions_run(agent: &Agent, job: &str, versions: &[u64]) -> Vec<Value> {
    let is_live = |allocation: &&Value| matches!(allocation["ClientStatus"].as_str(), Some("running" | "pending"));
    let allocations = agent
        .wait_for_allocations(job, "the expected versions run", |allocations| {
            let mut found: Vec<u64> = allocations
                .iter()
                .filter(is_live)
                .map(|allocation| allocation["JobVersion"].as_u64().unwrap())
                .collect();
            found.sort_unstable();
            found == versions && allocations.iter().all(|allocation| allocation["ClientStatus"] != "pending")
        })
        .await;
    allocations.iter().filter(is_live).cloned().collect()
}

async fn until_tags(agent: &Agent, expected: &[&str]) {
    wait_until("the service has the expected tags", || async {
        let instances = agent.get("/v1/service/web").await;
        let mut tags: Vec<&str> =
            instances.as_array().into_iter().flatten().filter_map(|instance| instance["Tags"][0].as_str()).collect();
        tags.sort_unstable();
        if tags == expected { Ok(()) } else { Err(format!("{tags:?}")) }
    })
    .await;
}

async fn put(port: u16, path: &str, body: &Value) -> Response {
    let mut connection = Connection::open(port).await.unwrap();
    connection.send(&encode_request("PUT", path, body.to_string().as_bytes())).await.unwrap()
}

fn id_of(object: &Value) -> &str {
    object["ID"].as_str().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_canary_example_is_promoted_and_a_later_canary_is_rolled_back() {
    let agent = Agent::dev().await;
    agent.ctl(&["job", "run", EXAMPLE]).await.expect_ok();
    let plan = agent.ctl(&["job", "plan", "-var", "version=2", EXAMPLE]).await.expect_code(1).stdout;
    assert!(plan.contains("(1 canary, 3 ignore)"), "{plan}");
    agent.ctl(&["job", "run", "-detach", "-var", "version=2", EXAMPLE]).await.expect_ok();
    let waiting = until_deployment(&agent, "canary", 1, |found| found["TaskGroups"]["web"]["HealthyAllocs"] == 1).await;
    assert_eq!(waiting["StatusDescription"], "Deployment is running but requires manual promotion");
    until_versions_run(&agent, "canary", &[0, 0, 0, 1]).await;
    until_tags(&agent, &["canary", "live", "live", "live"]).await;
    let scale_error = agent.ctl(&["job", "scale", "canary", "4"]).await.expect_code(1).stderr;
    assert!(scale_error.contains("job scaling blocked due to active deployment"), "{scale_error}");
    let unblock_error = agent.ctl(&["deployment", "unblock", id_of(&waiting)]).await.expect_code(1).stderr;
    assert!(unblock_error.contains("can't unblock running deployment"), "{unblock_error}");

    let promoted = agent.ctl(&["job", "promote", "canary"]).await.expect_ok();
    assert!(promoted.contains("Deployment completed successfully"), "{promoted}");
    let before = until_versions_run(&agent, "canary", &[1, 1, 1]).await;
    assert!(before.iter().any(|allocation| allocation["ID"] == waiting["TaskGroups"]["web"]["PlacedCanaries"][0]));
    until_tags(&agent, &["live"; 3]).await;
    let repeated = agent.ctl(&["job", "promote", "canary"]).await.expect_code(1).stderr;
    assert!(repeated.contains(": can't promote terminal deployment"), "{repeated}");

    agent.ctl(&["job", "run", "-detach", "-var", "version=3", EXAMPLE]).await.expect_ok();
    let third = until_deployment(&agent, "canary", 2, |_| true).await;
    for (verb, status) in [("pause", "paused"), ("resume", "running"), ("fail", "failed")] {
        let detach = if verb == "pause" { &[][..] } else { &["-detach"] };
        agent.ctl(&[&["deployment", verb], detach, &[id_of(&third)]].concat()).await.expect_ok();
        until_deployment(&agent, "canary", 2, |found| found["Status"] == status).await;
    }
    let after = until_versions_run(&agent, "canary", &[3, 3, 3]).await;
    assert!(
        after.iter().all(|allocation| before.iter().any(|old| old["ID"] == allocation["ID"])),
        "the revert replaces nothing"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_canary_is_promoted_automatically_and_a_broken_one_reverts() {
    let agent = Agent::dev().await;
    let update = "canary = 1\nauto_promote = true\nauto_revert = true";
    submit(&agent, "service", update, "exec sleep 1000").await;
    until_deployment_status(&agent, 0, "successful").await;
    submit(&agent, "service", update, "exec sleep 1001").await;
    assert_eq!(until_deployment_status(&agent, 1, "successful").await["TaskGroups"]["g"]["Promoted"], true);
    submit(&agent, "service", update, "exit 1").await;
    let failed = until_deployment_status(&agent, 2, "failed").await;
    assert_eq!(failed["StatusDescription"], "Failed due to unhealthy allocations - rolling back to job version 1");
    until_deployment_status(&agent, 3, "successful").await;
    until_versions_run(&agent, "web", &[3, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_health_decides_a_deployment() {
    let agent = Agent::dev().await;
    let update = "health_check = \"manual\"\nmax_parallel = 2";
    for (version, list, status) in [(0, "HealthyAllocationIDs", "successful"), (1, "UnhealthyAllocationIDs", "failed")]
    {
        submit(&agent, "service", update, &format!("exec sleep 100{version}")).await;
        let running = until_versions_run(&agent, "web", &[version; 2]).await;
        let explanation = agent.ctl(&["job", "why", "web"]).await.stdout;
        assert!(explanation.contains("health to be set manually"), "{explanation}");
        let found = until_deployment_status(&agent, version, "running").await;
        let body = json!({ "DeploymentID": found["ID"], list: running.iter().map(id_of).collect::<Vec<_>>() });
        assert_eq!(
            put(agent.port, &format!("/v1/deployment/allocation-health/{}", id_of(&found)), &body).await.status,
            200
        );
        until_deployment_status(&agent, version, status).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_fail_and_promote_fail_the_deployment_and_revert_once() {
    let agent = Agent::dev().await;
    let update = "canary = 1\nauto_revert = true";
    submit(&agent, "service", update, "exec sleep 1000").await;
    until_deployment_status(&agent, 0, "successful").await;
    submit(&agent, "service", update, "exec sleep 1001").await;
    let found = until_deployment(&agent, "web", 1, |found| found["TaskGroups"]["g"]["HealthyAllocs"] == 1).await;
    let body = json!({ "DeploymentID": found["ID"], "All": true });
    let [promote, fail] = ["promote", "fail"].map(|verb| format!("/v1/deployment/{verb}/{}", id_of(&found)));
    let (promoted, failed) = tokio::join!(put(agent.port, &promote, &body), put(agent.port, &fail, &body));
    assert_eq!(failed.status, 200);
    let terminal = until_deployment_status(&agent, 1, "failed").await;
    assert_eq!(promoted.status, if terminal["TaskGroups"]["g"]["Promoted"] == true { 200 } else { 500 });
    assert_eq!(agent.get("/v1/job/web").await["Version"], 2, "the job is reverted once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_system_job_has_canaries_reverts_and_scales_between_zero_and_one() {
    let agent = Agent::dev().await;
    submit(&agent, "system", "auto_revert = true", "exec sleep 1000").await;
    until_deployment_status(&agent, 0, "successful").await;
    submit(&agent, "system", "auto_revert = true", "exit 1").await;
    until_deployment_status(&agent, 1, "failed").await;
    until_deployment_status(&agent, 2, "successful").await;
    submit(&agent, "system", "canary = 50", "exec sleep 1001").await;
    until_deployment(&agent, "web", 3, |found| found["TaskGroups"]["g"]["HealthyAllocs"] == 1).await;
    assert_eq!(until_versions_run(&agent, "web", &[3]).await[0]["DeploymentStatus"]["Canary"], true);
    agent.ctl(&["job", "promote", "web"]).await.expect_ok();
    until_deployment_status(&agent, 3, "successful").await;

    let refused = agent.ctl(&["job", "scale", "web", "2"]).await.expect_code(1).stderr;
    assert!(refused.contains("can only be scaled between 0 and 1"), "{refused}");
    agent.ctl(&["job", "scale", "-detach", "web", "0"]).await.expect_ok();
    until_versions_run(&agent, "web", &[]).await;
    for (flag, expected) in [("-preserve-counts=false", true), ("-preserve-counts", false)] {
        let plan = agent.ctl(&["job", "plan", flag, "web.nomad.hcl"]).await.stdout;
        assert_eq!(plan.contains("1 create"), expected, "{plan}");
    }
    agent.ctl(&["job", "scale", "-detach", "web", "1"]).await.expect_ok();
    until_versions_run(&agent, "web", &[5]).await;
}
