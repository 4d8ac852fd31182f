//! The rules for a variable's path, size and lock times, with Nomad's messages. No message quotes a variable's items,
//! which are secret.

use nomadd_model::{Duration, MAX_VARIABLE_BYTES, SecretMap, Variable, VariableLock};
use nomadd_state::State;

use crate::error::{EndpointError, EndpointResult};

const MAX_PATH_LEN: usize = 128;
const DEFAULT_LOCK_TIME: Duration = Duration::from_secs(15);
const MIN_LOCK_TTL: Duration = Duration::from_secs(10);
const MAX_LOCK_TIME: Duration = Duration::from_secs(24 * 3600);

/// Checks that a variable may be written at its namespace and path.
pub(super) fn check_location(state: &State, variable: &Variable) -> EndpointResult<()> {
    check_path(&variable.path)?;
    match variable.namespace.as_str() {
        "*" => Err(EndpointError::bad_request("can not target wildcard (\"*\") namespace")),
        name if state.namespace(name).is_none() => {
            Err(EndpointError::bad_request(format!("namespace {name:?} does not exist")))
        }
        _ => Ok(()),
    }
}

fn check_path(path: &str) -> EndpointResult<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_~/".contains(&byte);
    if !(1..=MAX_PATH_LEN).contains(&path.len()) || !path.bytes().all(is_allowed) {
        let truncated: String = path.chars().take(MAX_PATH_LEN + 1).collect();
        return Err(EndpointError::bad_request(format!(
            "invalid path {truncated:?}: a path has 1 to {MAX_PATH_LEN} letters, digits and the characters - _ ~ /"
        )));
    }
    let reason = match path.split('/').collect::<Vec<_>>()[..] {
        ["nomad"] => {
            "\"nomad\" is a reserved top-level directory path, but you may write variables to \"nomad/jobs\", \"nomad/job-templates\", or below"
        }
        ["nomad", "jobs" | "sentinel", ..] | ["nomad", "job-templates", _] => return Ok(()),
        ["nomad", "job-templates", ..] => {
            "\"nomad/job-templates\" is a reserved directory path, but you may write variables at the level below it, for example, \"nomad/job-templates/template-name\""
        }
        ["nomad", ..] => {
            "only paths at \"nomad/jobs\" or \"nomad/job-templates\" and below are valid paths under the top-level \"nomad\" directory"
        }
        _ => return Ok(()),
    };
    Err(EndpointError::bad_request(reason))
}

pub(super) fn check_items(items: &SecretMap) -> EndpointResult<()> {
    let size: usize = items.iter().map(|(key, value)| key.len() + value.len()).sum();
    if size > MAX_VARIABLE_BYTES {
        return Err(EndpointError::bad_request(format!(
            "variables are limited to 64KiB in total size, and this one has {size} bytes"
        )));
    }
    Ok(())
}

/// The TTL and the delay of a lock; an empty or zero time is the default.
pub(super) fn lock_times(lock: &VariableLock) -> EndpointResult<(Duration, Duration)> {
    let parse = |name: &str, text: &str, min: Duration| {
        let time = match Duration::parse(text) {
            _ if text.is_empty() => Some(DEFAULT_LOCK_TIME),
            Ok(Duration(0)) => Some(DEFAULT_LOCK_TIME),
            parsed => parsed.ok(),
        };
        time.filter(|time| (min..=MAX_LOCK_TIME).contains(time)).ok_or_else(|| {
            EndpointError::bad_request(format!("the lock's {name} must be a duration between {min} and 24h"))
        })
    };
    Ok((parse("TTL", &lock.ttl, MIN_LOCK_TTL)?, parse("LockDelay", &lock.lock_delay, Duration(0))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_and_reserved_paths() {
        for valid in ["a", "app/db_1~x-y", "nomad/jobs", "nomad/jobs/a/b/c", "nomad/job-templates/t", "nomads/x"] {
            assert_eq!(check_path(valid), Ok(()), "{valid}");
        }
        for invalid in [
            "",
            "a.b",
            "a b",
            "ä",
            "nomad",
            "nomad/x",
            "nomad/job-templates",
            "nomad/job-templates/a/b",
            &"a".repeat(129),
        ] {
            assert_eq!(check_path(invalid).unwrap_err().status, 400, "{invalid}");
        }
    }

    #[test]
    fn lock_times_have_defaults_and_bounds() {
        let times = |ttl: &str, delay: &str| {
            lock_times(&VariableLock { ttl: ttl.into(), lock_delay: delay.into(), id: String::new() })
        };
        assert_eq!(times("", "0s"), Ok((DEFAULT_LOCK_TIME, DEFAULT_LOCK_TIME)));
        assert_eq!(times("10s", "1s"), Ok((MIN_LOCK_TTL, Duration::from_secs(1))));
        for (ttl, delay) in [("9s", ""), ("25h", ""), ("soon", ""), ("", "-1s")] {
            assert!(times(ttl, delay).is_err(), "{ttl} {delay}");
        }
    }
}
