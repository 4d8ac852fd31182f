//! Rolling updates.

use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn destructive_update_respects_max_parallel() {
    let agent = Agent::dev().await;
    let update = "update {\n  max_parallel = 1\n  min_healthy_time = \"0s\"\n}\n";
    let job_text =
        |marker: &str| jobs::job_hcl("web", "service", 4, update, &format!("echo {marker}\nexec sleep 1000"));
    agent.write_file("web.nomad.hcl", &job_text("one"));
    agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    agent.write_file("web.nomad.hcl", &job_text("two"));
    let plan = agent.ctl(&["job", "plan", "web.nomad.hcl"]).await.expect_code(1).stdout;
    assert!(plan.contains("(1 create/destroy update, 3 ignore)"), "{plan}");
    let run = agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    assert!(run.contains("Deployment completed successfully"), "{run}");

    let allocations = agent
        .wait_for_allocations("web", "four new allocations run and the old ones are complete", |allocations| {
            let is_newest = |allocation: &&Value| allocation["JobVersion"] == 1;
            allocations.iter().filter(is_newest).filter(|alloc| alloc["ClientStatus"] == "running").count() == 4
                && allocations
                    .iter()
                    .filter(|alloc| alloc["JobVersion"] == 0)
                    .all(|alloc| alloc["ClientStatus"] == "complete")
        })
        .await;
    // Each replacement was created after the previous one became healthy, so at most one of the four was unavailable.
    let mut newest: Vec<&Value> = allocations.iter().filter(|allocation| allocation["JobVersion"] == 1).collect();
    newest.sort_by_key(|allocation| allocation["CreateIndex"].as_u64());
    for pair in newest.windows(2) {
        let healthy_index = pair[0]["DeploymentStatus"]["ModifyIndex"].as_u64().unwrap();
        let create_index = pair[1]["CreateIndex"].as_u64().unwrap();
        assert!(
            healthy_index < create_index,
            "created at {create_index}, its predecessor healthy at {healthy_index}: {pair:?}"
        );
        assert_eq!(pair[0]["DeploymentStatus"]["Healthy"], true);
    }
    let names: std::collections::BTreeSet<_> = newest.iter().map(|alloc| alloc["Name"].as_str().unwrap()).collect();
    assert_eq!(names.len(), 4, "each index appears once");
}

#[tokio::test(flavor = "multi_thread")]
async fn job_restart_restarts_one_allocation_at_a_time() {
    let agent = Agent::dev().await;
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let path = log.display();
    let script = format!(
        "trap 'echo told >> {path}; sleep 1; echo ends >> {path}; exit 0' INT TERM\necho up >> {path}\n\
         while :; do sleep 0.05; done"
    );
    agent.write_file("web.nomad.hcl", &jobs::with_long_kill_timeout(&jobs::service_hcl("web", 2, "", &script)));
    agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    wait_until("both tasks have set their traps", || async {
        let written = std::fs::read_to_string(&log).unwrap_or_default();
        if written == "up\nup\n" { Ok(()) } else { Err(written) }
    })
    .await;
    let run = agent.ctl(&["job", "restart", "-yes", "web"]).await.expect_ok();
    assert!(run.contains("Job restarted successfully!"), "{run}");
    let written = std::fs::read_to_string(&log).unwrap();
    let shutdown_lines: Vec<&str> = written.lines().filter(|line| *line != "up").collect();
    assert_eq!(shutdown_lines, ["told", "ends", "told", "ends"], "one of the two always serves");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_version_starts_only_after_its_predecessor_on_the_node_exits() {
    let agent = Agent::dev().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    // Both use the same port and directory, as databases do, and each is slow to stop.
    let network =
        format!("network {{\n  port \"db\" {{\n    static = {}\n  }}\n}}\n", nomadd_tests::agent::free_port());
    let job_text = |marker: &str| {
        let script = format!(
            "mkdir {path}/lock || echo twice >> {path}/log\ntrap 'sleep 1; rmdir {path}/lock; exit 0' INT TERM\n\
             echo {marker} >> {path}/log\nwhile :; do sleep 0.05; done"
        );
        jobs::with_long_kill_timeout(&jobs::service_hcl("db", 1, &network, &script))
    };
    // A running task needs a moment to set its trap and write its line.
    let until_log_is = async |expected: &str| {
        wait_until("each version has written one line", || async {
            let log = std::fs::read_to_string(directory.path().join("log")).unwrap_or_default();
            if log == expected { Ok(()) } else { Err(log) }
        })
        .await;
    };
    for (marker, log) in [("one", "one\n"), ("two", "one\ntwo\n"), ("three", "one\ntwo\nthree\n")] {
        agent.write_file("db.nomad.hcl", &job_text(marker));
        let run = agent.ctl(&["job", "run", "db.nomad.hcl"]).await.expect_ok();
        assert!(run.contains("Deployment completed successfully"), "{run}");
        until_log_is(log).await;
    }
    // The same holds for a job that is stopped and run again.
    agent.ctl(&["job", "stop", "-detach", "db"]).await.expect_ok();
    agent.ctl(&["job", "run", "db.nomad.hcl"]).await.expect_ok();
    until_log_is("one\ntwo\nthree\nthree\n").await;
    let allocations = agent.allocations("db").await;
    assert!(allocations.iter().all(|alloc| alloc["TaskStates"]["t"]["Restarts"] == 0), "{allocations:?}");
}
