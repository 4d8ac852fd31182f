//! Hostile and broken containers and images: task events report what happened, the host is left clean, and the agent
//! keeps running. The tests of `nomadd-image`, which pulls images, cover hostile registries and layers in more depth.

use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, process, wait_until};
use serde_json::Value;

use super::containers::{run_job, skip_without_docker, task_events, to_docker_job, until_allocation_status};
use super::jobs;

/// Leftovers of an agent's containers on the host; "" when it is clean.
fn leftovers(agent: &Agent, alloc_id: &str) -> String {
    let processes = process::pids_with_environment(alloc_id);
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    let mounts =
        mounts.lines().filter(|line| line.contains(&agent.path().display().to_string()) && line.contains("roots"));
    let hierarchies =
        std::fs::read_dir("/sys/fs/cgroup").unwrap().flatten().map(|entry| entry.path().join("nomad.slice"));
    let cgroups = hierarchies.flat_map(|slice| std::fs::read_dir(slice).into_iter().flatten().flatten());
    let cgroups = cgroups.filter(|entry| entry.file_name().to_string_lossy().starts_with(alloc_id));
    let mut leaked: Vec<String> = processes.iter().map(|pid| format!("process {pid}")).collect();
    leaked.extend(mounts.map(str::to_owned));
    leaked.extend(cgroups.map(|entry| entry.path().display().to_string()));
    leaked.join("\n")
}

async fn until_clean(agent: &Agent, allocation: &Value) {
    let id = allocation["ID"].as_str().unwrap();
    wait_until("the allocation leaves nothing on the host", || async {
        let leaked = leftovers(agent, id);
        if leaked.is_empty() { Ok(()) } else { Err(leaked) }
    })
    .await;
    assert!(process::is_running(agent.pid()) && !agent.log().contains("panicked"), "{}", agent.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn fork_bombs_memory_hogs_and_tasks_ignoring_sigterm_are_killed_and_cleaned_up() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("hostile:1", "", &[]);
    let bomb = "bomb() { bomb | bomb & }\nbomb\nwhile :; do sleep 0.1; done";
    let memory_hog = "x=0123456789abcdef; while :; do x=$x$x; done";
    let ignores_term = "trap '' TERM; (trap '' TERM; while :; do sleep 0.1; done) & while :; do sleep 0.1; done";
    let build_job = |name: &str, script: &str, extra: &str| {
        let job = to_docker_job(&jobs::job_hcl(name, "service", 1, jobs::NO_RETRIES, script), &image, extra);
        job.replace("kill_timeout = \"2s\"", "kill_timeout = \"300ms\"")
    };
    run_job(&agent, "memory", &build_job("memory", memory_hog, "")).await;
    let failed = until_allocation_status(&agent, "memory", "failed").await;
    assert!(task_events(&failed).contains("OOM Killed"), "{}", task_events(&failed));
    until_clean(&agent, &failed).await;
    for (name, script, extra) in [
        ("limited", bomb, "pids_limit = 40"),
        ("bomb", bomb, ""),
        ("ignores-term", ignores_term, ""),
        ("ignores-term-init", ignores_term, "init = true"),
    ] {
        run_job(&agent, name, &build_job(name, script, extra)).await;
        // A fork bomb may starve its own shell of processes, so the task can exit at any time.
        let has_started = |allocations: &[Value]| {
            allocations.iter().any(|allocation| {
                allocation["TaskStates"]["t"].is_object() && task_events(allocation).contains("Started")
            })
        };
        agent.wait_for_allocations(name, "the task has started", has_started).await;
        // Without a PID limit it runs out of memory first.
        if extra.starts_with("pids_limit") {
            let is_reported = |allocations: &[Value]| {
                allocations.iter().any(|allocation| task_events(allocation).contains("limit of processes and threads"))
            };
            agent.wait_for_allocations(name, "an event reports the PID limit", is_reported).await;
        }
        agent.ctl(&["job", "stop", "-detach", name]).await.expect_ok();
        let is_dead = |allocations: &[Value]| {
            allocations.iter().all(|allocation| allocation["TaskStates"]["t"]["State"] == "dead")
        };
        let stopped = agent.wait_for_allocations(name, "the task is dead", is_dead).await.remove(0);
        assert!(
            task_events(&stopped).contains("Terminated")
                && (script == bomb || task_events(&stopped).contains("Killed")),
            "{name}: {}",
            task_events(&stopped)
        );
        until_clean(&agent, &stopped).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_digest_mismatch_is_reported_and_leaves_nothing() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let good = registry.push("good:1", "", &[]);
    let other_digest = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
    let absent = format!("{}@{other_digest}", good.strip_suffix(":1").unwrap());
    let truncated = registry.push("cut:1", "echo cut > etc/motd", &[]);
    registry.corrupt_layer("cut", |layer| layer.truncate(layer.len() / 2));
    let changed = registry.push("changed:1", "echo changed > etc/motd", &[]);
    registry.corrupt_layer("changed", |layer| {
        let middle = layer.len() / 2;
        layer[middle] ^= 1;
    });
    for (name, image, expected) in [
        ("absent", absent.as_str(), "has no such image"),
        ("cut", &truncated, "Failed to pull"),
        ("changed", &changed, "Failed to pull"),
    ] {
        run_job(&agent, name, &to_docker_job(&jobs::batch_hcl(name, 1, "true"), image, "")).await;
        let failed = until_allocation_status(&agent, name, "failed").await;
        let reported = task_events(&failed);
        println!("{reported}");
        assert!(reported.contains(expected), "{name}: {reported}");
        until_clean(&agent, &failed).await;
    }
    // The image store still works for other jobs.
    run_job(&agent, "good", &to_docker_job(&jobs::batch_hcl("good", 1, "true"), &good, "")).await;
    until_allocation_status(&agent, "good", "complete").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_job_with_the_same_static_port_is_blocked_with_the_reason() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("port:1", "", &[]);
    let port = nomadd_tests::agent::free_port();
    let network = format!("network {{\n port \"http\" {{\n static = {port}\n }}\n}}\n");
    for name in ["first", "second"] {
        let job = jobs::service_hcl(name, 1, &network, "while :; do sleep 0.1; done");
        run_job(&agent, name, &to_docker_job(&job, &image, "ports = [\"http\"]")).await;
        if name == "first" {
            until_allocation_status(&agent, name, "running").await;
        }
    }
    wait_until("the second job's port collision is reported", || async {
        let explanation = agent.ctl(&["job", "why", "second"]).await;
        let status = agent.ctl(&["job", "status", "second"]).await;
        let reported =
            explanation.stdout.contains(&port.to_string()) && status.stdout.contains("reserved port collision");
        if reported { Ok(()) } else { Err((explanation, status)) }
    })
    .await;
    agent.ctl(&["job", "stop", "-detach", "first"]).await.expect_ok();
    until_allocation_status(&agent, "second", "running").await;
}
