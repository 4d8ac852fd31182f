//! Packet counters for the gossip sockets, mostly of drops by reason. `encrypted` and `unencrypted` count packets that
//! do not match this agent's encryption setting. The core (the member's state machine) counts the packets that it drops
//! itself.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::member::DroppedPackets;
use crate::seal::DecryptError;

/// Monotonic counters.
#[derive(Debug, Default)]
pub struct Counters {
    pub received: AtomicU64,
    pub sent: AtomicU64,
    unknown_protocol: AtomicU64,
    wrong_key: AtomicU64,
    unencrypted: AtomicU64,
    encrypted: AtomicU64,
    oversized: AtomicU64,
    malformed: AtomicU64,
    overload: AtomicU64,
}

fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Counters {
    pub fn record_received(&self) {
        increment(&self.received);
    }
    pub fn record_sent(&self) {
        increment(&self.sent);
    }
    pub fn record_decrypt_error(&self, reason: DecryptError) {
        increment(match reason {
            DecryptError::UnknownProtocol => &self.unknown_protocol,
            DecryptError::WrongKey => &self.wrong_key,
            DecryptError::Unencrypted => &self.unencrypted,
            DecryptError::Encrypted => &self.encrypted,
        });
    }
    pub fn record_oversized(&self) {
        increment(&self.oversized);
    }
    pub fn record_malformed(&self) {
        increment(&self.malformed);
    }
    pub fn record_overload(&self) {
        increment(&self.overload);
    }

    /// Adds these counters to the core's.
    pub fn dropped(&self, core: DroppedPackets) -> DroppedPackets {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        DroppedPackets {
            unknown_protocol: core.unknown_protocol + load(&self.unknown_protocol),
            wrong_key: core.wrong_key + load(&self.wrong_key),
            unencrypted: core.unencrypted + load(&self.unencrypted),
            encrypted: core.encrypted + load(&self.encrypted),
            malformed: core.malformed + load(&self.malformed),
            oversized: core.oversized + load(&self.oversized),
            overload: core.overload + load(&self.overload),
            replayed: core.replayed,
            stale: core.stale,
            conflict: core.conflict,
        }
    }
}
