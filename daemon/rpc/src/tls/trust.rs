//! Closes connections when a CA is removed. A connection may outlive its certificate's expiry, but not its CA.
//!
//! This applies to RPC connections (`network/monitored.rs`) and to HTTPS.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::RootCertStore;
use tokio::sync::Notify;

/// Tracks whether all CAs that were trusted when a connection opened are still trusted.
#[derive(Debug, Default)]
pub struct CaRemovalSignal {
    is_ca_removed: AtomicBool,
    removal: Notify,
}

impl CaRemovalSignal {
    /// Whether one of the CAs has been removed from `tls.ca_file`.
    pub fn is_ca_removed(&self) -> bool {
        self.is_ca_removed.load(Ordering::Acquire)
    }
    /// Resolves when one of the CAs is removed.
    pub async fn ca_removed(&self) {
        // Register before checking, so that no notification is missed.
        let removal = self.removal.notified();
        if !self.is_ca_removed() {
            removal.await;
        }
    }
    fn mark_ca_removed(&self) {
        self.is_ca_removed.store(true, Ordering::Release);
        self.removal.notify_waiters();
    }
}

/// The trusted CAs, and the removal signal shared by the connections opened under them.
#[derive(Debug, Default)]
pub(super) struct TrustedCas(Mutex<(Option<Arc<RootCertStore>>, Arc<CaRemovalSignal>)>);

impl TrustedCas {
    /// The removal signal for a new connection.
    pub(super) fn ca_removal_signal(&self) -> Arc<CaRemovalSignal> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner).1)
    }
    /// Replaces the CAs. If one was removed, all existing connections close, because their issuers are not tracked.
    pub(super) fn replace(&self, new: Arc<RootCertStore>) {
        let mut roots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (old, ca_removal) = &mut *roots;
        if old.iter().flat_map(|old| &old.roots).any(|root| !new.roots.contains(root)) {
            std::mem::take(ca_removal).mark_ca_removed();
        }
        *old = Some(new);
    }
}
