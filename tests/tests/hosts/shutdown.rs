//! Host shutdown with running tasks: systemd stops the agent, which stops its tasks in lifecycle order with their own
//! timeouts. An agent restart affects no task. Stopping the agent affects tasks only on a node that drains on shutdown.
//!
//! The client's `supervisor` setting runs tasks as systemd units ("systemd") or without systemd ("direct"). Runs in a
//! lab: test hosts in Linux namespaces on a private bridge. `/lab/own` is a host's directory that survives reboots and
//! that the test can access too.

use nomadd_api::Request;
use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

use super::units;

/// Each task records its start and exit in one file. The leader task takes longer to stop than the agent's unit allows,
/// and waits until the test has inspected the node.
const TASKS: &[(&str, &str, &str)] = &[
    (
        "server",
        "",
        "trap 'sleep 12; until [ -e /lab/own/seen ]; do sleep 0.1; done; say ended; exit 0' TERM; say up; \
         while :; do sleep 0.1; done",
    ),
    ("helper", "", "trap 'say ended; exit 1' TERM; say up; while :; do sleep 0.1; done"),
    ("cleanup", "poststop", "say ran; test -e $NOMAD_ALLOC_DIR/data/kept && say found the data"),
];

fn job() -> Value {
    let task = |(name, hook, script): &(&str, &str, &str)| {
        let script = format!("say() {{ echo $NOMAD_TASK_NAME $* >>/lab/own/said; }}; {script}");
        let lifecycle = if hook.is_empty() { Value::Null } else { json!({ "Hook": hook }) };
        json!({
            "Name": name, "Driver": "raw_exec", "KillSignal": "SIGTERM", "KillTimeout": 300_000_000_000_u64,
            "Leader": *name == "server", "Lifecycle": lifecycle,
            "Config": { "command": "/bin/sh", "args": ["-c", script] },
            "Resources": { "CPU": 50, "MemoryMB": 32 },
            "LogConfig": { "MaxFiles": 1, "MaxFileSizeMB": 1 },
        })
    };
    json!({ "Job": {
        "ID": "web", "Name": "web", "Type": "service", "Datacenters": ["*"],
        "TaskGroups": [{
            "Name": "g", "Count": 1, "EphemeralDisk": { "SizeMB": 10 },
            "Tasks": TASKS.iter().map(task).collect::<Vec<_>>(),
        }],
    } })
}

