//! The restart policy of a task: whether and when a task that exited or failed to start is restarted on this node.
//!
//! Pure: time and the seed of the jitter are parameters. Called by `allocation/task.rs`.

use nomadd_model::spec::TaskLifecycle;
use nomadd_model::{Duration, JobType, RestartPolicy, Time};

/// What happens after a task exits successfully.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnSuccess {
    /// The task is complete.
    Complete,
    /// The task is long-running, so it restarts.
    Restart,
}

impl OnSuccess {
    /// The behaviour for a job type and lifecycle block.
    pub fn of(kind: JobType, lifecycle: Option<&TaskLifecycle>) -> Self {
        let restarts = match lifecycle {
            None => !kind.is_batch(),
            Some(lifecycle) => lifecycle.hook != "poststop" && lifecycle.sidecar,
        };
        if restarts { Self::Restart } else { Self::Complete }
    }
}

/// How an attempt to run a task ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The process exited successfully.
    Success,
    /// The process failed, or a failing check restarted it.
    Failure,
    /// The start failed with a recoverable error.
    NotStarted,
    /// The start failed with an unrecoverable error.
    FatalStartFailure,
    /// A requested restart, which has no delay and is not counted.
    Requested,
}

/// The decision of the restart policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Restart after a delay.
    Restart {
        /// How long to wait.
        delay: Duration,
        /// The reason, in Nomad's wording.
        reason: &'static str,
    },
    /// The task has completed successfully.
    Complete,
    /// The task has failed.
    Fail {
        /// The reason, in Nomad's wording.
        reason: String,
    },
}

/// Counts the restarts of a task in the current interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestartTracker {
    /// The attempts counted since `window`.
    pub count: i64,
    /// When the interval began.
    pub window: Time,
}

const WITHIN_POLICY: &str = "Restart within policy";

impl RestartTracker {
    /// Decides after an attempt. `seed` determines a jitter of up to a quarter of the delay.
    pub fn decide(
        &mut self,
        policy: &RestartPolicy,
        on_success: OnSuccess,
        outcome: Outcome,
        now: Time,
        seed: u64,
    ) -> Verdict {
        if outcome == Outcome::Requested {
            return Verdict::Restart { delay: Duration(0), reason: "" };
        }
        if outcome == Outcome::Success && on_success == OnSuccess::Complete {
            return Verdict::Complete;
        }
        if policy.attempts == 0 {
            return Verdict::Fail { reason: "Policy allows no restarts".to_owned() };
        }
        if outcome == Outcome::FatalStartFailure {
            return Verdict::Fail { reason: "Error was unrecoverable".to_owned() };
        }
        let ends = self.window.plus(policy.interval);
        if self.window.0 == 0 || now > ends {
            (self.window, self.count) = (now, 0);
        }
        self.count += 1;
        if self.count <= policy.attempts {
            return Verdict::Restart { delay: jittered(policy.delay, seed), reason: WITHIN_POLICY };
        }
        if policy.mode == "delay" {
            let delay = self.window.plus(policy.interval).since(now);
            return Verdict::Restart { delay, reason: "Exceeded allowed attempts, applying a delay" };
        }
        let (attempts, interval, mode) = (policy.attempts, policy.interval, &policy.mode);
        Verdict::Fail {
            reason: format!("Exceeded allowed attempts {attempts} in interval {interval} and mode is {mode:?}"),
        }
    }
}

