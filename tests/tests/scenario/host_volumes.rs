//! Dynamic host volumes through the command line: created, used by a job, and deleted only when unused.

use std::path::PathBuf;

use nomadd_tests::{Agent, ctl, wait_until};

use super::jobs;

const CAPABILITY: &str =
    "capability {\n  access_mode = \"single-node-writer\"\n  attachment_mode = \"file-system\"\n}\n";

async fn status(agent: &Agent, name: &str) -> String {
    agent.ctl(&["volume", "status", "-type", "host", name]).await.expect_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_created_volume_outlives_its_job_and_is_deleted_only_when_unused() {
    let agent = Agent::with_persistent_state().await;
    agent.write_file("data.hcl", &format!("type = \"host\"\nname = \"data\"\nplugin_id = \"mkdir\"\n{CAPABILITY}"));
    let created = agent.ctl(&["volume", "create", "data.hcl"]).await.expect_ok();
    assert!(created.contains("Volume \"data\" ready"), "{created}");
    let file = PathBuf::from(ctl::value_for_key(&status(&agent, "data").await, "Host Path")).join("kept");
    std::fs::write(&file, "data").unwrap();

    let volume = "volume \"data\" {\n  type = \"host\"\n  source = \"data\"\n  sticky = true\n}\n";
    agent.write_file("user.nomad.hcl", &jobs::service_hcl("user", 1, volume, "exec sleep 1000"));
    agent.ctl(&["job", "run", "user.nomad.hcl"]).await.expect_ok();
    assert_eq!(ctl::parse_table(&status(&agent, "data").await, "ID        Node ID")[0]["Status"], "running");
    let claims = agent.ctl(&["volume", "claim", "list", "-job", "user"]).await.expect_ok();
    assert_eq!(ctl::parse_table(&claims, "ID")[0]["Volume Name"], "data");
    let delete = ["volume", "delete", "-type", "host", "data"];
    let refused = agent.ctl(&delete).await.expect_code(1).stderr;
    assert!(refused.contains("in use"), "{refused}");

    agent.ctl(&["job", "stop", "-purge", "user"]).await.expect_ok();
    agent.ctl(&["volume", "delete", "-type", "host", "dat"]).await.expect_code(1);
    assert!(file.exists(), "neither a purge nor a name prefix deletes data");
    wait_until("the unused volume is deleted", || async {
        let deleted = agent.ctl(&delete).await;
        if deleted.code == 0 { Ok(()) } else { Err(deleted) }
    })
    .await;
    assert!(!file.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_registered_volume_keeps_its_directory() {
    let agent = Agent::with_persistent_state().await;
    let directory = agent.path().join("existing");
    std::fs::create_dir(&directory).unwrap();
    let node = &agent.get("/v1/nodes").await[0]["ID"];
    let spec =
        format!("type = \"host\"\nname = \"existing\"\nnode_id = {node}\nhost_path = {directory:?}\n{CAPABILITY}");
    agent.write_file("existing.hcl", &spec);
    agent.ctl(&["volume", "register", "existing.hcl"]).await.expect_ok();
    wait_until("the node reports the volume", || async {
        let text = status(&agent, "existing").await;
        if ctl::value_for_key(&text, "State") == "ready" { Ok(()) } else { Err(text) }
    })
    .await;
    agent.ctl(&["volume", "delete", "-type", "host", "existing"]).await.expect_ok();
    assert!(directory.is_dir());
}
