//! The process environment, real or simulated: clock, random source, async task registry, blocking pool and logging.
//!
//! Crates that do I/O take a [`Runtime`] and never call the system clock, the random source or `tokio::spawn` directly,
//! so that they can run in deterministic whole-cluster tests in virtual time.

mod backoff;
pub mod clock;
pub mod helper_binary;
pub mod listen;
pub mod log;
pub mod mounts;
pub mod pool;
pub mod random;
pub mod tasks;

pub use backoff::Backoff;
pub use clock::Clock;
pub use pool::BlockingPool;
pub use random::RandomSource;
pub use tasks::{TaskKind, Tasks};

/// The environment of a component. Clones share it.
#[derive(Clone, Debug)]
pub struct Runtime {
    /// The time source.
    pub clock: Clock,
    /// The source of random numbers and ids.
    pub random: RandomSource,
    /// The registry of long-lived async tasks.
    pub tasks: Tasks,
    /// Runs computations and blocking work.
    pub blocking_pool: BlockingPool,
}

impl Runtime {
    /// The real environment: system clock, system randomness, and a pool that runs `threads` operations at a time.
    pub fn with_blocking_threads(threads: usize) -> Self {
        Self {
            clock: Clock::system(),
            random: RandomSource::from_entropy(),
            tasks: Tasks::new(),
            blocking_pool: BlockingPool::with_threads(threads),
        }
    }

    /// A simulated environment: a manual clock, random source derived from `seed`, and blocking work run on the calling
    /// thread.
    pub fn simulated(seed: u64) -> Self {
        Self {
            clock: Clock::manual(),
            random: RandomSource::from_seed(seed),
            tasks: Tasks::new(),
            blocking_pool: BlockingPool::inline(),
        }
    }
}
