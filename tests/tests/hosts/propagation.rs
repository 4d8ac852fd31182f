//! Mounts created inside a volume while its task runs, and their visibility under each `propagation_mode`.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_tests::image::Registry;
use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait_until;
use serde_json::json;

use super::units::{job, register, wait_for_alloc_status};

const AGENT_CONFIG: &str = r#"server {
  enabled = true
}
client {
  enabled = true
  host_volume "data" {
    path = "/srv/data"
  }
}
plugin "raw_exec" {
  config {
    enabled = true
  }
}
plugin "docker" {
  config {
    allow_privileged = true
  }
}
"#;

#[test]
fn mounts_in_a_volume_follow_its_propagation_mode() {
    with_lab(propagation);
}

async fn propagation(lab: Lab) {
    let host = SystemdHost::boot(&lab, "host").await;
    let registry = Registry::start_in(host.netns_path()).await;
    let image = registry.push("mounts:1", "", &[]);
    // A shared root mount is the default on hosts that are not containers.
    host.sh("mount --make-rshared / && mkdir -p /srv/data && mount -t tmpfs data /srv/data").await;
    host.start_agent(AGENT_CONFIG).await;
    for driver in ["docker", "exec", "raw_exec"] {
        for (mode, host_to_task, task_to_host) in
            [("private", false, false), ("host-to-task", true, false), ("bidirectional", true, true)]
        {
            let id = format!("{driver}-{mode}");
            // An exec task may not mount.
            let task_to_host = task_to_host && driver != "exec";
            let script = format!(
                "cd /mnt/{id}; mount -t tmpfs none out && touch out/of-task; touch runs; until [ -e go ]; do sleep 0.05; done; ls in >seen"
            );
            let mut body = job(&id, "batch", &[("t", &script)]);
            let group = &mut body["Job"]["TaskGroups"][0];
            group["Volumes"] = json!({ "d": { "Name": "d", "Type": "host", "Source": "data" } });
            let task = &mut group["Tasks"][0];
            task["Driver"] = driver.into();
            task["VolumeMounts"] = json!([{ "Volume": "d", "Destination": "/mnt", "PropagationMode": mode }]);
            if driver == "docker" {
                (task["Config"]["image"], task["Config"]["privileged"]) = (json!(image), json!(true));
                task["Config"]["network_mode"] = "host".into();
            }
            let directory = format!("/srv/data/{id}");
            host.sh(&format!("mkdir -m 777 {directory} {directory}/in {directory}/out")).await;
            register(&host, &body).await;
            wait_until("the task runs", || async {
                let is_running = host.run(&["test", "-e", &format!("{directory}/runs")]).await.code == 0;
                if is_running { Ok(()) } else { Err(host.get(&format!("/v1/job/{id}/allocations")).await) }
            })
            .await;
            let host_listing = host
                .sh(&format!("cd {directory}; mount -t tmpfs none in && touch in/of-host && ls out && touch go"))
                .await;
            wait_for_alloc_status(&host, &id, "complete").await;
            let task_listing = host.sh(&format!("cat {directory}/seen")).await;
            assert_eq!(
                (task_listing == "of-host\n", host_listing == "of-task\n"),
                (host_to_task, task_to_host),
                "{id}"
            );
        }
    }
}
