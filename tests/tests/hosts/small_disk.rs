//! A node whose disk is filled, first by an image pull and then by a task. Task events report both, and work resumes
//! when space is freed.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_tests::image::Registry;
use nomadd_tests::lab::{Host, Lab, with_lab};
use nomadd_tests::wait_until;

const AGENT_CONFIG: &str = r#"data_dir = "/tmp/data"
server {
  enabled = true
}
client {
  enabled   = true
  alloc_dir = "/tmp/small/allocs"
  gc_disk_usage_threshold = 100
}
"#;

#[test]
fn a_full_disk_fails_only_the_affected_pulls_and_tasks() {
    with_lab(full_disk);
}

fn job(name: &str, image: &str, script: &str) -> String {
    let policy = "restart {\n attempts = 0\n mode = \"fail\"\n}\nreschedule {\n attempts = 0\n unlimited = false\n}\n";
    format!(
        "job \"{name}\" {{\n type = \"batch\"\n group \"g\" {{\n {policy} ephemeral_disk {{\n size = 10\n }}\n task \"t\" {{\n driver = \"docker\"\n \
         logs {{\n max_files = 1\n max_file_size = 1\n }}\n config {{\n image = \"{image}\"\n command = \"/bin/sh\"\n \
         args = [\"-c\", \"{script}\"]\n }}\n resources {{\n cpu = 10\n memory = 400\n }}\n }}\n }}\n}}\n"
    )
}

/// Runs a job to completion and returns its `alloc status`.
async fn run_to_completion(host: &Host, name: &str, text: &str) -> String {
    let file = format!("{name}.nomad.hcl");
    host.write_file(&file, text);
    wait_until("the job is registered", || async {
        let output = host.ctl(&["job", "run", "-detach", &file]).await;
        if output.code == 0 { Ok(()) } else { Err(output) }
    })
    .await;
    wait_until(&format!("{name} is terminal"), || async {
        let allocations = host.get(&format!("/v1/job/{name}/allocations")).await?;
        let status = allocations[0]["ClientStatus"].as_str().unwrap_or_default();
        if !matches!(status, "complete" | "failed") {
            return Err(format!("{allocations}"));
        }
        Ok(host.ctl(&["alloc", "status", allocations[0]["ID"].as_str().unwrap_or_default()]).await.expect_ok())
    })
    .await
}

async fn full_disk(lab: Lab) {
    let host = lab.add_host("one");
    let registry = Registry::start_in(host.netns_path()).await;
    let small = registry.push("small:1", "", &[]);
    let large = registry.push("large:1", "head -c 40000000 /dev/urandom > large", &[]);
    // The image store keeps 256 MB free. The disk is a tmpfs, so what a task writes to it counts as the task's memory.
    host.mount_tmpfs("/tmp/small", 280);
    host.write_file("agent.hcl", AGENT_CONFIG);
    host.start_agent("agent", "-config=/tmp/agent.hcl");

    let alloc_status = run_to_completion(&host, "large", &job("large", &large, "true")).await;
    assert!(alloc_status.contains("the disk of the image store is full"), "{alloc_status}");
    let script =
        "cat /dev/zero > /alloc/filler; echo the disk is full for me, too; rm /alloc/filler; echo there is room";
    let alloc_status = run_to_completion(&host, "fills", &job("fills", &small, script)).await;
    assert!(alloc_status.contains("Exit Code: 0"), "{alloc_status}");
    let id = host.get("/v1/job/fills/allocations").await.unwrap()[0]["ID"].as_str().unwrap().to_owned();
    let errors = host.ctl(&["alloc", "logs", "-stderr", &id]).await;
    let logs = host.ctl(&["alloc", "logs", &id]).await.expect_ok();
    assert!(logs.contains("there is room"), "{logs} {errors:?}");
    // A task that leaves the disk full blocks others only until it is collected.
    let alloc_status =
        run_to_completion(&host, "leaves", &job("leaves", &small, "cat /dev/zero > /alloc/filler; exit 3")).await;
    assert!(
        alloc_status.contains("Exit Code: 3") && alloc_status.contains("the disk of the allocation directory is full"),
        "{alloc_status}"
    );
    host.ctl(&["job", "stop", "-purge", "leaves"]).await.expect_ok();
    host.ctl(&["system", "gc"]).await.expect_ok();
    wait_until("the allocation's files are removed", || async {
        let used = host.sh("df --output=pcent /tmp/small | tail -1");
        if used.trim().trim_end_matches('%').parse::<u32>().unwrap() < 50 { Ok(()) } else { Err(used) }
    })
    .await;
    let alloc_status = run_to_completion(&host, "again", &job("again", &small, "true")).await;
    assert!(alloc_status.contains("Exit Code: 0"), "{alloc_status}");
}
