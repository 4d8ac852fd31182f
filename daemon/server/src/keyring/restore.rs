//! Root keys across a snapshot restore. A snapshot holds its keys only as wrapped (encrypted) with the keystores of the
//! servers that took it, so the keys that this cluster had before the restore, imported ones included, are written into
//! the restored state.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::KeyId;
use nomadd_state::{RootKey, State};

use super::{INACTIVE, PrivateKey, active_key, ciphertext_counts, manage, unwrap_key, with_local_wrapping};
use crate::error::EndpointResult;
use crate::server::Server;

/// The keys that this server could decrypt before a restore.
pub(crate) struct KeysBeforeRestore(BTreeMap<KeyId, (Arc<RootKey>, PrivateKey)>);

impl KeysBeforeRestore {
    pub(crate) fn capture(server: &Server) -> Self {
        let decrypt =
            |key: &Arc<RootKey>| Some((key.meta.key_id, (Arc::clone(key), unwrap_key(server.keystore(), key).ok()?)));
        Self(server.state().root_keys().filter_map(decrypt).collect())
    }

    /// Checks that all encrypted data of a snapshot would be readable after its restore.
    pub(crate) fn check_restore(&self, server: &Server, restored: &State) -> Result<(), String> {
        let can_decrypt =
            |id: KeyId| restored.root_key(id).is_some_and(|key| unwrap_key(server.keystore(), key).is_ok());
        let mut missing = ciphertext_counts(restored);
        missing.retain(|id, _| !self.0.contains_key(id) && !can_decrypt(*id));
        if missing.is_empty() {
            return Ok(());
        }
        let count: usize = missing.values().sum();
        let ids: Vec<_> = missing.keys().map(ToString::to_string).collect();
        Err(format!(
            "the snapshot has {count} variables, volume secrets or KV entries that are encrypted with root keys that this cluster lacks ({}), so nothing was restored: import the keys first with `nomadctl operator root keyring import`, or restore with -force and import them later",
            ids.join(", ")
        ))
    }
}

/// Writes the keys from before a restore into the restored state.
pub(crate) async fn reapply_saved_keys(server: &Server, saved: KeysBeforeRestore) -> EndpointResult<()> {
    let _lock = server.peers().keyring_lock.lock().await;
    let state = server.state();
    let is_usable =
        |key: &RootKey| saved.0.contains_key(&key.meta.key_id) || unwrap_key(server.keystore(), key).is_ok();
    let is_restored_active_key_usable = active_key(&state).is_some_and(is_usable);
    let mut keys = Vec::new();
    for (id, (saved_key, private)) in &saved.0 {
        match state.root_key(*id) {
            Some(restored) if unwrap_key(server.keystore(), restored).is_ok() => {}
            Some(restored) => keys.push(with_local_wrapping(server, RootKey::clone(restored), private)?),
            None => {
                let mut key = RootKey::clone(saved_key);
                if is_restored_active_key_usable {
                    key.meta.state = INACTIVE.to_owned();
                }
                keys.push(key);
            }
        }
    }
    manage::upsert(server, keys).await.map(drop)
}
