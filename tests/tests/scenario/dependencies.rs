//! `depends_on` with the real binaries: between jobs, across a restart, and in dispatched and periodic pipelines.

use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

use super::jobs;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/pipeline/pipeline.nomad.hcl");

fn depends_on(name: &str, condition: &str) -> String {
    format!("depends_on \"{name}\" {{\n  condition = \"{condition}\"\n}}\n")
}

/// Waits until a child of a job other than `previous` is dead, and returns its list entry.
async fn until_dead_child(agent: &Agent, parent: &str, previous: &Value) -> Value {
    wait_until("a child job is dead", || async {
        let job_list = agent.get("/v1/jobs").await;
        let is_new = |job: &&Value| job["ParentID"] == parent && job["Status"] == "dead" && job["ID"] != previous["ID"];
        job_list.as_array().unwrap().iter().find(is_new).cloned().ok_or_else(|| job_list.to_string())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_waits_for_a_healthy_database_across_a_restart_and_outlives_it() {
    let mut agent = Agent::with_persistent_state().await;
    agent.write_file("web.nomad.hcl", &jobs::service_hcl("web", 1, &depends_on("db", "healthy"), "exec sleep 1000"));
    agent.write_file("db.nomad.hcl", &jobs::service_hcl("db", 1, "", "exec sleep 1000"));
    agent.write_file("cycle.nomad.hcl", &jobs::service_hcl("db", 1, &depends_on("web", "running"), "exec sleep 1000"));
    let plan = agent.ctl(&["job", "plan", "web.nomad.hcl"]).await.expect_code(1).stdout;
    assert!(plan.contains("the job is not registered"), "{plan}");
    agent.ctl(&["job", "run", "-detach", "web.nomad.hcl"]).await.expect_ok();
    for command in ["status", "why"] {
        let output = agent.ctl(&["job", command, "web"]).await.stdout;
        assert!(output.contains("the job is not registered"), "{output}");
    }
    for command in ["plan", "run"] {
        let refused = agent.ctl(&["job", command, "cycle.nomad.hcl"]).await;
        assert!(refused.code != 0 && refused.stderr.contains(r#""db" -> "web" -> "db""#), "{refused:?}");
    }

    agent.kill();
    agent.restart().await;
    agent.wait_until_node_ready().await;
    assert_eq!(agent.allocations("web").await, Vec::<Value>::new());
    agent.ctl(&["job", "run", "db.nomad.hcl"]).await.expect_ok();
    let web = agent
        .wait_for_allocations("web", "the task runs", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "running")
        })
        .await;
    let db = agent.allocations("db").await;
    assert!(db[0]["DeploymentStatus"]["ModifyIndex"].as_u64().unwrap() < web[0]["CreateIndex"].as_u64().unwrap());
    assert_eq!(agent.get("/v1/job/web/dependencies").await[0]["State"], "met");
    assert!(!agent.get("/v1/job/db").await.to_string().contains("DependsOn"), "other jobs have Nomad's JSON");

    agent.ctl(&["job", "stop", "db"]).await.expect_ok();
    agent.ctl(&["job", "eval", "web"]).await.expect_ok();
    assert_eq!(agent.get("/v1/job/web/dependencies").await[0]["State"], "waiting");
    assert_eq!(agent.allocations("web").await[0]["DesiredStatus"], "run");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pipeline_example_runs_in_order_and_stops_at_a_failed_step() {
    let agent = Agent::dev().await;
    let directory = tempfile::tempdir().unwrap();
    agent.ctl(&["job", "run", EXAMPLE]).await.expect_ok();
    let dispatch = async |directory: &str| {
        let directory = format!("dir={directory}");
        agent
            .ctl(&["job", "dispatch", "-wait", "-meta", &directory, "-meta", "text=to be or not to be", "pipeline"])
            .await
    };
    dispatch(directory.path().to_str().unwrap()).await.expect_ok();
    let top = std::fs::read_to_string(directory.path().join("top")).unwrap();
    assert_eq!(top.split_whitespace().collect::<Vec<_>>(), ["2", "be", "2", "to"]);
    let first = until_dead_child(&agent, "pipeline", &Value::Null).await;

    // A directory cannot be created below a file.
    let failed = dispatch(directory.path().join("top/below").to_str().unwrap()).await;
    assert_ne!(failed.code, 0, "{failed:?}");
    let child = until_dead_child(&agent, "pipeline", &first).await;
    let id = child["ID"].as_str().unwrap();
    assert_eq!(agent.allocations(id).await.len(), 1);
    assert_eq!(child["JobSummary"]["Summary"]["load"]["Failed"], 1, "{child}");
    let explanation = agent.ctl(&["job", "why", id]).await.stdout;
    assert!(explanation.contains("will not run because a dependency failed"), "{explanation}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_periodic_pipeline_does_not_overlap_between_its_steps() {
    let agent = Agent::dev().await;
    let log = agent.path().join("steps");
    let group = |name: &str, inner: &str| {
        let task = jobs::task_hcl("t", &format!("echo {name} >> {}; sleep 0.6", log.display()));
        format!("group \"{name}\" {{\n{inner}{task}}}\n")
    };
    let periodic = "periodic {\n  crons = [\"* * * * * * *\"]\n  prohibit_overlap = true\n}\n";
    let groups = group("a", "") + &group("b", &depends_on("a", "complete"));
    agent.write_file("etl.nomad.hcl", &format!("job \"etl\" {{\n  type = \"batch\"\n{periodic}{groups}}}\n"));
    agent.ctl(&["job", "run", "etl.nomad.hcl"]).await.expect_ok();
    let steps = wait_until("two launches have run", || async {
        let steps = std::fs::read_to_string(&log).unwrap_or_default();
        if steps.lines().count() >= 4 { Ok(steps) } else { Err(steps) }
    })
    .await;
    assert!(steps.starts_with("a\nb\na\nb\n"), "{steps}");
}
