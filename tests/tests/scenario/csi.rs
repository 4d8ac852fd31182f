//! CSI and dynamic host volumes, with the test plugin (`nomadd-csi-plugin`) as a job: data survives, interrupted steps
//! resume, and a volume has only one writer.

use std::fs;
use std::path::PathBuf;

use nomadd_tests::agent::{PERSISTENT_STATE_CONFIG, binary_path};
use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, cluster, process, wait_until};
use serde_json::Value;

use super::containers::{self, run_job};
use super::exec_driver;

const SECRET: &str = "a-secret-of-the-volume";

/// The directory in which the test plugin keeps its volumes, its call log, and the faults that a test injects.
struct PluginStorage(PathBuf);

impl PluginStorage {
    /// Runs the plugin on every node, and waits until that many instances are healthy.
    async fn start(agent: &Agent, nodes: u64, flags: &str) -> Self {
        let root = agent.path().join("provider");
        let config = format!(
            "command = {:?}\nargs = [\"--root\", {root:?}, \"--node-id\", \"${{node.unique.name}}\", {flags}]",
            binary_path("nomadd-csi-plugin")
        );
        Self::start_with_driver(agent, nodes, "raw_exec", &config).await
    }

    async fn start_with_driver(agent: &Agent, nodes: u64, driver: &str, config: &str) -> Self {
        let job = format!(
            r#"job "plugin" {{
              type = "system"
              group "g" {{
                restart {{
                  attempts = 20
                  delay    = "100ms"
                }}
                task "t" {{
                  driver = "{driver}"
                  config {{
                    {config}
                  }}
                  csi_plugin {{
                    id        = "test"
                    type      = "monolith"
                    mount_dir = "/csi"
                  }}
                }}
              }}
            }}"#
        );
        fs::create_dir_all(agent.path().join("provider/faults")).unwrap();
        run_job(agent, "plugin", &job).await;
        wait_until("the plugin is healthy", || async {
            let plugins = agent.get("/v1/plugins?type=csi").await;
            if plugins[0]["NodesHealthy"] == nodes { Ok(()) } else { Err((plugins, agent.allocations("plugin").await)) }
        })
        .await;
        Self(agent.path().join("provider"))
    }

    fn inject_fault(&self, call: &str, fault: &str) {
        fs::write(self.0.join("faults").join(call), fault).unwrap();
    }

    fn calls(&self) -> Vec<String> {
        let log = fs::read_to_string(self.0.join("calls.log")).unwrap_or_default();
        log.lines().filter_map(|line| Some(line.rsplit_once(' ')?.1.to_owned())).collect()
    }

    /// Makes a call hang, and returns a future that completes once the plugin has received the call.
    fn hang(&self, call: &'static str) -> impl Future<Output = ()> {
        let count = move || self.calls().iter().filter(|logged| *logged == call).count();
        let before = count();
        self.inject_fault(call, "hang");
        wait_until(call, move || async move { if count() > before { Ok(()) } else { Err(self.calls()) } })
    }

    /// The IDs of the allocations that have written to the volume `data`.
    fn writers(&self) -> Vec<String> {
        let text = fs::read_to_string(self.0.join("volumes/vol-data/writers")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    async fn until_writers(&self, agent: &Agent, job: &str, count: usize) {
        wait_until("the task has written", || async {
            if self.writers().len() == count { Ok(()) } else { Err((self.writers(), agent.allocations(job).await)) }
        })
        .await;
    }
}

/// An agent that can be killed and can mount, with the plugin and the volume `data`.
async fn agent_with_volume() -> Option<(Agent, PluginStorage)> {
    let agent = Agent::with_persistent_state().await;
    if exec_driver::skip_without_exec(&agent).await {
        return None;
    }
    let storage = PluginStorage::start(&agent, 1, "").await;
    create_volume(&agent).await;
    Some((agent, storage))
}

async fn create_volume(agent: &Agent) {
    let file = format!(
        r#"type = "csi"
        id        = "data"
        name      = "data"
        plugin_id = "test"
        capability {{
          access_mode     = "single-node-writer"
          attachment_mode = "file-system"
        }}
        secrets {{
          key = "{SECRET}"
        }}"#
    );
    agent.write_file("data.hcl", &file);
    agent.ctl(&["volume", "create", "data.hcl"]).await.expect_ok();
}

const DATA_VOLUME: &str =
    "type = \"csi\"\nsource = \"data\"\naccess_mode = \"single-node-writer\"\nattachment_mode = \"file-system\"";

/// A job whose allocations each append their ID to a file in the volume.
fn writer_job(name: &str, count: u32, volume: &str) -> String {
    format!(
        r#"job "{name}" {{
          group "g" {{
            count = {count}
            volume "v" {{
              {volume}
            }}
            task "t" {{
              driver = "raw_exec"
              config {{
                command = "/bin/sh"
                args    = ["-c", "echo $NOMAD_ALLOC_ID >> v/writers; exec sleep 1000"]
              }}
              volume_mount {{
                volume      = "v"
                destination = "v"
              }}
            }}
          }}
        }}"#
    )
}

