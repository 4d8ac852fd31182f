//! What it means for a pull that a registry has not sent something: whether it is asked again, and when. Pure.

use std::time::Duration;

use nomadd_oci::wire::Recoverability;

use crate::process::Failure;

/// The first pause before a registry is asked again. Each is twice as long as the one before.
const MIN_BACKOFF: Duration = Duration::from_millis(400);
/// The longest pause.
const MAX_BACKOFF: Duration = Duration::from_secs(15);

/// How often a registry is asked for the first thing of an image.
const MAX_INITIAL_ATTEMPTS: u32 = 3;
/// The same where it limits our rate, which passes: the pauses add up to 25 s.
const MAX_THROTTLED_ATTEMPTS: u32 = 7;

/// Why a registry has not sent something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryFailure {
    /// What it means when it comes first.
    pub failure: Failure,
    /// Whether the registry says that there is no such thing, or none for us.
    pub is_rejection: bool,
    /// How long it asks us to wait, where it limits our rate; zero if it names no time.
    pub retry_after: Option<Duration>,
}

impl From<Failure> for RegistryFailure {
    fn from(failure: Failure) -> Self {
        Self { failure, is_rejection: false, retry_after: None }
    }
}

impl RegistryFailure {
    /// How long to wait before the registry is asked again; the failure of the pull where that is of no use.
    ///
    /// `has_manifest` says whether the registry has sent the image's manifest, `tries` how often it was asked in vain since it
    /// sent this one thing's last byte, `idle` how long nothing at all has come, and `patience` how long that may be.
    pub fn backoff(
        self,
        has_manifest: bool,
        attempts: u32,
        idle: Duration,
        idle_timeout: Duration,
    ) -> Result<Duration, Failure> {
        let Self { failure, is_rejection, retry_after } = self;
        // Who cannot log in is told at once. Later it is the login service that may be out of order for a moment. Before anything has
        // come nothing is lost by giving up, and other images wait for the place.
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
        let backoff = (MIN_BACKOFF * 2_u32.saturating_pow(attempts.saturating_sub(1))).min(MAX_BACKOFF);
        let backoff = backoff.max(retry_after.unwrap_or_default());
        // A connection may be dead while its registry is well: a new one is tried however long that took.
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
        let pauses: Vec<u128> =
            (1..=8).filter_map(|attempts| backoff(attempts, 0)).map(|backoff| backoff.as_millis()).collect();
        assert_eq!(pauses, [400, 800, 1600, 3200, 6400, 12_800, 15_000, 15_000]);
        assert_eq!([105, 106].map(|idle| backoff(u32::MAX, idle).is_some()), [true, false]);
        assert!(backoff(1, 120).is_some(), "a connection that fell silent is replaced once");
        assert!(backoff(2, 240).is_none());
        let damaged = RegistryFailure::from(Failure::unrecoverable("another digest"));
        assert!(damaged.backoff(true, 1, Duration::ZERO, IDLE_TIMEOUT).is_err());
    }

    #[test]
    fn the_first_request_gets_few_attempts() {
        let backoff = |attempts| {
            RegistryFailure::from(Failure::recoverable("busy")).backoff(false, attempts, Duration::ZERO, IDLE_TIMEOUT)
        };
        assert_eq!([1, 2, 3].map(|attempts| backoff(attempts).is_ok()), [true, true, false]);
    }

    #[test]
    fn a_rejection_is_final_only_before_the_manifest() {
        let absent =
            RegistryFailure { failure: Failure::unrecoverable("no such image"), is_rejection: true, retry_after: None };
        let login =
            RegistryFailure { failure: Failure::recoverable("who are you"), is_rejection: true, retry_after: None };
        let backoff = |fault: &RegistryFailure, has_manifest| {
            fault.clone().backoff(has_manifest, 1, Duration::ZERO, IDLE_TIMEOUT)
        };
        for fault in [&absent, &login] {
            assert_eq!(backoff(fault, false), Err(fault.failure.clone()));
        }
        let later = backoff(&absent, true).unwrap_err();
        assert!(
            later.recoverability == Recoverability::Recoverable && later.reason.contains("its tag may have moved"),
            "{later:?}"
        );
        assert!(backoff(&login, true).is_ok());
    }
}
