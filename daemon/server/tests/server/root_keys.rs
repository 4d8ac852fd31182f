//! Rotation of root keys, and backups of encrypted data.

use std::fs::File;
use std::path::PathBuf;

use nomadd_server::Caller;
use nomadd_server::keyring::{self, Rotation};
use nomadd_server::operator::{self, MissingKeys};

use crate::harness::TestServer;
use crate::keyring::contains_bytes;
use crate::variables::{put_variable, read_value};

pub const SECRET: &str = "correct-horse-battery-staple";

/// A test server with one variable, and its snapshot.
pub async fn server_with_snapshot() -> (TestServer, PathBuf) {
    let host = TestServer::start(|_| ()).await;
    put_variable(&host, "db", SECRET).await;
    let path = host.directory().join("saved");
    operator::save_snapshot(&host.server, &Caller::anonymous(), File::create(&path).unwrap()).await.unwrap();
    (host, path)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_is_not_stored_in_plaintext_and_survives_a_restart() {
    let (host, _) = server_with_snapshot().await;
    put_variable(&host, "findable-path", SECRET).await;
    let directory = host.stop().await;
    assert!(contains_bytes(directory.path(), b"findable-path") && !contains_bytes(directory.path(), SECRET.as_bytes()));
    let host = TestServer::open(directory, |_| ()).await;
    host.wait_until("the variable is restored", |state| state.variable("default", "db").map(drop)).await;
    assert_eq!(read_value(&host, "db").unwrap().as_deref(), Some(SECRET));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_can_be_deleted_only_after_a_full_rotation_re_encrypts_its_data() {
    let host = TestServer::start(|_| ()).await;
    let (server, caller) = (&host.server, &Caller::anonymous());
    let written = put_variable(&host, "db", SECRET).await;
    for number in 0..40 {
        put_variable(&host, &format!("more/{number}"), "x").await;
    }
    let old = keyring::list(server)[0].meta.key_id;
    assert!(keyring::delete(server, caller, old).await.unwrap_err().message.starts_with("active root key"));
    keyring::rotate(server, caller, Rotation::NewKey).await.unwrap();
    assert!(keyring::delete(server, caller, old).await.unwrap_err().message.contains("still encrypts 41"));
    let (_, new) = keyring::rotate(server, caller, Rotation::Full).await.unwrap();
    host.wait_until("the rotation is complete", |state| {
        state.root_keys().all(|key| key.meta.state != "rekeying").then_some(())
    })
    .await;
    assert_eq!(server.state().root_keys_in_use(), [new.key_id].into());
    keyring::delete(server, caller, old).await.unwrap();
    assert_eq!(read_value(&host, "db").unwrap().as_deref(), Some(SECRET));
    assert_eq!(server.state().variable("default", "db").unwrap().meta, written.metadata());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_without_keys_is_rejected_and_a_forced_one_is_readable_after_the_import() {
    let ((old, snapshot), caller) = (server_with_snapshot().await, &Caller::anonymous());
    let new = TestServer::start(|_| ()).await;
    put_variable(&new, "own", "kept").await;
    let error = operator::restore_snapshot(&new.server, caller, File::open(&snapshot).unwrap()).await.unwrap_err();
    assert!(error.status == 400 && error.message.contains("keyring import"), "{error}");
    assert_eq!(read_value(&new, "own").unwrap().as_deref(), Some("kept"));
    operator::restore_snapshot_with(&new.server, caller, File::open(&snapshot).unwrap(), MissingKeys::Force)
        .await
        .unwrap();
    assert!(read_value(&new, "db").unwrap_err().message.contains("lacks root key"));
    assert!(keyring::export(&new.server, caller).unwrap_err().message.contains("incomplete"));
    put_variable(&new, "later", "works").await;

    let keys = keyring::export(&old.server, caller).unwrap();
    for offset in [0, keys[0].key.0.0.len() - 1] {
        let mut damaged = keys.clone();
        damaged[0].key.0.0[offset] ^= 1;
        assert_eq!(keyring::import(&new.server, caller, damaged).await.unwrap_err().status, 400);
    }
    keyring::import(&new.server, caller, keys).await.unwrap();
    assert_eq!(read_value(&new, "db").unwrap().as_deref(), Some(SECRET));
}
