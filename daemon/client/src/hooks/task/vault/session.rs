//! The Vault state that the hooks of one task share: the cluster, the current token, and the secrets that its templates
//! read.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use nomadd_model::{Redacted, Vault as VaultBlock};
use nomadd_template::SecretQuery;
use tokio::sync::watch;

use super::secrets::{RenewerHandle, SecretWatch};
use crate::hooks::TaskHandle;
use crate::vault::Vault;

/// A task's access to Vault. Clones share it; nothing in it is shared with another task.
#[derive(Clone)]
pub(in crate::hooks::task) struct VaultSession(Arc<Inner>);

struct Inner {
    vault: Vault,
    token: watch::Sender<Redacted<String>>,
    renewers: Mutex<BTreeMap<SecretQuery, Weak<RenewerHandle>>>,
}

/// The name of the cluster that a job's `vault` block uses.
pub(super) fn cluster_name(block: &VaultBlock) -> &str {
    if block.cluster.is_empty() { "default" } else { &block.cluster }
}

impl VaultSession {
    /// `None` if the node has no such cluster. `job_namespace` is the job's `vault_namespace`.
    pub fn new(vaults: &[Vault], block: &VaultBlock, job_namespace: &str) -> Option<Self> {
        let vault = vaults.iter().find(|vault| vault.config.name == cluster_name(block))?;
        let vault = vault.in_namespace(job_namespace).in_namespace(&block.namespace);
        Some(Self(Arc::new(Inner { vault, token: watch::Sender::default(), renewers: Mutex::default() })))
    }

    pub fn vault(&self) -> &Vault {
        &self.0.vault
    }

    /// The current token, which is empty before the first login.
    pub fn token(&self) -> Redacted<String> {
        self.0.token.borrow().clone()
    }

    pub(super) fn set_token(&self, token: Redacted<String>) {
        self.0.token.send_replace(token);
    }

    /// Keeps a secret current for as long as a reader of it exists.
    pub fn watch(&self, task: &TaskHandle, query: &SecretQuery) -> SecretWatch {
        let mut renewers = self.0.renewers.lock().unwrap_or_else(PoisonError::into_inner);
        let renewer = renewers.get(query).and_then(Weak::upgrade).unwrap_or_else(|| {
            let renewer = RenewerHandle::spawn(task, self.0.vault.clone(), self.0.token.subscribe(), query.clone());
            renewers.retain(|_, renewer| renewer.strong_count() > 0);
            renewers.insert(query.clone(), Arc::downgrade(&renewer));
            renewer
        });
        SecretWatch::new(renewer)
    }
}
