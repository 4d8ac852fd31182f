//! Throttles wake-ups of list watchers. Many watchers are answered in rounds, so that a list that changes constantly
//! costs a bounded share of CPU. A few are answered at once.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Up to this many watchers are never throttled.
const FEW: usize = 64;
/// The time that each watcher adds to the interval between rounds: about 5,000 responses a second in total.
const EACH: Duration = Duration::from_micros(200);
/// The maximum interval between two rounds.
const LONGEST: Duration = Duration::from_secs(3);

/// Counts the watchers and schedules their rounds.
#[derive(Debug, Default)]
pub struct Crowd {
    waiting: AtomicUsize,
    round: Mutex<Option<Round>>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    began: Instant,
    next: Instant,
}

/// A registered watcher, counted until it is dropped.
#[derive(Debug)]
pub struct Place<'a> {
    crowd: &'a Crowd,
    since: Instant,
}

impl Crowd {
    /// Registers a watcher.
    pub fn join(&self) -> Place<'_> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        Place { crowd: self, since: Instant::now() }
    }
}

impl Place<'_> {
    /// Returns when to respond to a change; `None` means now.
    pub fn when(&self) -> Option<Instant> {
        let waiting = self.crowd.waiting.load(Ordering::Relaxed);
        if waiting <= FEW {
            return None;
        }
        let now = Instant::now();
        let mut round = self.crowd.round.lock().unwrap_or_else(PoisonError::into_inner);
        match *round {
            // This watcher belongs to the round in progress.
            Some(Round { began, .. }) if self.since < began => None,
            Some(Round { next, .. }) if now < next => Some(next),
            _ => {
                let pause = EACH.saturating_mul(u32::try_from(waiting).unwrap_or(u32::MAX)).min(LONGEST);
                *round = Some(Round { began: now, next: now + pause });
                None
            }
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.crowd.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_few_are_answered_at_once_and_many_in_rounds() {
        let crowd = Crowd::default();
        let few: Vec<_> = (0..FEW).map(|_| crowd.join()).collect();
        assert!(few.iter().all(|place| place.when().is_none()));
        let many: Vec<_> = (0..1000).map(|_| crowd.join()).collect();
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(many.iter().all(|place| place.when().is_none()), "all of one round are answered together");
        let again = crowd.join();
        let next = again.when();
        assert!(next.is_some_and(|next| next > Instant::now() + Duration::from_millis(200)), "{next:?}");
        tokio::time::advance(LONGEST).await;
        assert!(again.when().is_none(), "then comes the next round");
    }
}