fn recorded_lines(host: &SystemdHost) -> Vec<String> {
    let text = std::fs::read_to_string(host.path("said")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Waits until tasks have recorded `count` lines, and returns all lines.
async fn wait_until_recorded(host: &SystemdHost, count: usize) -> Vec<String> {
    wait_until("the tasks have recorded their lines", || async {
        let lines = recorded_lines(host);
        if lines.len() >= count { Ok(lines) } else { Err(lines) }
    })
    .await
}

/// Waits until the job's only allocation is running, and returns its ID.
async fn wait_until_running(host: &SystemdHost) -> String {
    wait_until("the job runs", || async {
        let stubs = host.get("/v1/job/web/allocations").await?;
        let running = |stub: &&Value| {
            let is_task_running = |task: &str| stub["TaskStates"][task]["State"] == "running";
            stub["ClientStatus"] == "running" && is_task_running("server") && is_task_running("helper")
        };
        let found = stubs.as_array().filter(|stubs| stubs.len() == 1).and_then(|stubs| stubs.iter().find(running));
        match found {
            Some(stub) => Ok(stub["ID"].as_str().unwrap().to_owned()),
            None => Err(format!("{stubs}; {}", host.agent_log().await)),
        }
    })
    .await
}

async fn host_shutdown(lab: Lab, supervisor: &str, systemctl_command: &str) {
    let agent_config = format!(
        "server {{\n  enabled = true\n}}\n\
         client {{\n  enabled = true\n  supervisor = \"{supervisor}\"\n  max_kill_timeout = \"5m\"\n}}\n\
         plugin \"raw_exec\" {{\n  config {{\n    enabled = true\n  }}\n}}\n"
    );
    let host = SystemdHost::boot(&lab, "host").await;
    let directory = "/run/systemd/system/nomadd.service.d";
    let short_timeout = format!(
        "mkdir -p {directory} && printf '[Service]\\nTimeoutStopSec=10\\nStandardOutput=append:/lab/own/agent.log\\nStandardError=append:/lab/own/agent.log\\n' >{directory}/hurry.conf"
    );
    host.sh(&short_timeout).await;
    host.start_agent(&agent_config).await;
    wait_until("the job is registered", || async {
        host.call::<Value>(Request::put("/v1/jobs").json(&job()).unwrap()).await.map(drop)
    })
    .await;
    let id = wait_until_running(&host).await;
    wait_until_recorded(&host, 2).await;
    host.sh(&format!("touch /lab/own/data/alloc/{id}/alloc/data/kept || find /lab/own/data >&2")).await;

    host.sh("systemctl restart nomadd").await;
    assert_eq!(wait_until_running(&host).await, id);
    let mut started = recorded_lines(&host);
    started.sort();
    assert_eq!(started, ["helper up", "server up"], "an agent restart does not affect its tasks");

    host.sh(&format!("systemctl {systemctl_command}")).await;
    wait_until("the node accepts no placements while its tasks stop", || async {
        let nodes = host.get("/v1/nodes").await?;
        if nodes[0]["Status"] == "initializing" { Ok(()) } else { Err(nodes.to_string()) }
    })
    .await;
    std::fs::write(host.path("seen"), "").unwrap();
    let host = host.reboot().await;
    let expected = ["server ended", "helper ended", "cleanup ran", "cleanup found the data"];
    assert_eq!(recorded_lines(&host)[2..], expected, "{}", host.sh("tail -n50 /lab/own/agent.log").await);

    host.start_agent(&agent_config).await;
    assert_eq!(wait_until_running(&host).await, id, "the same allocation runs again");
    host.sh(&format!("test -e /lab/own/data/alloc/{id}/alloc/data/kept")).await;
    let lines = wait_until_recorded(&host, 8).await;
    assert!(lines.len() == 8 && lines[6..].iter().all(|line| line.ends_with(" up")), "both have restarted: {lines:?}");
}

#[test]
fn poweroff_stops_units_in_order_and_next_boot_resumes_them() {
    with_lab(|lab| host_shutdown(lab, "systemd", "poweroff"));
}

#[test]
fn a_reboot_stops_direct_tasks_in_order_and_resumes_them() {
    with_lab(|lab| host_shutdown(lab, "direct", "reboot"));
}

#[test]
fn drain_on_shutdown_drains_on_service_stop_but_not_on_restart() {
    with_lab(drain_on_shutdown);
}

async fn drain_on_shutdown(lab: Lab) {
    let first = units::boot_with_agent(&lab, units::AGENT_CONFIG).await;
    let second = SystemdHost::boot(&lab, "second").await;
    let client_block = format!(
        "client {{\n  servers = [\"{}:4647\"]\n  drain_on_shutdown {{\n    deadline = \"5m\"\n  }}\n",
        first.address()
    );
    let client_only = units::AGENT_CONFIG.replace("server {\n  enabled = true\n}\n", "leave_on_interrupt = true\n");
    second.start_agent(&client_only.replace("client {\n", &client_block)).await;
    let node = wait_until("the second node is ready", || async {
        let nodes = first.get("/v1/nodes").await?;
        let ready = nodes
            .as_array()
            .into_iter()
            .flatten()
            .find(|node| node["Status"] == "ready" && node["Address"] == second.address());
        ready.map(|node| node["ID"].clone()).ok_or(nodes.to_string())
    })
    .await;
    let script = "trap 'echo ended >>/lab/own/said; exit 0' INT; echo up >>/lab/own/said; while :; do sleep 0.1; done";
    let mut body = units::job("web", "service", &[("t", script)]);
    body["Job"]["TaskGroups"][0]["Tasks"][0]["KillTimeout"] = json!(30_000_000_000_u64);
    // Prefer that node while it is available.
    body["Job"]["Affinities"] =
        json!([{ "LTarget": "${node.unique.id}", "RTarget": node, "Operand": "=", "Weight": 100 }]);
    let no_delay = json!({ "HealthCheck": "task_states", "MinHealthyTime": 0, "HealthyDeadline": 60_000_000_000_u64 });
    (body["Job"]["TaskGroups"][0]["Update"], body["Job"]["TaskGroups"][0]["Migrate"]) = (no_delay.clone(), no_delay);
    units::register(&first, &body).await;
    let wait_until_running_on = |on_second: bool| {
        let (first, node) = (&first, &node);
        wait_until("the job runs on the expected node", move || async move {
            let allocations = first.get("/v1/job/web/allocations").await?;
            let is_placed = |allocation: &Value| {
                allocation["ClientStatus"] == "running"
                    && allocation["DeploymentStatus"]["Healthy"] == true
                    && (allocation["NodeID"] == *node) == on_second
            };
            if allocations.as_array().into_iter().flatten().any(is_placed) {
                Ok(())
            } else {
                Err(allocations.to_string())
            }
        })
    };
    wait_until_running_on(true).await;
    wait_until_recorded(&second, 1).await;
    second.sh("systemctl restart nomadd").await;
    wait_until_running_on(true).await;
    assert_eq!(recorded_lines(&second), ["up"], "{}", second.agent_log().await);
    second.sh("systemctl stop nomadd").await;
    assert_eq!(recorded_lines(&second), ["up", "ended"], "{}", second.agent_log().await);
    wait_until_running_on(false).await;
}
