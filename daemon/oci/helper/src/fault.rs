//! What it means for a pull that a registry has not sent something: whether it is asked again, and when. Pure.

use std::time::Duration;

use nomadd_oci::wire::Again;

use crate::process::Failure;

/// The first pause before a registry is asked again. Each is twice as long as the one before.
const FIRST: Duration = Duration::from_millis(400);
/// The longest pause.
const LONGEST: Duration = Duration::from_secs(15);

/// How often a registry is asked for the first thing of an image.
const FIRST_TRIES: u32 = 3;
/// The same where it limits our rate, which passes: the pauses add up to 25 s.
const THROTTLED_TRIES: u32 = 7;

/// Why a registry has not sent something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// What it means when it comes first.
    pub failure: Failure,
    /// Whether the registry says that there is no such thing, or none for us.
    pub is_refusal: bool,
    /// How long it asks us to wait, where it limits our rate; zero if it names no time.
    pub retry_after: Option<Duration>,
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        Self { failure, is_refusal: false, retry_after: None }
    }
}

impl Fault {
    /// How long to wait before the registry is asked again; the failure of the pull where that is of no use.
    ///
    /// `has_begun` says whether the registry has sent the image's manifest, `tries` how often it was asked in vain since it
    /// sent this one thing's last byte, `idle` how long nothing at all has come, and `patience` how long that may be.
    pub fn pause(self, has_begun: bool, tries: u32, idle: Duration, patience: Duration) -> Result<Duration, Failure> {
        let Self { failure, is_refusal, retry_after } = self;
        // Who cannot log in is told at once. Later it is the login service that may be out of order for a moment. Before anything has
        // come nothing is lost by giving up, and other images wait for the place.
        let first_tries = if retry_after.is_some() { THROTTLED_TRIES } else { FIRST_TRIES };
        let is_final = failure.again == Again::Pointless || (!has_begun && (is_refusal || tries >= first_tries));
        let failure = match is_refusal && has_begun {
            true => Failure::worthwhile(
                "the registry has sent the image's manifest and refuses what that names: its tag may have moved, or the credentials expired, during the pull",
            ),
            false => failure,
        };
        let pause = (FIRST * 2_u32.saturating_pow(tries.saturating_sub(1))).min(LONGEST);
        let pause = pause.max(retry_after.unwrap_or_default());
        // A connection may be dead while its registry is well: a new one is tried however long that took.
        match is_final || ((tries > 1 || retry_after.is_some()) && idle + pause > patience) {
            true => Err(failure),
            false => Ok(pause),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(120);

    #[test]
    fn a_registry_is_asked_again_until_nothing_has_come_for_too_long() {
        let pause = |tries, idle| {
            let busy = Fault::from(Failure::worthwhile("too many requests"));
            busy.pause(true, tries, Duration::from_secs(idle), PATIENCE).ok()
        };
        let pauses: Vec<u128> = (1..=8).filter_map(|tries| pause(tries, 0)).map(|pause| pause.as_millis()).collect();
        assert_eq!(pauses, [400, 800, 1600, 3200, 6400, 12_800, 15_000, 15_000]);
        assert_eq!([105, 106].map(|idle| pause(u32::MAX, idle).is_some()), [true, false]);
        assert!(pause(1, 120).is_some(), "a connection that fell silent is replaced once");
        assert!(pause(2, 240).is_none());
        let damaged = Fault::from(Failure::pointless("another digest"));
        assert!(damaged.pause(true, 1, Duration::ZERO, PATIENCE).is_err());
    }

    #[test]
    fn a_registry_that_has_sent_nothing_yet_is_given_up_soon() {
        let pause = |tries| Fault::from(Failure::worthwhile("busy")).pause(false, tries, Duration::ZERO, PATIENCE);
        assert_eq!([1, 2, 3].map(|tries| pause(tries).is_ok()), [true, true, false]);
    }

    #[test]
    fn a_refusal_is_final_only_before_anything_has_come() {
        let absent = Fault { failure: Failure::pointless("no such image"), is_refusal: true, retry_after: None };
        let login = Fault { failure: Failure::worthwhile("who are you"), is_refusal: true, retry_after: None };
        let pause = |fault: &Fault, has_begun| fault.clone().pause(has_begun, 1, Duration::ZERO, PATIENCE);
        for fault in [&absent, &login] {
            assert_eq!(pause(fault, false), Err(fault.failure.clone()));
        }
        let later = pause(&absent, true).unwrap_err();
        assert!(later.again == Again::Worthwhile && later.reason.contains("its tag may have moved"), "{later:?}");
        assert!(pause(&login, true).is_ok());
    }
}
