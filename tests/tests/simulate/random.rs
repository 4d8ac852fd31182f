//! Seeded randomness for the deterministic cluster simulation, and the trace whose hash shows whether two runs were
//! identical.

use std::sync::{Arc, Mutex};

use nomadd_runtime::RandomSource;

/// A sequence of random choices, shared between clones.
#[derive(Clone, Debug)]
pub struct Random(RandomSource);

impl Random {
    pub fn new(seed: u64, stream_id: u64) -> Self {
        Self(RandomSource::from_seed(
            seed.wrapping_mul(0x2545_f491_4f6c_dd1d) ^ stream_id.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        ))
    }
    pub fn next_u64(&self) -> u64 {
        self.0.next_u64()
    }
    /// A random number below the given bound.
    pub fn below(&self, bound: u64) -> u64 {
        self.next_u64() % bound.max(1)
    }
    /// True with the given probability per thousand.
    pub fn chance_per_thousand(&self, per_thousand: u64) -> bool {
        self.below(1000) < per_thousand
    }
    pub fn duration_between_ms(&self, min_ms: u64, max_ms: u64) -> std::time::Duration {
        std::time::Duration::from_micros(min_ms * 1000 + self.below((max_ms - min_ms) * 1000))
    }
    pub fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}

/// The ordered record of a run: readable lines, and a hash over them and every message. The other fields are the start
/// time, and whether messages are also recorded as lines (`MESSAGES=1`).
#[derive(Clone, Debug)]
pub struct Trace(Arc<Mutex<(Vec<String>, u64)>>, tokio::time::Instant, bool);

impl Trace {
    pub fn start() -> Self {
        Self(
            Arc::new(Mutex::new((Vec::new(), 0xcbf2_9ce4_8422_2325))),
            tokio::time::Instant::now(),
            std::env::var_os("MESSAGES").is_some(),
        )
    }
    pub fn started_at(&self) -> tokio::time::Instant {
        self.1
    }
    /// Adds bytes to the hash only.
    pub fn hash_bytes(&self, bytes: &[u8]) {
        let micros = self.1.elapsed().as_micros() as u64;
        let timestamp = micros.to_le_bytes();
        let mut inner = self.0.lock().unwrap();
        if self.2 {
            inner.0.push(format!("{:>10.3} ms  . {}", micros as f64 / 1e3, String::from_utf8_lossy(bytes)));
        }
        for byte in timestamp.iter().chain(bytes) {
            inner.1 = (inner.1 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    pub fn log(&self, line: String) {
        self.hash_bytes(line.as_bytes());
        let micros = self.1.elapsed().as_micros();
        self.0.lock().unwrap().0.push(format!("{:>10.3} ms  {line}", micros as f64 / 1e3));
    }
    pub fn hash(&self) -> u64 {
        self.0.lock().unwrap().1
    }
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().0.clone()
    }
}
