//! Variables through the command line: writing, locking, and surviving a restore onto new servers.

use std::os::unix::fs::PermissionsExt as _;

use nomadd_tests::{Agent, process, wait_until};
use serde_json::Value;

async fn get_item(agent: &Agent, path: &str, key: &str) -> String {
    agent.ctl(&["var", "get", "-item", key, path]).await.expect_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn overwriting_a_variable_requires_its_modify_index() {
    let agent = Agent::dev().await;
    let created = agent.ctl(&["var", "put", "app/db", "user=admin", "password=s3cret"]).await.expect_ok();
    let index = serde_json::from_str::<Value>(&created).unwrap()["ModifyIndex"].to_string();
    let refused = agent.ctl(&["var", "put", "app/db", "user=root"]).await.expect_code(1).stderr;
    assert!(refused.contains(&format!("-check-index={index}")) && !refused.contains("s3cret"), "{refused}");

    // The printed file carries the index, so it can be stored once.
    agent.write_file("db.hcl", &agent.ctl(&["var", "get", "-out", "hcl", "app/db"]).await.expect_ok());
    agent.ctl(&["var", "put", "@db.hcl", "user=root"]).await.expect_ok();
    agent.ctl(&["var", "put", "@db.hcl", "user=late"]).await.expect_code(1);
    assert_eq!(
        [get_item(&agent, "app/db", "user").await, get_item(&agent, "app/db", "password").await],
        ["root", "s3cret"]
    );

    agent.ctl(&["var", "put", "other", "a=1"]).await.expect_ok();
    assert_eq!(agent.ctl(&["var", "list", "-out", "terse", "app/"]).await.expect_ok(), "app/db\n");
    agent.ctl(&["var", "purge", "-check-index", &index, "app/db"]).await.expect_code(1);
    agent.ctl(&["var", "purge", "app/db"]).await.expect_ok();
    assert_eq!(agent.ctl(&["var", "get", "app/db"]).await.expect_code(1).stderr, "Variable not found\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_one_holder_whose_command_stops_when_it_is_lost() {
    let agent = Agent::dev().await;
    agent.ctl(&["var", "put", "app/leader", "note=kept"]).await.expect_ok();
    agent.ctl(&["var", "lock", "app/leader", "exit 7"]).await.expect_code(7);

    let mut holder =
        agent.spawn_ctl("holder", &["var", "lock", "-ttl", "10s", "app/leader", "echo $$ runs; exec sleep 1000"]);
    holder.wait_for_output("runs").await;
    let pid: u32 = holder.stdout().split_whitespace().next().unwrap().parse().unwrap();
    assert_eq!(agent.ctl(&["var", "lock", "-early-return", "app/leader", "echo second"]).await.expect_ok(), "");
    let refused = agent.ctl(&["var", "put", "-force", "app/leader", "note=lost"]).await.expect_code(1).stderr;
    assert!(refused.contains("locked"), "{refused}");

    let lock = agent.api().variable("app/leader").await.unwrap().unwrap().lock.unwrap();
    agent.api().release_lock("app/leader", &lock.id).await.unwrap();
    assert_eq!(holder.wait_for_exit().await.code(), Some(1));
    assert!(!process::is_running(pid));
    assert_eq!(get_item(&agent, "app/leader", "note").await, "kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_with_its_exported_keys_is_readable_on_a_new_server() {
    let old = Agent::with_persistent_state().await;
    old.ctl_with_retry(&["var", "put", "app/first", "password=before-rotation"]).await;
    old.ctl(&["operator", "root", "keyring", "rotate", "-now"]).await.expect_ok();
    old.ctl_with_retry(&["var", "put", "app/second", "password=after-rotation"]).await;
    old.ctl(&["operator", "snapshot", "save", "state.snap"]).await.expect_ok();
    old.ctl(&["operator", "root", "keyring", "export", "keys.json"]).await.expect_ok();
    old.ctl(&["operator", "root", "keyring", "export", "keys.json"]).await.expect_code(1);
    let (snapshot, keys) = (old.path().join("state.snap"), old.path().join("keys.json"));
    assert_eq!(keys.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!process::file_contains(&snapshot, b"-rotation"));

    let new = Agent::with_persistent_state().await;
    let restore = ["operator", "snapshot", "restore", snapshot.to_str().unwrap()];
    let refused = new.ctl(&restore).await.expect_code(1).stderr;
    assert!(refused.contains("keyring import"), "{refused}");
    new.ctl(&["operator", "root", "keyring", "import", keys.to_str().unwrap()]).await.expect_ok();
    new.ctl(&restore).await.expect_ok();
    for (path, expected) in [("app/first", "before-rotation"), ("app/second", "after-rotation")] {
        wait_until("the restored variable is readable", || async {
            let read = new.ctl(&["var", "get", "-item", "password", path]).await;
            if read.stdout == expected { Ok(()) } else { Err(read) }
        })
        .await;
    }
}
