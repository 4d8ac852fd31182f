//! The first time after nobody led, as after a power cut: nodes may be back later than the servers, so that nobody hears one says
//! nothing yet.
//!
//! A pure state machine. Every server keeps one (`nodes::silence`), for any may lead next; the leader tells the others what it knows, as
//! one that was restarted cannot see whether the cluster was there meanwhile.

use nomadd_model::{Duration, Time};

/// No election takes so long.
const OUTAGE_THRESHOLD: Duration = Duration::from_secs(10);

/// When there was no leader.
#[derive(Debug, Default)]
pub struct Outage {
    /// When there was last one.
    led: Option<Time>,
    /// Since when there is one again, and the index of the state at that time.
    over: Option<(Time, u64)>,
}

impl Outage {
    /// There is a leader.
    pub fn led(&mut self, index: u64, now: Time) {
        let before = self.led.replace(now);
        if before.is_none_or(|before| now.since(before) > OUTAGE_THRESHOLD) {
            self.end(index, now);
        }
    }

    /// From now on nodes come back that were last changed up to `index`.
    pub fn end(&mut self, index: u64, now: Time) {
        self.over = Some((now, index));
    }

    /// Up to which index of its last change a node that nobody hears is still waited for, up to `patience`; 0: none is. One of which
    /// something is known since was back already.
    pub fn awaited(&self, grace_period: Duration, now: Time) -> u64 {
        match self.over {
            None => u64::MAX,
            Some((since, index)) if now < since.plus(grace_period) => index,
            Some(_) => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_waited_for_after_a_time_without_a_leader_and_not_after_an_election() {
        let (mut outage, grace_period) = (Outage::default(), Duration::from_secs(300));
        let at = |seconds: i64| Time(seconds * 1_000_000_000);
        assert_eq!(outage.awaited(grace_period, at(0)), u64::MAX, "nobody leads yet");
        outage.led(7, at(60));
        assert_eq!([359, 360].map(|second| outage.awaited(grace_period, at(second))), [7, 0]);
        (61..1000).for_each(|second| outage.led(9, at(second)));
        outage.led(9, at(1003));
        assert_eq!(outage.awaited(grace_period, at(1004)), 0, "only the leader went");
        outage.led(9, at(1100));
        assert_eq!(outage.awaited(grace_period, at(1101)), 9);
        outage.end(0, at(1102));
        assert_eq!(outage.awaited(grace_period, at(1103)), 0, "the leader says that only this server was away");
    }
}
