//! The leader's part of a full rotation: data under keys in the state `rekeying` is re-encrypted with the active key
//! (the `Reseal` command), and those keys then become inactive. All that remains to do can be read from the replicated
//! state, so the next leader continues.

use std::collections::BTreeSet;
use std::time::Duration;

use nomadd_model::KeyId;
use nomadd_state::{Command, Reseal, ResealEntry, RootKey, State, Table, WatchKey};

use super::cipher::ciphertexts;
use super::{EncryptionContext, INACTIVE, REKEYING, decrypt_bytes, encrypt_bytes, manage, unwrap_key};
use crate::error::EndpointResult;
use crate::server::Server;

/// A batch is committed once it has this many bytes, counting an extra 1 KiB for each object.
const BATCH_BYTES: usize = 1 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(server: Server) {
    let watcher = server.watch([WatchKey::Table(Table::RootKeys)]);
    loop {
        let keys = keys_to_retire(&server, &server.state());
        if keys.is_empty() {
            watcher.changed().await;
        } else if let Err(error) = rekey(&server, &keys).await {
            tracing::warn!(%error, "failed to re-encrypt data with the active root key; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The keys to retire. One that this server cannot decrypt waits for its import, unless it encrypts nothing.
fn keys_to_retire(server: &Server, state: &State) -> BTreeSet<KeyId> {
    let can_retire = |key: &RootKey| {
        unwrap_key(server.keystore(), key).is_ok() || !state.root_keys_in_use().contains(&key.meta.key_id)
    };
    state.root_keys().filter(|key| key.meta.state == REKEYING && can_retire(key)).map(|key| key.meta.key_id).collect()
}

async fn rekey(server: &Server, keys: &BTreeSet<KeyId>) -> EndpointResult<()> {
    let state = server.state();
    let stale: Vec<_> = ciphertexts(&state).filter(|(_, _, ciphertext)| keys.contains(&ciphertext.key_id)).collect();
    let (mut command, mut bytes) = (Reseal::default(), 0);
    for (encryption_context, modify_index, ciphertext) in stale {
        let ciphertext =
            encrypt_bytes(server, encryption_context, decrypt_bytes(server, &state, encryption_context, ciphertext)?)
                .await?;
        let (list, namespace, id) = match encryption_context {
            EncryptionContext::Variable { namespace, path } => (&mut command.variables, namespace, path),
            EncryptionContext::CsiVolume { namespace, id } => (&mut command.csi_volumes, namespace, id),
            EncryptionContext::Kv { key } => (&mut command.kv, "", key),
            // A signing key stays encrypted with its own root key.
            EncryptionContext::SigningKey => continue,
        };
        bytes += 1024 + ciphertext.data.0.len();
        list.push(ResealEntry { namespace: namespace.into(), id: id.into(), modify_index, ciphertext });
        if bytes >= BATCH_BYTES {
            server.commit(Command::Reseal(std::mem::take(&mut command))).await?;
            bytes = 0;
        }
    }
    if bytes > 0 {
        server.commit(Command::Reseal(command)).await?;
    }
    let _lock = server.peers().keyring_lock.lock().await;
    let state = server.state();
    let in_use = state.root_keys_in_use();
    let retired =
        keys.difference(&in_use).filter_map(|id| state.root_key(*id)).filter(|key| key.meta.state == REKEYING);
    let retired = retired.map(|key| {
        let mut key = RootKey::clone(key);
        key.meta.state = INACTIVE.to_owned();
        key
    });
    let retired = retired.collect();
    manage::upsert(server, retired).await.map(drop)
}
