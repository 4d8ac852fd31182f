//! The binaries as `cargo install` lays them out, in one directory outside the checkout, with and without a usable
//! launcher (the helper program that creates a container).

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use nomadd_tests::Agent;
use nomadd_tests::agent::binary_path;
use nomadd_tests::image::Registry;

use super::containers::{
    run_for_output, run_job, skip_without_docker, task_events, to_docker_job, until_allocation_status,
};
use super::jobs;

/// Another process writes the copy, since a file that this one has open for writing cannot be executed.
fn install(from: &Path, to: &Path) {
    assert!(Command::new("install").args(["-m", "755"]).arg(from).arg(to).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn installed_binaries_run_tasks_and_report_a_missing_or_failing_launcher() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["nomadd", "nomadd-executor", "nomadd-image"] {
        install(&binary_path(name), &directory.path().join(name));
    }
    let mut agent = Agent::prepare(&["-dev"], "");
    agent.program = directory.path().join("nomadd");
    agent.restart().await;
    agent.wait_until_node_ready().await;
    let log = agent.log();
    assert!(log.contains("nomadd-launcher is missing") && log.contains("cargo install --locked --git"), "{log}");
    assert_eq!(run_for_output(&agent, "plain", &jobs::batch_hcl("plain", 1, "echo plain")).await, "plain\n");
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("installed:1", "echo from the image > etc/motd", &[]);
    let job = |name: &str| to_docker_job(&jobs::batch_hcl(name, 1, "cat /etc/motd"), &image, "");
    let fails_with = async |name: &str, cause: &str| {
        run_job(&agent, name, &job(name)).await;
        let events = task_events(&until_allocation_status(&agent, name, "failed").await);
        assert!(events.contains(cause), "{events}");
    };
    let launcher = directory.path().join("nomadd-launcher");
    install(Path::new("/bin/false"), &launcher);
    fails_with("broken", "nomadd-launcher failed: it exited with code 1").await;
    install(&binary_path("nomadd-launcher"), &launcher);
    fs::set_permissions(&launcher, fs::Permissions::from_mode(0o757)).unwrap();
    fails_with("writable", "because other users can write to").await;
    fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(run_for_output(&agent, "works", &job("works")).await, "from the image\n");
}
