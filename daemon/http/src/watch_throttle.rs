//! Throttles wake-ups of watchers, that is, blocking queries on lists. Many watchers are woken together in periodic
//! rounds, so that a list that changes constantly costs bounded CPU time. A few are woken at once.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Up to this many watchers are never throttled.
const UNTHROTTLED_WATCHERS: usize = 64;
/// The time that each watcher adds to the interval between rounds: about 5,000 responses a second in total.
const DELAY_PER_WATCHER: Duration = Duration::from_micros(200);
/// The maximum interval between two rounds.
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(3);

/// Counts the watchers and schedules their rounds.
#[derive(Debug, Default)]
pub struct WatchThrottle {
    waiting: AtomicUsize,
    round: Mutex<Option<Round>>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    started_at: Instant,
    next_at: Instant,
}

/// A registered watcher, counted until it is dropped.
#[derive(Debug)]
pub struct Watcher<'a> {
    throttle: &'a WatchThrottle,
    registered_at: Instant,
}

impl WatchThrottle {
    /// Registers a watcher.
    pub fn register(&self) -> Watcher<'_> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        Watcher { throttle: self, registered_at: Instant::now() }
    }
}

impl Watcher<'_> {
    /// Returns when to respond to a change; `None` means now.
    pub fn next_round(&self) -> Option<Instant> {
        let waiting = self.throttle.waiting.load(Ordering::Relaxed);
        if waiting <= UNTHROTTLED_WATCHERS {
            return None;
        }
        let now = Instant::now();
        let mut round = self.throttle.round.lock().unwrap_or_else(PoisonError::into_inner);
        match *round {
            // This watcher belongs to the round in progress.
            Some(Round { started_at, .. }) if self.registered_at < started_at => None,
            Some(Round { next_at, .. }) if now < next_at => Some(next_at),
            _ => {
                let interval = DELAY_PER_WATCHER
                    .saturating_mul(u32::try_from(waiting).unwrap_or(u32::MAX))
                    .min(MAX_ROUND_INTERVAL);
                *round = Some(Round { started_at: now, next_at: now + interval });
                None
            }
        }
    }
}

impl Drop for Watcher<'_> {
    fn drop(&mut self) {
        self.throttle.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn few_watchers_wake_at_once_and_many_in_rounds() {
        let throttle = WatchThrottle::default();
        let few: Vec<_> = (0..UNTHROTTLED_WATCHERS).map(|_| throttle.register()).collect();
        assert!(few.iter().all(|watcher| watcher.next_round().is_none()));
        let many: Vec<_> = (0..1000).map(|_| throttle.register()).collect();
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(many.iter().all(|watcher| watcher.next_round().is_none()), "watchers of one round wake together");
        let late_watcher = throttle.register();
        let next = late_watcher.next_round();
        assert!(next.is_some_and(|next| next > Instant::now() + Duration::from_millis(200)), "{next:?}");
        tokio::time::advance(MAX_ROUND_INTERVAL).await;
        assert!(late_watcher.next_round().is_none(), "the next round must have started");
    }
}
