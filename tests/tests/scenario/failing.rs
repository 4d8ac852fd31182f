//! Failing tasks: the restart policy, and the messages when a task cannot start.

use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn failing_task_is_restarted_up_to_its_policy_limit() {
    let agent = Agent::dev().await;
    let policy = "restart {\n  attempts = 2\n  delay = \"50ms\"\n  interval = \"10m\"\n  mode = \"fail\"\n}\nreschedule {\n  attempts = 0\n  unlimited = false\n}\n";
    let script = "echo tried >> $NOMAD_ALLOC_DIR/tries\nexit 1";
    agent.write_file("fails.nomad.hcl", &jobs::job_hcl("fails", "batch", 1, policy, script));
    agent.ctl(&["job", "run", "-detach", "fails.nomad.hcl"]).await.expect_ok();
    let allocations = until_failed(&agent, "fails").await;
    let state = &allocations[0]["TaskStates"]["t"];
    assert_eq!((&state["Restarts"], &state["Failed"], &state["State"]), (&2.into(), &true.into(), &"dead".into()));
    let count = |kind: &str| state["Events"].as_array().unwrap().iter().filter(|event| event["Type"] == kind).count();
    assert_eq!(
        (count("Started"), count("Terminated"), count("Restarting"), count("Not Restarting")),
        (3, 3, 2, 1),
        "{state}"
    );
    let tries = agent.ctl(&["alloc", "fs", allocations[0]["ID"].as_str().unwrap(), "alloc/tries"]).await.expect_ok();
    assert_eq!(tries.lines().count(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn start_failure_names_the_missing_user_or_binary() {
    let agent = Agent::dev().await;
    let user_job = jobs::batch_hcl("user", 1, "exit 0").replace("driver =", "user = \"nobody-such\"\n      driver =");
    let binary_job = jobs::batch_hcl("binary", 1, "exit 0").replace("/bin/sh", "/no/such/program");
    for (job, text, missing) in [("user", user_job, "nobody-such"), ("binary", binary_job, "/no/such/program")] {
        let file = format!("{job}.nomad.hcl");
        agent.write_file(&file, &text);
        agent.ctl(&["job", "run", "-detach", &file]).await.expect_ok();
        let allocations = until_failed(&agent, job).await;
        let events = allocations[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
        let failure =
            events.iter().find(|event| event["Type"] == "Driver Failure").unwrap_or_else(|| panic!("{events:?}"));
        let message = failure["DisplayMessage"].as_str().unwrap();
        assert!(message.contains(missing), "{message}");
        let status = agent.ctl(&["alloc", "status", allocations[0]["ID"].as_str().unwrap()]).await.expect_ok();
        assert!(status.contains("Driver Failure") && status.contains(missing), "{status}");
    }
}

async fn until_failed(agent: &Agent, job: &str) -> Vec<Value> {
    agent
        .wait_for_allocations(job, "the allocation has failed", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "failed")
        })
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_waits_for_a_graceful_exit_and_kills_after_the_timeout() {
    let agent = Agent::dev().await;
    let graceful = "trap 'echo in order; exit 0' INT\necho up\nwhile :; do sleep 0.02; done";
    let stubborn = "trap '' INT\necho up\nwhile :; do sleep 0.02; done";
    let graceful = jobs::with_long_kill_timeout(&jobs::service_hcl("orderly", 1, "", graceful));
    let stubborn = jobs::service_hcl("stubborn", 1, "", stubborn);
    for (job, text, code, signal) in [("orderly", graceful, 0, 0), ("stubborn", stubborn, 137, 9)] {
        let file = format!("{job}.nomad.hcl");
        agent.write_file(&file, &text);
        agent.ctl(&["job", "run", &file]).await.expect_ok();
        let id = agent.allocations(job).await[0]["ID"].as_str().unwrap().to_owned();
        wait_until("the task has set its trap", || async {
            let logs = agent.ctl(&["alloc", "logs", &id]).await;
            if logs.stdout.contains("up") { Ok(()) } else { Err(logs) }
        })
        .await;
        agent.ctl(&["job", "stop", "-detach", job]).await.expect_ok();
        let allocations = agent
            .wait_for_allocations(job, "the allocation is complete", |allocations| {
                allocations.iter().all(|allocation| allocation["ClientStatus"] == "complete")
            })
            .await;
        let events = allocations[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
        let terminated =
            events.iter().find(|event| event["Type"] == "Terminated").unwrap_or_else(|| panic!("{events:?}"));
        assert_eq!(
            (&terminated["ExitCode"], &terminated["Signal"]),
            (&code.into(), &signal.into()),
            "{job}: {terminated}"
        );
    }
}
