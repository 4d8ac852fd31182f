//! Root key replication. A new server requests the keys from another server, which encrypts them with an ephemeral key
//! for that request. The new server wraps (encrypts) them with its own keystore, and the leader commits these copies,
//! the *wrappings*.
//!
//! The RPC listener allows only servers to make the call, and only members of the Raft configuration receive keys.

use std::time::Duration;

use nomadd_model::{Bytes, KeyId, NodeId};
use nomadd_rpc::connection::call;
use nomadd_rpc::{KeyringWrapRequest, KeyringWrapResponse, Method, RpcError, WrappedKey};
use nomadd_state::{Command, RootKey, RootKeyUpsert, Table, WatchKey, WrappedRootKey};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::{PrivateKey, unwrap_key};
use crate::error::{EndpointError, EndpointResult};
use crate::peers::with_timeout;
use crate::server::Server;

/// The context string of the key derivation.
const KDF_CONTEXT: &[u8] = b"nomadd root keys for a new server 1";
/// How often a server that lacks a key requests it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a request.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

fn replication_error(reason: &str) -> EndpointError {
    EndpointError::server_error(format!("cannot replicate root keys: {reason}"))
}

/// One side of an ephemeral key agreement.
struct KeyAgreement {
    private: EphemeralPrivateKey,
    public: Vec<u8>,
}

impl KeyAgreement {
    fn new() -> EndpointResult<Self> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new());
        let private = private.map_err(|_| replication_error("the system's random source failed"))?;
        let public =
            private.compute_public_key().map_err(|_| replication_error("key derivation failed"))?.as_ref().to_vec();
        Ok(Self { private, public })
    }
    /// The key that both sides derive; `salt` is the same on both.
    fn agree(self, peer_public: &[u8], salt: &[u8]) -> EndpointResult<LessSafeKey> {
        let key = agree_ephemeral(self.private, &UnparsedPublicKey::new(&X25519, peer_public), |secret| {
            let mut bytes = [0; 32];
            let derived = Salt::new(HKDF_SHA256, salt).extract(secret);
            derived.expand(&[KDF_CONTEXT], HKDF_SHA256).and_then(|key| key.fill(&mut bytes)).ok()?;
            UnboundKey::new(&AES_256_GCM, &bytes).ok().map(LessSafeKey::new)
        });
        key.ok().flatten().ok_or_else(|| replication_error("the peer's public key is invalid"))
    }
}

fn seal(key: &LessSafeKey, id: KeyId, mut plaintext: Vec<u8>) -> EndpointResult<WrappedKey> {
    let mut nonce = [0; NONCE_LEN];
    SystemRandom::new().fill(&mut nonce).map_err(|_| replication_error("the system's random source failed"))?;
    key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(id.0), &mut plaintext)
        .map_err(|_| replication_error("encryption failed"))?;
    let mut wrapped = nonce.to_vec();
    wrapped.append(&mut plaintext);
    Ok(WrappedKey { id, wrapped: Bytes(wrapped) })
}

fn unseal(key: &LessSafeKey, WrappedKey { id, wrapped }: WrappedKey) -> EndpointResult<(KeyId, Vec<u8>)> {
    let (nonce, buffer) =
        wrapped.0.split_at_checked(NONCE_LEN).ok_or_else(|| replication_error("a key is too short"))?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| replication_error("a key is too short"))?;
    let mut buffer = buffer.to_vec();
    let length = key
        .open_in_place(nonce, Aad::from(id.0), &mut buffer)
        .map_err(|_| replication_error("decryption failed"))?
        .len();
    buffer.truncate(length);
    Ok((id, buffer))
}

fn salt(server: NodeId, requester_public: &[u8], responder_public: &[u8]) -> Vec<u8> {
    [&server.0, requester_public, responder_public].concat()
}

/// Returns encrypted keys or, on the leader, commits the other server's wrappings.
pub(crate) async fn serve(server: &Server, request: KeyringWrapRequest) -> EndpointResult<KeyringWrapResponse> {
    let KeyringWrapRequest { server: requester, public_key, wrapped } = request;
    if !server.raft().configuration().members.iter().any(|member| member.id.0 == requester) {
        return Err(replication_error("the requesting server is not a member of this cluster"));
    }
    let state = server.state();
    if !wrapped.is_empty() {
        // Serialise these writes, because each replaces the whole list of a key's wrappings.
        let _guard = server.peers().keyring_lock.lock().await;
        for WrappedKey { id, wrapped } in wrapped {
            let Some((nonce, ciphertext)) = wrapped.0.split_at_checked(NONCE_LEN) else { continue };
            let state = server.state();
            let Some(key) = state.root_key(id) else { continue };
            let mut key = RootKey::clone(key);
            let requester_id = nomadd_raft::ServerId(requester).to_string();
            key.wrapped_keys.retain(|wrapping| *wrapping.server_id() != *requester_id);
            key.wrapped_keys.push(WrappedRootKey::new(
                requester_id.as_str().into(),
                nonce.to_vec(),
                ciphertext.to_vec(),
            ));
            server.commit(Command::RootKeyUpsert(RootKeyUpsert { key })).await?;
        }
        return Ok(KeyringWrapResponse::default());
    }
    let agreement = KeyAgreement::new()?;
    let public = agreement.public.clone();
    let shared_key = agreement.agree(&public_key.0, &salt(requester, &public_key.0, &public))?;
    let mut keys = Vec::new();
    for key in state.root_keys() {
        // Skip a key that this server cannot decrypt; `operator root keyring list` reports it.
        let Ok(PrivateKey { parts }) = unwrap_key(server.keystore(), key) else { continue };
        let plaintext = rmp_serde::to_vec_named(&parts).map_err(|error| replication_error(&error.to_string()))?;
        keys.push(seal(&shared_key, key.meta.key_id, plaintext)?);
    }
    Ok(KeyringWrapResponse { keys, public_key: Bytes(public) })
}

