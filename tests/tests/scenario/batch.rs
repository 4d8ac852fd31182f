//! Batch jobs, and the exit codes of commands that wait for a job's outcome.

use nomadd_tests::Agent;

use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_short_tasks_all_complete() {
    let agent = Agent::dev().await;
    agent.write_file("many.nomad.hcl", &jobs::batch_hcl("many", 200, "exec /bin/true"));
    agent.ctl(&["job", "run", "--wait", "many.nomad.hcl"]).await.expect_ok();
    let summary = agent.get("/v1/job/many/summary").await;
    let group = &summary["Summary"]["g"];
    assert_eq!(group["Complete"], 200, "{summary}");
    assert_eq!((&group["Failed"], &group["Lost"], &group["Running"]), (&0.into(), &0.into(), &0.into()), "{summary}");
    assert_eq!(agent.get("/v1/job/many").await["Status"], "dead");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_code_of_wait_is_the_outcome_of_the_job() {
    let agent = Agent::dev().await;
    let cases = [
        ("good", jobs::batch_hcl("good", 2, "exit 0"), 0),
        ("bad", jobs::batch_hcl("bad", 1, "exit 3"), 3),
        (
            "long",
            jobs::job_hcl(
                "long",
                "batch",
                1,
                &format!("{SHORT_MAX_RUN_DURATION}{}", jobs::NO_RETRIES),
                "exec sleep 1000",
            ),
            124,
        ),
        ("up", jobs::service_hcl("up", 1, "", "exec sleep 1000"), 0),
        ("none", jobs::service_hcl("none", 0, "", "exec sleep 1000"), 0),
        (
            "nowhere",
            jobs::job_hcl("nowhere", "batch", 1, &format!("{UNSATISFIABLE_CONSTRAINT}{}", jobs::NO_RETRIES), "exit 0"),
            2,
        ),
        ("down", jobs::service_hcl("down", 1, FAIL_FAST_POLICIES, "exit 1"), 1),
    ];
    for (name, text, code) in cases {
        let file = format!("{name}.nomad.hcl");
        agent.write_file(&file, &text);
        let output = agent.ctl(&["job", "run", "--wait", &file]).await;
        assert_eq!(output.code, code, "{name}\n{}\n{}", output.stdout, output.stderr);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_batch_job_reruns_only_in_the_documented_ways() {
    let agent = Agent::dev().await;
    let run = async |name: &str| agent.ctl(&["job", "run", "--wait", &format!("{name}.nomad.hcl")]).await;
    for (name, script, code, message) in [("good", "exit 0", 0, "had succeeded"), ("bad", "exit 3", 3, "had failed")] {
        agent.write_file(&format!("{name}.nomad.hcl"), &jobs::batch_hcl(name, 1, script));
        run(name).await.expect_code(code);
        let rerun = run(name).await.expect_code(125);
        assert!(rerun.stderr.contains(message), "{rerun:?}");
        assert_eq!(agent.allocations(name).await.len(), 1, "{name}");
    }
    agent.ctl(&["job", "eval", "-force-reschedule", "bad"]).await.expect_ok();
    assert_eq!(agent.allocations("bad").await.len(), 2);
    agent.ctl(&["job", "stop", "good"]).await.expect_ok();
    run("good").await.expect_ok();
    let changes = "  meta { run = uuidv4() }\n  group";
    agent.write_file("good.nomad.hcl", &jobs::batch_hcl("good", 1, "exit 0").replacen("  group", changes, 1));
    run("good").await.expect_ok();
    run("good").await.expect_ok();
    assert_eq!(agent.allocations("good").await.len(), 4);
}

/// Expires long before a task that runs `sleep 1000` ends.
const SHORT_MAX_RUN_DURATION: &str = "max_run_duration = \"1s\"\n";
/// A constraint that no node meets.
pub const UNSATISFIABLE_CONSTRAINT: &str =
    "constraint {\n  attribute = \"${attr.kernel.name}\"\n  value = \"windows\"\n}\n";
/// A deployment that fails quickly for a broken group. On a slow machine even a task that fails at once runs for a
/// while, and must not count as healthy.
const FAIL_FAST_POLICIES: &str = "update {\n  min_healthy_time = \"30s\"\n  healthy_deadline = \"31s\"\n  progress_deadline = \"32s\"\n}\nrestart {\n  attempts = 0\n  mode = \"fail\"\n}\nreschedule {\n  attempts = 0\n  unlimited = false\n}\n";
