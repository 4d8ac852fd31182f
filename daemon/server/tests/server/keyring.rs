//! The root key: it exists from the start, its public part is published, and its private part is stored only wrapped
//! (encrypted with the key in the server's `keystore` file).

use std::path::Path;

use nomadd_server::{Caller, keyring, operator};

use crate::harness::{TestServer, job};

/// Whether any file below a directory contains these bytes. A running server may delete files meanwhile.
pub fn contains_bytes(directory: &Path, secret: &[u8]) -> bool {
    std::fs::read_dir(directory).into_iter().flatten().flatten().any(|entry| {
        let path = entry.path();
        if path.is_dir() {
            return contains_bytes(&path, secret);
        }
        let bytes = std::fs::read(&path).unwrap_or_default();
        bytes.windows(secret.len()).any(|window| window == secret)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn private_keys_are_not_stored_in_plaintext() {
    let host = TestServer::start(|_| ()).await;
    host.wait_until("a root key exists", |state| state.root_keys().next().map(|_| ())).await;
    host.register_job(job("web", |_| ())).await;
    host.server.raft().snapshot_now().await.unwrap();
    let path = host.directory().join("saved");
    operator::save_snapshot(&host.server, &Caller::anonymous(), std::fs::File::create(&path).unwrap()).await.unwrap();
    let secrets = keyring::secrets_for_test(&host.server);
    assert_eq!(secrets.len(), 2);
    for secret in &secrets {
        assert_eq!(secret.len(), 32);
        assert!(!contains_bytes(host.directory(), secret), "a private key is stored on disk in plaintext");
    }
    let public_key = {
        use base64::Engine as _;
        let jwks = keyring::jwks(&host.server);
        let x = jwks["keys"][0]["x"].as_str().unwrap().to_owned();
        assert_eq!(jwks["keys"][0]["alg"], "EdDSA");
        base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(x).unwrap()
    };
    assert!(contains_bytes(host.directory(), &public_key), "the same search finds the public key");
    assert!(keyring::list(&host.server).iter().all(|report| report.decrypt_error.is_none()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_its_keystore_reports_lost_keys_and_generates_a_new_one() {
    let host = TestServer::start(|_| ()).await;
    let old = host.wait_until("a root key exists", |state| state.root_keys().next().map(|key| key.meta.key_id)).await;
    let directory = host.stop().await;
    std::fs::remove_file(directory.path().join("server/keystore")).unwrap();
    let host = TestServer::open(directory, |_| ()).await;
    host.wait_until("a second root key exists", |state| (state.root_keys().count() == 2).then_some(())).await;
    let reports = keyring::list(&host.server);
    for report in reports {
        let is_old = report.meta.key_id == old;
        assert_eq!(report.decrypt_error.is_some(), is_old);
        assert_eq!(report.meta.state == "active", !is_old);
        if let Some(decrypt_error) = report.decrypt_error {
            assert!(decrypt_error.starts_with("it was encrypted with a different keystore"), "{decrypt_error}");
        }
    }
}
