//! The retry policy for registry requests. It does no I/O.

use std::time::Duration;

use nomadd_oci::wire::Recoverability;
use nomadd_runtime::Backoff;

use crate::process::Failure;

/// The delays between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_secs(15));

/// The maximum number of attempts before the manifest has arrived.
const MAX_INITIAL_ATTEMPTS: u32 = 3;
/// The same limit under rate limiting, which is temporary. The backoffs add up to 25 s.
const MAX_THROTTLED_ATTEMPTS: u32 = 7;

/// A failed registry request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryFailure {
    /// The error to report if the request is not retried.
    pub failure: Failure,
    /// Whether the registry reported that the manifest or blob does not exist, or that access is denied.
    pub is_rejection: bool,
    /// The delay that a rate-limiting registry requests; zero if it gives none.
    pub retry_after: Option<Duration>,
}

impl From<Failure> for RegistryFailure {
    fn from(failure: Failure) -> Self {
        Self { failure, is_rejection: false, retry_after: None }
    }
}

impl RegistryFailure {
    /// Returns the delay before the next attempt, or the pull's error if the request is not retried.
    ///
    /// `has_manifest` is whether the manifest has arrived, `attempts` counts the failures since the download of the
    /// requested manifest or blob last made progress, and `idle` is the time since any data arrived, which
    /// `idle_timeout` bounds.
    pub fn backoff(
        self,
        has_manifest: bool,
        attempts: u32,
        idle: Duration,
        idle_timeout: Duration,
    ) -> Result<Duration, Failure> {
        let Self { failure, is_rejection, retry_after } = self;
        // An initial login failure is reported at once; a later one may be a brief outage of the token service. Before
        // any data has arrived, giving up loses nothing and lets a queued pull of another image start.
        let initial_attempts = if retry_after.is_some() { MAX_THROTTLED_ATTEMPTS } else { MAX_INITIAL_ATTEMPTS };
        let is_final = failure.recoverability == Recoverability::Unrecoverable
            || (!has_manifest && (is_rejection || attempts >= initial_attempts));
        let failure = match is_rejection && has_manifest {
            true => Failure::recoverable(
                "the registry sent the image's manifest but denied access to its content: its tag may have moved, \
                 or the credentials expired, during the pull",
            ),
            false => failure,
        };
        let backoff = BACKOFF.delay_after(attempts).max(retry_after.unwrap_or_default());
        // A connection can stall while the registry is healthy, so one reconnect is always allowed.
        match is_final || ((attempts > 1 || retry_after.is_some()) && idle + backoff > idle_timeout) {
            true => Err(failure),
            false => Ok(backoff),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

    #[test]
    fn requests_are_retried_until_the_idle_timeout() {
        let backoff = |attempts, idle| {
            let busy = RegistryFailure::from(Failure::recoverable("too many requests"));
            busy.backoff(true, attempts, Duration::from_secs(idle), IDLE_TIMEOUT).ok()
        };
        let backoffs: Vec<u128> =
            (1..=8).filter_map(|attempts| backoff(attempts, 0)).map(|backoff| backoff.as_millis()).collect();
        assert_eq!(backoffs, [400, 800, 1600, 3200, 6400, 12_800, 15_000, 15_000]);
        assert_eq!([105, 106].map(|idle| backoff(u32::MAX, idle).is_some()), [true, false]);
        assert!(backoff(1, 120).is_some(), "a stalled connection is replaced once");
        assert!(backoff(2, 240).is_none());
        let digest_mismatch = RegistryFailure::from(Failure::unrecoverable("another digest"));
        assert!(digest_mismatch.backoff(true, 1, Duration::ZERO, IDLE_TIMEOUT).is_err());
    }

    #[test]
    fn attempts_are_limited_before_the_manifest_arrives() {
        let backoff = |attempts| {
            RegistryFailure::from(Failure::recoverable("busy")).backoff(false, attempts, Duration::ZERO, IDLE_TIMEOUT)
        };
        assert_eq!([1, 2, 3].map(|attempts| backoff(attempts).is_ok()), [true, true, false]);
    }

    #[test]
    fn a_rejection_is_final_only_before_the_manifest() {
        let not_found =
            RegistryFailure { failure: Failure::unrecoverable("no such image"), is_rejection: true, retry_after: None };
        let unauthorized =
            RegistryFailure { failure: Failure::recoverable("who are you"), is_rejection: true, retry_after: None };
        let backoff = |error: &RegistryFailure, has_manifest| {
            error.clone().backoff(has_manifest, 1, Duration::ZERO, IDLE_TIMEOUT)
        };
        for error in [&not_found, &unauthorized] {
            assert_eq!(backoff(error, false), Err(error.failure.clone()));
        }
        let error_after_manifest = backoff(&not_found, true).unwrap_err();
        assert!(
            error_after_manifest.recoverability == Recoverability::Recoverable
                && error_after_manifest.reason.contains("its tag may have moved"),
            "{error_after_manifest:?}"
        );
        assert!(backoff(&unauthorized, true).is_ok());
    }
}