/// Requests keys from the other servers, the leader first, whenever this server cannot decrypt one.
pub(crate) async fn run(server: Server) {
    let watcher = server.watch([WatchKey::Table(Table::RootKeys)]);
    let is_key_missing = || server.state().root_keys().any(|key| unwrap_key(server.keystore(), key).is_err());
    loop {
        if !is_key_missing() {
            watcher.changed().await;
            continue;
        }
        let mut peers = server.peer_servers();
        peers.sort_by_key(|peer| !peer.leader);
        for peer in peers {
            if is_key_missing()
                && let Err(error) = fetch_keys(&server, &peer.address).await
            {
                tracing::debug!(%error, server = peer.name, "root keys are not replicated yet");
            }
        }
        if is_key_missing() {
            let _changed =
                tokio::time::timeout(POLL_INTERVAL + server.runtime().random.jitter(POLL_INTERVAL), watcher.changed())
                    .await;
        }
    }
}

async fn fetch_keys(server: &Server, address: &str) -> Result<(), RpcError> {
    let to_refused = |error: EndpointError| RpcError::Refused(error.message);
    let (connection, local_id) = (server.dial(address)?, server.raft().id().0);
    let agreement = KeyAgreement::new().map_err(to_refused)?;
    let public = agreement.public.clone();
    let request =
        KeyringWrapRequest { server: local_id, public_key: Bytes(public.clone()), ..KeyringWrapRequest::default() };
    let rpc = call::<_, KeyringWrapResponse>(&*connection, Method::KeyringWrap, &request);
    let KeyringWrapResponse { keys, public_key } = with_timeout(RPC_TIMEOUT, rpc).await?;
    let shared_key = agreement.agree(&public_key.0, &salt(local_id, &public, &public_key.0)).map_err(to_refused)?;
    let mut wrapped = Vec::new();
    for key in keys {
        let (id, plaintext) = unseal(&shared_key, key).map_err(to_refused)?;
        let has_key = {
            let state = server.state();
            state.root_key(id).is_some_and(|key| unwrap_key(server.keystore(), key).is_ok())
        };
        if has_key {
            continue;
        }
        if let Some(wrapping) = server.keystore().wrap(&id, plaintext) {
            let bytes = [wrapping.nonce(), wrapping.ciphertext()].concat();
            wrapped.push(WrappedKey { id, wrapped: Bytes(bytes) });
        }
    }
    if wrapped.is_empty() {
        return Ok(());
    }
    let count = wrapped.len();
    let request = KeyringWrapRequest { server: local_id, wrapped, ..KeyringWrapRequest::default() };
    if server.is_leader() {
        serve(server, request).await.map_err(to_refused)?;
    } else {
        let leader = server.leader_connection()?;
        with_timeout(RPC_TIMEOUT, call::<_, KeyringWrapResponse>(&*leader, Method::KeyringWrap, &request)).await?;
    }
    tracing::info!(count, "replicated root keys from another server");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_derive_the_same_key_and_a_third_party_cannot_decrypt() {
        let (id, server) = (KeyId([4; 16]), NodeId([9; 16]));
        let (requester, leader, outsider) =
            (KeyAgreement::new().unwrap(), KeyAgreement::new().unwrap(), KeyAgreement::new().unwrap());
        let (requester_public, leader_public) = (requester.public.clone(), leader.public.clone());
        let salt = salt(server, &requester_public, &leader_public);
        let sealed = seal(&leader.agree(&requester_public, &salt).unwrap(), id, b"secret".to_vec()).unwrap();
        let other = outsider.agree(&leader_public, &salt).unwrap();
        assert!(unseal(&other, sealed.clone()).is_err());
        assert_eq!(unseal(&requester.agree(&leader_public, &salt).unwrap(), sealed).unwrap(), (id, b"secret".to_vec()));
    }
}
