//! Rescheduling of failed allocations: delays, attempt limits and the reschedule history.

use nomadd_model::{
    Allocation, ClientStatus, Duration, Job, RescheduleEvent, ReschedulePolicy, RescheduleTracker, Time,
};

/// The number of attempts retained in the history when attempts are unlimited.
const MAX_RETAINED_ATTEMPTS: usize = 5;
/// An allocation that is due within this window is rescheduled immediately.
pub const IMMEDIATE_RESCHEDULE_WINDOW: Duration = Duration::from_secs(1);
/// Reschedules that are due within this window share one follow-up evaluation.
pub const FOLLOW_UP_MERGE_WINDOW: Duration = Duration::from_secs(5);

/// The failure time: when the last task finished, or else the allocation's last modification.
pub fn failed_at(allocation: &Allocation) -> Time {
    let finished_at = allocation.task_states.values().map(|state| state.finished_at).max().unwrap_or_default();
    if finished_at.unix_nanos() > 0 { finished_at } else { Time(allocation.modify_time) }
}

/// The reschedule policy of an allocation's group in `job`.
pub fn policy<'a>(job: Option<&'a Job>, allocation: &Allocation) -> Option<&'a ReschedulePolicy> {
    job?.group(&allocation.task_group)?.reschedule_policy.as_ref()
}

/// The delay before the next attempt, given the earlier ones.
pub fn next_delay(policy: &ReschedulePolicy, allocation: &Allocation) -> Duration {
    let events = allocation.reschedule_tracker.as_ref().map_or(&[][..], |tracker| &tracker.events);
    let Some(last) = events.last() else { return policy.delay };
    let mut delay = match policy.delay_function.as_str() {
        "exponential" => Duration(last.delay.0.saturating_mul(2)),
        "fibonacci" => match events.len().checked_sub(2).and_then(|position| events.get(position)) {
            // After it reaches the maximum, the sequence restarts.
            Some(previous) if previous.delay == policy.max_delay && last.delay == policy.delay => last.delay,
            Some(previous) => Duration(last.delay.0.saturating_add(previous.delay.0)),
            None => policy.delay,
        },
        _ => return policy.delay,
    };
    if policy.max_delay.0 > 0 && delay > policy.max_delay {
        delay = policy.max_delay;
        if failed_at(allocation).since(Time(last.reschedule_time)) > delay {
            delay = policy.delay;
        }
    }
    delay
}

/// When a failed allocation should be rescheduled, or `None` if its policy forbids it.
pub fn next_reschedule_time(
    policy: Option<&ReschedulePolicy>,
    allocation: &Allocation,
    failure_time: Time,
) -> Option<Time> {
    let policy = policy?;
    if failure_time.unix_nanos() == 0 {
        return None;
    }
    let delay = next_delay(policy, allocation);
    let events = allocation.reschedule_tracker.as_ref().map_or(&[][..], |tracker| &tracker.events);
    let eligible = if policy.unlimited {
        true
    } else if policy.attempts <= 0 {
        false
    } else if events.is_empty() {
        true
    } else {
        let recent =
            events.iter().filter(|event| failure_time.since(Time(event.reschedule_time)) < policy.interval).count();
        (recent as i64) < policy.attempts && delay < policy.interval
    };
    eligible.then(|| failure_time.plus(delay))
}

/// Whether an allocation is eligible for rescheduling at all.
pub fn is_candidate(allocation: &Allocation) -> bool {
    let placement_failed = allocation.reschedule_tracker.as_ref().is_some_and(|t| t.last_reschedule == "no placement");
    allocation.client_status == ClientStatus::Failed && (!allocation.desired_status.is_terminal() || placement_failed)
}

