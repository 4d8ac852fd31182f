//! The time since a server last responded, across agent restarts, for `stop_on_client_after`.
//!
//! Times are on the monotonic boot clock, which keeps running while no agent does. The client's `store` module persists
//! the last one. Nothing is needed from before a boot, because the tasks exited with the host.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long the servers get to respond to a newly started agent, however long it was down.
const STARTUP_GRACE: Duration = Duration::from_secs(5);

/// When a server that is in contact with the leader last responded.
#[derive(Debug)]
pub struct ServerContact {
    /// When this agent started.
    agent_started_at: Duration,
    /// When a server first responded to this agent.
    first_response: OnceLock<Duration>,
    /// The last response, in milliseconds.
    last_response: AtomicU64,
}

impl ServerContact {
    /// Continues from the time that was persisted before the agent restarted, or from now.
    pub fn from_stored(persisted: Option<Duration>) -> Self {
        let agent_started_at = since_boot();
        let contact = Self { agent_started_at, first_response: OnceLock::new(), last_response: AtomicU64::new(0) };
        contact.set_last_response(persisted.unwrap_or(agent_started_at));
        contact
    }

    /// Records a response from a server.
    pub fn record_response(&self) {
        let now = since_boot();
        self.first_response.get_or_init(|| now);
        self.set_last_response(now);
    }

    fn set_last_response(&self, last_response: Duration) {
        self.last_response.store(u64::try_from(last_response.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// When a server last responded, measured from the boot.
    pub fn last_response_at(&self) -> Duration {
        Duration::from_millis(self.last_response.load(Ordering::Relaxed))
    }

    /// The time since the last response.
    pub fn time_since_contact(&self) -> Duration {
        since_boot().saturating_sub(self.last_response_at())
    }

    /// The time between the first and the last response to this agent. The first may come long after its start.
    pub fn connected_duration(&self) -> Duration {
        self.first_response.get().map_or(Duration::ZERO, |first_at| self.last_response_at().saturating_sub(*first_at))
    }

    /// Whether tasks with this `stop_on_client_after` must be stopped.
    pub fn is_disconnect_limit_exceeded(&self, limit: Duration) -> bool {
        is_limit_exceeded(limit, self.time_since_contact(), since_boot().saturating_sub(self.agent_started_at))
    }
}

/// Whether `time_since_contact` exceeds `limit` for an agent that has been running for `uptime`.
fn is_limit_exceeded(limit: Duration, time_since_contact: Duration, uptime: Duration) -> bool {
    time_since_contact >= limit && uptime >= STARTUP_GRACE.min(limit)
}

fn since_boot() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    // The kernel never returns negative values.
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_without_contact_continues_across_an_agent_restart() {
        let uptime = since_boot();
        let contact = ServerContact::from_stored(Some(Duration::ZERO));
        assert!(contact.time_since_contact() >= uptime, "no server has responded since the boot");
        assert_eq!(contact.connected_duration(), Duration::ZERO);
        contact.record_response();
        assert!(contact.last_response_at() >= Duration::from_millis(uptime.as_millis() as u64));
        assert!(
            ServerContact::from_stored(None).last_response_at() >= contact.last_response_at(),
            "without a persisted time, it counts from now"
        );
    }

    #[test]
    fn contact_duration_counts_from_the_first_response() {
        let contact = ServerContact { agent_started_at: Duration::ZERO, ..ServerContact::from_stored(None) };
        contact.record_response();
        assert_eq!(contact.connected_duration(), Duration::ZERO);
    }

    #[test]
    fn a_new_agent_gives_servers_a_grace_period_before_it_stops_tasks() {
        let seconds = Duration::from_secs;
        for (limit, time_since_contact, uptime, exceeded) in [
            (300, 299, 60, false),
            (300, 300, 60, true),
            (300, 3600, 1, false),
            (300, 3600, 5, true),
            (2, 3600, 1, false),
            (2, 3600, 2, true),
        ] {
            let found = is_limit_exceeded(seconds(limit), seconds(time_since_contact), seconds(uptime));
            assert_eq!(
                found, exceeded,
                "{time_since_contact} s without contact, agent uptime {uptime} s, limit {limit} s"
            );
        }
    }
}
