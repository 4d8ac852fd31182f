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
    pub fn for_task(job_type: JobType, lifecycle: Option<&TaskLifecycle>) -> Self {
        let restarts = match lifecycle {
            None => !job_type.is_batch(),
            Some(lifecycle) => lifecycle.hook != "poststop" && lifecycle.sidecar,
        };
        if restarts { Self::Restart } else { Self::Complete }
    }
}

/// How an attempt to run a task ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The process exited successfully.
    Success,
    /// The process failed, or a failing check restarted it.
    Failure,
    /// The start failed with a recoverable error.
    RecoverableStartFailure,
    /// The start failed with an unrecoverable error.
    FatalStartFailure,
    /// A requested restart, which has no delay and is not counted.
    RestartRequested,
}

/// The decision of the restart policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestartDecision {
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
    /// The attempts counted since `interval_start`.
    pub count: i64,
    /// When the interval began.
    pub interval_start: Time,
}

const WITHIN_POLICY: &str = "Restart within policy";

impl RestartTracker {
    /// Decides after an attempt. `seed` determines a jitter of up to a quarter of the delay.
    pub fn decide(
        &mut self,
        policy: &RestartPolicy,
        on_success: OnSuccess,
        outcome: AttemptOutcome,
        now: Time,
        seed: u64,
    ) -> RestartDecision {
        if outcome == AttemptOutcome::RestartRequested {
            return RestartDecision::Restart { delay: Duration(0), reason: "" };
        }
        if outcome == AttemptOutcome::Success && on_success == OnSuccess::Complete {
            return RestartDecision::Complete;
        }
        if policy.attempts == 0 {
            return RestartDecision::Fail { reason: "Policy allows no restarts".to_owned() };
        }
        if outcome == AttemptOutcome::FatalStartFailure {
            return RestartDecision::Fail { reason: "Error was unrecoverable".to_owned() };
        }
        let interval_end = self.interval_start.plus(policy.interval);
        if self.interval_start.0 == 0 || now > interval_end {
            (self.interval_start, self.count) = (now, 0);
        }
        self.count += 1;
        if self.count <= policy.attempts {
            return RestartDecision::Restart { delay: jittered(policy.delay, seed), reason: WITHIN_POLICY };
        }
        if policy.mode == "delay" {
            let delay = self.interval_start.plus(policy.interval).since(now);
            return RestartDecision::Restart { delay, reason: "Exceeded allowed attempts, applying a delay" };
        }
        let (attempts, interval, mode) = (policy.attempts, policy.interval, &policy.mode);
        RestartDecision::Fail {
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

    fn time_at(seconds: i64) -> Time {
        Time(1_000_000_000_000 + seconds * 1_000_000_000)
    }

    #[test]
    fn a_task_restarts_as_often_as_the_policy_allows_and_then_fails() {
        let (mut tracker, policy) = (RestartTracker::default(), policy(2, "fail"));
        for second in 0..2 {
            let decision =
                tracker.decide(&policy, OnSuccess::Restart, AttemptOutcome::Failure, time_at(second), u64::MAX);
            let RestartDecision::Restart { delay, reason } = decision else { panic!("{decision:?}") };
            assert!(delay >= Duration::from_secs(4) && delay <= Duration::from_secs(5), "{delay}");
            assert_eq!(reason, "Restart within policy");
        }
        let reason = "Exceeded allowed attempts 2 in interval 1m0s and mode is \"fail\"".to_owned();
        let decision = tracker.decide(&policy, OnSuccess::Restart, AttemptOutcome::Failure, time_at(3), 0);
        assert_eq!(decision, RestartDecision::Fail { reason });
    }

    #[test]
    fn mode_delay_waits_for_the_end_of_the_interval() {
        let (mut tracker, policy) = (RestartTracker::default(), policy(1, "delay"));
        tracker.decide(&policy, OnSuccess::Restart, AttemptOutcome::Failure, time_at(0), 0);
        let decision = tracker.decide(&policy, OnSuccess::Restart, AttemptOutcome::Failure, time_at(10), 0);
        let reason = "Exceeded allowed attempts, applying a delay";
        assert_eq!(decision, RestartDecision::Restart { delay: Duration::from_secs(50), reason });
    }

    #[test]
    fn a_new_interval_resets_the_count() {
        let (mut tracker, policy) = (RestartTracker::default(), policy(1, "fail"));
        let mut fails_at =
            |second| tracker.decide(&policy, OnSuccess::Restart, AttemptOutcome::Failure, time_at(second), 0);
        for minute in 0..5 {
            let decision = fails_at(minute * 61);
            assert!(matches!(decision, RestartDecision::Restart { .. }), "{decision:?}");
        }
        let decision = fails_at(4 * 61 + 1);
        assert!(
            matches!(decision, RestartDecision::Fail { .. }),
            "every interval allows the same number of attempts: {decision:?}"
        );
    }

    #[test]
    fn success_completes_and_an_unrecoverable_error_fails_at_once() {
        let mut tracker = RestartTracker::default();
        let mut decide = |attempts, on_success, outcome| {
            tracker.decide(&policy(attempts, "fail"), on_success, outcome, time_at(0), 0)
        };
        assert_eq!(decide(3, OnSuccess::Complete, AttemptOutcome::Success), RestartDecision::Complete);
        assert_eq!(decide(0, OnSuccess::Complete, AttemptOutcome::Success), RestartDecision::Complete);
        let failure = |reason: &str| RestartDecision::Fail { reason: reason.to_owned() };
        assert_eq!(decide(0, OnSuccess::Restart, AttemptOutcome::Success), failure("Policy allows no restarts"));
        assert_eq!(
            decide(3, OnSuccess::Restart, AttemptOutcome::FatalStartFailure),
            failure("Error was unrecoverable")
        );
        assert!(matches!(decide(3, OnSuccess::Restart, AttemptOutcome::Success), RestartDecision::Restart { .. }));
        let immediate = RestartDecision::Restart { delay: Duration(0), reason: "" };
        assert_eq!(decide(0, OnSuccess::Restart, AttemptOutcome::RestartRequested), immediate);
    }

    #[test]
    fn sidecars_restart_after_success_and_other_hooks_do_not() {
        let hook = |hook: &str, sidecar| TaskLifecycle { hook: hook.to_owned(), sidecar };
        let on_success = |kind, lifecycle: Option<TaskLifecycle>| OnSuccess::for_task(kind, lifecycle.as_ref());
        assert_eq!(on_success(JobType::Service, None), OnSuccess::Restart);
        assert_eq!(on_success(JobType::SystemBatch, None), OnSuccess::Complete);
        assert_eq!(on_success(JobType::Batch, Some(hook("prestart", true))), OnSuccess::Restart);
        assert_eq!(on_success(JobType::Service, Some(hook("poststart", false))), OnSuccess::Complete);
        assert_eq!(on_success(JobType::Service, Some(hook("poststop", false))), OnSuccess::Complete);
    }
}
