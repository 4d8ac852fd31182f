//! One heap for foca's timers and the core's own.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::time::Duration;

use crate::identity::Identity;

/// The kind of a timer.
#[derive(Debug)]
pub enum Due {
    /// A foca timer.
    Foca(foca::Timer<Identity>),
    /// Compare lists with another member.
    Sync,
    /// Dial a failed member.
    Reconnect,
    /// Reap expired state.
    Housekeeping,
}

#[derive(Debug)]
struct Timer {
    at: Duration,
    /// Breaks ties in insertion order.
    sequence: u64,
    due: Due,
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
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// The pending timers.
#[derive(Debug, Default)]
pub struct Timers {
    heap: BinaryHeap<Reverse<Timer>>,
    sequence: u64,
}

impl Timers {
    pub fn push(&mut self, at: Duration, due: Due) {
        self.sequence += 1;
        self.heap.push(Reverse(Timer { at, sequence: self.sequence, due }));
    }
    /// The deadline of the earliest timer.
    pub fn next(&self) -> Option<Duration> {
        self.heap.peek().map(|Reverse(timer)| timer.at)
    }
    /// Removes and returns the earliest timer if it has expired.
    pub fn pop(&mut self, now: Duration) -> Option<Due> {
        if self.next()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse(timer)| timer.due)
    }
    /// Extends every suspicion by `lag`, because this process was stalled and could not receive refutations.
    pub fn postpone_suspicions(&mut self, lag: Duration) {
        let mut timers = std::mem::take(&mut self.heap).into_vec();
        for Reverse(timer) in &mut timers {
            if matches!(timer.due, Due::Foca(foca::Timer::ChangeSuspectToDown { .. })) {
                timer.at += lag;
            }
        }
        self.heap = timers.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_comes_first_and_suspicions_can_wait_longer() {
        let mut timers = Timers::default();
        let second = Duration::from_secs(1);
        timers.push(3 * second, Due::Housekeeping);
        timers.push(second, Due::Sync);
        let member_id = Identity { name: "a".into(), address: "127.0.0.1:1".parse().unwrap(), generation: 1 };
        let suspicion = foca::Timer::ChangeSuspectToDown { member_id, incarnation: 0, token: 0 };
        timers.push(2 * second, Due::Foca(suspicion));
        assert_eq!(timers.next(), Some(second));
        assert!(timers.pop(Duration::ZERO).is_none());
        timers.postpone_suspicions(5 * second);
        assert!(matches!(timers.pop(9 * second), Some(Due::Sync)));
        assert!(matches!(timers.pop(9 * second), Some(Due::Housekeeping)));
        assert_eq!(timers.next(), Some(7 * second));
    }
}
