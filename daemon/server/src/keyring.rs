//! The root keyring: the cluster's signing and encryption keys. The first leader generates the first key.
//!
//! A root key is an Ed25519 key pair and an AES-256 key, and may have an RSA key for workload identities. Private parts
//! enter the Raft log only encrypted with a server's keystore key, and exist in plaintext only in memory. `jwks`
//! publishes the public parts.

mod cipher;
mod keystore;
mod manage;
pub(crate) mod rekey;
pub(crate) mod replication;
mod restore;
pub(crate) mod signing_key;

use std::collections::BTreeMap;

use base64::Engine as _;
use nomadd_auth::signing;
use nomadd_model::{Bytes, KeyId, RootKeyMeta, api_struct};
use nomadd_state::{Command, RootKey, RootKeyUpsert, State};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

pub(crate) use cipher::{EncryptionContext, decrypt, decrypt_bytes, encrypt, encrypt_bytes};
pub use keystore::{Keystore, KeystoreError};
pub use manage::{Rotation, delete, export, import, rotate};
pub(crate) use restore::{KeysBeforeRestore, reapply_saved_keys};

/// The algorithm in the metadata of new keys, as Nomad names it.
const ALGORITHM: &str = "aes256-gcm";

/// The state of the one key that new data is encrypted with.
const ACTIVE: &str = "active";
/// The state of a key that only decrypts.
const INACTIVE: &str = "inactive";
/// The state of a key whose data is being re-encrypted.
const REKEYING: &str = "rekeying";

/// The private part of a root key. Its `Debug` output is redacted.
#[derive(Clone)]
pub(crate) struct PrivateKey {
    parts: PrivateParts,
}

api_struct! {
    /// The stored form of a private part, before it is encrypted.
    pub struct PrivateParts {
        /// The Ed25519 key pair, PKCS #8.
        pub signing: Bytes = "Signing",
        /// The AES-256 key.
        pub encryption: Bytes = "Encryption",
    }
}

impl PrivateKey {
    fn encode(&self) -> EndpointResult<Vec<u8>> {
        rmp_serde::to_vec_named(&self.parts).map_err(|error| EndpointError::server_error(error.to_string()))
    }
}

impl std::fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

/// A root key and what this server can do with it.
#[derive(Clone, Debug, PartialEq)]
pub struct RootKeyReport {
    /// The key's public metadata.
    pub meta: RootKeyMeta,
    /// The reason why this server cannot decrypt the key, if it cannot.
    pub decrypt_error: Option<&'static str>,
}

/// The public keys, as `/.well-known/jwks.json` shows them.
pub fn jwks(server: &Server) -> Value {
    let encode = |bytes: &[u8]| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes);
    let state = server.state();
    let mut keys: Vec<_> = state
        .root_keys()
        .map(|key| {
            json!({
                "use": "sig",
                "kty": "OKP",
                "crv": "Ed25519",
                "alg": "EdDSA",
                "kid": key.meta.key_id.to_string(),
                "x": encode(&key.public_key.0),
            })
        })
        .collect();
    keys.extend(
        signing_key::root_keys_with_rsa_key(&state)
            .filter_map(|key| signing::jwk(&key.rsa_public_key.0, &signing_key::key_id(key))),
    );
    json!({ "keys": keys })
}

/// Lists all root keys, and marks those that this server cannot decrypt, for example after a restore on another server.
pub fn list(server: &Server) -> Vec<RootKeyReport> {
    let state = server.state();
    let report = |key: &RootKey| RootKeyReport {
        meta: key.meta.clone(),
        decrypt_error: unwrap_key(server.keystore(), key).err(),
    };
    state.root_keys().map(|key| report(key)).collect()
}

/// Decrypts a root key. The error says why this server cannot.
fn unwrap_key(keystore: &Keystore, key: &RootKey) -> Result<PrivateKey, &'static str> {
    let wrapping = key.wrapped_keys.iter().find(|wrapping| wrapping.server_id() == keystore.server_id());
    let Some(wrapping) = wrapping else {
        return Err(
            "data signed or encrypted with it is unreadable until it is imported or a server that has it joins",
        );
    };
    keystore
        .unwrap_key(&key.meta.key_id, wrapping)
        .and_then(|plaintext| rmp_serde::from_slice(&plaintext).ok())
        .map(|parts| PrivateKey { parts })
        .ok_or("it was encrypted with a different keystore; restore this server's old keystore file")
}

