//! Private keys appear in no Raft log, snapshot or log line; only the keystore can decrypt them.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nomadd_tests::{Agent, process};

use super::jobs;

/// The prefix of the private part of every unencrypted Ed25519 key (PKCS #8: the algorithm, then two octet strings).
const PLAINTEXT_KEY_PREFIX: [u8; 9] = [0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
/// The length of the keystore file's header.
const KEYSTORE_HEADER_LEN: usize = 8;

fn list_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(directory).unwrap().flatten().map(|entry| entry.path()) {
        if path.is_dir() && !path.is_symlink() { found.extend(list_files(&path)) } else { found.push(path) }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn private_keys_are_in_no_log_and_no_snapshot() {
    let mut agent = Agent::with_persistent_state().await;
    agent.write_file("job.nomad.hcl", &jobs::batch_hcl("job", 1, "exit 0"));
    agent.ctl(&["job", "run", "--wait", "job.nomad.hcl"]).await.expect_ok();
    agent.ctl(&["operator", "snapshot", "save", "state.snap"]).await.expect_ok();
    let public_key = agent.get("/.well-known/jwks.json").await["keys"][0]["x"].as_str().unwrap().to_owned();
    let public_key = URL_SAFE_NO_PAD.decode(public_key).unwrap();
    agent.kill();

    let paths = list_files(agent.path());
    let (keystores, other_files): (Vec<_>, Vec<_>) = paths.iter().partition(|path| path.ends_with("keystore"));
    let [keystore] = keystores.as_slice() else { panic!("one keystore, not {keystores:?}") };
    use std::os::unix::fs::MetadataExt as _;
    assert_eq!(std::fs::metadata(keystore).unwrap().mode() & 0o777, 0o600);
    let keystore_key = std::fs::read(keystore).unwrap()[KEYSTORE_HEADER_LEN..].to_vec();
    assert_eq!(keystore_key.len(), 32);

    assert!(
        other_files.iter().any(|path| process::file_contains(path, &public_key)),
        "the search finds the public key in the Raft log"
    );
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>().into_bytes();
    let secrets = [
        keystore_key.clone(),
        hex(&keystore_key),
        base64::engine::general_purpose::STANDARD.encode(&keystore_key).into_bytes(),
        PLAINTEXT_KEY_PREFIX.to_vec(),
    ];
    for path in other_files {
        for secret in &secrets {
            assert!(!process::file_contains(path, secret), "{} holds a private key", path.display());
        }
    }
}
