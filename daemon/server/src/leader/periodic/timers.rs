//! The next launch time of each periodic job, and the handling of missed launches. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{Duration, Job, Time};
use nomadd_state::NamespacedKey;

/// A launch that is at most this late keeps its planned time, so an election loses none. After a longer gap all missed
/// launches are coalesced into one, so an outage or a clock that was set forward does not flood the cluster.
const MAX_LATENESS: Duration = Duration::from_secs(60);

const NANOS_PER_SECOND: i64 = 1_000_000_000;

#[derive(Debug)]
struct Timer {
    job_modify_index: u64,
    after: Time,
    next: Option<Time>,
}

/// The next launch of each periodic job.
#[derive(Debug, Default)]
pub(super) struct Timers {
    by_job: BTreeMap<NamespacedKey, Timer>,
    by_time: BTreeSet<(Time, NamespacedKey)>,
}

impl Timers {
    /// Plans a job's first launch after a time. For one version of a job, the timer only moves forward.
    pub(super) fn set(&mut self, job: &Job, after: Time) {
        let key = NamespacedKey::new(&job.namespace, &job.id);
        let is_current = |timer: &Timer| timer.job_modify_index == job.job_modify_index && timer.after >= after;
        if self.by_job.get(&key).is_some_and(is_current) {
            return;
        }
        self.remove(&key);
        let next = job.periodic.as_ref().and_then(|config| {
            nomadd_cron::next_launch_time(config, after)
                .inspect_err(|error| tracing::error!(job = %job.id, %error, "a periodic job cannot be launched"))
                .ok()?
        });
        self.by_time.extend(next.map(|time| (time, key.clone())));
        self.by_job.insert(key, Timer { job_modify_index: job.job_modify_index, after, next });
    }

    pub(super) fn remove(&mut self, key: &NamespacedKey) {
        if let Some(Timer { next: Some(time), .. }) = self.by_job.remove(key) {
            self.by_time.remove(&(time, key.clone()));
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&NamespacedKey) -> bool) {
        self.by_job.retain(|key, _| keep(key));
        self.by_time.retain(|(_, key)| keep(key));
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.by_time.first().map(|(time, _)| *time)
    }

    /// The jobs to launch now, earliest first, each with the launch time that goes into its child job's ID.
    pub(super) fn due(&self, now: Time, limit: usize) -> Vec<(NamespacedKey, Time)> {
        let this_second = Time(now.0 - now.0.rem_euclid(NANOS_PER_SECOND));
        let due = self.by_time.iter().take_while(|(time, _)| *time <= now).take(limit);
        due.map(|(time, key)| (key.clone(), if now.since(*time) > MAX_LATENESS { this_second } else { *time }))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::PeriodicConfig;

    use super::*;

    fn job(cron: &str, job_modify_index: u64) -> Job {
        let periodic = Some(PeriodicConfig { enabled: true, spec: cron.into(), ..PeriodicConfig::default() });
        Job { id: "tick".into(), periodic, job_modify_index, ..Job::default() }
    }

    fn time_at(seconds: i64) -> Time {
        Time(seconds * NANOS_PER_SECOND)
    }

    /// The launch times, in seconds, of a leader that finds the job with this last launch.
    fn launches(job: &Job, last: Time, now: Time) -> Vec<i64> {
        let (mut timers, mut launched) = (Timers::default(), Vec::new());
        timers.set(job, last);
        while let Some((_, time)) = timers.due(now, 1).pop() {
            launched.push(time.0 / NANOS_PER_SECOND);
            timers.set(job, time);
        }
        launched
    }

    #[test]
    fn launches_delayed_by_an_election_all_run() {
        assert_eq!(launches(&job("*/2 * * * * * *", 1), time_at(100), time_at(107)), [102, 104, 106]);
    }

    #[test]
    fn launches_missed_in_a_long_outage_are_coalesced() {
        assert_eq!(launches(&job("*/2 * * * * * *", 1), time_at(100), Time(time_at(90_001).0 + 5)), [90_001]);
    }

    #[test]
    fn a_new_version_resets_the_timer_and_a_stale_event_does_not() {
        let mut timers = Timers::default();
        timers.set(&job("@hourly", 1), time_at(3600));
        timers.set(&job("@hourly", 1), time_at(10));
        assert_eq!(timers.next_due(), Some(time_at(7200)));
        timers.set(&job("@daily", 2), time_at(3600));
        assert_eq!(timers.next_due(), Some(time_at(86_400)));
        timers.retain(|_| false);
        assert_eq!(timers.next_due(), None);
    }
}
