//! `operator debug` against real agents: what the archive contains and omits, and how the command exits. Every secret
//! in these tests starts with `hunter-`. `tasks.json` lists an agent's async tasks, not Nomad tasks.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nomadd_tests::ctl::ctl;
use nomadd_tests::{Agent, Cluster, wait_until};
use serde_json::Value;

use super::cluster::until_members;

const JOB: &str = r#"job "web" {
  meta {
    owner     = "night-watch"
    api_token = "hunter-meta"
  }
  group "g" {
    task "t" {
      driver = "raw_exec"
      env {
        DATABASE = "postgres://app:hunter-url@db/x"
        ANYTHING = "hunter-env"
      }
      config {
        command = "/bin/sh"
        args    = ["-c", "exec sleep 1000", "app", "-password", "hunter-word", "--secret=hunter-flag"]
      }
    }
  }
}
"#;

/// Unpacks the archive named in the command's output, and returns its directory and the archive's path.
fn unpack(agent: &Agent, printed: &str) -> (PathBuf, PathBuf) {
    let name = printed.lines().find_map(|line| line.strip_prefix("Created debug archive: "));
    let archive = agent.path().join(name.unwrap_or_else(|| panic!("no archive: {printed}")));
    let status = Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(agent.path()).status();
    assert!(status.unwrap().success());
    (archive.with_extension("").with_extension(""), archive)
}

