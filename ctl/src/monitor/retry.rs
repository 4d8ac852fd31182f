//! Retries the requests of a command that monitors an evaluation or deployment while the agent restarts or has no
//! leader, since the monitored operation continues meanwhile.
//!
//! Use it only for reads, after the agent has already responded to the command.

use std::time::Duration;

use nomadd_api::{ApiError, ApiResponse, Request};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::context::Context;
use crate::failure::{Failure, format_error_chain};

/// The exit code if the outcome is unknown. `ssh` uses it for a lost connection.
const EXIT_OUTCOME_UNKNOWN: u8 = 255;
/// The total time to retry, which allows for a reboot of the agent's host.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// The minimum and maximum backoff.
const BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// Sends a request and retries transient errors. `to_failure` formats the final error.
pub async fn call<T: DeserializeOwned>(
    context: &Context,
    request: Request,
    to_failure: impl Fn(&ApiError) -> Failure,
) -> Result<ApiResponse<T>, Failure> {
    match context.client.call(request.clone()).await {
        Ok(response) => Ok(response),
        Err(error) => retry_after_error(context, request, error, to_failure).await,
    }
}

/// Like [`call`], for a request that has already failed once. Reports the retrying and the recovery on standard error.
pub async fn retry_after_error<T: DeserializeOwned>(
    context: &Context,
    request: Request,
    mut error: ApiError,
    to_failure: impl Fn(&ApiError) -> Failure,
) -> Result<ApiResponse<T>, Failure> {
    if !is_retryable(&error) {
        return Err(to_failure(&error));
    }
    eprintln!("{}; retrying for up to {} minutes", format_error_chain(&error), RETRY_TIMEOUT.as_secs() / 60);
    let start = Instant::now();
    while is_retryable(&error) {
        let Some(delay) = backoff(start.elapsed()) else { return Err(retries_exhausted(to_failure(&error))) };
        tokio::time::sleep(delay).await;
        match context.client.call(request.clone()).await {
            Ok(response) => {
                eprintln!("The agent is responding again");
                return Ok(response);
            }
            Err(next) => error = next,
        }
    }
    Err(to_failure(&error))
}

/// Whether an error may be transient. `Broken` is an interrupted connection. TLS errors count, because an agent may
/// exit during a handshake.
fn is_retryable(error: &ApiError) -> bool {
    match error {
        ApiError::Unreachable { .. } | ApiError::Tls { .. } | ApiError::Broken(_) => true,
        ApiError::Status { status, .. } => *status >= 500,
        ApiError::Decode(_) | ApiError::TooLarge(_) => false,
    }
}

/// Returns the delay before the next attempt, given the time since the first failure, or `None` to give up.
fn backoff(elapsed: Duration) -> Option<Duration> {
    (elapsed < RETRY_TIMEOUT).then(|| elapsed.clamp(BACKOFF_RANGE.0, BACKOFF_RANGE.1))
}

fn retries_exhausted(last: Failure) -> Failure {
    let message = format!(
        "{}\nThe outcome is unknown after {} minutes without a response: check whether the operation is still in \
         progress before you repeat it",
        last.message,
        RETRY_TIMEOUT.as_secs() / 60
    );
    Failure { code: EXIT_OUTCOME_UNKNOWN, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transient_errors_are_retried() {
        let status_error = |status| ApiError::Status { status, body: String::new() };
        for (error, expected) in [
            (status_error(500), true),
            (status_error(503), true),
            (status_error(403), false),
            (status_error(404), false),
            (ApiError::Broken("reset".into()), true),
            (ApiError::TooLarge(1), false),
        ] {
            assert_eq!(is_retryable(&error), expected, "{error:?}");
        }
    }

    #[test]
    fn the_backoff_grows_until_the_retry_timeout() {
        let after = |seconds| backoff(Duration::from_secs(seconds));
        assert_eq!(
            [after(0), after(2), after(60)],
            [BACKOFF_RANGE.0, Duration::from_secs(2), BACKOFF_RANGE.1].map(Some)
        );
        assert_eq!([after(599), after(600)], [Some(BACKOFF_RANGE.1), None]);
        let failure = retries_exhausted(Failure::new("Error reading job: refused"));
        assert!(failure.code == 255 && failure.message.starts_with("Error reading job: refused\n"), "{failure:?}");
    }
}
