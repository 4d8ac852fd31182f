//! The command line on tasks that are not running, and on values with control characters.

use nomadd_tests::Agent;

use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn commands_on_a_pending_task_explain_its_state_and_logs_wait_for_it() {
    let agent = Agent::dev().await;
    agent.wait_until_node_ready().await;
    let init_exit_file = agent.path().join("gate");
    let init = jobs::task_hcl("init", &format!("until [ -e {} ]; do sleep 0.1; done", init_exit_file.display()))
        .replace("      driver =", "      lifecycle {\n        hook = \"prestart\"\n      }\n      driver =");
    agent.write_file("j.nomad.hcl", &jobs::job_hcl("j", "batch", 1, &init, "echo hello"));
    agent.ctl(&["job", "run", "-detach", "j.nomad.hcl"]).await.expect_ok();
    let mut logs = agent.spawn_ctl("logs", &["alloc", "logs", "-f", "-job", "-task", "t", "j"]);
    let is_waiting = |stubs: &[serde_json::Value]| {
        stubs.iter().any(|allocation| allocation["TaskStates"]["init"]["State"] == "running")
    };
    let allocations = agent.wait_for_allocations("j", "init runs", is_waiting).await;
    let id = allocations[0]["ID"].as_str().unwrap();

    for command in [&["alloc", "exec", "-task", "t", id, "true"][..], &["alloc", "logs", id, "t"]] {
        let error = agent.ctl(command).await.expect_code(1).stderr;
        assert!(error.contains("Task \"t\" is pending") && error.contains("running now: \"init\""), "{error}");
    }
    for command in
        [&["job", "logs", "-f", "-task", "tt", "j"][..], &["job", "restart", "-task", "t", "-task", "tt", "j"]]
    {
        let error = agent.ctl(command).await.expect_code(1).stderr;
        assert!(error.contains("has no task \"tt\"") && error.contains("init, t"), "{error}");
    }

    std::fs::write(init_exit_file, "").unwrap();
    logs.wait_for_output("hello").await;
    assert!(logs.wait_for_exit().await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_job_flag_selects_an_allocation_that_has_the_task() {
    let agent = Agent::dev().await;
    agent.wait_until_node_ready().await;
    let group = |name: &str| {
        format!(
            "group \"{name}\" {{\nephemeral_disk {{\nsize = 10\n}}\n{}}}\n",
            jobs::task_hcl(name, &format!("echo {name}"))
        )
    };
    agent.write_file("j.nomad.hcl", &format!("job \"j\" {{\ntype = \"batch\"\n{}{}}}\n", group("api"), group("shell")));
    agent.ctl(&["job", "run", "-wait", "j.nomad.hcl"]).await.expect_ok();
    for task in ["api", "shell"] {
        assert_eq!(agent.ctl(&["alloc", "logs", "-job", "-task", task, "j"]).await.expect_ok().trim(), task);
    }
    let error = agent.ctl(&["alloc", "exec", "-job", "-task", "api", "j", "true"]).await.expect_code(1).stderr;
    assert!(error.contains("Task \"api\" is dead"), "{error}");

    let error = agent.ctl(&["job", "inspect", "-t", "{{.Nope}}", "j"]).await.expect_code(1).stderr;
    assert!(error.contains("can't evaluate field Nope"), "{error}");
    let config = agent.ctl(&["operator", "scheduler", "get-config", "-json"]).await.expect_ok();
    assert!(config.contains("\"LastIndex\"") && config.contains("\"RequestTime\""), "{config}");
}

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_in_values_do_not_reach_the_terminal() {
    let agent = Agent::dev().await;
    agent.ctl(&["namespace", "apply", "-description", "a\u{1b}[31m\nforged", "red"]).await.expect_ok();
    let list = agent.ctl(&["namespace", "list"]).await.expect_ok();
    assert!(list.contains("a\\x1b[31m\\nforged"), "{list}");

    let meta = "meta = {\n  \"k\\u001b[31m\" = \"v\\u009b\\u202e\"\n}\n";
    agent.write_file("j.nomad.hcl", &jobs::job_hcl("j", "batch", 1, meta, "true"));
    let plan = agent.ctl(&["job", "plan", "-verbose", "j.nomad.hcl"]).await;
    assert!(plan.stdout.contains("k\\x1b[31m"), "{plan:?}");
    assert!(!format!("{}{}", plan.stdout, plan.stderr).contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{plan:?}");
}
