//! Variables: metadata in the clear, items encrypted.

use std::collections::BTreeSet;
use std::sync::Arc;

use nomadd_model::{KeyId, VariableMetadata, api_struct};

use super::rows_by_id_prefix;
use crate::ciphertext::Ciphertext;
use crate::key::NamespacedKeyRef;
use crate::state::State;

api_struct! {
    /// A variable as it is stored.
    pub struct StoredVariable {
        pub meta: VariableMetadata = "Meta",
        /// Absent if the variable was created by a lock without items.
        pub items: Option<Ciphertext> = "Items",
    }
}

impl State {
    /// A variable.
    pub fn variable(&self, namespace: &str, path: &str) -> Option<&Arc<StoredVariable>> {
        self.variables.get(&NamespacedKeyRef(namespace, path))
    }
    /// All variables by namespace and path.
    pub fn variables(&self) -> impl DoubleEndedIterator<Item = &Arc<StoredVariable>> {
        self.variables.values()
    }
    /// The variables of a namespace whose path starts with a prefix, by path.
    pub fn variables_by_prefix(&self, namespace: &str, prefix: &str) -> impl Iterator<Item = &Arc<StoredVariable>> {
        rows_by_id_prefix(&self.variables, namespace, prefix)
    }
    /// The variables that are locked.
    pub fn variable_locks(&self) -> impl Iterator<Item = &Arc<StoredVariable>> {
        self.locked_variables.iter().filter_map(|key| self.variables.get(key))
    }
    /// The root keys that encrypt the items of a variable, the secrets of a volume or a KV value.
    pub fn root_keys_in_use(&self) -> BTreeSet<KeyId> {
        let items = self.variables().filter_map(|variable| variable.items.as_ref());
        let secrets = self.csi_volumes().filter_map(|volume| volume.secrets.as_ref());
        items
            .chain(secrets)
            .chain(self.kv.values().map(|entry| &entry.value))
            .map(|ciphertext| ciphertext.key_id)
            .collect()
    }
}
