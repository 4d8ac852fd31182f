//! Random numbers and ids: seeded by the system, or a fixed sequence for deterministic tests.
//!
//! Not for secrets: keys come from the `ring` crate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A source of random numbers. Clones draw from the same sequence.
#[derive(Clone, Debug)]
pub struct RandomSource(Arc<AtomicU64>);

impl RandomSource {
    /// A sequence with a random starting point.
    pub fn from_entropy() -> Self {
        let mut bytes = [0; 8];
        // Without the system's entropy, ids would repeat over restarts: fall back to time and process id.
        if getrandom::fill(&mut bytes).is_err() {
            let nanos =
                std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_nanos()
                    as u64;
            bytes = (nanos ^ (u64::from(std::process::id()) << 48)).to_le_bytes();
        }
        Self::from_seed(u64::from_le_bytes(bytes))
    }
    /// A fixed sequence.
    pub fn from_seed(seed: u64) -> Self {
        Self(Arc::new(AtomicU64::new(seed)))
    }
    /// The next number (SplitMix64).
    pub fn next_u64(&self) -> u64 {
        let state = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
    /// Sixteen bytes for an id (`EvaluationId::from_random(random.id())`).
    pub fn id(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.next_u64().to_le_bytes());
        bytes[8..].copy_from_slice(&self.next_u64().to_le_bytes());
        bytes
    }
    /// A random duration between zero and `max`.
    pub fn jitter(&self, max: std::time::Duration) -> std::time::Duration {
        max.mul_f64((self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64)
    }
}
