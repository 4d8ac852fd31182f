//! Task lifecycle with the real binaries: hanging poststop tasks, missing host volumes, the agent's log, the size of
//! client state.

use std::path::Path;

use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

const HANGING_POSTSTOP: &str = r#"job "j" {
  group "g" {
    task "main" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["600"]
      }
    }
    task "cleanup" {
      driver       = "raw_exec"
      kill_timeout = "1s"
      lifecycle {
        hook = "poststop"
      }
      config {
        command = "/bin/sleep"
        args    = ["600"]
      }
    }
  }
}
"#;

async fn run(agent: &Agent, job: &str) {
    let file = agent.write_file("job.nomad.hcl", job);
    agent.ctl(&["job", "run", "-detach", file.to_str().unwrap()]).await.expect_ok();
}

/// Stops the job, and returns the ID of its allocation once the poststop task runs.
async fn stop_with_hanging_poststop(agent: &Agent) -> String {
    let is_running = |allocations: &[Value], task: &str| {
        allocations.iter().any(|allocation| allocation["TaskStates"][task]["State"] == "running")
    };
    agent.wait_until_node_ready().await;
    run(agent, HANGING_POSTSTOP).await;
    agent.wait_for_allocations("j", "the main task runs", |allocations| is_running(allocations, "main")).await;
    agent.ctl(&["job", "stop", "-detach", "j"]).await.expect_ok();
    let allocations = agent
        .wait_for_allocations("j", "the poststop task runs", |allocations| is_running(allocations, "cleanup"))
        .await;
    allocations[0]["ID"].as_str().unwrap().to_owned()
}

async fn until_complete(agent: &Agent, id: &str) {
    wait_until("the allocation is complete", || async {
        let allocation = agent.get(&format!("/v1/allocation/{id}")).await;
        if allocation["ClientStatus"] == "complete" { Ok(()) } else { Err(allocation) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn successor_reports_a_hanging_poststop_task_and_no_shutdown_delay_kills_it() {
    let agent = Agent::dev().await;
    let id = stop_with_hanging_poststop(&agent).await;
    run(&agent, HANGING_POSTSTOP).await;
    let waiting_message = format!("Waiting for allocation {id} to stop: its poststop task");
    let is_reported = |allocations: &[Value]| {
        allocations.iter().any(|allocation| allocation["TaskStates"].to_string().contains(&waiting_message))
    };
    agent.wait_for_allocations("j", "the successor reports what it waits for", is_reported).await;
    agent.ctl(&["job", "stop", "-detach", "-purge", "-no-shutdown-delay", "j"]).await.expect_ok();
    until_complete(&agent, &id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_drain_kills_a_hanging_poststop_task() {
    let agent = Agent::dev().await;
    let id = stop_with_hanging_poststop(&agent).await;
    agent.ctl(&["node", "drain", "-self", "-enable", "-force", "-yes", "-detach"]).await.expect_ok();
    until_complete(&agent, &id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_host_volume_is_logged_and_offered_when_it_appears() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("share");
    let config = format!("client {{\n  host_volume \"share\" {{\n    path = {:?}\n  }}\n}}\n", path.to_str().unwrap());
    let agent = Agent::start(&["-dev"], &config).await;
    agent.wait_until_node_ready().await;
    let node_path = format!("/v1/node/{}", agent.get("/v1/nodes").await[0]["ID"].as_str().unwrap());
    assert!(agent.get(&node_path).await["HostVolumes"]["share"].is_null());
    assert!(agent.log().contains("the volume is not offered to jobs"), "{}", agent.log());
    std::fs::create_dir(&path).unwrap();
    wait_until("the volume is offered", || async {
        let volumes = agent.get(&node_path).await["HostVolumes"].clone();
        if volumes["share"].is_object() { Ok(()) } else { Err(volumes) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_has_a_line_for_the_node_and_for_each_start_failure_and_exit() {
    let agent = Agent::start(&["-dev"], "log_level = \"INFO\"\n").await;
    agent.wait_until_node_ready().await;
    let group = |name: &str, command: &str| {
        format!(
            "group \"{name}\" {{\ntask \"t\" {{\ndriver = \"raw_exec\"\nconfig {{\ncommand = \"{command}\"\n}}\n}}\n}}\n"
        )
    };
    let groups = [group("a", "/bin/true"), group("b", "/bin/false"), group("c", "/no/such/binary")].concat();
    run(&agent, &format!("job \"j\" {{\ntype = \"batch\"\n{groups}}}\n")).await;
    wait_until("the log has all lines", || async {
        let log = agent.log();
        let lines = ["node registered", "task started", "task exited", "Exit Code: 1", "task failed to start"];
        if lines.iter().all(|line| log.contains(line)) { Ok(()) } else { Err(log) }
    })
    .await;
}

/// The sizes of the files below `directory` in which the client stores its allocations.
fn allocation_file_sizes(directory: &Path) -> Vec<u64> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.flat_map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocation_file_sizes(&entry.path()),
        Ok(metadata) if entry.file_name() == "allocation" => vec![metadata.len()],
        _ => Vec::new(),
    });
    sizes.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_stores_only_its_own_group_with_an_allocation() {
    const PADDING: usize = 20_000;
    let agent = Agent::with_persistent_state().await;
    agent.wait_until_node_ready().await;
    let group = |number| {
        let task = "task \"t\" {\ndriver = \"raw_exec\"\nconfig {\ncommand = \"/bin/true\"\n}\n}";
        format!("group \"g{number}\" {{\nmeta {{\npadding = \"{}\"\n}}\n{task}\n}}\n", "x".repeat(PADDING))
    };
    run(&agent, &format!("job \"j\" {{\ntype = \"batch\"\n{}}}\n", (0..4).map(group).collect::<String>())).await;
    let is_done = |allocations: &[Value]| {
        allocations.len() == 4 && allocations.iter().all(|allocation| allocation["ClientStatus"] == "complete")
    };
    agent.wait_for_allocations("j", "all allocations are complete", is_done).await;
    let sizes = allocation_file_sizes(agent.path());
    assert!(sizes.len() == 4 && sizes.iter().all(|size| *size < 2 * PADDING as u64), "{sizes:?}");
}