fn read_json(directory: &Path, name: &str) -> Value {
    let text = std::fs::read_to_string(directory.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    serde_json::from_str(&text).unwrap()
}

/// Every file below a directory.
fn list_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap().flatten() {
        if entry.path().is_dir() { found.extend(list_files(&entry.path())) } else { found.push(entry.path()) }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn a_debug_archive_has_the_diagnostics_and_no_secret() {
    let agent = Agent::start(&["-dev"], "enable_debug = true\n").await;
    agent.wait_until_node_ready().await;
    agent.write_file("web.nomad.hcl", JOB);
    agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    let args = ["operator", "debug", "-duration=2s", "-interval=1s", "-log-level=TRACE", "-token=hunter-token"];
    let args = [&args[..], &["-event-topic=all", "-event-index=1"]].concat();
    // On a slow machine two seconds may pass before the first events arrive.
    let (printed, directory, archive) = wait_until("the events are captured", || async {
        let printed = agent.ctl(&args).await.expect_ok();
        let (directory, archive) = unpack(&agent, &printed);
        let events = std::fs::read_to_string(directory.join("cluster/eventstream.json")).unwrap();
        if events.contains("night-watch") { Ok((printed, directory, archive)) } else { Err(events) }
    })
    .await;
    assert!(printed.contains("          Servers: (1/1) ["), "{printed}");
    assert!(printed.contains("    Capture interval 0001\n") && !printed.contains('\u{1b}'), "{printed}");
    assert_eq!(std::fs::metadata(&archive).unwrap().permissions().mode() & 0o777, 0o600);

    let index = read_json(&directory, "index.json");
    assert_eq!(index["Missing"], serde_json::json!([]), "{index:#}");
    assert_eq!((&index["Flags"]["token"], &index["Interrupted"]), (&Value::Bool(true), &Value::Bool(false)));
    let server = format!("server/{}", index["Servers"][0].as_str().unwrap());
    let client = format!("client/{}", index["Clients"][0].as_str().unwrap());
    for (name, pointer) in [
        ("cluster/jobs/default/web.json".to_owned(), "/TaskGroups/0/Tasks/0/Config/command"),
        ("cluster/members.json".to_owned(), "/Members/0/Name"),
        ("cluster/namespaces.json".to_owned(), "/0/Name"),
        ("cluster/node-pools.json".to_owned(), "/0/Name"),
        ("cluster/scheduler-configuration.json".to_owned(), "/SchedulerConfig/SchedulerAlgorithm"),
        ("cluster/version.json".to_owned(), "/nomadctl"),
        (format!("{server}/agent-host.json"), "/HostData/OS"),
        (format!("{server}/agent-self.json"), "/stats/raft/term"),
        (format!("{server}/agent-members.json"), "/Members/0/Status"),
        (format!("{client}/node.json"), "/Attributes/kernel.name"),
        ("interval/0001/allocations.json".to_owned(), "/0/JobID"),
        ("interval/0001/evaluations.json".to_owned(), "/0/TriggeredBy"),
        ("interval/0001/nodes.json".to_owned(), "/0/Status"),
        ("interval/0001/raft-configuration.json".to_owned(), "/Servers/0/ID"),
        ("interval/0001/autopilot-health.json".to_owned(), "/Servers/0/Name"),
        (format!("interval/0001/{server}/metrics.json"), "/Gauges/0/Name"),
        (format!("interval/0001/{server}/tasks.json"), "/Tasks/0/Kind"),
        (format!("interval/0001/{client}/stats.json"), "/Memory/Total"),
    ] {
        let value = read_json(&directory, &name);
        assert!(value.pointer(pointer).is_some_and(|value| !value.is_null()), "{name} lacks {pointer}: {value:#}");
    }
    assert!(directory.join(&server).join("monitor.log").is_file());
    let task = read_json(&directory, "cluster/jobs/default/web.json")["TaskGroups"][0]["Tasks"][0].clone();
    assert_eq!(task["Env"]["ANYTHING"], "<masked>");
    assert_eq!(
        task["Config"]["args"],
        serde_json::json!(["-c", "exec sleep 1000", "app", "-password", "<masked>", "--secret=<masked>"])
    );
    let events = std::fs::read_to_string(directory.join("cluster/eventstream.json")).unwrap();
    assert!(events.contains("<masked>"), "{events}");
    for file in list_files(&directory) {
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(!text.contains("hunter-"), "{}: {text}", file.display());
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o077, 0, "{}", file.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_data_is_listed_and_an_interrupted_capture_is_saved() {
    // Not a dev agent, which has enable_debug on.
    let agent = Agent::with_persistent_state().await;
    // The client learns a moment later than the servers that its node is registered.
    wait_until("the agent is healthy", || nomadd_tests::cluster::try_get(&agent, "/v1/agent/health")).await;
    // A directory instead of an archive; host data is omitted without enable_debug.
    let args = ["operator", "debug", "-duration=1s", "-interval=1s", "-output=out", "-node-id=none"];
    let printed = agent.ctl(&args).await.expect_ok();
    let debug_dir = printed.lines().find_map(|line| line.strip_prefix("Created debug directory: ")).unwrap().to_owned();
    let index = read_json(&agent.path().join(debug_dir), "index.json");
    let missing = index["Missing"].as_array().unwrap();
    assert_eq!(missing.len(), 1, "{index:#}");
    assert_eq!(
        missing[0]["Error"],
        "Unexpected response code: 403 (Permission denied): set enable_debug = true for the agent"
    );
    assert!(printed.contains("1 of "), "{printed}");

    let mut long_capture = agent.spawn_ctl("long", &["operator", "debug", "-duration=10m", "-interval=5m"]);
    long_capture.wait_for_output("Capture interval 0000").await;
    wait_until("the capture has started", || async {
        // After one more request the capture has started to write.
        agent.api().call::<Value>(nomadd_api::Request::get("/v1/agent/self")).await.map(drop)
    })
    .await;
    long_capture.interrupt();
    assert_eq!(long_capture.wait_for_exit().await.code(), Some(0));
    let (directory, _) = unpack(&agent, &long_capture.stdout());
    assert_eq!(read_json(&directory, "index.json")["Interrupted"], true);

    let assert_fails = |code: i32, args: &'static [&'static str], expected: &'static str| {
        let output = agent.ctl(args);
        async move {
            let output = output.await.expect_code(code);
            assert!(output.stderr.contains(expected), "{}", output.stderr);
        }
    };
    assert_fails(1, &["operator", "debug", "-server-id=nobody"], "unknown server \"nobody\"").await;
    assert_fails(1, &["operator", "debug", "-duration=1s"], "interval: 30s is greater than duration 1s").await;
    assert_fails(
        2,
        &["operator", "debug", "-duration=1s", "-interval=1s", "-output=agent.hcl"],
        "Error collecting data: ",
    )
    .await;
    let unreachable = ctl("http://127.0.0.1:9", &["operator", "debug"], agent.path()).await.expect_code(1);
    assert!(
        unreachable.stderr.starts_with("Error querying agent: Get \"http://127.0.0.1:9/v1/agent/self\": dial tcp"),
        "{}",
        unreachable.stderr
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn any_agent_captures_data_from_all_agents_of_the_cluster() {
    let mut cluster = Cluster::form(3, 1).await;
    for agent in cluster.servers.iter().chain(&cluster.clients) {
        until_members(agent, 3).await;
    }
    let args = ["operator", "debug", "-duration=1s", "-interval=1s"];
    let printed = cluster.clients[0].ctl(&args).await.expect_ok();
    let (directory, _) = unpack(&cluster.clients[0], &printed);
    let index = read_json(&directory, "index.json");
    for name in ["s1.global", "s2.global", "s3.global"] {
        let agent_self = read_json(&directory, &format!("server/{name}/agent-self.json"));
        assert_eq!(agent_self["member"]["Name"], *name, "{index:#}");
        let metrics = read_json(&directory, &format!("interval/0000/server/{name}/metrics.json"));
        assert!(!metrics["Gauges"].as_array().unwrap().is_empty());
        assert_eq!(read_json(&directory, &format!("interval/0000/server/{name}/tasks.json"))["Name"], *name);
        assert_eq!(
            read_json(&directory, &format!("server/{name}/agent-members.json"))["ServerName"],
            name.trim_end_matches(".global")
        );
    }
    let node = index["Clients"][0].as_str().unwrap();
    let tasks = read_json(&directory, &format!("interval/0000/client/{node}/tasks.json"));
    assert!(tasks["Tasks"].as_array().unwrap().iter().any(|task| task["Kind"] == "ClientLoop"), "{tasks}");

    // The rest is captured even if a server is dead and not yet detected.
    cluster.servers[2].kill();
    let printed = cluster.servers[0].ctl(&args).await.expect_ok();
    let (directory, _) = unpack(&cluster.servers[0], &printed);
    let index = read_json(&directory, "index.json");
    assert_eq!(read_json(&directory, "server/s1.global/agent-self.json")["member"]["Name"], "s1.global");
    let skipped = format!("{}{}", index["Missing"], index["NotAsked"]);
    assert!(skipped.contains("s3.global"), "{index:#}");
    let health = read_json(&directory, "interval/0000/autopilot-health.json");
    assert!(health["Servers"].is_array(), "{health}");

    // Without a leader the last server returns its stale state.
    cluster.servers[1].kill();
    let survivor = &cluster.servers[0];
    wait_until("there is no leader", || async {
        match survivor.api().call::<Value>(nomadd_api::Request::get("/v1/status/leader")).await {
            Ok(leader) => Err(leader.value),
            Err(_) => Ok(()),
        }
    })
    .await;
    let printed = survivor.ctl(&args).await.expect_ok();
    let (directory, _) = unpack(survivor, &printed);
    assert!(printed.contains("There is no leader"), "{printed}");
    assert_eq!(read_json(&directory, "interval/0000/nodes.json")[0]["Name"], "c1");
}