fn jittered(delay: Duration, seed: u64) -> Duration {
    let fraction = (seed >> 11) as f64 / (1_u64 << 53) as f64;
    Duration(delay.0.saturating_add((delay.0 as f64 * 0.25 * fraction) as i64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(attempts: i64, mode: &str) -> RestartPolicy {
        RestartPolicy {
            attempts,
            delay: Duration::from_secs(4),
            interval: Duration::from_secs(60),
            mode: mode.to_owned(),
            render_templates: false,
        }
    }

    fn at(seconds: i64) -> Time {
        Time(1_000_000_000_000 + seconds * 1_000_000_000)
    }

    #[test]
    fn a_task_restarts_as_often_as_the_policy_allows_and_then_fails() {
        let (mut tracker, policy) = (RestartTracker::default(), policy(2, "fail"));
        for second in 0..2 {
            let verdict = tracker.decide(&policy, OnSuccess::Restart, Outcome::Failure, at(second), u64::MAX);
            let Verdict::Restart { delay, reason } = verdict else { panic!("{verdict:?}") };
            assert!(delay >= Duration::from_secs(4) && delay <= Duration::from_secs(5), "{delay}");
            assert_eq!(reason, "Restart within policy");
        }
        let reason = "Exceeded allowed attempts 2 in interval 1m0s and mode is \"fail\"".to_owned();
        let verdict = tracker.decide(&policy, OnSuccess::Restart, Outcome::Failure, at(3), 0);
        assert_eq!(verdict, Verdict::Fail { reason });
    }

    #[test]
    fn mode_delay_waits_for_the_end_of_the_interval() {
        let (mut tracker, policy) = (RestartTracker::default(), policy(1, "delay"));
        tracker.decide(&policy, OnSuccess::Restart, Outcome::Failure, at(0), 0);
        let verdict = tracker.decide(&policy, OnSuccess::Restart, Outcome::Failure, at(10), 0);
        let reason = "Exceeded allowed attempts, applying a delay";
        assert_eq!(verdict, Verdict::Restart { delay: Duration::from_secs(50), reason });
    }

    #[test]
    fn a_new_interval_resets_the_count() {
        let (mut tracker, policy) = (RestartTracker::default(), policy(1, "fail"));
        let mut fails_at = |second| tracker.decide(&policy, OnSuccess::Restart, Outcome::Failure, at(second), 0);
        for minute in 0..5 {
            let verdict = fails_at(minute * 61);
            assert!(matches!(verdict, Verdict::Restart { .. }), "{verdict:?}");
        }
        let verdict = fails_at(4 * 61 + 1);
        assert!(
            matches!(verdict, Verdict::Fail { .. }),
            "every interval allows the same number of attempts: {verdict:?}"
        );
    }

    #[test]
    fn success_completes_and_an_unrecoverable_error_fails_at_once() {
        let mut tracker = RestartTracker::default();
        let mut decide = |attempts, on, outcome| tracker.decide(&policy(attempts, "fail"), on, outcome, at(0), 0);
        assert_eq!(decide(3, OnSuccess::Complete, Outcome::Success), Verdict::Complete);
        assert_eq!(decide(0, OnSuccess::Complete, Outcome::Success), Verdict::Complete);
        let fails = |reason: &str| Verdict::Fail { reason: reason.to_owned() };
        assert_eq!(decide(0, OnSuccess::Restart, Outcome::Success), fails("Policy allows no restarts"));
        assert_eq!(decide(3, OnSuccess::Restart, Outcome::FatalStartFailure), fails("Error was unrecoverable"));
        assert!(matches!(decide(3, OnSuccess::Restart, Outcome::Success), Verdict::Restart { .. }));
        let at_once = Verdict::Restart { delay: Duration(0), reason: "" };
        assert_eq!(decide(0, OnSuccess::Restart, Outcome::Requested), at_once);
    }

    #[test]
    fn sidecars_restart_after_success_and_other_hooks_do_not() {
        let hook = |hook: &str, sidecar| TaskLifecycle { hook: hook.to_owned(), sidecar };
        let of = |kind, lifecycle: Option<TaskLifecycle>| OnSuccess::of(kind, lifecycle.as_ref());
        assert_eq!(of(JobType::Service, None), OnSuccess::Restart);
        assert_eq!(of(JobType::SystemBatch, None), OnSuccess::Complete);
        assert_eq!(of(JobType::Batch, Some(hook("prestart", true))), OnSuccess::Restart);
        assert_eq!(of(JobType::Service, Some(hook("poststart", false))), OnSuccess::Complete);
        assert_eq!(of(JobType::Service, Some(hook("poststop", false))), OnSuccess::Complete);
    }
}
