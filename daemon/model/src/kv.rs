//! The key-value store behind Consul's KV API.

use crate::value::{Bytes, SharedStr};
use crate::variable::Redacted;
use crate::{api_struct, string_enum};

/// The maximum size of a value in bytes, as in Consul.
pub const MAX_KV_VALUE_BYTES: usize = 512 << 10;
/// The maximum size of a key in bytes.
pub const MAX_KV_KEY_BYTES: usize = 1024;

string_enum! {
    /// The operation of a [`KvWrite`].
    pub enum KvOperation { #[default] Set = "set", Delete = "delete", DeleteTree = "delete-tree" }
}

api_struct! {
    /// One key with its plaintext value, in Consul's JSON.
    pub struct KvEntry {
        /// Always 0: there are no sessions.
        pub lock_index: u64 = "LockIndex",
        pub key: SharedStr = "Key",
        pub flags: u64 = "Flags",
        pub value: Redacted<Bytes> = "Value",
        pub create_index: u64 = "CreateIndex",
        pub modify_index: u64 = "ModifyIndex",
    }

    /// A change of one key, or the removal of all keys with a prefix.
    pub struct KvWrite {
        pub operation: KvOperation = "Operation",
        pub key: SharedStr = "Key",
        pub flags: u64 = "Flags",
        pub value: Redacted<Bytes> = "Value",
        /// Write only if this is the key's modify index; 0 means that the key must not exist.
        pub cas: Option<u64> = "CAS",
    }
}
