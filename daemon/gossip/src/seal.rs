//! Packet encryption: `[version][key id 4][nonce 12][ciphertext][tag 16]`, or `[version][bytes]` without a keyring.
//!
//! Decryption never panics, and its errors are classified so that callers can count them. Datagrams and TCP frames
//! share the layout but use different associated data, so that one cannot pass for the other.

use ring::aead::{Aad, Nonce};

use crate::key::{Cipher, KeyId};
use crate::keyring::Keyring;

/// The first byte of an unencrypted packet.
pub const UNENCRYPTED: u8 = 0xd1;
/// The first byte of an encrypted packet.
pub const ENCRYPTED: u8 = 0xd2;
/// The first byte of a rejection, which is never encrypted (TCP only).
pub const REJECTION_MARKER: u8 = 0xd3;

const NONCE_LEN: usize = 12;
const HEADER_LEN: usize = 1 + size_of::<KeyId>() + NONCE_LEN;
const TAG_LEN: usize = 16;
/// The number of bytes that encryption adds.
pub const ENCRYPTION_OVERHEAD: usize = HEADER_LEN + TAG_LEN;
/// Associated data of datagrams.
pub const DATAGRAM_AAD: &[u8] = b"datagram";

/// Why a packet could not be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// Another protocol or version.
    #[error("it uses an unknown protocol")]
    UnknownProtocol,
    /// No key matches, or the packet was modified in transit.
    #[error("no key in the keyring decrypts it")]
    WrongKey,
    /// The packet is unencrypted, but this agent has a keyring.
    #[error("it is not encrypted")]
    Unencrypted,
    /// The packet is encrypted, but this agent has no keyring.
    #[error("it is encrypted and this agent has no key")]
    Encrypted,
}

/// Encrypts `bytes` with the primary key, or marks them as unencrypted. Returns `None` if the random number generator
/// fails or the input is too long for the cipher.
pub fn seal(keyring: Option<&Keyring>, aad: &[u8], bytes: &[u8]) -> Option<Vec<u8>> {
    let Some(keyring) = keyring else {
        let mut packet = Vec::with_capacity(1 + bytes.len());
        packet.push(UNENCRYPTED);
        packet.extend_from_slice(bytes);
        return Some(packet);
    };
    let cipher = keyring.primary()?;
    let mut nonce = [0; NONCE_LEN];
    crate::key::fill_random(&mut nonce).ok()?;
    let mut packet = Vec::with_capacity(ENCRYPTION_OVERHEAD + bytes.len());
    packet.push(ENCRYPTED);
    packet.extend_from_slice(&cipher.id);
    packet.extend_from_slice(&nonce);
    packet.extend_from_slice(bytes);
    let nonce = Nonce::assume_unique_for_key(nonce);
    let (_, body) = packet.split_at_mut_checked(HEADER_LEN)?;
    let tag = cipher.aead.seal_in_place_separate_tag(nonce, Aad::from(aad), body).ok()?;
    packet.extend_from_slice(tag.as_ref());
    Some(packet)
}

/// Decrypts the output of [`seal`].
pub fn open(keyring: Option<&Keyring>, aad: &[u8], packet: &[u8]) -> Result<Vec<u8>, DecryptError> {
    match (packet.split_first(), keyring) {
        (Some((&UNENCRYPTED, bytes)), None) => Ok(bytes.to_vec()),
        (Some((&UNENCRYPTED, _)), Some(_)) => Err(DecryptError::Unencrypted),
        (Some((&ENCRYPTED, _)), None) => Err(DecryptError::Encrypted),
        (Some((&ENCRYPTED, rest)), Some(keyring)) => {
            let (id, rest) = rest.split_first_chunk::<4>().ok_or(DecryptError::UnknownProtocol)?;
            let (nonce, body) = rest.split_first_chunk::<NONCE_LEN>().ok_or(DecryptError::UnknownProtocol)?;
            if body.len() < TAG_LEN {
                return Err(DecryptError::UnknownProtocol);
            }
            // Two keys may share a short id, so try each.
            let ciphers = keyring.ciphers_with_id(id);
            ciphers.iter().find_map(|cipher| try_open(cipher, *nonce, aad, body)).ok_or(DecryptError::WrongKey)
        }
        _ => Err(DecryptError::UnknownProtocol),
    }
}

fn try_open(cipher: &Cipher, nonce: [u8; NONCE_LEN], aad: &[u8], body: &[u8]) -> Option<Vec<u8>> {
    let mut body = body.to_vec();
    let nonce = Nonce::assume_unique_for_key(nonce);
    let length = cipher.aead.open_in_place(nonce, Aad::from(aad), &mut body).ok()?.len();
    body.truncate(length);
    Some(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::generate_key;

    fn keyring_with(keys: &[&str]) -> Keyring {
        let keyring = Keyring::in_memory(keys[0]).unwrap();
        for key in &keys[1..] {
            keyring.add_for_test(key);
        }
        keyring
    }

    #[test]
    fn only_intact_packets_decrypt() {
        let (key_a, key_b) = (generate_key().unwrap(), generate_key().unwrap());
        let (a, b, both) = (keyring_with(&[&key_a]), keyring_with(&[&key_b]), keyring_with(&[&key_b, &key_a]));
        let packet = seal(Some(&a), DATAGRAM_AAD, b"hello").unwrap();
        assert_eq!(packet.len(), 5 + ENCRYPTION_OVERHEAD);
        assert_eq!(open(Some(&a), DATAGRAM_AAD, &packet).unwrap(), b"hello");
        assert_eq!(open(Some(&both), DATAGRAM_AAD, &packet).unwrap(), b"hello");
        assert_eq!(open(Some(&b), DATAGRAM_AAD, &packet), Err(DecryptError::WrongKey));
        assert_eq!(open(Some(&a), b"frame", &packet), Err(DecryptError::WrongKey));
        assert_eq!(open(None, DATAGRAM_AAD, &packet), Err(DecryptError::Encrypted));
        for index in 0..packet.len() {
            let mut corrupted = packet.clone();
            corrupted[index] ^= 1;
            assert!(open(Some(&a), DATAGRAM_AAD, &corrupted).is_err(), "byte {index}");
            assert!(open(Some(&a), DATAGRAM_AAD, &packet[..index]).is_err(), "truncated at {index}");
        }
    }

    #[test]
    fn unencrypted_packets_are_accepted_only_without_a_keyring() {
        let packet = seal(None, DATAGRAM_AAD, b"hello").unwrap();
        assert_eq!(open(None, DATAGRAM_AAD, &packet).unwrap(), b"hello");
        let keyring = keyring_with(&[&generate_key().unwrap()]);
        assert_eq!(open(Some(&keyring), DATAGRAM_AAD, &packet), Err(DecryptError::Unencrypted));
        assert_eq!(open(None, DATAGRAM_AAD, b"GET / HTTP/1.1"), Err(DecryptError::UnknownProtocol));
        assert_eq!(open(None, DATAGRAM_AAD, b""), Err(DecryptError::UnknownProtocol));
    }
}
