//! Rate-limits warnings about peers by address and reason, so that a hostile or misconfigured peer cannot flood the
//! log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// One warning per address and reason within this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// How many (address, reason) pairs are tracked. When the table is full, new ones are not logged until old ones expire.
const MAX_ENTRIES: usize = 512;

/// When a warning was last logged, and how many were suppressed since.
type LastWarning = (Instant, u64);

/// The recent warnings, by address and reason.
#[derive(Debug, Default)]
pub(crate) struct LogLimiter(Mutex<BTreeMap<(IpAddr, &'static str), LastWarning>>);

impl LogLimiter {
    /// Logs a rejected connection or call, unless the same was logged recently.
    pub(crate) fn warn(&self, from: IpAddr, reason: &'static str, explanation: &str) {
        if let Some(suppressed) = self.check_rate_limit(from, reason, Instant::now()) {
            tracing::warn!(peer = %from, suppressed, "rejected a connection or call from another agent: {explanation}");
        }
    }

    /// Like [`Self::warn`], for a connection that was accepted anyway.
    pub(crate) fn warn_accepted(&self, from: IpAddr, reason: &'static str, explanation: &str) {
        if let Some(suppressed) = self.check_rate_limit(from, reason, Instant::now()) {
            tracing::warn!(peer = %from, suppressed, "accepted a connection from another agent: {explanation}");
        }
    }

    /// If the warning is due, returns how many were suppressed since the last one.
    fn check_rate_limit(&self, from: IpAddr, reason: &'static str, now: Instant) -> Option<u64> {
        metrics::counter!("nomad.nomad.rpc.request_error").increment(1);
        let mut warnings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((logged_at, suppressed)) = warnings.get_mut(&(from, reason)) {
            if now.duration_since(*logged_at) < WARNING_INTERVAL {
                *suppressed += 1;
                return None;
            }
            *logged_at = now;
            return Some(std::mem::take(suppressed));
        }
        if warnings.len() >= MAX_ENTRIES {
            warnings.retain(|_, (logged_at, _)| now.duration_since(*logged_at) < WARNING_INTERVAL);
            if warnings.len() >= MAX_ENTRIES {
                return None;
            }
        }
        warnings.insert((from, reason), (now, 0));
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_warnings_are_suppressed_in_bounded_memory() {
        let log_limiter = LogLimiter::default();
        let (loopback, now): (IpAddr, _) = ([127, 0, 0, 1].into(), Instant::now());
        assert_eq!(log_limiter.check_rate_limit(loopback, "a", now), Some(0));
        assert_eq!(log_limiter.check_rate_limit(loopback, "a", now), None);
        assert_eq!(log_limiter.check_rate_limit(loopback, "b", now), Some(0));
        assert_eq!(log_limiter.check_rate_limit(loopback, "a", now + WARNING_INTERVAL), Some(1));
        for address in 0..10_000_u32 {
            let _ = log_limiter.check_rate_limit(IpAddr::V4(address.into()), "a", now);
        }
        assert!(log_limiter.0.lock().unwrap().len() <= MAX_ENTRIES);
    }
}
