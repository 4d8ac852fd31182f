//! An unprivileged agent: as a systemd user service with its tasks as user units, and without systemd in a delegated
//! cgroup.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge. `/lab/own` is a host's directory that the test
//! can access too.

use nomadd_api::Request;
use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

use super::units::{job, last_event, register, wait_for_alloc_status};

const AGENT_CONFIG: &str = "data_dir = \"/home/alice/nomadd\"\nserver {\n  enabled = true\n}\nclient {\n  enabled = true\n}\n\
    plugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\n";

/// Runs a shell command as the unprivileged user.
async fn as_user(host: &SystemdHost, line: &str) -> String {
    let shell = ["runuser", "-u", "alice", "--", "sh", "-c"];
    let line = format!("cd; export XDG_RUNTIME_DIR=/run/user/$(id -u); {line}");
    host.run(&[&shell[..], &[&*line]].concat()).await.expect_ok()
}

async fn wait_until_node_ready(host: &SystemdHost) -> Value {
    wait_until("the node is ready", || async {
        let nodes = host.get("/v1/nodes").await?;
        if nodes[0]["Status"] != "ready" {
            return Err(format!("{nodes}; {}", host.run(&["journalctl", "-n50", "--no-pager"]).await.stdout));
        }
        host.get(&format!("/v1/node/{}", nodes[0]["ID"].as_str().unwrap())).await
    })
    .await
}

/// Asserts that a job which needs root's drivers or another user does not run, and that the reason is reported.
async fn assert_root_only_jobs_are_rejected(host: &SystemdHost) {
    let mut isolated = job("isolated", "batch", &[("t", "true")]);
    isolated["Job"]["TaskGroups"][0]["Tasks"][0]["Driver"] = json!("exec");
    register(host, &isolated).await;
    wait_until("`job why` names the missing driver", || async {
        let explanation = host.run(&["nomadctl", "job", "why", "isolated"]).await;
        if explanation.stdout.contains("exec") { Ok(()) } else { Err(explanation) }
    })
    .await;
    let mut root = job("root", "batch", &[("t", "true")]);
    root["Job"]["TaskGroups"][0]["Tasks"][0]["User"] = json!("root");
    register(host, &root).await;
    let failed = wait_for_alloc_status(host, "root", "failed").await;
    let text = last_event(&failed, "t", "Driver Failure")["DisplayMessage"].to_string();
    assert!(text.contains("cannot run as user") && text.contains("the agent is not root"), "{text}");
}

#[test]
fn unprivileged_agent_runs_tasks_as_user_units() {
    with_lab(user_service);
}

async fn user_service(lab: Lab) {
    let host = SystemdHost::boot(&lab, "host").await;
    host.sh("useradd -m alice && loginctl enable-linger alice").await;
    wait_until("the user's systemd runs", || async {
        let state = host.run(&["systemctl", "is-active", "user@$(id -u alice)"]).await;
        let sockets = host.sh("ls /run/user/$(id -u alice)/systemd /run/user/$(id -u alice)/bus 2>&1; true").await;
        if sockets.contains("private") && sockets.contains("/bus\n") { Ok(()) } else { Err((state, sockets)) }
    })
    .await;
    let unit = include_str!("../../../systemd/nomadd-user.service").replace("/usr/bin/nomadd", "/lab/bin/nomadd");
    std::fs::write(host.path("nomadd.service"), unit).unwrap();
    std::fs::write(host.path("agent.hcl"), AGENT_CONFIG).unwrap();
    as_user(&host, "mkdir -p .config/systemd/user .config/nomadd; cp /lab/own/nomadd.service .config/systemd/user/")
        .await;
    as_user(
        &host,
        "cp /lab/own/agent.hcl .config/nomadd/; systemctl --user daemon-reload; systemctl --user start nomadd",
    )
    .await;
    let node = wait_until_node_ready(&host).await;
    assert_eq!(node["Attributes"]["nomadd.user"], "alice", "{node}");
    assert_eq!(node["Drivers"]["exec"]["HealthDescription"], "Driver must run as root");

    let script = "trap 'exit 3' USR1; echo I am $(id -un); while :; do sleep 0.1; done";
    register(&host, &job("mine", "service", &[("t", script)])).await;
    let allocation = wait_for_alloc_status(&host, "mine", "running").await;
    let id = allocation["ID"].as_str().unwrap();
    let list_units = "systemctl --user list-units --plain --no-legend '*.*.*.*.*.service'";
    let units = as_user(&host, list_units).await;
    assert!(units.starts_with("mine.g.t.") && units.lines().count() == 1, "{units}");
    wait_until("the task prints its user", || async {
        let output = host.run(&["nomadctl", "alloc", "logs", id]).await;
        if output.stdout == "I am alice\n" { Ok(()) } else { Err(output) }
    })
    .await;

    // Its tasks survive a restart and a crash of the agent.
    as_user(&host, "systemctl --user restart nomadd").await;
    wait_until_node_ready(&host).await;
    as_user(&host, "systemctl --user kill -s KILL --kill-whom=main nomadd").await;
    wait_for_alloc_status(&host, "mine", "running").await;
    let signal =
        Request::put(format!("/v1/client/allocation/{id}/signal")).json(&json!({ "Signal": "SIGUSR1" })).unwrap();
    wait_until("the signal request succeeds", || async { host.call::<Value>(signal.clone()).await }).await;
    let failed = wait_for_alloc_status(&host, "mine", "failed").await;
    assert_eq!(last_event(&failed, "t", "Terminated")["Details"]["exit_code"], "3");
    wait_until("the task's unit is removed", || async {
        let units = as_user(&host, list_units).await;
        if units.is_empty() { Ok(()) } else { Err(units) }
    })
    .await;

    assert_root_only_jobs_are_rejected(&host).await;
    let doctor = host.run(&["runuser", "-u", "alice", "--", "nomadctl", "doctor"]).await;
    assert!(doctor.stdout.contains("not root: an agent of this user runs raw_exec tasks as this user"), "{doctor:?}");
}

