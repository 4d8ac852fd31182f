//! Data that is encrypted with a root key. The state stores it and never sees the plaintext.

use nomadd_model::{Bytes, KeyId, api_struct};

api_struct! {
    /// A ciphertext and the root key that decrypts it.
    pub struct Ciphertext {
        pub key_id: KeyId = "KeyID",
        /// The nonce and the ciphertext, in the keyring's format.
        pub data: Bytes = "Data",
    }
}
