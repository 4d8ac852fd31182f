//! A server's signed statement of its addresses, published in the host pool (the gossip pool of all agents).

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use nomadd_model::Bytes;
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

/// A server's addresses, signed with a key that derives from its cluster's root key. Nodes have only the public key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServerRecord {
    /// Its region.
    pub region: String,
    /// Its name in the host pool, which is its server ID.
    pub member: String,
    /// Its address in the host pool. It is signed too, so that no other member can present the record as its own.
    pub gossip: SocketAddr,
    /// Its RPC address.
    pub rpc: String,
    /// The Ed25519 signature, in base64.
    pub signature: String,
}

impl ServerRecord {
    /// Creates a record signed by `sign`. Returns `None` if `sign` does.
    pub fn signed(
        region: &str,
        member: &str,
        gossip: SocketAddr,
        rpc: &str,
        sign: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
    ) -> Option<Self> {
        let (region, member, rpc) = (region.to_owned(), member.to_owned(), rpc.to_owned());
        let unsigned = Self { region, member, gossip, rpc, signature: String::new() };
        Some(Self { signature: STANDARD_NO_PAD.encode(sign(&unsigned.message_to_sign())?), ..unsigned })
    }

    /// Whether the signature verifies with one of the keys.
    pub fn verify(&self, keys: &[Bytes]) -> bool {
        let Ok(signature) = STANDARD_NO_PAD.decode(&self.signature) else { return false };
        let message = self.message_to_sign();
        keys.iter().any(|key| UnparsedPublicKey::new(&ED25519, &key.0).verify(&message, &signature).is_ok())
    }

    /// No field that a server signs contains a NUL byte, so two records never give the same message.
    fn message_to_sign(&self) -> Vec<u8> {
        let Self { region, member, gossip, rpc, signature: _ } = self;
        format!("nomadd server record 1\0{region}\0{member}\0{gossip}\0{rpc}").into_bytes()
    }
}
