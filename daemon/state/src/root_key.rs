//! Root keys as the Raft log stores them: the public part, and the private part wrapped (encrypted) for each server.

use std::fmt;

use nomadd_model::{Bytes, RootKeyMeta, SharedStr, api_struct};

api_struct! {
    /// A root key: its public part, and its private part wrapped once per server.
    pub struct RootKey {
        pub meta: RootKeyMeta = "Meta",
        /// The public key, in its algorithm's encoding.
        pub public_key: Bytes = "PublicKey",
        pub wrapped_keys: Vec<WrappedRootKey> = "Wrappings",
        /// The key that verifies workload identities; empty in keys of release 0.1.
        pub rsa_public_key: Bytes = "RSAPublicKey" [omit_empty],
        /// The key that signs workload identities, encrypted with this root key.
        pub rsa_private_key: Bytes = "RSAPrivateKey" [omit_empty],
    }
}

/// A private key encrypted for one server, with the key in that server's keystore file. Its `Debug` omits the
/// ciphertext.
#[derive(Clone, Default, PartialEq)]
pub struct WrappedRootKey(WrappedRootKeyFields);

api_struct! {
    /// The serialized fields of a wrapped key.
    pub struct WrappedRootKeyFields {
        pub server_id: SharedStr = "ServerID",
        pub nonce: Bytes = "Nonce",
        pub ciphertext: Bytes = "Ciphertext",
    }
}

impl WrappedRootKey {
    /// Creates a key that is wrapped for one server.
    pub fn new(server_id: SharedStr, nonce: Vec<u8>, ciphertext: Vec<u8>) -> Self {
        Self(WrappedRootKeyFields { server_id, nonce: Bytes(nonce), ciphertext: Bytes(ciphertext) })
    }
    /// The server that can decrypt it.
    pub const fn server_id(&self) -> &SharedStr {
        &self.0.server_id
    }
    /// The nonce of the encryption.
    pub fn nonce(&self) -> &[u8] {
        &self.0.nonce.0
    }
    /// The encrypted private key.
    pub fn ciphertext(&self) -> &[u8] {
        &self.0.ciphertext.0
    }
}

impl fmt::Debug for WrappedRootKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WrappedRootKey").field("server_id", &self.0.server_id).finish_non_exhaustive()
    }
}

impl serde::Serialize for WrappedRootKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> serde::Deserialize<'de> for WrappedRootKey {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        WrappedRootKeyFields::deserialize(deserializer).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_the_ciphertext() {
        let key = RootKey {
            wrapped_keys: vec![WrappedRootKey::new("s1".into(), vec![201; 12], vec![217; 32])],
            ..RootKey::default()
        };
        let text = format!("{key:?}");
        assert!(text.contains("s1") && !text.contains("217") && !text.contains("201"), "{text}");
    }
}