/// Builds the reschedule history of a replacement.
pub fn next_tracker(policy: Option<&ReschedulePolicy>, previous: &Allocation, now: Time) -> RescheduleTracker {
    let previous_events = previous.reschedule_tracker.as_ref().map_or(&[][..], |tracker| &tracker.events);
    let mut events: Vec<RescheduleEvent> = match policy {
        Some(policy) if policy.attempts > 0 && !policy.unlimited => previous_events
            .iter()
            .filter(|event| policy.interval.0 > 0 && now.since(Time(event.reschedule_time)) <= policy.interval)
            .cloned()
            .collect(),
        _ => previous_events
            .get(previous_events.len().saturating_sub(MAX_RETAINED_ATTEMPTS)..)
            .unwrap_or_default()
            .to_vec(),
    };
    events.push(RescheduleEvent {
        delay: policy.map(|policy| next_delay(policy, previous)).unwrap_or_default(),
        prev_alloc_id: previous.id,
        prev_node_id: previous.node_id,
        reschedule_time: now.unix_nanos(),
    });
    RescheduleTracker { events, last_reschedule: "ok".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60;

    fn policy(function: &str) -> ReschedulePolicy {
        ReschedulePolicy {
            delay: Duration::from_secs(30),
            delay_function: function.into(),
            max_delay: Duration::from_secs(10 * MINUTE),
            unlimited: true,
            ..ReschedulePolicy::default()
        }
    }

    fn failed_allocation(delays: &[i64], failure_secs: i64) -> Allocation {
        let events = delays
            .iter()
            .map(|delay| RescheduleEvent { delay: Duration::from_secs(*delay), ..RescheduleEvent::default() })
            .collect();
        Allocation {
            client_status: ClientStatus::Failed,
            modify_time: failure_secs * 1_000_000_000,
            reschedule_tracker: Some(Box::new(RescheduleTracker { events, last_reschedule: "ok".into() })),
            ..Allocation::default()
        }
    }

    #[test]
    fn delays_follow_the_delay_function_up_to_max_delay() {
        for (function, delays, expected) in [
            ("constant", &[30, 30, 30][..], 30),
            ("exponential", &[30], 60),
            ("exponential", &[30, 60, 120], 240),
            ("exponential", &[480], 600),
            ("fibonacci", &[30], 30),
            ("fibonacci", &[30, 30], 60),
            ("fibonacci", &[30, 60], 90),
            ("fibonacci", &[600, 30], 30),
        ] {
            let delay = next_delay(&policy(function), &failed_allocation(delays, 1));
            assert_eq!(delay, Duration::from_secs(expected), "{function} {delays:?}");
        }
        let long_running = failed_allocation(&[480], 3600);
        assert_eq!(
            next_delay(&policy("exponential"), &long_running),
            Duration::from_secs(30),
            "it ran longer than max_delay"
        );
    }

    #[test]
    fn attempts_are_counted_within_the_interval() {
        let limited = ReschedulePolicy {
            attempts: 2,
            interval: Duration::from_secs(10 * MINUTE),
            unlimited: false,
            ..policy("constant")
        };
        let due_after = |attempt_secs: &[i64]| {
            let mut allocation = failed_allocation(&vec![30; attempt_secs.len()], 1000);
            if let Some(tracker) = &mut allocation.reschedule_tracker {
                for (event, attempt_secs) in tracker.events.iter_mut().zip(attempt_secs) {
                    event.reschedule_time = attempt_secs * 1_000_000_000;
                }
            }
            next_reschedule_time(Some(&limited), &allocation, Time(1000 * 1_000_000_000))
                .map(|time| time.0 / 1_000_000_000)
        };
        assert_eq!(due_after(&[]), Some(1030));
        assert_eq!(due_after(&[900]), Some(1030));
        assert_eq!(due_after(&[900, 950]), None, "both attempts are within the interval");
        assert_eq!(due_after(&[100, 950]), Some(1030), "the first attempt is outside the interval");
        assert_eq!(next_reschedule_time(None, &failed_allocation(&[], 1), Time(1)), None, "no policy");
    }

    #[test]
    fn tracker_retains_the_latest_attempts() {
        let tracker = next_tracker(Some(&policy("constant")), &failed_allocation(&[1, 2, 3, 4, 5, 6], 1), Time(9));
        let delays: Vec<i64> = tracker.events.iter().map(|event| event.delay.0 / 1_000_000_000).collect();
        assert_eq!(delays, [2, 3, 4, 5, 6, 30]);
    }
}
