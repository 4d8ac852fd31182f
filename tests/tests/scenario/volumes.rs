//! Host volumes: data persists across stop and run, and read-only volumes reject writes.

use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

use super::{exec_driver, jobs};

/// An agent with two volumes below its directory, one of them read-only.
async fn agent_with_volumes() -> (Agent, tempfile::TempDir) {
    let directory = tempfile::Builder::new().prefix("nomadd-test-volumes-").tempdir().unwrap();
    let (data, read_only) = (directory.path().join("data"), directory.path().join("fixed"));
    for path in [&data, &read_only] {
        std::fs::create_dir(path).unwrap();
        std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    }
    std::fs::write(read_only.join("given"), "given\n").unwrap();
    let text = format!(
        "client {{\n  host_volume \"data\" {{\n    path = \"{}\"\n  }}\n  host_volume \"fixed\" {{\n    path = \"{}\"\n    \
         read_only = true\n  }}\n}}\n",
        data.display(),
        read_only.display()
    );
    let agent = Agent::start(&["-dev"], &text).await;
    agent.wait_until_node_ready().await;
    (agent, directory)
}

const VOLUMES: &str = "volume \"d\" {\n  type = \"host\"\n  source = \"data\"\n}\nvolume \"f\" {\n  type = \"host\"\n  \
    source = \"fixed\"\n  read_only = true\n}\n";

/// Adds both volume mounts to the job's task.
fn with_mounts(job: &str, data: &str, read_only: &str) -> String {
    let block = |volume: &str, path: &str| {
        format!("volume_mount {{\n  volume = \"{volume}\"\n  destination = \"{path}\"\n}}\n")
    };
    job.replace("      config {", &format!("{}{}      config {{", block("d", data), block("f", read_only)))
}

