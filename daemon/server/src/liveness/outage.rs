//! Tracks the grace period after an outage: a period without a leader, such as a power cut. Nodes may come back later
//! than the servers, so missed heartbeats are ignored for a while.
//!
//! This is a pure state machine. Every server keeps one (`nodes::keepalive`), because any of them may lead next. The
//! leader shares its state with the others, since a restarted server cannot know whether the cluster was up meanwhile.

use nomadd_model::{Duration, Time};

/// A leaderless period longer than this is an outage, not an election.
const OUTAGE_THRESHOLD: Duration = Duration::from_secs(10);

/// The last period without a leader.
#[derive(Debug, Default)]
pub struct OutageTracker {
    /// The last time that there was a leader.
    last_leader_seen: Option<Time>,
    /// When the last outage ended, and the state's index at that time.
    last_outage_end: Option<(Time, u64)>,
}

impl OutageTracker {
    /// Records that there is a leader.
    pub fn record_leader_seen(&mut self, index: u64, now: Time) {
        let previous = self.last_leader_seen.replace(now);
        if previous.is_none_or(|previous| now.since(previous) > OUTAGE_THRESHOLD) {
            self.end_outage(index, now);
        }
    }

    /// Ends an outage. Nodes last modified at or before `index` are expected to return from now on.
    pub fn end_outage(&mut self, index: u64, now: Time) {
        self.last_outage_end = Some((now, index));
    }

    /// The modify index up to which unresponsive nodes are not yet marked down, or 0 once `grace_period` has elapsed. A
    /// node with a higher index has already reconnected since the outage.
    pub fn outage_grace_index(&self, grace_period: Duration, now: Time) -> u64 {
        match self.last_outage_end {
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
    fn the_grace_period_follows_an_outage_but_not_an_election() {
        let (mut outage, grace_period) = (OutageTracker::default(), Duration::from_secs(300));
        let at = |seconds: i64| Time(seconds * 1_000_000_000);
        assert_eq!(outage.outage_grace_index(grace_period, at(0)), u64::MAX, "there is no leader yet");
        outage.record_leader_seen(7, at(60));
        assert_eq!([359, 360].map(|second| outage.outage_grace_index(grace_period, at(second))), [7, 0]);
        (61..1000).for_each(|second| outage.record_leader_seen(9, at(second)));
        outage.record_leader_seen(9, at(1003));
        assert_eq!(outage.outage_grace_index(grace_period, at(1004)), 0, "an election is not an outage");
        outage.record_leader_seen(9, at(1100));
        assert_eq!(outage.outage_grace_index(grace_period, at(1101)), 9);
        outage.end_outage(0, at(1102));
        assert_eq!(outage.outage_grace_index(grace_period, at(1103)), 0, "the leader reports that there was no outage");
    }
}
