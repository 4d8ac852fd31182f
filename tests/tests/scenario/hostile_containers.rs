//! Hostile and broken containers and images: task events report what happened, the host is left clean, and the agent
//! keeps running. The image helper's tests cover hostile registries and layers in more depth.

use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, process, until};
use serde_json::Value;

use super::containers::{docker, events, run, skip, until_status};
use super::jobs;

/// Leftovers of an agent's containers on the host; "" when it is clean.
fn leftovers(agent: &Agent, allocation: &str) -> String {
    let processes = process::with_environment(allocation);
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    let mounts =
        mounts.lines().filter(|line| line.contains(&agent.path().display().to_string()) && line.contains("roots"));
    let hierarchies =
        std::fs::read_dir("/sys/fs/cgroup").unwrap().flatten().map(|entry| entry.path().join("nomad.slice"));
    let cgroups = hierarchies.flat_map(|slice| std::fs::read_dir(slice).into_iter().flatten().flatten());
    let cgroups = cgroups.filter(|entry| entry.file_name().to_string_lossy().starts_with(allocation));
    let mut left: Vec<String> = processes.iter().map(|pid| format!("process {pid}")).collect();
    left.extend(mounts.map(str::to_owned));
    left.extend(cgroups.map(|entry| entry.path().display().to_string()));
    left.join("\n")
}

async fn until_clean(agent: &Agent, allocation: &Value) {
    let id = allocation["ID"].as_str().unwrap();
    until("the allocation leaves nothing on the host", || async {
        let left = leftovers(agent, id);
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
    assert!(process::runs(agent.pid()) && !agent.log().contains("panicked"), "{}", agent.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_that_fork_without_end_take_too_much_memory_or_do_not_obey_end_with_all_they_started() {
    let agent = Agent::dev().await;
    if skip(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("rude:1", "", &[]);
    let bomb = "bomb() { bomb | bomb & }\nbomb\nwhile :; do sleep 0.1; done";
    let memory = "x=0123456789abcdef; while :; do x=$x$x; done";
    let ignores_term = "trap '' TERM; (trap '' TERM; while :; do sleep 0.1; done) & while :; do sleep 0.1; done";
    let text = |name: &str, script: &str, more: &str| {
        let job = docker(&jobs::job(name, "service", 1, jobs::ONCE, script), &image, more);
        job.replace("kill_timeout = \"2s\"", "kill_timeout = \"300ms\"")
    };
    run(&agent, "memory", &text("memory", memory, "")).await;
    let failed = until_status(&agent, "memory", "failed").await;
    assert!(events(&failed).contains("OOM Killed"), "{}", events(&failed));
    until_clean(&agent, &failed).await;
    for (name, script, more) in [
        ("limited", bomb, "pids_limit = 40"),
        ("bomb", bomb, ""),
        ("deaf", ignores_term, ""),
        ("deaf-init", ignores_term, "init = true"),
    ] {
        run(&agent, name, &text(name, script, more)).await;
        // A fork bomb may starve its own shell of processes, so the task can exit at any time.
        let started =
            |all: &[Value]| all.iter().any(|one| one["TaskStates"]["t"].is_object() && events(one).contains("Started"));
        agent.allocations_until(name, "the task has started", started).await;
        // Without a PID limit it runs out of memory first.
        if more.starts_with("pids_limit") {
            let is_reported =
                |all: &[Value]| all.iter().any(|one| events(one).contains("limit of processes and threads"));
            agent.allocations_until(name, "an event reports the PID limit", is_reported).await;
        }
        agent.ctl(&["job", "stop", "-detach", name]).await.ok();
        let is_dead = |all: &[Value]| all.iter().all(|one| one["TaskStates"]["t"]["State"] == "dead");
        let ended = agent.allocations_until(name, "the task is dead", is_dead).await.remove(0);
        assert!(
            events(&ended).contains("Terminated") && (script == bomb || events(&ended).contains("Killed")),
            "{name}: {}",
            events(&ended)
        );
        until_clean(&agent, &ended).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_digest_mismatch_is_reported_and_leaves_nothing() {
    let agent = Agent::dev().await;
    if skip(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let good = registry.push("good:1", "", &[]);
    let another = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
    let absent = format!("{}@{another}", good.strip_suffix(":1").unwrap());
    let cut = registry.push("cut:1", "echo cut > etc/motd", &[]);
    registry.corrupt_layer("cut", |layer| layer.truncate(layer.len() / 2));
    let changed = registry.push("changed:1", "echo changed > etc/motd", &[]);
    registry.corrupt_layer("changed", |layer| {
        let middle = layer.len() / 2;
        layer[middle] ^= 1;
    });
    for (name, image, expected) in [
        ("absent", absent.as_str(), "has no such image"),
        ("cut", &cut, "Failed to pull"),
        ("changed", &changed, "Failed to pull"),
    ] {
        run(&agent, name, &docker(&jobs::batch(name, 1, "true"), image, "")).await;
        let failed = until_status(&agent, name, "failed").await;
        let reported = events(&failed);
        println!("{reported}");
        assert!(reported.contains(expected), "{name}: {reported}");
        until_clean(&agent, &failed).await;
    }
    // The image store still works for other jobs.
    run(&agent, "good", &docker(&jobs::batch("good", 1, "true"), &good, "")).await;
    until_status(&agent, "good", "complete").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_jobs_with_the_same_port_one_is_blocked_with_the_reason() {
    let agent = Agent::dev().await;
    if skip(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("port:1", "", &[]);
    let port = nomadd_tests::agent::free_port();
    let network = format!("network {{\n port \"http\" {{\n static = {port}\n }}\n}}\n");
    for name in ["first", "second"] {
        let job = jobs::service(name, 1, &network, "while :; do sleep 0.1; done");
        run(&agent, name, &docker(&job, &image, "ports = [\"http\"]")).await;
        if name == "first" {
            until_status(&agent, name, "running").await;
        }
    }
    until("the second job's port collision is reported", || async {
        let why = agent.ctl(&["job", "why", "second"]).await;
        let status = agent.ctl(&["job", "status", "second"]).await;
        let reported = why.out.contains(&port.to_string()) && status.out.contains("reserved port collision");
        if reported { Ok(()) } else { Err((why, status)) }
    })
    .await;
    agent.ctl(&["job", "stop", "-detach", "first"]).await.ok();
    until_status(&agent, "second", "running").await;
}
