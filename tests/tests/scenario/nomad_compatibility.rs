//! Small behaviours that Nomad's users and tools rely on.

use std::fs::File;
use std::process::Stdio;

use nomadd_tests::agent::binary_path;
use nomadd_tests::{Agent, process, wait_until};

use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn allocation_fields_have_nomads_names() {
    let agent = Agent::dev().await;
    agent.write_file(
        "web.nomad.hcl",
        &jobs::job_hcl("web", "service", 1, "update {\n  min_healthy_time = \"1ms\"\n}\n", "exec sleep 600"),
    );
    let run = agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    assert!(run.contains("successful"), "{run}");
    let alloc = &agent.allocations("web").await[0];
    assert!(alloc["Metrics"]["AllocationTime"].as_i64().unwrap() > 0, "{alloc}");
    assert_eq!((&alloc["SigningKeyID"], &alloc["TaskStates"]["t"]["Paused"]), (&"".into(), &"".into()));
    let stub = &agent.get("/v1/jobs").await[0];
    assert!(stub.as_object().unwrap().contains_key("Multiregion"), "{stub}");
    let node = &agent.get("/v1/nodes").await[0];
    assert!(node.as_object().unwrap().contains_key("HostVolumes"), "{node}");

    // An ID prefix is enough for any kind of object.
    let id = alloc["ID"].as_str().unwrap();
    let status = agent.ctl(&["status", &id[..8]]).await.expect_ok();
    assert!(status.contains(id) && status.contains("Task \"t\" is \"running\""), "{status}");
    let unknown = agent.ctl(&["status", "zzzz"]).await.expect_code(1);
    assert!(unknown.stderr.contains("Unable to resolve ID: \"zzzz\""), "{unknown:?}");

    // Every response is available as raw JSON.
    for arguments in [&["alloc", "fs", id][..], &["version"], &["job", "plan", "web.nomad.hcl"]] {
        let output = agent.ctl(&[arguments, &["-o", "json"]].concat()).await.expect_ok();
        assert!(serde_json::from_str::<serde_json::Value>(&output).is_ok(), "{arguments:?}: {output}");
    }

    // Evaluations name the deployment, and the monitor follows it.
    let stop = agent.ctl(&["job", "stop", "web"]).await.expect_ok();
    assert!(stop.contains("Evaluation within deployment") && stop.contains("Monitoring deployment"), "{stop}");
    agent
        .wait_for_allocations("web", "the allocation is terminal", |allocations| {
            allocations.iter().all(|alloc| alloc["ClientStatus"] == "complete")
        })
        .await;
    let signal = agent.ctl(&["alloc", "signal", id]).await.expect_code(1);
    assert!(signal.stderr.contains("* Failed to signal task: t, err: Task not running"), "{signal:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restarts_in_quick_succession_are_coalesced() {
    let agent = Agent::dev().await;
    agent.write_file("web.nomad.hcl", &jobs::job_hcl("web", "service", 1, "", "exec sleep 600"));
    agent.ctl(&["job", "run", "-detach", "web.nomad.hcl"]).await.expect_ok();
    let allocations = agent
        .wait_for_allocations("web", "the task runs", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "running")
        })
        .await;
    let id = allocations[0]["ID"].as_str().unwrap();
    agent.ctl(&["alloc", "restart", id]).await.expect_ok();
    agent.ctl(&["alloc", "restart", id, "t"]).await.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_cover_the_node_jobs_and_tasks() {
    let agent = Agent::dev().await;
    agent.write_file("web.nomad.hcl", &jobs::job_hcl("web", "service", 1, "", "exec sleep 600"));
    agent.ctl(&["job", "run", "-detach", "web.nomad.hcl"]).await.expect_ok();
    agent
        .wait_for_allocations("web", "the task runs", |items| {
            items.iter().any(|item| item["ClientStatus"] == "running")
        })
        .await;
    let gauges = [
        ("nomad.nomad.job_summary.running", "task_group"),
        ("nomad.client.allocs.memory.rss", "alloc_id"),
        ("nomad.client.allocs.cpu.total_percent", "job"),
        ("nomad.client.allocated.cpu", "node_id"),
        ("nomad.client.allocations.running", "datacenter"),
        ("nomad.client.host.memory.total", "node_pool"),
        ("nomad.client.uptime", "host"),
    ];
    // A task's usage is omitted if its statistics are late.
    wait_until("all gauges are reported", || async {
        let metrics = agent.get("/v1/metrics").await;
        let is_present = |(name, label): &(&str, &str)| {
            let mut items = metrics["Gauges"].as_array().into_iter().flatten();
            items.any(|item| item["Name"] == *name && item["Labels"][label].is_string())
        };
        let missing: Vec<_> = gauges.into_iter().filter(|gauge| !is_present(gauge)).collect();
        if missing.is_empty() { Ok(()) } else { Err(missing) }
    })
    .await;
    let text = agent.ctl(&["operator", "metrics", "-format", "prometheus"]).await.expect_ok();
    assert!(text.contains("nomad_nomad_job_summary_running{job=\"web\""), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn common_nomad_configuration_syntax_is_accepted() {
    let text = "\"region\" = \"global\"\nclient { enabled = true, options { \"driver.raw_exec.enable\" = \"1\" } }\n\
                plugin \"raw_exec\" { config { enabled = true } }\nlimits { http_max_conns_per_client = 200 }\n";
    let agent = Agent::start(&["-dev"], text).await;
    let agent_self = agent.get("/v1/agent/self").await;
    assert_eq!(agent_self["config"]["Limits"]["HTTPMaxConnsPerClient"], 200);
    assert_eq!(agent_self["config"]["Client"]["Options"]["driver.raw_exec.enable"], "1");
    for key in ["ACL", "Autopilot", "Consuls", "Plugins", "Telemetry", "TLSConfig", "Version"] {
        assert!(!agent_self["config"][key].is_null(), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn external_plugins_are_logged_and_not_executed() {
    let directory = tempfile::tempdir().unwrap();
    let plugin = directory.path().join("nomad-driver-podman");
    std::fs::write(&plugin, "#!/bin/sh\ntouch \"$0.ran\"\n").unwrap();
    std::fs::set_permissions(&plugin, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let agent = Agent::start(&["-dev"], &format!("plugin_dir = \"{}\"\n", directory.path().display())).await;
    agent.wait_until_node_ready().await;
    assert!(agent.log().contains("nomad-driver-podman"), "{}", agent.log());
    assert!(!plugin.with_extension("ran").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_with_unwritable_stdout_serves_and_stops_its_tasks() {
    // Only its directory and ports are used; the process is started here.
    let agent = Agent::prepare(&["-dev"], "");
    let mut child = tokio::process::Command::new(binary_path("nomadd"))
        .args(["agent", "-dev", "-config"])
        .arg(agent.path().join("agent.hcl"))
        .stdin(Stdio::null())
        .stdout(File::options().write(true).open("/dev/full").unwrap())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    agent.wait_until_node_ready().await;
    agent.write_file("web.nomad.hcl", &jobs::job_hcl("web", "service", 1, "", "exec sleep 600"));
    agent.ctl(&["job", "run", "-detach", "web.nomad.hcl"]).await.expect_ok();
    let allocations = agent
        .wait_for_allocations("web", "the task runs", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "running")
        })
        .await;
    let id = allocations[0]["ID"].as_str().unwrap();
    assert!(!process::pids_with_environment(id).is_empty());
    let pid = child.id().unwrap().to_string();
    assert!(std::process::Command::new("kill").args(["-INT", &pid]).status().unwrap().success());
    assert_eq!(child.wait().await.unwrap().code(), Some(1), "the agent exits because of the signal, not a panic");
    assert!(process::pids_with_environment(id).is_empty(), "the agent stops its tasks");
}
