//! Commands about variables, their locks, and re-encryption after a key rotation.

use nomadd_model::{SharedStr, VariableLock, api_struct};

use crate::ciphertext::Ciphertext;

api_struct! {
    /// Creates a variable or replaces its items.
    pub struct VariableSet {
        pub namespace: SharedStr = "Namespace",
        pub path: SharedStr = "Path",
        pub items: Ciphertext = "Items",
        /// The modify index that the variable must have; 0 means that it must not exist.
        pub check_index: Option<u64> = "CheckIndex",
        /// Must name the lock while one is held.
        pub lock_id: SharedStr = "LockID",
    }

    /// Removes a variable. Removing a missing one succeeds.
    pub struct VariableDelete {
        pub namespace: SharedStr = "Namespace",
        pub path: SharedStr = "Path",
        pub check_index: Option<u64> = "CheckIndex",
        pub lock_id: SharedStr = "LockID",
    }

    /// Locks a variable, and creates it if it is missing.
    pub struct VariableLockAcquire {
        pub namespace: SharedStr = "Namespace",
        pub path: SharedStr = "Path",
        /// If absent, the items stay as they are.
        pub items: Option<Ciphertext> = "Items",
        pub lock: VariableLock = "Lock",
    }

    /// Releases a lock, for its holder or because it expired. The variable stays.
    pub struct VariableLockRelease {
        pub namespace: SharedStr = "Namespace",
        pub path: SharedStr = "Path",
        pub lock_id: SharedStr = "LockID",
    }

    /// One value, re-encrypted with another root key.
    pub struct ResealEntry {
        pub namespace: SharedStr = "Namespace",
        /// The path of the variable, the ID of the volume, or the KV key.
        pub id: SharedStr = "ID",
        /// The modify index at which the plaintext was read. The entry is skipped if it has changed.
        pub modify_index: u64 = "ModifyIndex",
        pub ciphertext: Ciphertext = "Sealed",
    }

    /// Re-encrypts ("reseals") secrets: replaces ciphertexts without changing any value, index or time.
    pub struct Reseal {
        pub variables: Vec<ResealEntry> = "Variables",
        pub csi_volumes: Vec<ResealEntry> = "CSIVolumes",
        pub kv: Vec<ResealEntry> = "KV",
    }
}
