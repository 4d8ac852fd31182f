//! An upgrade from the real binaries of the previous release, whose executor (the per-task monitor process) created
//! containers itself.

use std::path::PathBuf;
use std::process::Command;

use nomadd_tests::agent::{PERSISTENT_STATE_CONFIG, binary_path};
use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, process, wait_until};

use super::containers::{run_job, skip_without_docker, task_events, to_docker_job, until_allocation_status};
use super::jobs;

/// Prints lines with an ID that is unique to this run of the task, and a sequence number.
const COUNTER_SCRIPT: &str = "run=$(cat /proc/sys/kernel/random/uuid); echo $run > $NOMAD_TASK_DIR/run; n=0\n\
    trap 'exit 0' TERM INT; while :; do echo $run $n; n=$((n+1)); sleep 0.05 || exit; done";

/// Kills the allocations' processes that a failed test leaves behind. The harness cannot: it finds tasks by a host path
/// that a container does not have.
struct TaskGuard(Vec<String>);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        for pid in self.0.iter().flat_map(|id| process::pids_with_environment(&format!("NOMAD_ALLOC_ID={id}"))) {
            drop(Command::new("kill").args(["-KILL", &pid.to_string()]).status());
        }
    }
}

async fn until_log_lines(agent: &Agent, id: &str, at_least: usize) -> Vec<String> {
    wait_until("the task has logged", || async {
        let text = agent.ctl(&["alloc", "logs", id]).await.stdout;
        let lines: Vec<_> = text.lines().map(str::to_owned).collect();
        if lines.len() >= at_least { Ok(lines) } else { Err(text) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs the binaries of the previous release"]
async fn an_upgrade_from_the_previous_release_replaces_no_task() {
    let Some(previous) = std::env::var_os("NOMADD_PREVIOUS_RELEASE").map(PathBuf::from) else {
        return nomadd_testkit::skip("NOMADD_PREVIOUS_RELEASE is not set; see packaging/build-previous-release");
    };
    let mut agent = Agent::prepare(&[], PERSISTENT_STATE_CONFIG);
    // That release has no `discovery` block.
    agent.write_file("no-discovery.hcl", "");
    agent.program = previous.join("nomadd");
    agent.restart().await;
    agent.wait_until_node_ready().await;
    if skip_without_docker(&agent).await {
        return nomadd_testkit::skip("containers cannot run here");
    }
    let registry = Registry::start().await;
    let image = registry.push("upgrade:1", "", &[]);
    let service = |name: &str| jobs::service_hcl(name, 1, "", COUNTER_SCRIPT);
    let (mut tasks, mut guard) = (Vec::new(), TaskGuard(Vec::new()));
    for (name, job) in [
        ("plain", service("plain")),
        ("isolated", service("isolated").replace("\"raw_exec\"", "\"exec\"")),
        ("container", to_docker_job(&service("container"), &image, "")),
        ("init", to_docker_job(&service("init"), &image, "init = true")),
    ] {
        run_job(&agent, name, &job).await;
        let id = until_allocation_status(&agent, name, "running").await["ID"].as_str().unwrap().to_owned();
        guard.0.push(id.clone());
        let before = until_log_lines(&agent, &id, 1).await;
        tasks.push((name, id, before));
    }

    assert!(agent.interrupt().is_some(), "the old agent exits by itself: {}", agent.log());
    agent.write_file("no-discovery.hcl", "discovery {\n  dns_address = \"off\"\n  consul_api_address = \"off\"\n}\n");
    agent.program = binary_path("nomadd");
    agent.restart().await;
    agent.wait_until_node_ready().await;

    for (name, id, before) in &tasks {
        let (first_run, _) = before[0].split_once(' ').unwrap();
        let lines = until_log_lines(&agent, id, until_log_lines(&agent, id, before.len()).await.len() + 2).await;
        assert!(lines.iter().enumerate().all(|(n, line)| *line == format!("{first_run} {n}")), "{name}: {lines:?}");
        let exec_args = ["alloc", "exec", "-i=false", "-t=false", id, "/bin/sh", "-c", "cat $NOMAD_TASK_DIR/run"];
        assert_eq!(agent.ctl_with_retry(&exec_args).await.trim(), first_run, "{name}");
        let allocations = agent.allocations(name).await;
        assert_eq!((allocations.len(), &allocations[0]["ClientStatus"]), (1, &"running".into()), "{name}");
        assert_eq!(allocations[0]["TaskStates"]["t"]["Restarts"], 0, "{name}: {}", task_events(&allocations[0]));

        // The new release starts the next run, in the directories and under the cgroup names of the old one.
        agent.ctl_with_retry(&["alloc", "restart", id]).await;
        wait_until("the task runs again", || async {
            let last = until_log_lines(&agent, id, 1).await.pop().unwrap();
            if last.starts_with(first_run) { Err(last) } else { Ok(()) }
        })
        .await;
        agent.ctl_with_retry(&["job", "stop", "-detach", name]).await;
        until_allocation_status(&agent, name, "complete").await;
    }
}