/// Waits until the volume has no claim, and checks that nothing of it is mounted.
async fn until_released(agent: &Agent) {
    wait_until("the claim is released", || async {
        let volume = agent.get("/v1/volume/csi/data").await;
        if volume["Claims"].as_array().is_none_or(Vec::is_empty) { Ok(()) } else { Err((volume, agent.log())) }
    })
    .await;
    let mount_prefix = format!("{}/data/client/csi/node/test/", agent.path().display());
    assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&mount_prefix));
}

async fn purge(agent: &Agent, job: &str) {
    agent.ctl_with_retry(&["job", "stop", "-purge", "-detach", job]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_survives_a_purge_and_csi_calls_are_ordered() {
    let Some((mut agent, storage)) = agent_with_volume().await else { return };
    run_job(&agent, "db", &writer_job("db", 1, DATA_VOLUME)).await;
    storage.until_writers(&agent, "db", 1).await;
    containers::until_allocation_status(&agent, "db", "running").await;
    let refused = agent.ctl(&["volume", "delete", "data"]).await.expect_code(1);
    assert!(refused.stderr.contains("in use"), "{refused:?}");

    agent.kill();
    agent.restart().await;
    purge(&agent, "db").await;
    until_released(&agent).await;
    let mut calls = storage.calls();
    calls.retain(|call| call != "ValidateVolumeCapabilities");
    calls.dedup();
    let expected = "CreateVolume ControllerPublishVolume NodeStageVolume NodePublishVolume NodeUnpublishVolume \
        NodeUnstageVolume ControllerUnpublishVolume";
    assert_eq!(calls.join(" "), expected);

    agent.ctl(&["system", "gc"]).await.expect_ok();
    run_job(&agent, "db", &writer_job("db", 1, DATA_VOLUME)).await;
    storage.until_writers(&agent, "db", 2).await;
    agent.ctl(&["operator", "snapshot", "save", "state.snap"]).await.expect_ok();
    assert!(
        !agent.log().contains(SECRET) && !process::file_contains(&agent.path().join("state.snap"), SECRET.as_bytes())
    );

    purge(&agent, "db").await;
    until_released(&agent).await;
    agent.ctl(&["volume", "delete", "data"]).await.expect_ok();
    assert!(!storage.0.join("volumes/vol-data").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_job_waits_until_the_first_has_released_the_volume() {
    let Some((agent, storage)) = agent_with_volume().await else { return };
    run_job(&agent, "first", &writer_job("first", 1, DATA_VOLUME)).await;
    storage.until_writers(&agent, "first", 1).await;
    run_job(&agent, "second", &writer_job("second", 1, DATA_VOLUME)).await;
    wait_until("`job why` names the claim", || async {
        let explanation = agent.ctl(&["job", "why", "second"]).await;
        if explanation.stdout.contains("claim") { Ok(()) } else { Err(explanation) }
    })
    .await;
    let unpublishing = storage.hang("NodeUnpublishVolume");
    purge(&agent, "first").await;
    unpublishing.await;
    assert_eq!(storage.writers().len(), 1);
    storage.inject_fault("NodeUnpublishVolume", "");
    storage.until_writers(&agent, "second", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_step_resumes_after_an_agent_crash() {
    let Some((mut agent, storage)) = agent_with_volume().await else { return };
    let kill_during = async |agent: &mut Agent, call: &str| {
        agent.kill();
        storage.inject_fault(call, "");
        agent.restart().await;
    };
    let steps = [
        ("ControllerPublishVolume", "ControllerUnpublishVolume"),
        ("NodeStageVolume", "NodeUnstageVolume"),
        ("NodePublishVolume", "NodeUnpublishVolume"),
    ];
    for (round, (call, undo)) in steps.into_iter().enumerate() {
        let reached = storage.hang(call);
        run_job(&agent, "db", &writer_job("db", 1, DATA_VOLUME)).await;
        reached.await;
        kill_during(&mut agent, call).await;
        storage.until_writers(&agent, "db", round + 1).await;

        let reached = storage.hang(undo);
        purge(&agent, "db").await;
        reached.await;
        kill_during(&mut agent, undo).await;
        until_released(&agent).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_step_is_retried_after_a_plugin_crash() {
    let Some((agent, storage)) = agent_with_volume().await else { return };
    for step in ["ControllerPublish", "NodeStage", "NodePublish", "NodeUnpublish", "NodeUnstage", "ControllerUnpublish"]
    {
        storage.inject_fault(&format!("{step}Volume"), "crash-after");
    }
    run_job(&agent, "db", &writer_job("db", 1, DATA_VOLUME)).await;
    storage.until_writers(&agent, "db", 1).await;
    assert_eq!(agent.allocations("db").await.len(), 1, "the allocation waited and did not fail");
    purge(&agent, "db").await;
    until_released(&agent).await;
    assert_eq!(fs::read_dir(storage.0.join("faults")).unwrap().count(), 0, "every injected crash was triggered");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_mount_reports_its_reason_and_releases_the_volume() {
    let Some((agent, storage)) = agent_with_volume().await else { return };
    storage.inject_fault("NodePublishVolume", "fail");
    run_job(&agent, "db", &writer_job("db", 1, DATA_VOLUME)).await;
    let failed = containers::until_allocation_status(&agent, "db", "failed").await;
    assert!(failed["TaskStates"].to_string().contains("NodePublishVolume failed (Internal): injected"), "{failed}");
    until_released(&agent).await;
    assert!(storage.writers().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnected_node_keeps_its_claim_until_it_has_unmounted() {
    let mut server = cluster::prepare_server("server", 1, "  heartbeat_grace = \"2s\"\n  min_heartbeat_ttl = \"2s\"\n");
    server.restart().await;
    let mut clients = ["a", "b"].map(|name| cluster::prepare_client(name, std::slice::from_ref(&server)));
    for client in &mut clients {
        client.restart().await;
    }
    server.wait_until_node_ready().await;
    if exec_driver::skip_without_exec(&server).await {
        return;
    }
    let storage = PluginStorage::start(&server, 2, "\"--no-attach\"").await;
    create_volume(&server).await;
    run_job(&server, "db", &writer_job("db", 1, DATA_VOLUME)).await;
    storage.until_writers(&server, "db", 1).await;
    let first = containers::until_allocation_status(&server, "db", "running").await;
    let claim_holder = &mut clients[usize::from(first["NodeName"] == "b")];

    // Its task keeps running.
    claim_holder.kill();
    let is_waiting = |allocations: &[Value]| {
        allocations
            .iter()
            .any(|allocation| allocation["ID"] != first["ID"] && allocation.to_string().contains("Waiting for volume"))
    };
    server.wait_for_allocations("db", "the replacement waits", is_waiting).await;
    assert_eq!(storage.writers().len(), 1);

    claim_holder.restart().await;
    storage.until_writers(&server, "db", 2).await;
    let old_processes = process::pids_with_environment(&format!("NOMAD_ALLOC_ID={}", first["ID"].as_str().unwrap()));
    assert!(old_processes.is_empty(), "the first writer has exited");
}

#[tokio::test(flavor = "multi_thread")]
async fn create_block_provisions_a_persistent_volume_per_index() {
    let Some((mut agent, storage)) = agent_with_volume().await else { return };
    let csi = DATA_VOLUME.replace("\"data\"", "\"c-${NOMAD_ALLOC_INDEX}\"") + "\ncreate {\nplugin_id = \"test\"\n}";
    let host = "type = \"host\"\nsource = \"h-${NOMAD_ALLOC_INDEX}\"\ncreate {\n}";
    let directories = [storage.0.join("volumes"), agent.path().join("data/host_volumes")];
    for round in 1..=2 {
        for ((job, volume), directory) in [("csi", csi.as_str()), ("host", host)].into_iter().zip(&directories) {
            run_job(&agent, job, &writer_job(job, 2, volume)).await;
            wait_until("each allocation has written to its own volume", || async {
                let volumes = fs::read_dir(directory).into_iter().flatten().flatten();
                let files = volumes.filter_map(|entry| fs::read_to_string(entry.path().join("writers")).ok());
                let lines: Vec<_> = files.map(|text| text.lines().count()).collect();
                if lines == [round, round] { Ok(()) } else { Err((lines, agent.allocations(job).await)) }
            })
            .await;
            purge(&agent, job).await;
        }
        agent.kill();
        agent.restart().await;
        agent.ctl_with_retry(&["system", "gc"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mounts_of_a_containerized_plugin_propagate_to_other_tasks() {
    let docker = "plugin \"docker\" {\n  config {\n    allow_privileged = true\n    volumes {\n      enabled = true\n    }\n  }\n}\n";
    let agent = Agent::start(&[], &format!("{PERSISTENT_STATE_CONFIG}{docker}")).await;
    agent.wait_until_node_ready().await;
    if containers::skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let plugin = binary_path("nomadd-csi-plugin");
    let script = format!("cp {plugin:?} bin/; cp -L --parents $(ldd {plugin:?} | grep -o '/[^ ]*') .");
    let image = registry.push("plugin:1", &script, &[]);
    let config = format!(
        "image = \"{image}\"\nprivileged = true\nnetwork_mode = \"host\"\nvolumes = [\"{}/provider:/provider\"]\n\
         command = \"/bin/nomadd-csi-plugin\"\nargs = [\"--root\", \"/provider\", \"--secret\", \"key={SECRET}\"]",
        agent.path().display()
    );
    let storage = PluginStorage::start_with_driver(&agent, 1, "docker", &config).await;
    create_volume(&agent).await;
    let job = writer_job("db", 1, DATA_VOLUME).replace(">> v/", ">> /v/");
    run_job(&agent, "db", &containers::to_docker_job(&job, &image, "network_mode = \"host\"")).await;
    storage.until_writers(&agent, "db", 1).await;

    // A new container of the plugin unmounts what the old one has mounted.
    let id = agent.allocations("plugin").await[0]["ID"].as_str().unwrap().to_owned();
    agent.ctl(&["alloc", "restart", &id]).await.expect_ok();
    purge(&agent, "db").await;
    until_released(&agent).await;
    assert_eq!(storage.writers().len(), 1);

    // A container would outlive this agent.
    agent.ctl_with_retry(&["job", "stop", "-detach", "plugin"]).await;
    containers::until_allocation_status(&agent, "plugin", "complete").await;
}
