//! When a Vault token or secret is renewed, and when it is replaced. Pure.

use std::time::Duration;

use nomadd_model::Time;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const MIN_WAIT: Duration = Duration::from_millis(500);
/// Vault rounds to seconds, so a replacement must start more than one second before the expiry.
const MIN_MARGIN: Duration = Duration::from_secs(2);

/// A lease that Vault has granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub granted_at: Time,
    /// The TTL in seconds from `granted_at`; 0 if it never expires.
    pub seconds: u64,
    /// The TTL of the first grant, which each renewal requests again.
    pub increment: u64,
    pub renewable: bool,
}

/// The next action that a lease needs, with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Renew(Time),
    Replace(Time),
    Never,
}

impl Lease {
    /// The lease in the `auth` part of a response, or in a response itself.
    pub fn granted(grant: &Value, now: Time) -> Self {
        let seconds = grant["lease_duration"].as_u64().unwrap_or(0);
        Self { granted_at: now, seconds, increment: seconds, renewable: grant["renewable"] == true }
    }

    /// The lease of a secret. One without a lease is read again at the expiry in its content, or else after `default`.
    pub fn of_secret(response: &Value, now: Time, default: Duration) -> Self {
        let lease = Self::granted(if response["auth"].is_object() { &response["auth"] } else { response }, now);
        let data = &response["data"];
        let expiration = data["expiration"].as_i64().filter(|_| data["certificate"].is_string());
        let certificate = expiration.map(|end| end.saturating_sub(now.0 / 1_000_000_000).max(1).unsigned_abs());
        // Static credentials are rotated at the end of their `ttl`, and the new ones exist only after that.
        let rotation = data["ttl"].as_u64().filter(|_| data.get("last_vault_rotation").is_some());
        let rotation = rotation.map(|ttl| (ttl + 1).saturating_mul(10).div_ceil(9) + MIN_MARGIN.as_secs());
        let seconds = Some(lease.seconds).filter(|seconds| *seconds > 0).or(certificate).or(rotation);
        let seconds = seconds.unwrap_or(default.as_secs().max(1));
        Self { seconds, increment: seconds, ..lease }
    }

    pub fn renewed(self, seconds: u64, now: Time) -> Self {
        Self { granted_at: now, seconds: seconds.max(1), ..self }
    }

    pub fn has_ended(&self, now: Time) -> bool {
        self.seconds > 0 && after(self.granted_at, Duration::from_secs(self.seconds)) <= now
    }

    /// The next action. A renewal that grants less than was requested has reached the maximum TTL, so a replacement
    /// follows.
    pub fn due(&self) -> Due {
        let granted = Duration::from_secs(self.seconds);
        let at = |wait: Duration| after(self.granted_at, wait.max(MIN_WAIT));
        if granted.is_zero() {
            Due::Never
        } else if self.renewable && self.seconds >= self.increment {
            Due::Renew(at(granted / 2))
        } else {
            let margin = (Duration::from_secs(self.increment) / 10).max(MIN_MARGIN).min(granted / 2);
            Due::Replace(at(granted - margin))
        }
    }
}

/// Adds a duration to a time, saturating at the maximum.
pub(crate) fn after(time: Time, wait: Duration) -> Time {
    Time(time.0.saturating_add(wait.as_nanos().try_into().unwrap_or(i64::MAX)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(seconds: i64) -> Time {
        Time(seconds * 1_000_000_000)
    }

    #[test]
    fn a_lease_is_renewed_at_half_time_until_its_maximum_and_then_replaced() {
        let lease = Lease::granted(&json!({"lease_duration": 100, "renewable": true}), at(0));
        assert_eq!(lease.due(), Due::Renew(at(50)));
        assert_eq!(lease.renewed(100, at(50)).due(), Due::Renew(at(100)));
        assert_eq!(lease.renewed(70, at(100)).due(), Due::Replace(at(160)));
        assert_eq!(Lease::granted(&json!({"lease_duration": 0}), at(0)).due(), Due::Never);
    }

    #[test]
    fn secrets_without_a_lease_are_read_again_by_their_content() {
        let due = |response| Lease::of_secret(&response, at(1000), Duration::from_secs(300)).due();
        assert_eq!(due(json!({"data": {"data": {}}})), Due::Replace(at(1270)));
        assert_eq!(due(json!({"lease_duration": 100, "data": {}})), Due::Replace(at(1090)));
        assert_eq!(due(json!({"data": {"certificate": "", "expiration": 2000}})), Due::Replace(at(1900)));
        for ttl in [0, 5, 3600] {
            let due = due(json!({"data": {"ttl": ttl, "last_vault_rotation": ""}}));
            assert!(matches!(due, Due::Replace(time) if time > at(1000 + ttl) && time < at(1005 + ttl)), "{due:?}");
        }
    }
}