#[test]
fn without_a_service_manager_the_delegated_cgroup_is_used() {
    with_lab(delegated_cgroup);
}

async fn delegated_cgroup(lab: Lab) {
    let host = SystemdHost::boot(&lab, "host").await;
    host.sh("useradd -m alice").await;
    std::fs::write(host.path("agent.hcl"), AGENT_CONFIG).unwrap();
    let start_command = "systemd-run --unit alices --uid alice -p Delegate=yes -p KillMode=process \
        /lab/bin/nomadd agent -config /lab/own/agent.hcl";
    host.sh(start_command).await;
    let node = wait_until_node_ready(&host).await;
    assert_eq!(node["Attributes"]["nomadd.user"], "alice", "{node}");
    register(&host, &job("mine", "service", &[("t", "sleep 1000 & exec sleep 1000")])).await;
    wait_for_alloc_status(&host, "mine", "running").await;
    let find_cgroup = "find /sys/fs/cgroup -path '*/alices.service/nomad.slice/*.t' -type d";
    wait_until("the task's processes are in their own cgroup", || async {
        let pids = host.sh(&format!("cat $({find_cgroup})/cgroup.procs")).await;
        if pids.lines().count() == 2 { Ok(()) } else { Err(pids) }
    })
    .await;
    let _: Value = host.call(Request::delete("/v1/job/mine")).await.unwrap();
    wait_until("both processes have exited and the cgroup is removed", || async {
        let remaining = host.sh(&format!("{find_cgroup}; pgrep -u alice sleep; true")).await;
        if remaining.is_empty() { Ok(()) } else { Err(remaining) }
    })
    .await;

    // A process that became root, as through sudo, is killed with the cgroup. Without a delegated cgroup the agent
    // cannot kill it.
    leak_root_process(&host).await;
    let remaining = host.sh("pgrep -u root -x sleep; true").await;
    assert!(remaining.is_empty(), "{remaining}");
    assert_root_only_jobs_are_rejected(&host).await;
}

/// Runs a task that exits while one of its processes, now root, keeps running. Returns the task's final event.
async fn leak_root_process(host: &SystemdHost) -> Value {
    host.sh("cp /usr/bin/setpriv /usr/bin/become && chmod 4755 /usr/bin/become").await;
    let script =
        "become --reuid 0 --clear-groups sleep 1000 & until pgrep -u root -x sleep; do sleep 0.1; done; exit 3";
    register(host, &job("left", "batch", &[("t", script)])).await;
    let terminated = last_event(&wait_for_alloc_status(host, "left", "failed").await, "t", "Terminated").clone();
    assert_eq!(terminated["Details"]["exit_code"], "3");
    terminated
}

#[test]
fn without_a_cgroup_unkillable_processes_are_reported() {
    with_lab(|lab| async move {
        let host = SystemdHost::boot(&lab, "host").await;
        host.sh("useradd -m alice").await;
        std::fs::write(host.path("agent.hcl"), AGENT_CONFIG).unwrap();
        host.sh("systemd-run --unit alices --uid alice /lab/bin/nomadd agent -config /lab/own/agent.hcl").await;
        wait_until_node_ready(&host).await;
        let reported = leak_root_process(&host).await["DisplayMessage"].to_string();
        assert!(reported.contains("processes of another user, which the agent is not permitted to kill"), "{reported}");
    });
}
