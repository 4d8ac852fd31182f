//! Turns the results of a check into its state, and its states into restarts. Pure.

use std::time::Duration;

use nomadd_model::CheckState;

use crate::checks::spec::{RestartRule, Thresholds};

/// Counts consecutive successes or failures.
#[derive(Debug, Default)]
pub struct ConsecutiveResults {
    successes: u32,
    failures: u32,
}

impl ConsecutiveResults {
    /// The state after a result, or `None` if no threshold is reached and the state stays. A warning counts as a
    /// success.
    pub fn observe(&mut self, result: CheckState, thresholds: Thresholds) -> Option<CheckState> {
        if result != CheckState::Critical {
            (self.successes, self.failures) = (self.successes.saturating_add(1), 0);
            return (self.successes >= thresholds.passing).then_some(result);
        }
        (self.successes, self.failures) = (0, self.failures.saturating_add(1));
        if self.failures >= thresholds.critical {
            return Some(CheckState::Critical);
        }
        (thresholds.warning > 0 && self.failures >= thresholds.warning).then_some(CheckState::Warning)
    }
}

/// Decides when a check restarts its task. Times are measured from the registration of the check.
#[derive(Debug)]
pub struct CheckRestartTracker {
    rule: RestartRule,
    unhealthy_limit: Duration,
    grace_until: Duration,
    unhealthy_since: Option<Duration>,
}

impl CheckRestartTracker {
    /// For a check that runs every `interval`.
    pub fn new(rule: RestartRule, interval: Duration) -> Self {
        let unhealthy_limit = interval.saturating_mul(rule.limit.saturating_sub(1));
        Self { rule, unhealthy_limit, grace_until: rule.grace, unhealthy_since: None }
    }

    /// Whether to restart now, given the state after a result. A restart starts a new grace period.
    pub fn observe(&mut self, state: Option<CheckState>, now: Duration) -> bool {
        let is_healthy = match state {
            Some(CheckState::Passing) => true,
            Some(CheckState::Warning) => self.rule.ignore_warnings,
            Some(CheckState::Critical) | None => false,
        };
        if is_healthy || now < self.grace_until {
            self.unhealthy_since = None;
            return false;
        }
        let should_restart = now.saturating_sub(*self.unhealthy_since.get_or_insert(now)) >= self.unhealthy_limit;
        if should_restart {
            (self.unhealthy_since, self.grace_until) = (None, now.saturating_add(self.rule.grace));
        }
        should_restart
    }
}

#[cfg(test)]
mod tests {
    use CheckState::{Critical, Passing, Warning};

    use super::*;

    #[test]
    fn state_changes_only_at_the_threshold() {
        let (mut results_in_a_row, thresholds) =
            (ConsecutiveResults::default(), Thresholds { passing: 2, warning: 2, critical: 3 });
        let results = [Passing, Passing, Critical, Passing, Critical, Critical, Critical];
        let states = results.map(|result| results_in_a_row.observe(result, thresholds));
        assert_eq!(states, [None, Some(Passing), None, None, None, Some(Warning), Some(Critical)]);
        assert_eq!(ConsecutiveResults::default().observe(Critical, Thresholds::default()), Some(Critical));
    }

    #[test]
    fn restart_requires_consecutive_failures_after_the_grace_period() {
        let rule = RestartRule { limit: 3, grace: Duration::from_secs(15), ignore_warnings: true };
        let mut tracker = CheckRestartTracker::new(rule, Duration::from_secs(10));
        let states = [Critical, Critical, Critical, Warning, Critical, Critical, Critical, Critical];
        let times = (0..).step_by(10).map(Duration::from_secs);
        let restarts: Vec<_> = times.zip(states).filter(|(now, state)| tracker.observe(Some(*state), *now)).collect();
        assert_eq!(restarts, [(Duration::from_secs(60), Critical)]);
    }
}