#[tokio::test(flavor = "multi_thread")]
async fn volume_data_persists_across_stop_and_run() {
    let (agent, _directory) = agent_with_volumes().await;
    if exec_driver::skip_without_exec(&agent).await {
        return;
    }
    let node = agent.get("/v1/nodes").await[0]["ID"].as_str().unwrap().to_owned();
    let volumes = &agent.get(&format!("/v1/node/{node}")).await["HostVolumes"];
    assert_eq!(volumes["fixed"]["ReadOnly"], true, "{volumes}");
    let script = "cat /d/kept 2>/dev/null || echo nothing yet\ncat /f/given\ntouch /f/x 2>/dev/null || echo read-only\n\
        echo kept > /d/kept\nwhile :; do sleep 0.02; done";
    let job = with_mounts(&exec_driver::to_exec_job(&jobs::service_hcl("writes", 1, VOLUMES, script), ""), "/d", "/f");
    agent.write_file("writes.nomad.hcl", &job);
    for expected in ["nothing yet\ngiven\nread-only\n", "kept\ngiven\nread-only\n"] {
        agent.ctl(&["job", "run", "writes.nomad.hcl"]).await.expect_ok();
        let is_running =
            |allocations: &[Value]| allocations.iter().any(|allocation| allocation["ClientStatus"] == "running");
        let allocations = agent.wait_for_allocations("writes", "the task runs", is_running).await;
        let id = allocations.iter().find(|allocation| allocation["ClientStatus"] == "running").unwrap()["ID"]
            .as_str()
            .unwrap();
        wait_until("the task prints what it read", || async {
            let logs = agent.ctl(&["alloc", "logs", id]).await;
            if logs.stdout == expected { Ok(()) } else { Err(logs) }
        })
        .await;
        agent.ctl(&["job", "stop", "-purge", "writes"]).await.expect_ok();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        assert!(!mounts.contains("nomadd-test-volumes"), "nothing is mounted on the host");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_exec_volume_mounts_are_visible_only_to_the_task() {
    let (agent, _directory) = agent_with_volumes().await;
    if exec_driver::skip_without_exec(&agent).await {
        return;
    }
    let script = "cat f/given; touch f/x 2>/dev/null || echo read-only; echo raw > d/raw; cat d/raw; sleep 1000";
    agent.write_file("raw.nomad.hcl", &with_mounts(&jobs::service_hcl("raw", 1, VOLUMES, script), "d", "f"));
    agent.ctl(&["job", "run", "raw.nomad.hcl"]).await.expect_ok();
    let id = agent.allocations("raw").await[0]["ID"].as_str().unwrap().to_owned();
    wait_until("the task prints what it read and wrote", || async {
        let logs = agent.ctl(&["alloc", "logs", &id]).await;
        if logs.stdout == "given\nread-only\nraw\n" { Ok(()) } else { Err(logs) }
    })
    .await;
    let listed = agent.ctl(&["alloc", "exec", "-i=false", "-t=false", &id, "/bin/ls", "d"]).await.expect_ok();
    assert_eq!(listed.trim(), "raw", "alloc exec sees the mounts too");
    let stat = agent.ctl(&["alloc", "fs", "-stat", &id, "t/d/raw"]).await;
    assert_ne!(stat.code, 0, "the host must not see the mount: {stat:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_volumes_are_named() {
    let (agent, _directory) = agent_with_volumes().await;
    let missing_source = VOLUMES.replace("source = \"data\"", "source = \"elsewhere\"");
    agent.write_file(
        "none.nomad.hcl",
        &with_mounts(&jobs::service_hcl("none", 1, &missing_source, "exit 0"), "/d", "/f"),
    );
    agent.ctl(&["job", "run", "-detach", "none.nomad.hcl"]).await.expect_ok();
    wait_until("job why names the missing volume", || async {
        let explanation = agent.ctl(&["job", "why", "none"]).await;
        if explanation.stdout.contains("lack host volume \"elsewhere\"") { Ok(()) } else { Err(explanation) }
    })
    .await;
    let unknown = with_mounts(&jobs::service_hcl("bad", 1, "", "exit 0"), "/d", "/f");
    agent.write_file("bad.nomad.hcl", &unknown);
    let refused = agent.ctl(&["job", "run", "bad.nomad.hcl"]).await.expect_code(1);
    assert!(refused.stderr.contains("references undefined volume d"), "{refused:?}");
    let csi = VOLUMES.replace("type = \"host\"\n  source = \"data\"", "type = \"csi\"\n  source = \"data\"");
    agent.write_file("csi.nomad.hcl", &with_mounts(&jobs::service_hcl("csi", 1, &csi, "exit 0"), "/d", "/f"));
    agent.ctl(&["job", "run", "-detach", "csi.nomad.hcl"]).await.expect_ok();
    wait_until("job why names the CSI volume", || async {
        let explanation = agent.ctl(&["job", "why", "csi"]).await;
        if explanation.stdout.contains("CSI volume") && explanation.stdout.contains("data") {
            Ok(())
        } else {
            Err(explanation)
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_adds_and_removes_volumes_while_tasks_run() {
    let (agent, directory) = agent_with_volumes().await;
    let volume_block = |name: &str| format!("volume \"v\" {{\n  type = \"host\"\n  source = \"{name}\"\n}}\n");
    agent.write_file(
        "old.nomad.hcl",
        &jobs::service_hcl("old", 1, &volume_block("data"), "while :; do sleep 0.1; done"),
    );
    agent.ctl(&["job", "run", "old.nomad.hcl"]).await.expect_ok();
    agent.write_file(
        "new.nomad.hcl",
        &jobs::service_hcl("new", 1, &volume_block("fresh"), "while :; do sleep 0.1; done"),
    );
    agent.ctl(&["job", "run", "-detach", "new.nomad.hcl"]).await.expect_ok();
    wait_until("the other job waits for a volume", || async {
        let explanation = agent.ctl(&["job", "why", "new"]).await;
        if explanation.stdout.contains("lack host volume \"fresh\"") { Ok(()) } else { Err(explanation) }
    })
    .await;

    let new_volume_dir = directory.path().join("fresh");
    let file = agent.path().join("agent.hcl");
    let before = std::fs::read_to_string(&file).unwrap();
    let text = before.replace("\"data\"", "\"fresh\"").replace("/data\"", "/fresh\"");
    let text = text.replace("client {", "client {\n  node_class = \"other\"");
    std::fs::write(&file, text).unwrap();
    agent.reload();
    wait_until("a volume with a missing directory is not offered", || async {
        let log = agent.log();
        let reported = log.contains("is not offered to jobs") && log.contains(&new_volume_dir.display().to_string());
        if reported { Ok(()) } else { Err(log) }
    })
    .await;
    let node = agent.get("/v1/nodes").await[0]["ID"].as_str().unwrap().to_owned();
    let volume_names = async || {
        let node = agent.get(&format!("/v1/node/{node}")).await;
        node["HostVolumes"].as_object().unwrap().keys().cloned().collect::<Vec<_>>()
    };
    wait_until("the node offers only the volume that exists", || async {
        let names = volume_names().await;
        if names == ["fixed"] { Ok(()) } else { Err(names) }
    })
    .await;

    std::fs::create_dir(&new_volume_dir).unwrap();
    agent.reload();
    let is_running =
        |allocations: &[Value]| allocations.iter().any(|allocation| allocation["ClientStatus"] == "running");
    agent.wait_for_allocations("new", "the blocked job runs", is_running).await;
    assert_eq!(volume_names().await, ["fixed", "fresh"]);
    let old = agent.allocations("old").await;
    assert_eq!((old.len(), &old[0]["ClientStatus"]), (1, &Value::from("running")), "{old:?}");
    assert_eq!(old[0]["TaskStates"]["t"]["Restarts"], 0, "{old:?}");
    let log = agent.log();
    assert!(log.contains("need a restart of the agent: client.node_class"), "{log}");
}
