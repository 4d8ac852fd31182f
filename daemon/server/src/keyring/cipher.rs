//! Encrypts and decrypts secrets with the root keys (AES-256-GCM). The ciphertext is bound to its owner, the object
//! that holds it, so it cannot be moved to another path, namespace or kind of object.

use std::time::Duration;

use nomadd_model::{Bytes, KeyId, SecretMap};
use nomadd_state::{Ciphertext, RootKey, State, Table, WatchKey};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::{PrivateKey, active_key, unwrap_key};
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// How long a write waits for a new key to reach a quorum of servers.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The object that a ciphertext belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EncryptionContext<'a> {
    Variable { namespace: &'a str, path: &'a str },
    CsiVolume { namespace: &'a str, id: &'a str },
    Kv { key: &'a str },
    SigningKey,
}

impl EncryptionContext<'_> {
    /// Part of the stored format. A namespace contains no NUL, so two owners never give the same bytes.
    fn associated_data(self) -> Aad<String> {
        Aad::from(match self {
            Self::Variable { namespace, path } => format!("variable\0{namespace}\0{path}"),
            Self::CsiVolume { namespace, id } => format!("csi-volume\0{namespace}\0{id}"),
            Self::Kv { key } => format!("kv\0{key}"),
            Self::SigningKey => "signing-key".to_owned(),
        })
    }
}

impl std::fmt::Display for EncryptionContext<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Variable { namespace, path } => write!(f, "variable {path:?} in namespace {namespace:?}"),
            Self::CsiVolume { namespace, id } => write!(f, "the secrets of volume {id:?} in namespace {namespace:?}"),
            Self::Kv { key } => write!(f, "KV entry {key:?}"),
            Self::SigningKey => f.write_str("the key that signs identities"),
        }
    }
}

/// [`encrypt_bytes`] for the MessagePack of a map.
pub(crate) async fn encrypt(
    server: &Server,
    owner: EncryptionContext<'_>,
    items: &SecretMap,
) -> EndpointResult<Ciphertext> {
    let bytes = rmp_serde::to_vec(items).map_err(|_| EndpointError::server_error(format!("cannot encode {owner}")))?;
    encrypt_bytes(server, owner, bytes).await
}

/// Encrypts with the active key. It first waits until a quorum has that key, because otherwise the loss of one server
/// could make an acknowledged write unreadable.
pub(crate) async fn encrypt_bytes(
    server: &Server,
    owner: EncryptionContext<'_>,
    bytes: Vec<u8>,
) -> EndpointResult<Ciphertext> {
    let watcher = server.watch([WatchKey::Table(Table::RootKeys)]);
    let usable_key = || {
        let state = server.state();
        let key = active_key(&state).filter(|key| is_replicated(server, key))?;
        Some((key.meta.key_id, unwrap_key(server.keystore(), key).ok()?))
    };
    let wait = async {
        loop {
            match usable_key() {
                Some(key) => return key,
                None => watcher.changed().await,
            }
        }
    };
    let (key_id, key) = tokio::time::timeout(REPLICATION_TIMEOUT, wait).await.map_err(|_| {
        EndpointError::new(503, "the active root key has not reached a quorum of the servers yet: try again")
    })?;
    let data =
        seal(&key, owner, bytes).ok_or_else(|| EndpointError::server_error(format!("cannot encrypt {owner}")))?;
    Ok(Ciphertext { key_id, data: Bytes(data) })
}

/// Decrypts a map; `None` yields an empty one.
pub(crate) fn decrypt(
    server: &Server,
    state: &State,
    owner: EncryptionContext<'_>,
    sealed: Option<&Ciphertext>,
) -> EndpointResult<SecretMap> {
    let Some(sealed) = sealed else { return Ok(SecretMap::default()) };
    rmp_serde::from_slice(&decrypt_bytes(server, state, owner, sealed)?)
        .map_err(|_| EndpointError::server_error(format!("cannot decode {owner}")))
}