/// Generates the first root key, or a new active key if this server cannot decrypt the current one.
pub(crate) async fn ensure_active_key(server: &Server) -> EndpointResult<()> {
    let _lock = server.peers().keyring_lock.lock().await;
    let state = server.state();
    for key in state.root_keys() {
        if let Err(reason) = unwrap_key(server.keystore(), key) {
            tracing::error!("root key {} is lost: {reason}", key.meta.key_id);
        }
    }
    if active_key(&state).is_some_and(|key| unwrap_key(server.keystore(), key).is_ok()) {
        return Ok(());
    }
    let key = generate_root_key(server)?;
    tracing::info!(key = %key.meta.key_id, "generated a root key");
    server.commit(Command::RootKeyUpsert(RootKeyUpsert { key })).await.map(|_| ())
}

/// A secret for one purpose that all servers share. It changes when the root key is rotated.
pub(crate) fn derive_secret(server: &Server, purpose: &[u8]) -> Option<[u8; 32]> {
    let key = unwrap_key(server.keystore(), active_key(&server.state())?).ok()?;
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.parts.encryption.0), purpose).as_ref().try_into().ok()
}

fn active_key(state: &State) -> Option<&RootKey> {
    state.root_keys().find(|key| key.meta.state == ACTIVE).map(AsRef::as_ref)
}

fn generate_root_key(server: &Server) -> EndpointResult<RootKey> {
    let random_error =
        |step: &str| EndpointError::server_error(format!("the system's random source failed while {step}"));
    let random = SystemRandom::new();
    let signing = Ed25519KeyPair::generate_pkcs8(&random).map_err(|_| random_error("generating a signing key"))?;
    let pair = Ed25519KeyPair::from_pkcs8(signing.as_ref()).map_err(|_| random_error("reading a signing key"))?;
    let mut encryption = vec![0; 32];
    random.fill(&mut encryption).map_err(|_| random_error("generating an encryption key"))?;
    // The ID is public, so it comes from the runtime's random source like all IDs, which keeps seeded tests
    // deterministic.
    let id = KeyId::from_random(server.runtime().random.id());
    let parts = PrivateParts { signing: Bytes(signing.as_ref().to_vec()), encryption: Bytes(encryption) };
    let now = server.now().unix_nanos();
    let key = RootKey {
        meta: RootKeyMeta {
            algorithm: ALGORITHM.to_owned(),
            create_time: now,
            key_id: id,
            state: ACTIVE.to_owned(),
            ..RootKeyMeta::default()
        },
        public_key: Bytes(pair.public_key().as_ref().to_vec()),
        ..RootKey::default()
    };
    with_local_wrapping(server, key, &PrivateKey { parts })
}

/// Adds this server's wrapping (the private part, encrypted with its keystore) to a key, replacing one that it cannot
/// decrypt.
fn with_local_wrapping(server: &Server, mut key: RootKey, private: &PrivateKey) -> EndpointResult<RootKey> {
    let keystore = server.keystore();
    let wrapping = keystore.wrap(&key.meta.key_id, private.encode()?);
    let wrapping = wrapping
        .ok_or_else(|| EndpointError::server_error("the system's random source failed while encrypting a key"))?;
    key.wrapped_keys.retain(|wrapping| wrapping.server_id() != keystore.server_id());
    key.wrapped_keys.push(wrapping);
    Ok(key)
}

/// How many variables, volumes and KV entries each key encrypts.
fn ciphertext_counts(state: &State) -> BTreeMap<KeyId, usize> {
    let mut counts = BTreeMap::new();
    for (_, _, ciphertext) in cipher::ciphertexts(state) {
        *counts.entry(ciphertext.key_id).or_default() += 1;
    }
    counts
}

/// The secret bytes of the root keys; only for the test that checks that they never leak.
#[doc(hidden)]
pub fn secrets_for_test(server: &Server) -> Vec<Vec<u8>> {
    let state = server.state();
    let private_keys = state.root_keys().filter_map(|key| unwrap_key(server.keystore(), key).ok());
    private_keys
        .flat_map(|PrivateKey { parts: PrivateParts { signing, encryption } }| {
            // The seed of an Ed25519 key starts at byte 16 of its PKCS #8 form.
            let seed = signing.0.get(16..48).unwrap_or_default().to_vec();
            [seed, encryption.0]
        })
        .collect()
}
