//! Variables, their locks, and the root keys that encrypt them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};

use crate::agent::RootKeyMeta;
use crate::api_struct;
use crate::field::Field;
use crate::value::{Bytes, SharedStr};

/// The maximum total size of a variable's keys and values, in bytes.
pub const MAX_VARIABLE_BYTES: usize = 64 << 10;

/// A value that serializes transparently but is hidden from `Debug` output.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
pub struct Redacted<T>(pub T);

/// Secret keys and values: the items of a variable, the secrets of a volume.
pub type SecretMap = Redacted<BTreeMap<String, String>>;

impl<T> fmt::Debug for Redacted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}
impl<T> Deref for Redacted<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}
impl<T> DerefMut for Redacted<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}
impl<T: Field> Field for Redacted<T> {
    fn is_zero(&self) -> bool {
        self.0.is_zero()
    }
}

api_struct! {
    /// A variable with its items in plaintext.
    pub struct Variable {
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub items: SecretMap = "Items",
        pub lock: Option<VariableLock> = "Lock" [omit_empty],
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub namespace: SharedStr = "Namespace",
        pub path: SharedStr = "Path",
    }

    /// A variable without its items.
    pub struct VariableMetadata {
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub lock: Option<VariableLock> = "Lock" [omit_empty],
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub namespace: SharedStr = "Namespace",
        pub path: SharedStr = "Path",
    }

    /// The lock on a variable. Its durations are Go's text, such as `15s`.
    pub struct VariableLock {
        pub ttl: String = "TTL",
        pub lock_delay: String = "LockDelay",
        pub id: String = "ID",
    }

    /// A root key in plaintext, as `operator root keyring export` writes it.
    pub struct ExportedRootKey {
        pub meta: RootKeyMeta = "Meta",
        pub key: Redacted<Bytes> = "Key",
        pub public_key: Bytes = "PublicKey",
    }
}

impl Variable {
    /// Joins metadata and decrypted items.
    pub fn new(metadata: VariableMetadata, items: SecretMap) -> Self {
        let VariableMetadata { create_index, create_time, lock, modify_index, modify_time, namespace, path } = metadata;
        Self { create_index, create_time, items, lock, modify_index, modify_time, namespace, path }
    }

    /// Everything but the items.
    pub fn metadata(&self) -> VariableMetadata {
        VariableMetadata {
            create_index: self.create_index,
            create_time: self.create_time,
            lock: self.lock.clone(),
            modify_index: self.modify_index,
            modify_time: self.modify_time,
            namespace: self.namespace.clone(),
            path: self.path.clone(),
        }
    }
}