/// Decrypts with the root key that the ciphertext names.
pub(crate) fn decrypt_bytes(
    server: &Server,
    state: &State,
    owner: EncryptionContext<'_>,
    sealed: &Ciphertext,
) -> EndpointResult<Vec<u8>> {
    let Ciphertext { key_id, data } = sealed;
    let key = state.root_key(*key_id).and_then(|key| unwrap_key(server.keystore(), key).ok()).ok_or_else(|| {
        EndpointError::new(503, format!(
            "cannot decrypt {owner}: this server lacks root key {key_id}; if no other server has it, import it with `nomadctl operator root keyring import`"
        ))
    })?;
    unseal(&key, owner, &data.0).ok_or_else(|| {
        EndpointError::server_error(format!("cannot decrypt {owner}: it does not match root key {key_id}"))
    })
}

/// Every ciphertext of the state, with its owner and the owner's modify index.
pub(super) fn ciphertexts(state: &State) -> impl Iterator<Item = (EncryptionContext<'_>, u64, &Ciphertext)> {
    let variables = state.variables().filter_map(|stored| {
        let owner = EncryptionContext::Variable { namespace: &stored.meta.namespace, path: &stored.meta.path };
        Some((owner, stored.meta.modify_index, stored.items.as_ref()?))
    });
    let volumes = state.csi_volumes().filter_map(|stored| {
        let owner = EncryptionContext::CsiVolume { namespace: &stored.volume.namespace, id: &stored.volume.id };
        Some((owner, stored.volume.modify_index, stored.secrets.as_ref()?))
    });
    let entries = state
        .kv_by_prefix("")
        .map(|stored| (EncryptionContext::Kv { key: &stored.key }, stored.modify_index, &stored.value));
    variables.chain(volumes).chain(entries)
}

/// Whether a key decrypts the data that is stored under this ID, if there is any.
pub(super) fn decrypts_stored_data(state: &State, id: KeyId, key: &PrivateKey) -> bool {
    let sample = ciphertexts(state).find(|(_, _, sealed)| sealed.key_id == id);
    sample.is_none_or(|(owner, _, sealed)| unseal(key, owner, &sealed.data.0).is_some())
}

/// Whether the voters that have the key, including this server, form a quorum.
fn is_replicated(server: &Server, key: &RootKey) -> bool {
    let local_id = server.raft().id();
    let voters: Vec<_> = server.raft().configuration().members.into_iter().filter(|member| member.voter).collect();
    let has_key = |id: String| key.wrapped_keys.iter().any(|wrapping| *wrapping.server_id() == *id);
    voters.iter().filter(|member| member.id == local_id || has_key(member.id.to_string())).count() * 2 > voters.len()
}

fn aead(key: &PrivateKey) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, &key.parts.encryption.0).ok().map(LessSafeKey::new)
}

/// The stored form is the nonce, then the encrypted bytes, then the tag.
pub(super) fn seal(key: &PrivateKey, owner: EncryptionContext<'_>, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    let mut nonce = [0; NONCE_LEN];
    SystemRandom::new().fill(&mut nonce).ok()?;
    aead(key)?
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), owner.associated_data(), &mut bytes)
        .ok()?;
    Some([&nonce[..], &bytes].concat())
}

pub(super) fn unseal(key: &PrivateKey, owner: EncryptionContext<'_>, data: &[u8]) -> Option<Vec<u8>> {
    let (nonce, ciphertext) = data.split_at_checked(NONCE_LEN)?;
    let (nonce, mut bytes) = (Nonce::try_assume_unique_for_key(nonce).ok()?, ciphertext.to_vec());
    Some(aead(key)?.open_in_place(nonce, owner.associated_data(), &mut bytes).ok()?.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyring::PrivateParts;

    #[test]
    fn ciphertext_decrypts_only_for_its_owner_and_key() {
        let key = |byte| PrivateKey { parts: PrivateParts { encryption: Bytes(vec![byte; 32]), ..Default::default() } };
        let items = b"hunter2".to_vec();
        let owner = EncryptionContext::Variable { namespace: "a", path: "b" };
        let data = seal(&key(1), owner, items.clone()).unwrap();
        assert_eq!(unseal(&key(1), owner, &data), Some(items));
        assert_eq!(unseal(&key(2), owner, &data), None);
        for other in [
            EncryptionContext::Variable { namespace: "a", path: "c" },
            EncryptionContext::Variable { namespace: "ab", path: "" },
            EncryptionContext::CsiVolume { namespace: "a", id: "b" },
            EncryptionContext::Kv { key: "a\0b" },
            EncryptionContext::SigningKey,
        ] {
            assert_eq!(unseal(&key(1), other, &data), None, "{other}");
        }
    }
}
