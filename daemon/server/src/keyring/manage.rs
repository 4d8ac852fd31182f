//! Root key endpoints: rotate, delete, export and import.

use nomadd_model::{Bytes, ExportedRootKey, KeyId, Redacted, RootKeyMeta};
use nomadd_state::{Command, RootKey, RootKeyDelete, RootKeyUpsert};
use ring::signature::{Ed25519KeyPair, KeyPair as _};

use super::{
    ACTIVE, INACTIVE, PrivateKey, PrivateParts, REKEYING, ciphertext_counts, generate_root_key, unwrap_key,
    with_local_wrapping,
};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// The maximum number of keys in one import.
const MAX_IMPORTED_KEYS: usize = 1024;

/// The kind of rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rotation {
    /// New writes use a new key; existing data keeps the key that it has.
    NewKey,
    /// The leader also re-encrypts existing data with the new key, in the background.
    Full,
}

/// Generates a new key and makes it the active one.
pub async fn rotate(server: &Server, _caller: &Caller, rotation: Rotation) -> EndpointResult<(u64, RootKeyMeta)> {
    let _lock = server.peers().keyring_lock.lock().await;
    let key = generate_root_key(server)?;
    let meta = key.meta.clone();
    let mut keys = vec![key];
    if rotation == Rotation::Full {
        keys.extend(server.state().root_keys().map(|old| {
            let mut old = RootKey::clone(old);
            old.meta.state = REKEYING.to_owned();
            old
        }));
    }
    let index = upsert(server, keys).await?;
    Ok((index, RootKeyMeta { create_index: index, modify_index: index, ..meta }))
}

/// Deletes a key that is not active and that no data is encrypted with.
pub async fn delete(server: &Server, _caller: &Caller, id: KeyId) -> EndpointResult<u64> {
    let _lock = server.peers().keyring_lock.lock().await;
    let state = server.state();
    let key = state.root_key(id).ok_or_else(|| EndpointError::not_found(format!("root key {id} not found")))?;
    if key.meta.state == ACTIVE {
        return Err(EndpointError::bad_request("active root key cannot be deleted - call rotate first"));
    }
    if let Some(count) = ciphertext_counts(&state).get(&id) {
        return Err(EndpointError::bad_request(format!(
            "root key {id} still encrypts {count} variables, volume secrets or KV entries: run `nomadctl operator root keyring rotate -full`, and delete it when it is inactive"
        )));
    }
    let signed_count = super::signing_key::count_signed_allocations(&state, key);
    if signed_count > 0 {
        return Err(EndpointError::bad_request(format!(
            "root key {id} may have signed the identities of {signed_count} running allocations: replace those that \
             started before the rotation, then delete it"
        )));
    }
    Ok(server.commit(Command::RootKeyDelete(RootKeyDelete { id })).await?.index)
}

/// Every key that this server can decrypt, in plaintext. It is an error if a key that encrypts data would be left out.
pub fn export(server: &Server, _caller: &Caller) -> EndpointResult<Vec<ExportedRootKey>> {
    let state = server.state();
    let in_use = ciphertext_counts(&state);
    let mut exported = Vec::new();
    for key in state.root_keys() {
        let id = key.meta.key_id;
        match unwrap_key(server.keystore(), key) {
            Ok(private) => exported.push(ExportedRootKey {
                meta: key.meta.clone(),
                key: Redacted(Bytes(private.encode()?)),
                public_key: key.public_key.clone(),
            }),
            Err(reason) if in_use.contains_key(&id) => {
                return Err(EndpointError::server_error(format!(
                    "the export would be incomplete, because this server cannot open root key {id}: {reason}"
                )));
            }
            Err(_) => {}
        }
    }
    Ok(exported)
}

/// Adds exported keys, all or none. A key that is new here becomes inactive: it decrypts, and the active key stays the
/// same.
pub async fn import(server: &Server, _caller: &Caller, exported: Vec<ExportedRootKey>) -> EndpointResult<u64> {
    if !(1..=MAX_IMPORTED_KEYS).contains(&exported.len()) {
        let count = exported.len();
        return Err(EndpointError::bad_request(format!(
            "an import takes 1 to {MAX_IMPORTED_KEYS} root keys, not {count}"
        )));
    }
    let _lock = server.peers().keyring_lock.lock().await;
    let state = server.state();
    let mut keys = Vec::new();
    for ExportedRootKey { meta, key, public_key } in exported {
        let id = meta.key_id;
        let invalid = |reason: &str| EndpointError::bad_request(format!("root key {id} {reason}; no key was imported"));
        let private = decode(&key.0.0, &public_key).filter(|_| id.is_some());
        let private = private.ok_or_else(|| invalid("is damaged: use the file as `keyring export` wrote it"))?;
        let key = match state.root_key(id) {
            Some(existing) if existing.public_key != public_key => {
                return Err(invalid("differs from this cluster's key of that ID"));
            }
            Some(existing) if unwrap_key(server.keystore(), existing).is_ok() => continue,
            Some(_) if !super::cipher::decrypts_stored_data(&state, id, &private) => {
                return Err(invalid("does not decrypt the data that is stored under its ID"));
            }
            Some(existing) => RootKey::clone(existing),
            None => {
                RootKey { meta: RootKeyMeta { state: INACTIVE.to_owned(), ..meta }, public_key, ..RootKey::default() }
            }
        };
        keys.push(with_local_wrapping(server, key, &private)?);
    }
    upsert(server, keys).await
}

/// Reads the private part of an exported key, and checks that it belongs to the public key.
fn decode(bytes: &[u8], public_key: &Bytes) -> Option<PrivateKey> {
    let parts: PrivateParts = rmp_serde::from_slice(bytes).ok()?;
    let pair = Ed25519KeyPair::from_pkcs8(&parts.signing.0).ok()?;
    (pair.public_key().as_ref() == public_key.0 && parts.encryption.0.len() == 32).then_some(PrivateKey { parts })
}

/// Writes keys in one Raft log entry. The caller holds the keyring lock, because each write replaces a whole key.
pub(super) async fn upsert(server: &Server, keys: Vec<RootKey>) -> EndpointResult<u64> {
    if keys.is_empty() {
        return Ok(server.state().index());
    }
    let commands = keys.into_iter().map(|key| Command::RootKeyUpsert(RootKeyUpsert { key })).collect();
    Ok(server.commit(Command::Batch(commands)).await?.index)
}
