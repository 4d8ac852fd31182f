//! The server's check of whether a failed allocation may be rescheduled.
//!
//! The scheduler makes the decision. This check only avoids evaluations that could change nothing.

use nomadd_model::{Allocation, ClientStatus, DesiredStatus, Duration, ReschedulePolicy, TaskGroup, Time};
use nomadd_state::State;

/// The group of an allocation, as of the version of the job that it runs.
pub fn task_group<'a>(state: &'a State, allocation: &Allocation) -> Option<&'a TaskGroup> {
    state.job_for_allocation(allocation)?.group(&allocation.task_group)
}

/// Whether an allocation failed and its policy allows rescheduling.
pub fn is_eligible(state: &State, allocation: &Allocation, failure_time: Time) -> bool {
    allocation.client_status == ClientStatus::Failed
        && allocation.desired_status == DesiredStatus::Run
        && task_group(state, allocation)
            .and_then(|group| group.reschedule_policy.as_ref())
            .is_some_and(|policy| policy_allows(policy, allocation, failure_time))
}

fn policy_allows(policy: &ReschedulePolicy, allocation: &Allocation, failure_time: Time) -> bool {
    if policy.unlimited {
        return true;
    }
    let Ok(attempts @ 1..) = usize::try_from(policy.attempts) else { return false };
    let Some(tracker) = &allocation.reschedule_tracker else { return true };
    let window_start = failure_time.0.saturating_sub(policy.interval.0);
    tracker.events.iter().filter(|event| event.reschedule_time >= window_start).count() < attempts
}

/// The time at which an allocation failed: when its last task finished, or else its last modification.
pub fn failed_at(allocation: &Allocation) -> Time {
    let finish_times = allocation.task_states.values().map(|state| state.finished_at);
    finish_times.max().filter(|finished_at| finished_at.0 != 0).unwrap_or(Time(allocation.modify_time))
}

/// Whether the allocation's last reschedule is within the policy's interval, and so still counts as an attempt.
pub fn was_recently_rescheduled(policy: &ReschedulePolicy, allocation: &Allocation, now: Time) -> bool {
    let last = allocation.reschedule_tracker.as_ref().and_then(|tracker| tracker.events.last());
    last.is_some_and(|event| now.since(Time(event.reschedule_time)) < Duration(policy.interval.0.max(0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nomadd_model::{RescheduleEvent, RescheduleTracker};

    fn rescheduled_at(times: &[i64]) -> Allocation {
        let events =
            times.iter().map(|&time| RescheduleEvent { reschedule_time: time, ..Default::default() }).collect();
        let tracker = RescheduleTracker { events, ..Default::default() };
        Allocation { reschedule_tracker: Some(Box::new(tracker)), ..Allocation::default() }
    }

    #[test]
    fn attempts_are_counted_within_the_interval() {
        let policy = ReschedulePolicy { attempts: 2, interval: Duration(100), ..Default::default() };
        for (times, expected) in [(&[][..], true), (&[950], true), (&[950, 960], false), (&[800, 960], true)] {
            assert_eq!(policy_allows(&policy, &rescheduled_at(times), Time(1000)), expected, "{times:?}");
        }
        assert!(!policy_allows(&ReschedulePolicy::default(), &Allocation::default(), Time(1)));
        let unlimited = ReschedulePolicy { unlimited: true, ..Default::default() };
        assert!(policy_allows(&unlimited, &rescheduled_at(&[1, 2, 3]), Time(3)));
    }
}
