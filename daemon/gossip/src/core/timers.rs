//! One heap for the timers of a gossip member's state machine and those of foca, the SWIM library.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::time::Duration;

use crate::identity::MemberIdentity;

/// The kind of a timer.
#[derive(Debug)]
pub enum TimerKind {
    /// A foca timer.
    Foca(foca::Timer<MemberIdentity>),
    /// Compare member lists with another member.
    Sync,
    /// Dial a failed member.
    Reconnect,
    /// Reap expired state, such as members that left or failed long ago.
    Housekeeping,
}

#[derive(Debug)]
struct Timer {
    deadline: Duration,
    /// Breaks ties in insertion order.
    sequence: u64,
    kind: TimerKind,
}

impl PartialEq for Timer {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for Timer {}
impl PartialOrd for Timer {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Timer {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.deadline, self.sequence).cmp(&(other.deadline, other.sequence))
    }
}

/// The pending timers.
#[derive(Debug, Default)]
pub struct Timers {
    heap: BinaryHeap<Reverse<Timer>>,
    sequence: u64,
}

impl Timers {
    pub fn push(&mut self, deadline: Duration, kind: TimerKind) {
        self.sequence += 1;
        self.heap.push(Reverse(Timer { deadline, sequence: self.sequence, kind }));
    }
    /// The deadline of the earliest timer.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.heap.peek().map(|Reverse(timer)| timer.deadline)
    }
    /// Removes and returns the earliest timer if it has expired.
    pub fn pop_expired(&mut self, now: Duration) -> Option<TimerKind> {
        if self.next_deadline()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse(timer)| timer.kind)
    }
    /// Extends every suspicion by `lag`, because this process was stalled and could not receive refutations.
    pub fn postpone_suspicions(&mut self, lag: Duration) {
        let mut timers = std::mem::take(&mut self.heap).into_vec();
        for Reverse(timer) in &mut timers {
            if matches!(timer.kind, TimerKind::Foca(foca::Timer::ChangeSuspectToDown { .. })) {
                timer.deadline += lag;
            }
        }
        self.heap = timers.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_order_and_suspicions_can_be_postponed() {
        let mut timers = Timers::default();
        let second = Duration::from_secs(1);
        timers.push(3 * second, TimerKind::Housekeeping);
        timers.push(second, TimerKind::Sync);
        let member_id = MemberIdentity { name: "a".into(), address: "127.0.0.1:1".parse().unwrap(), generation: 1 };
        let suspicion = foca::Timer::ChangeSuspectToDown { member_id, incarnation: 0, token: 0 };
        timers.push(2 * second, TimerKind::Foca(suspicion));
        assert_eq!(timers.next_deadline(), Some(second));
        assert!(timers.pop_expired(Duration::ZERO).is_none());
        timers.postpone_suspicions(5 * second);
        assert!(matches!(timers.pop_expired(9 * second), Some(TimerKind::Sync)));
        assert!(matches!(timers.pop_expired(9 * second), Some(TimerKind::Housekeeping)));
        assert_eq!(timers.next_deadline(), Some(7 * second));
    }
}
