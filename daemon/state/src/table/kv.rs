//! The key-value store: keys and flags in the clear, values encrypted.

use std::sync::Arc;

use nomadd_model::{SharedStr, api_struct};

use crate::ciphertext::Ciphertext;
use crate::state::State;

api_struct! {
    /// A key with its value as it is stored.
    pub struct StoredKv {
        pub key: SharedStr = "Key",
        pub flags: u64 = "Flags",
        pub value: Ciphertext = "Value",
        pub create_index: u64 = "CreateIndex",
        pub modify_index: u64 = "ModifyIndex",
    }
}

impl State {
    /// A key.
    pub fn kv(&self, key: &str) -> Option<&Arc<StoredKv>> {
        self.kv.get(key)
    }
    /// The keys that start with a prefix, in order.
    pub fn kv_by_prefix<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a Arc<StoredKv>> + use<'a> {
        let prefix = SharedStr::from(prefix);
        let entries = self.kv.range::<_, SharedStr>(prefix.clone()..);
        entries.take_while(move |(key, _)| key.starts_with(&*prefix)).map(|(_, entry)| entry)
    }
}
