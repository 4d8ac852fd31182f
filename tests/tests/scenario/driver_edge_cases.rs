//! Task drivers: mount points in an exec task's root, the task user's variables, and the message for a rejected
//! `ulimit`.

use std::path::Path;

use nomadd_tests::Agent;
use serde_json::Value;

use super::{exec_driver, jobs};

const SLEEP: &str = "exec sleep 1000";

/// Runs a job and returns its first allocation once that has the given status.
async fn run_until_status(agent: &Agent, name: &str, job: &str, status: &'static str) -> Value {
    let file = format!("{name}.nomad.hcl");
    agent.write_file(&file, job);
    agent.ctl(&["job", "run", "-detach", &file]).await.expect_ok();
    let has_status = |allocations: &[Value]| allocations.first().is_some_and(|first| first["ClientStatus"] == status);
    agent.wait_for_allocations(name, status, has_status).await[0].clone()
}

async fn exec_shell(agent: &Agent, allocation: &Value, script: &str) -> String {
    let id = allocation["ID"].as_str().unwrap();
    agent.ctl(&["alloc", "exec", "-i=false", "-t=false", id, "/bin/sh", "-c", script]).await.expect_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn mount_points_below_host_directories_exist_only_in_the_task() {
    let volume = tempfile::tempdir().unwrap();
    std::fs::write(volume.path().join("file"), "content\n").unwrap();
    // The task runs as root, so that only the read-only mounts keep it from writing.
    let options = "options = {\n    \"user.denylist\" = \"\"\n  }";
    let config =
        format!("client {{\n  {options}\n  host_volume \"conf\" {{\n    path = {:?}\n  }}\n}}\n", volume.path());
    let agent = Agent::start(&["-dev"], &config).await;
    agent.wait_until_node_ready().await;
    if exec_driver::skip_without_exec(&agent).await {
        return;
    }
    let targets = ["/etc/nomadd-test-a", "/etc/nomadd-test-b/deep", "/usr/share/nomadd-test"];
    let mounts = targets.map(|target| format!("volume_mount {{\n  volume = \"v\"\n  destination = \"{target}\"\n}}\n"));
    let job = jobs::service_hcl("mounts", 1, "volume \"v\" {\n  type = \"host\"\n  source = \"conf\"\n}\n", SLEEP);
    let job = exec_driver::to_exec_job(&job, "")
        .replace("config {", &format!("user = \"root\"\n{}config {{", mounts.concat()));
    let allocation = run_until_status(&agent, "mounts", &job, "running").await;

    let script = format!(
        "cat {}/file; id -un daemon; for f in /etc/new /etc/passwd; do [ -w $f ] || echo read-only; done; \
        touch /etc/new 2>/dev/null || echo read-only",
        targets.join("/file ")
    );
    assert_eq!(
        exec_shell(&agent, &allocation, &script).await,
        format!("{}daemon\n{}", "content\n".repeat(3), "read-only\n".repeat(3))
    );
    assert!(targets.iter().all(|target| !Path::new(target).exists()));
}

#[tokio::test(flavor = "multi_thread")]
async fn alloc_exec_has_the_login_variables_of_the_task_user() {
    let agent = Agent::dev().await;
    if exec_driver::skip_without_exec(&agent).await {
        return;
    }
    let job = |name| jobs::service_hcl(name, 1, "", SLEEP);
    let raw = job("raw").replace("driver =", "user = \"daemon\"\n      driver =");
    for (name, job, user) in
        [("raw", raw, "daemon"), ("isolated", exec_driver::to_exec_job(&job("isolated"), ""), "nobody")]
    {
        let allocation = run_until_status(&agent, name, &job, "running").await;
        let script = "echo $USER $LOGNAME; grep -c \"^$USER:.*:$HOME:\" /etc/passwd";
        assert_eq!(exec_shell(&agent, &allocation, script).await, format!("{user} {user}\n1\n"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_ulimit_is_named_with_its_value_and_the_remedy() {
    let agent = Agent::dev().await;
    // The kernel rejects an unlimited number of open files even for root.
    let job = jobs::batch_hcl("limit", 1, "exit 0").replace("config {\n", "config {\nulimit = { nofile = \"-1\" }\n");
    let allocation = run_until_status(&agent, "limit", &job, "failed").await;
    let events = allocation["TaskStates"]["t"]["Events"].as_array().unwrap();
    let messages: String = events.iter().filter_map(|event| event["DisplayMessage"].as_str()).collect();
    assert!(messages.contains("ulimit nofile = \"-1\": the kernel allows at most"), "{messages}");
    assert!(messages.contains("fs.nr_open") && !messages.contains("os error"), "{messages}");
}
