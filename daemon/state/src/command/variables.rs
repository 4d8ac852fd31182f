//! Commands about variables, their locks, and re-encryption after a key rotation.

use nomadd_model::{Text, VariableLock, api_struct};

use crate::sealed::Sealed;

api_struct! {
    /// Creates a variable or replaces its items.
    pub struct VariableSet {
        pub namespace: Text = "Namespace",
        pub path: Text = "Path",
        pub items: Sealed = "Items",
        /// The modify index that the variable must have; 0 means that it must not exist.
        pub check_index: Option<u64> = "CheckIndex",
        /// Must name the lock while one is held.
        pub lock_id: Text = "LockID",
    }

    /// Removes a variable. Removing a missing one succeeds.
    pub struct VariableDelete {
        pub namespace: Text = "Namespace",
        pub path: Text = "Path",
        pub check_index: Option<u64> = "CheckIndex",
        pub lock_id: Text = "LockID",
    }

    /// Locks a variable, and creates it if it is missing.
    pub struct VariableLockAcquire {
        pub namespace: Text = "Namespace",
        pub path: Text = "Path",
        /// If absent, the items stay as they are.
        pub items: Option<Sealed> = "Items",
        pub lock: VariableLock = "Lock",
    }

    /// Releases a lock, for its holder or because it expired. The variable stays.
    pub struct VariableLockRelease {
        pub namespace: Text = "Namespace",
        pub path: Text = "Path",
        pub lock_id: Text = "LockID",
    }

    /// One value, re-encrypted with another root key.
    pub struct ResealEntry {
        pub namespace: Text = "Namespace",
        /// The path of the variable, the ID of the volume, or the KV key.
        pub id: Text = "ID",
        /// The modify index at which the plaintext was read. The entry is skipped if it has changed.
        pub modify_index: u64 = "ModifyIndex",
        pub sealed: Sealed = "Sealed",
    }

    /// Replaces ciphertexts without changing any value, index or time.
    pub struct Reseal {
        pub variables: Vec<ResealEntry> = "Variables",
        pub csi_volumes: Vec<ResealEntry> = "CSIVolumes",
        pub kv: Vec<ResealEntry> = "KV",
    }
}
