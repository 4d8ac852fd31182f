//! A gossip key (the `encrypt` setting) and the cipher derived from it.
//!
//! As in Nomad, keys have 16, 24 or 32 bytes. HKDF expands each into an AES-256-GCM key, so that the raw bytes are
//! never used directly and a key's short id reveals nothing about it.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{aead, hkdf, hmac};

use crate::error::KeyError;

/// A key of 16, 24 or 32 bytes. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GossipKey(Vec<u8>);

impl GossipKey {
    /// Parses base64. Errors never contain the key.
    pub fn from_base64(text: &str) -> Result<Self, KeyError> {
        let bytes = STANDARD.decode(text.trim()).map_err(|_| KeyError::NotBase64)?;
        match bytes.len() {
            16 | 24 | 32 => Ok(Self(bytes)),
            length => Err(KeyError::InvalidLength(length)),
        }
    }
    /// The key as base64, for the keyring file and for listing to the operator.
    pub fn to_base64(&self) -> String {
        STANDARD.encode(&self.0)
    }
    /// Derives the key of the host pool (the gossip pool of all agents) from this key of the servers' pool. It does not
    /// reveal this key.
    pub(crate) fn for_host_pool(&self) -> Self {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"nomadd host pool 1");
        Self(tag.as_ref().to_vec())
    }
}

impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipKey")
    }
}

/// Generates a random key of 32 bytes, as base64. Fails if the system's random number generator does.
pub fn generate_key() -> Result<String, KeyError> {
    let mut bytes = [0; 32];
    fill_random(&mut bytes)?;
    Ok(STANDARD.encode(bytes))
}

/// Fills `bytes` with cryptographically secure random bytes.
pub(crate) fn fill_random(bytes: &mut [u8]) -> Result<(), KeyError> {
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), bytes).map_err(|_| KeyError::Randomness)
}

/// Identifies a key in a packet without revealing it.
pub(crate) type KeyId = [u8; 4];

/// A key ready for use.
pub(crate) struct Cipher {
    pub key: GossipKey,
    pub id: KeyId,
    pub aead: aead::LessSafeKey,
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cipher")
    }
}

struct KeyIdLength;
impl hkdf::KeyType for KeyIdLength {
    fn len(&self) -> usize {
        size_of::<KeyId>()
    }
}

impl Cipher {
    pub fn new(key: GossipKey) -> Result<Self, KeyError> {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"nomadd gossip 1").extract(&key.0);
        let unbound = secret.expand(&[b"packets"], &aead::AES_256_GCM).map_err(|_| KeyError::Cipher)?;
        let aead = aead::LessSafeKey::new(aead::UnboundKey::from(unbound));
        let mut id = KeyId::default();
        let derived = secret.expand(&[b"id"], KeyIdLength).and_then(|material| material.fill(&mut id));
        derived.map_err(|_| KeyError::Cipher)?;
        Ok(Self { key, id, aead })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nomads_key_lengths_are_accepted() {
        for length in [16, 24, 32] {
            let text = STANDARD.encode(vec![7; length]);
            let key = GossipKey::from_base64(&text).unwrap();
            assert_eq!(key.to_base64(), text);
            Cipher::new(key).unwrap();
        }
        assert!(matches!(GossipKey::from_base64(&STANDARD.encode([7; 20])), Err(KeyError::InvalidLength(20))));
        assert!(matches!(GossipKey::from_base64("not base64"), Err(KeyError::NotBase64)));
    }

    #[test]
    fn generated_key_has_32_bytes_and_debug_redacts_it() {
        let text = generate_key().unwrap();
        let key = GossipKey::from_base64(&text).unwrap();
        assert_eq!(key.0.len(), 32);
        assert_eq!(format!("{key:?}"), "GossipKey");
        assert_eq!(format!("{:?}", Cipher::new(key).unwrap()), "Cipher");
    }
}
