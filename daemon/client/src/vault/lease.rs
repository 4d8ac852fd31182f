//! Computes when a Vault token or secret is renewed, and when it is replaced. It does no I/O.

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
    #[serde(rename = "seconds")]
    pub ttl_seconds: u64,
    /// The TTL of the first grant, which each renewal requests again.
    pub increment: u64,
    pub renewable: bool,
}

/// The next action that a lease needs, with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseAction {
    Renew(Time),
    Replace(Time),
    Never,
}

impl Lease {
    /// The lease in the `auth` part of a response, or in a response itself.
    pub fn from_grant(grant: &Value, now: Time) -> Self {
        let ttl_seconds = grant["lease_duration"].as_u64().unwrap_or(0);
        Self { granted_at: now, ttl_seconds, increment: ttl_seconds, renewable: grant["renewable"] == true }
    }

    /// The lease of a secret. One without a lease is read again at the expiry in its content, or else after `default`.
    pub fn for_secret(response: &Value, now: Time, default: Duration) -> Self {
        let lease = Self::from_grant(if response["auth"].is_object() { &response["auth"] } else { response }, now);
        let data = &response["data"];
        let expiration = data["expiration"].as_i64().filter(|_| data["certificate"].is_string());
        let certificate_ttl =
            expiration.map(|expires_at| expires_at.saturating_sub(now.0 / 1_000_000_000).max(1).unsigned_abs());
        // Static credentials are rotated at the end of their `ttl`, and the new ones exist only after that.
        let rotation_ttl = data["ttl"].as_u64().filter(|_| data.get("last_vault_rotation").is_some());
        let rotation_ttl = rotation_ttl.map(|ttl| (ttl + 1).saturating_mul(10).div_ceil(9) + MIN_MARGIN.as_secs());
        let seconds = Some(lease.ttl_seconds).filter(|seconds| *seconds > 0).or(certificate_ttl).or(rotation_ttl);
        let seconds = seconds.unwrap_or(default.as_secs().max(1));
        Self { ttl_seconds: seconds, increment: seconds, ..lease }
    }

    pub fn renewed(self, seconds: u64, now: Time) -> Self {
        Self { granted_at: now, ttl_seconds: seconds.max(1), ..self }
    }

    pub fn is_expired(&self, now: Time) -> bool {
        self.ttl_seconds > 0 && saturating_add_duration(self.granted_at, Duration::from_secs(self.ttl_seconds)) <= now
    }

    /// The next action. A renewal that grants less than was requested has reached the maximum TTL, so a replacement
    /// follows.
    pub fn next_action(&self) -> LeaseAction {
        let ttl = Duration::from_secs(self.ttl_seconds);
        let time_after = |wait: Duration| saturating_add_duration(self.granted_at, wait.max(MIN_WAIT));
        if ttl.is_zero() {
            LeaseAction::Never
        } else if self.renewable && self.ttl_seconds >= self.increment {
            LeaseAction::Renew(time_after(ttl / 2))
        } else {
            let margin = (Duration::from_secs(self.increment) / 10).max(MIN_MARGIN).min(ttl / 2);
            LeaseAction::Replace(time_after(ttl - margin))
        }
    }
}

/// Adds a duration to a time, saturating at the maximum.
pub(crate) fn saturating_add_duration(time: Time, wait: Duration) -> Time {
    Time(time.0.saturating_add(wait.as_nanos().try_into().unwrap_or(i64::MAX)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn from_seconds(seconds: i64) -> Time {
        Time(seconds * 1_000_000_000)
    }

    #[test]
    fn lease_is_renewed_at_half_ttl_and_replaced_at_max_ttl() {
        let lease = Lease::from_grant(&json!({"lease_duration": 100, "renewable": true}), from_seconds(0));
        assert_eq!(lease.next_action(), LeaseAction::Renew(from_seconds(50)));
        assert_eq!(lease.renewed(100, from_seconds(50)).next_action(), LeaseAction::Renew(from_seconds(100)));
        assert_eq!(lease.renewed(70, from_seconds(100)).next_action(), LeaseAction::Replace(from_seconds(160)));
        assert_eq!(Lease::from_grant(&json!({"lease_duration": 0}), from_seconds(0)).next_action(), LeaseAction::Never);
    }

    #[test]
    fn secret_without_a_lease_is_refreshed_by_its_content() {
        let next_action =
            |response| Lease::for_secret(&response, from_seconds(1000), Duration::from_secs(300)).next_action();
        assert_eq!(next_action(json!({"data": {"data": {}}})), LeaseAction::Replace(from_seconds(1270)));
        assert_eq!(next_action(json!({"lease_duration": 100, "data": {}})), LeaseAction::Replace(from_seconds(1090)));
        assert_eq!(
            next_action(json!({"data": {"certificate": "", "expiration": 2000}})),
            LeaseAction::Replace(from_seconds(1900))
        );
        for ttl in [0, 5, 3600] {
            let next_action = next_action(json!({"data": {"ttl": ttl, "last_vault_rotation": ""}}));
            assert!(
                matches!(next_action, LeaseAction::Replace(time) if time > from_seconds(1000 + ttl) && time < from_seconds(1005 + ttl)),
                "{next_action:?}"
            );
        }
    }
}
