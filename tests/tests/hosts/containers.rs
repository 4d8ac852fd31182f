//! Containers on a systemd host: each is a unit with its limits, follows its config and image, outlives the agent, and
//! stops gracefully when systemd stops it.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_api::Request;
use nomadd_tests::image::Registry;
use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

const AGENT_CONFIG: &str = "server {\n  enabled = true\n}\nclient {\n  enabled = true\n  cpu_total_compute = 2000\n}\n";

/// A shell command that prints the tasks' standard output. `/lab/own` is the host's persistent directory.
const PRINT_LOGS: &str = "cat $(find /lab/own/data -path '*/alloc/logs/t.stdout.0') /dev/null";

fn job(id: &str, config: &Value) -> Value {
    json!({ "Job": { "ID": id, "Name": id, "Type": "batch", "Datacenters": ["*"], "TaskGroups": [{
        "Name": "g", "Count": 1, "EphemeralDisk": { "SizeMB": 10 },
        "RestartPolicy": { "Attempts": 0, "Mode": "fail", "Interval": 5_000_000_000_u64, "Delay": 500_000_000 },
        "ReschedulePolicy": { "Attempts": 0, "Unlimited": false },
        "Tasks": [{
            "Name": "t", "Driver": "docker", "KillTimeout": 30_000_000_000_u64,
            "Resources": { "CPU": 200, "MemoryMB": 32 },
            "LogConfig": { "MaxFiles": 1, "MaxFileSizeMB": 1 }, "Config": config,
        }],
    }]}})
}

async fn register(host: &SystemdHost, job: &Value) {
    wait_until("the job is registered", || async {
        host.call::<Value>(Request::put("/v1/jobs").json(job).unwrap()).await
    })
    .await;
}

#[test]
fn a_container_is_a_unit_with_its_limits_and_image_settings() {
    with_lab(container_unit);
}

async fn container_unit(lab: Lab) {
    let host = SystemdHost::boot(&lab, "host").await;
    let registry = Registry::start_in(host.netns_path()).await;
    let image = registry.push("unit:1", "", &["--config.stopsignal", "SIGUSR1"]);
    host.start_agent(AGENT_CONFIG).await;
    let script = "trap 'echo told by the image; exit 3' USR1; tty; while :; do sleep 0.1; done";
    let config = json!({
        "image": image, "command": "/bin/sh", "args": ["-c", script], "tty": true, "cpu_hard_limit": true,
    });
    register(&host, &job("web", &config)).await;
    wait_until("the container has a terminal", || async {
        let output = host.sh(PRINT_LOGS).await;
        if output.trim() == "/dev/console" { Ok(()) } else { Err((output, host.get("/v1/allocations").await)) }
    })
    .await;
    let unit = host.task_units().await.remove(0);
    let cores = std::thread::available_parallelism().unwrap().get();
    // 200 of 2000 MHz, times the number of cores, in µs per second.
    let quota = cores * 100_000;
    let quota_property = host.unit_property(&unit, "CPUQuotaPerSecUSec").await;
    assert_eq!(quota_property, format!("{}ms", quota / 1000), "{unit}");
    let path = host.unit_property(&unit, "ControlGroup").await;
    let read_quota =
        format!("cat /sys/fs/cgroup/cpu{path}/cpu.cfs_quota_us 2>/dev/null || cat /sys/fs/cgroup{path}/cpu.max");
    let limit = host.sh(&read_quota).await;
    assert_eq!(limit.split_whitespace().next().unwrap(), (quota / 10).to_string(), "{limit}");

    host.kill_and_restart_agent().await;
    assert_eq!(host.task_units().await, [&*unit]);
    host.sh(&format!("systemctl stop {unit}")).await;
    wait_until("the container's exit is reported", || async {
        let allocations = host.get("/v1/job/web/allocations").await?;
        let events = allocations[0]["TaskStates"]["t"]["Events"].to_string();
        if events.contains("Exit Code: 3") { Ok(()) } else { Err(events) }
    })
    .await;
    assert!(host.sh(PRINT_LOGS).await.contains("told by the image"));
    wait_until("the container is cleaned up", || async {
        let remaining = host.sh("ls /lab/own/data/images/roots; grep /images/roots/ /proc/mounts; true").await;
        if remaining.is_empty() && host.task_units().await.is_empty() { Ok(()) } else { Err(remaining) }
    })
    .await;
}

#[test]
fn docker_plugin_config_applies_to_containers() {
    with_lab(plugin_settings);
}

async fn plugin_settings(lab: Lab) {
    let host = SystemdHost::boot(&lab, "host").await;
    let registry = Registry::start_in(host.netns_path()).await;
    let image = registry.push("unit:1", "", &[]);
    let plugin = "plugin \"docker\" {\n  config {\n    allow_privileged = true\n    pids_limit = 77\n    oom_score_adj = 123\n    \
        extra_labels = [\"job_name\"]\n    allowed_modes {\n      pid = [\"private\"]\n    }\n  }\n}\n";
    host.start_agent(&format!("{AGENT_CONFIG}{plugin}")).await;
    let script = "cat /proc/self/oom_score_adj; mkdir /m; mount -t tmpfs none /m && echo mounted; exec sleep 1000";
    let config = json!({ "image": image, "command": "/bin/sh", "args": ["-c", script], "privileged": true,
        "network_mode": "host" });
    register(&host, &job("free", &config)).await;
    wait_until("the privileged container has mounted a tmpfs", || async {
        let output = host.sh(PRINT_LOGS).await;
        if output == "123\nmounted\n" { Ok(()) } else { Err((output, host.get("/v1/allocations").await)) }
    })
    .await;
    let unit = host.task_units().await.remove(0);
    assert_eq!(host.unit_property(&unit, "TasksMax").await, "78", "the limit plus one for the task's monitor process");
    let labels = host.sh("cat /lab/own/data/images/roots/*/labels.json").await;
    assert!(labels.contains("\"com.hashicorp.nomad.job_name\":\"free\""), "{labels}");

    let config = json!({ "image": image, "command": "/bin/true", "pid_mode": "host" });
    register(&host, &job("looks", &config)).await;
    wait_until("the host PID mode is rejected", || async {
        let allocations = host.get("/v1/job/looks/allocations").await?;
        if allocations.to_string().contains("which the agent's allowed_modes does not allow") {
            Ok(())
        } else {
            Err(allocations.to_string())
        }
    })
    .await;
}
