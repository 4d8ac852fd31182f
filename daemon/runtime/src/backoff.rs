//! Capped exponential backoff for retry loops.
//!
//! Jitter comes from [`RandomSource`], so a test with a fixed seed sees the same delays in every run.

use std::time::Duration;

use crate::RandomSource;

/// The delays between retries: `min`, then doubled each time up to `max`. As an iterator it never ends.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    current: Duration,
    jitter: Option<(RandomSource, f64)>,
}

impl Backoff {
    /// A backoff without jitter.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, current: min, jitter: None }
    }

    /// Lengthens each delay by a random part of up to `fraction` of it (0.0 to 1.0), so that agents that failed
    /// together do not retry together. A delay can then exceed `max` by that fraction.
    #[must_use]
    pub fn with_jitter(self, random: &RandomSource, fraction: f64) -> Self {
        Self { jitter: Some((random.clone(), fraction.clamp(0.0, 1.0))), ..self }
    }

    /// Returns the delay before the next retry and doubles the one after it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.current;
        self.current = delay.saturating_mul(2).min(self.max);
        match &self.jitter {
            Some((random, fraction)) => delay + random.jitter(delay.mul_f64(*fraction)),
            None => delay,
        }
    }

    /// Returns the delay after so many consecutive failures, without jitter, for callers that count them.
    pub fn delay_after(&self, failures: u32) -> Duration {
        self.min.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(self.max)
    }

    /// Sleeps for [`Self::next_delay`].
    pub async fn sleep(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Starts again at `min`. Call it after a success.
    pub fn reset(&mut self) {
        self.current = self.min;
    }

    /// Whether no delay was taken since the start or the last reset: use it to log only the first failure.
    pub fn is_at_min(&self) -> bool {
        self.current == self.min
    }

    /// Whether the delay has reached `max`.
    pub fn is_at_max(&self) -> bool {
        self.current >= self.max
    }
}

impl Iterator for Backoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn doubles_up_to_the_cap_and_resets() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        assert!(backoff.is_at_min());
        assert_eq!(backoff.by_ref().take(5).map(|delay| delay.as_secs()).collect::<Vec<_>>(), [1, 2, 4, 5, 5]);
        assert!(backoff.is_at_max());
        assert_eq!([1, 2, 3, 4, u32::MAX].map(|failures| backoff.delay_after(failures).as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.next_delay(), SECOND);
    }

    #[test]
    fn jitter_is_bounded_and_follows_the_seed() {
        let delays = |seed| -> Vec<Duration> {
            Backoff::new(4 * SECOND, 4 * SECOND).with_jitter(&RandomSource::from_seed(seed), 0.25).take(50).collect()
        };
        assert!(delays(1).iter().all(|delay| (4 * SECOND..=5 * SECOND).contains(delay)));
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
    }
}
