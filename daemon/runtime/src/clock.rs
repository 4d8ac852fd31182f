//! The wall clock in nanoseconds: the system's, or a manual one for deterministic tests.
//!
//! The clock only reads the time. Sleeps and timeouts use `tokio::time`, which those tests pause.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use nomadd_model::{Duration, Time};

/// A source of the current time. Clones share it.
#[derive(Clone, Debug)]
pub struct Clock(Option<Arc<ManualClock>>);

/// The state of a manual clock, in nanoseconds.
#[derive(Debug)]
struct ManualClock {
    monotonic: AtomicI64,
    /// The offset of the wall clock from `monotonic`.
    wall_offset: AtomicI64,
}

impl Clock {
    /// The system's wall clock.
    pub fn system() -> Self {
        Self(None)
    }
    /// A clock that moves only by `set` and `advance`; it starts at 1 s after 1970.
    pub fn manual() -> Self {
        Self(Some(Arc::new(ManualClock { monotonic: AtomicI64::new(1_000_000_000), wall_offset: AtomicI64::new(0) })))
    }
    /// The current wall-clock time.
    pub fn now(&self) -> Time {
        match &self.0 {
            Some(manual) => {
                Time(manual.monotonic.load(Ordering::SeqCst).saturating_add(manual.wall_offset.load(Ordering::SeqCst)))
            }
            None => {
                let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                Time(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
            }
        }
    }
    /// The current monotonic time, for deadlines that a change of the wall clock must not move.
    pub fn monotonic_now(&self) -> Time {
        static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
        match &self.0 {
            Some(manual) => Time(manual.monotonic.load(Ordering::SeqCst)),
            None => Time(i64::try_from(STARTED.elapsed().as_nanos()).unwrap_or(i64::MAX)),
        }
    }
    /// Steps the wall time of a manual clock without advancing its monotonic time. Does nothing on the system clock.
    pub fn set(&self, time: Time) {
        if let Some(manual) = &self.0 {
            manual.wall_offset.store(time.0.saturating_sub(manual.monotonic.load(Ordering::SeqCst)), Ordering::SeqCst);
        }
    }
    /// Advances a manual clock. Does nothing on the system clock.
    pub fn advance(&self, duration: Duration) {
        if let Some(manual) = &self.0 {
            manual.monotonic.fetch_add(duration.0, Ordering::SeqCst);
        }
    }
}
