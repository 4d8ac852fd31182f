//! Commands about the key-value store.

use nomadd_model::{SharedStr, api_struct};

use crate::ciphertext::Ciphertext;

api_struct! {
    /// Creates a key or replaces its value and flags.
    pub struct KvSet {
        pub key: SharedStr = "Key",
        pub flags: u64 = "Flags",
        pub value: Ciphertext = "Value",
        /// The modify index that the key must have; 0 means that it must not exist.
        pub check_index: Option<u64> = "CheckIndex",
    }

    /// Removes a key, or every key with a prefix. As in Consul, removing a missing key succeeds whatever the check
    /// index is.
    pub struct KvDelete {
        pub key: SharedStr = "Key",
        pub recurse: bool = "Recurse",
        /// The modify index that the key must have. It cannot be combined with `recurse`.
        pub check_index: Option<u64> = "CheckIndex",
    }
}
